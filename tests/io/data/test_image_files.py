"""Data sets and requests take the same image files, and nothing is left out silently."""

import io
import re
import struct
import threading

import numpy as np
import pytest
from PIL import EpsImagePlugin, Image

from coe.errors import InvalidInput
from coe.io.data import images
from coe.io.data.dataset import read_data
from coe.members.images.steps import decode_step
from coe.members.preprocessing import PreprocessingPool, with_path_keys
from coe.serving.http.image_items import PictureReader


def encoded(image, kind, **options):
    file = io.BytesIO()
    image.save(file, kind, **options)
    return file.getvalue()


def dark_noise(seed=0, size=(24, 32)):
    return Image.fromarray(np.random.default_rng(seed).integers(100, size=(*size, 3), dtype=np.uint8))


def write_images(folder, *names):
    for seed, name in enumerate(names):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        dark_noise(seed).save(folder / name)


@pytest.mark.parametrize("ending", images.ENDINGS)
def test_a_file_has_the_same_pixels_in_the_data_and_in_a_request(ending, tmp_path):
    exif = Image.Exif()
    exif[0x0112] = 6
    path = tmp_path / f"photo{ending}"
    dark_noise().save(path, exif=exif)

    certified = read_data(tmp_path, as_files=True, needs_labels=False).x[0, 0]
    (requested,) = PictureReader().item("body", path.read_bytes())

    image, original_size = images.decode(requested)
    assert np.array_equal(image, images.decoded(certified))
    assert original_size == (image.height, image.width)


def test_every_file_that_is_left_out_is_counted(tmp_path):
    write_images(tmp_path, "a/1.jpg", "a/_DSC2.jpg", "a/old/3.jpg", "_b/4.png", "_b/5.tga", "6.jpg")
    for name in ("a/7.HEIC", "_b/8.heic", "a/9.dng", "a/.DS_Store", "a/._1.jpg", "a/Thumbs.db"):
        (tmp_path / name).write_bytes(b"?")

    summary = read_data(tmp_path).found

    assert summary.rows == 4
    assert sorted(note.partition(":")[0] for note in summary.notes) == [
        "1 file is left out (a/9.dng)",
        "2 files are left out (6.jpg, ...)",
        "2 files are left out (_b/8.heic, ...)",
        "requests cannot have the format of the .tga files (1)",
    ]


def test_heic_is_named_if_there_is_nothing_else(tmp_path):
    header = b"\0\0\0\x1cftypheic" + bytes(range(256))
    (tmp_path / "1.HEIC").write_bytes(header)

    with pytest.raises(InvalidInput, match="HEIC is not supported"):
        read_data(tmp_path, needs_labels=False)
    with pytest.raises(InvalidInput, match="a HEIC file"):
        PictureReader().item("body", header)


JPEG_OPTIONS = [{}, {"progressive": True}, {"subsampling": 0, "optimize": True}, {"restart_marker_rows": 1}]


@pytest.mark.parametrize("options", JPEG_OPTIONS, ids=str)
@pytest.mark.parametrize("trailer", [b"", b"\0\0", b"trailer " * 200], ids=["nothing", "zeros", "trailer"])
def test_a_jpeg_does_not_need_its_end_marker(options, trailer, tmp_path):
    for image in (dark_noise(size=(100, 400)), dark_noise(size=(33, 17)), Image.new("RGB", (1100, 1000), "red")):
        whole = encoded(image, "JPEG", **options)
        content = whole[:-2] + trailer
        (tmp_path / "photo.jpg").write_bytes(content)
        shape = (3, image.height, image.width)

        assert np.array_equal(images.decoded(images.as_item(content)), images.decoded(whole))
        assert np.array_equal(images.decode(content, 8).image, images.decode(whole, 8).image)
        assert np.array_equal(images.as_pixels(content, shape), images.as_pixels(whole, shape))
        assert np.array_equal(images.read_pixels([tmp_path / "photo.jpg"])[0], images.as_pixels(whole, shape))


@pytest.mark.parametrize("options", JPEG_OPTIONS, ids=str)
def test_a_jpeg_needs_all_of_its_pixels(options):
    whole = encoded(dark_noise(size=(100, 400)), "JPEG", **options)
    markers = [match.start() for match in re.finditer(rb"\xff[\xd0-\xd7\xda]", whole)]

    for length in (len(whole) - 9, len(whole) - 500, len(whole) // 2, *markers[1:]):
        for read in (images.as_item, images.decode):
            with pytest.raises(images.BadPicture, match="truncated"):
                read(whole[:length])


def test_a_files_decoding_time_follows_its_pixels_and_scans():
    def times_s(kind, side, **options):
        file = images.as_request_item(encoded(Image.new("L", (side, side)), kind, **options))
        return np.array([file.decoding_s, file.fast_decoding_s])

    assert times_s("PNG", 2000) == pytest.approx(100 * times_s("PNG", 200))
    assert (times_s("JPEG", 200, progressive=True) > times_s("JPEG", 200)).all()
    assert times_s("JPEG", 2000)[1] < times_s("JPEG", 2000)[0]

    too_wide = images.as_request_item(encoded(Image.new("1", (70_000, 100)), "PNG"))
    assert too_wide.decoding_s == 0, "replicas abstain without decoding it"


def test_a_file_of_empty_segments_is_rejected():
    whole = encoded(dark_noise(), "JPEG")

    with pytest.raises(images.BadPicture, match="too many chunks"):
        images.as_item(whole[:2] + 100_000 * b"\xff\xe5\0\2" + whole[2:])


@pytest.mark.parametrize(("kind", "options"), [("PNG", {}), ("JPEG", {"progressive": True})])
def test_fast_decoding_limits_the_images_that_it_cannot_scale(kind, options, monkeypatch):
    monkeypatch.setattr(images, "MAX_FAST_DECODING_BYTES", 8000)
    image = dark_noise(size=(64, 64))

    assert images.decode(encoded(image, "JPEG"), 16).image.size == (16, 16)
    with pytest.raises(images.BadPicture, match=r"64 x 64 pixels, more than . MiB"):
        images.decode(encoded(image, kind, **options), 16)


def test_large_images_are_all_preprocessed_in_one_thread(monkeypatch):
    monkeypatch.setattr(images, "LARGE_DECODING_BYTES", 8000)
    rows = 8 * [[encoded(dark_noise(size=(side, side)), "PNG")] for side in (64, 8)]
    pool = PreprocessingPool([with_path_keys([decode_step(is_fast=False)])], threads=4)

    threads = list(pool.map(lambda _: threading.get_ident(), rows))

    (for_large,) = set(threads[::2])
    assert for_large not in threads[1::2]


@pytest.mark.parametrize("as_files", [False, True])
def test_only_a_data_file_with_the_ending_of_postscript_starts_ghostscript(tmp_path, monkeypatch, as_files):
    started = []

    def ghostscript(_tile, size, *_args, **_options):
        started.append(size)
        return Image.new("RGB", size).im

    monkeypatch.setattr(EpsImagePlugin, "Ghostscript", ghostscript)
    content = encoded(dark_noise(), "EPS")
    for name in ("upload.jpg", "drawing.eps"):
        (tmp_path / name).write_bytes(content)

    def read(source):
        return images.read_files(tmp_path, [source]) if as_files else images.read_pixels([source])

    for source in (tmp_path / "upload.jpg", images.Embedded(content, "a cell")):
        with pytest.raises(InvalidInput, match=r"PostScript, which is read only from a data file that ends in \.eps"):
            read(source)
    with pytest.raises(images.BadPicture, match="PostScript"):
        images.as_request_item(content)
    assert not started

    assert len(read(tmp_path / "drawing.eps")) == 1
    assert started


def test_malformed_exif_data_costs_neither_the_image_nor_its_orientation():
    orientation = struct.pack("<HHII", 0x0112, 3, 1, 6)
    resolution_as_text = struct.pack("<HHI4s", 0x011A, 2, 3, b"72")
    exif = b"Exif\0\0II*\0" + struct.pack("<IH", 8, 2) + orientation + resolution_as_text + bytes(4)
    image = dark_noise()

    assert np.array_equal(images.decoded(encoded(image, "PNG", exif=exif)), np.rot90(image, -1))
    assert np.array_equal(images.decoded(encoded(image, "PNG", exif=b"Exif\0\0nonsense")), image)


def test_a_phones_jpeg_with_a_second_frame_needs_no_more_memory():
    image = dark_noise()
    two_frames = encoded(image, "MPO", save_all=True, append_images=[image])

    assert images.decoding_bytes(two_frames, 4) == images.decoding_bytes(encoded(image, "JPEG"), 4)


def test_16_bits_are_scaled_or_clipped():
    image = images.decode(encoded(Image.fromarray(np.uint16([[100, 257 * 9, 65535]])), "PNG")).image

    assert np.asarray(images.to_8_bits(image, clip=False))[0, :, 0].tolist() == [0, 9, 255]
    assert np.asarray(images.to_8_bits(image, clip=True))[0, :, 0].tolist() == [100, 255, 255]

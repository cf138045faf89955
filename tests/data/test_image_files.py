"""Data sets and requests take the same image files, and nothing is left out silently."""

import io
import struct
import threading

import numpy as np
import pytest
from PIL import Image

from coe.data import images
from coe.data.dataset import read_data
from coe.errors import InvalidInput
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


def test_a_jpeg_needs_its_pixels_but_not_its_end_marker():
    whole = encoded(dark_noise(size=(100, 400)), "JPEG")

    assert np.array_equal(images.decoded(images.as_item(whole[:-2] + b"trailer " * 200)), images.decoded(whole))
    with pytest.raises(images.BadPicture, match="truncated"):
        images.as_item(whole[:-500])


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


def test_postscript_is_an_image_in_the_data_but_not_in_a_request(tmp_path):
    path = tmp_path / "drawing.eps"
    dark_noise().save(path)

    assert images.image_files(tmp_path) == [path]
    with pytest.raises(images.BadPicture, match="begins with b'%!PS"), images._opened(path.read_bytes()):
        pass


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

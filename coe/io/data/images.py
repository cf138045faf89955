"""Image files from data sets and requests: validation, and decoding in bounded memory."""

from __future__ import annotations

import hashlib
import io
import re
import struct
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data import jpeg
from coe.io.data.image_formats import FORMATS, NEEDED_ENDINGS, estimate_decoding_s, estimate_memory_bytes

KEPT_FORMATS = ("JPEG", "MPO", "PNG", "WEBP")
"""The formats that a data set keeps as they are. It holds others as PNG, and its splits depend on those bytes."""
ENDINGS = (".jpg", ".jpeg", ".png", ".webp", ".bmp", ".gif", ".tif", ".tiff", ".ppm", ".pgm", ".jfif", ".avif", ".jp2")
"""The usual endings of image files, by which they are recognised without Pillow."""
HEIC_ENDINGS = (".heic", ".heif", ".hif")
MAX_PIXELS = 120_000_000
MAX_FAST_DECODING_BYTES = 256 * 2**20
"""The memory limit for one image with scaled decoding."""
MAX_DECODING_BYTES = 512 * 2**20
"""The limit without it. Files in `KEPT_FORMATS` are exempt, because released versions answer them."""
LARGE_DECODING_BYTES = 128 * 2**20
"""A replica preprocesses only one image at a time that needs more memory than this."""
MAX_SIDE = 65_535
"""The limit of JPEG. A resize needs memory in proportion to the longer side, however few pixels there are."""
MAX_FILE_BYTES = 32 * 2**20
LARGEST_BYTES = 8 * 2**30
"""The most memory for all pictures of a folder."""
METADATA_ERRORS = (SyntaxError, TypeError, ValueError, AttributeError, struct.error)
"""What Pillow raises for malformed EXIF data."""
ORIENTATION_TAG = 0x0112
_SIGNATURE = re.compile(rb"\xff\xd8\xff|\x89PNG|RIFF....WEBP", re.DOTALL)
MIN_DECODED_SIDE = 512
"""Fast decoding keeps at least this many pixels on each side. Common models all use it, so they can share the step."""
_MAX_HEADER_READS = 50_000
"""Pillow parses a file's chunks in Python, so millions of empty ones would hold up other requests for seconds."""
_MAX_CHECKED_PIXELS = 1_000_000
_MAX_CHECKED_PIXELS_PER_BYTE = 16
"""`as_item` decodes a JPEG file without an end marker only within these limits. `decode` checks the others."""
_PADDINGS = tuple(bytes((start + 37 * step) % 255 for step in range(64)) for start in (0x55, 0xAA, 0xE3))
"""Arbitrary compressed data, without markers."""
_LOOKAHEAD = b"\xff\0" * 8
"""libjpeg reads up to 8 bytes beyond the last pixel's."""


@dataclass(frozen=True)
class Embedded:
    """An image whose file is a cell of a table."""

    content: bytes
    place: str

    def read_bytes(self) -> bytes:
        return self.content

    def __str__(self) -> str:
        return self.place


class BadPicture(ValueError):
    """A file is no picture, is damaged, or is too large."""


class ImageFile(bytes):
    """A request's file, with its pixels and the estimated time of decoding it. They are 0 if `decode` rejects it."""

    pixels = 0
    decoding_s = 0.0
    fast_decoding_s = 0.0


class DecodedImage(NamedTuple):
    """An upright image.

    Attributes:
        image: A Pillow image in RGB, or in 16-bit grayscale.
        original_size: Its height and width at full scale.
    """

    image: Any
    original_size: tuple[int, int]


def is_picture(content: bytes) -> bool:
    """Return whether the bytes begin like a file in one of `KEPT_FORMATS`."""
    return _SIGNATURE.match(content) is not None


def as_item(content: bytes) -> bytes:
    """Return a file as an item, after the checks that take little time. Raise `BadPicture` if it fails one."""
    return bytes(as_request_item(content))


def as_request_item(content: bytes) -> ImageFile:
    """Return the result of `as_item` with its decoding times."""
    if len(content) > MAX_FILE_BYTES:
        raise BadPicture(f"{len(content):,} bytes, more than {MAX_FILE_BYTES:,}")

    item = ImageFile(content + b"\1" if content.endswith(b"\0") else content)  # arrays of bytes drop NULs at the end
    with _opened(content, file=_LimitedFile(content)) as picture:
        if picture.format not in KEPT_FORMATS:
            _prepare_decoder(picture, content, None)

        pixels = picture.width * picture.height
        lacks_end = picture.format in ("JPEG", "MPO") and jpeg.lacks_end(picture, content)
        passes = 2 + len(_PADDINGS) if lacks_end and _needs_padding_test(picture, content) else 1
        decoding_s = passes * estimate_decoding_s(picture, content, is_scaled=False)
        fast_decoding_s = passes * estimate_decoding_s(picture, content, is_scaled=True)

        with suppress(BadPicture):
            _prepare_decoder(picture, content, None)
            item.pixels = pixels
            item.decoding_s = decoding_s
            _prepare_decoder(picture, content, MIN_DECODED_SIDE)
            item.fast_decoding_s = fast_decoding_s
        picture.verify()

    if lacks_end and pixels <= min(_MAX_CHECKED_PIXELS, _MAX_CHECKED_PIXELS_PER_BYTE * len(content)):
        with_end_marker(content)
    elif lacks_end:
        _check_scans(content)
    return item


class _LimitedFile(io.BytesIO):
    """A file that may be read only `_MAX_HEADER_READS` times."""

    _reads = 0

    def read(self, size: int | None = -1, /) -> bytes:
        self._reads += 1
        if self._reads > _MAX_HEADER_READS:
            raise BadPicture("a file with too many chunks")
        return super().read(size)


def with_end_marker(content: bytes, min_side: int | None = None) -> bytes:
    """Return a file with the end marker that a complete JPEG file may lack. Some phones write a trailer instead.

    Raises:
        BadPicture: The file lacks more than the marker.
    """
    if not content.startswith(jpeg.START) or content.endswith(jpeg.END):
        return content
    with _opened(content) as picture:
        if not jpeg.lacks_end(picture, content):
            return content
        needs_padding_test = _needs_padding_test(picture, content)

    _check_scans(content)
    if not needs_padding_test:
        return content + jpeg.END

    # libjpeg silently makes up missing data. The pixels depend on what follows the file only if it is truncated.
    digest = _pixel_digest(content + jpeg.END, min_side)
    if any(_pixel_digest(content + padding + jpeg.END, min_side) != digest for padding in _PADDINGS):
        raise BadPicture("a truncated file")
    return content + jpeg.END


def _needs_padding_test(picture: Any, content: bytes) -> bool:
    """Return whether `_check_scans` could miss a noticeable part. In a single scan, it misses at most a few blocks."""
    return picture.width * picture.height <= _MAX_CHECKED_PIXELS or not jpeg.has_one_scan(picture, content)


def _check_scans(content: bytes) -> None:
    """Raise `BadPicture` if a JPEG file without an end marker lacks a scan, or much of its only one."""
    with _opened(content + _LOOKAHEAD) as picture:
        if not jpeg.has_one_scan(picture, content):
            if not jpeg.has_all_scans(content, picture.layers):
                raise BadPicture("a truncated file")
            return

        picture.draft("L", (1, 1))
        try:
            picture.load()
        except OSError:
            raise BadPicture("a truncated file") from None


def _pixel_digest(content: bytes, min_side: int | None) -> bytes:
    with _opened(content) as picture:
        _prepare_decoder(picture, content, min_side)
        return hashlib.sha256(picture.tobytes()).digest()


def decode(content: bytes, min_side: int | None = None) -> DecodedImage:
    """Decode an item, and apply its EXIF orientation.

    Args:
        content: The file.
        min_side: If given, a large image is reduced by a whole factor, down to at least this length on each side.
            A JPEG file is decoded directly at 1/2, 1/4 or 1/8 of its size, which saves most of the time and memory.

    Raises:
        BadPicture: The file is damaged or too large.
    """
    content = with_end_marker(content, min_side)
    with _opened(content) as picture:
        width, height = picture.size
        _prepare_decoder(picture, content, min_side)
        stored_size = picture.size

        image = _with_its_depth(picture)
        is_turned = image.size != stored_size

        factor = min(image.size) // min_side if min_side else 1
        if factor > 1 and image.mode == "RGB":
            image = image.reduce(factor)

    return DecodedImage(image, (width, height) if is_turned else (height, width))


def decoded_pixels(content: bytes, min_side: int | None = None) -> int:
    """Return an upper bound on the pixels that `decode` returns, from the header alone.

    Raises:
        BadPicture: The image is too large to be decoded.
    """
    with _opened(content) as picture:
        _prepare_decoder(picture, content, min_side)
        return int(picture.width * picture.height)


def decoding_bytes(content: bytes, min_side: int | None = None) -> int:
    """Estimate the peak memory of `decode` from the header alone. It is 0 for a file that `decode` rejects at once."""
    try:
        with _opened(content) as picture:
            return _prepare_decoder(picture, content, min_side)
    except BadPicture:
        return 0


def is_large(content: bytes, min_side: int | None = None) -> bool:
    """Return whether `decode` needs more than `LARGE_DECODING_BYTES`."""
    return decoding_bytes(content, min_side) > LARGE_DECODING_BYTES


def _prepare_decoder(picture: Any, content: bytes, min_side: int | None) -> int:
    """Select the scale, and return the bytes that decoding will take. Raise `BadPicture` if they are too many."""
    width, height = picture.size
    if max(width, height) > MAX_SIDE:
        raise BadPicture(f"{width} x {height} pixels, more than {MAX_SIDE:,} on one side")

    if min_side is not None:
        picture.draft(None, (min_side, min_side))

    memory_bytes = estimate_memory_bytes(picture, content, width * height)
    max_bytes = MAX_DECODING_BYTES if min_side is None else MAX_FAST_DECODING_BYTES
    is_exempt = min_side is None and picture.format in KEPT_FORMATS
    if memory_bytes > max_bytes and not is_exempt:
        raise BadPicture(f"{width} x {height} pixels, more than {max_bytes // 2**20} MiB to decode as {picture.format}")
    return memory_bytes


def decoded(content: bytes, *, keep_depth: bool = False) -> Any:
    """Return an item as an upright Pillow image in RGB, or raise `BadPicture`.

    Args:
        content: The file.
        keep_depth: Whether 16-bit grayscale stays so. Otherwise it is clipped at 255, as in transformers pipelines.
    """
    image = decode(content).image
    return image if keep_depth else to_8_bits(image, clip=True)


def to_8_bits(image: Any, *, clip: bool) -> Any:
    """Return a decoded image in RGB. Values of 16 bits are clipped at 255, or else scaled."""
    if image.mode == "RGB":
        return image
    if not clip:
        image = image.point(lambda value: value / 257 + 0.5).convert("L")
    return image.convert("RGB")


def from_array(pixels: NDArray[np.uint8]) -> Any:
    """Return an array of shape (height, width, 3) as a Pillow image."""
    return _pillow().fromarray(pixels)


def image_size(content: bytes) -> tuple[int, int]:
    """Return the height and width in an item's header."""
    with _opened(content) as picture:
        return picture.height, picture.width


def orientation(content: bytes) -> int:
    """Return an item's EXIF orientation, from 1 (upright) to 8."""
    with _opened(content) as picture, suppress(*METADATA_ERRORS):
        value = picture.getexif().get(ORIENTATION_TAG)
        return int(value) if value in range(1, 9) else 1
    return 1


def has_16_bits(content: bytes) -> bool:
    """True for an item in 16-bit grayscale."""
    with _opened(content) as picture:
        return bool(picture.mode.startswith("I"))


def is_intact(content: bytes) -> bool:
    """True for an item that can be decoded."""
    try:
        decoded(content)
    except BadPicture:
        return False
    return True


def as_pixels(content: bytes, shape: tuple[int, ...]) -> NDArray[np.float32]:
    """Return an array of shape (3, height, width) in 0..1, or raise `BadPicture` if the image has another size."""
    with _opened(content, file=_LimitedFile(content)) as picture:
        width, height = picture.size

    if sorted((width, height)) == sorted(shape[1:]):
        with _opened(with_end_marker(content)) as picture:
            pixels = _pixels(picture)
        if pixels.shape == shape:
            return pixels
        height, width = pixels.shape[1:]
    raise BadPicture(f"{width} x {height} pixels, but the models take {shape[2]} x {shape[1]}")


def as_png(picture: Any) -> bytes:
    """A picture of Pillow as an item."""
    file = io.BytesIO()
    picture.save(file, "PNG", compress_level=1)
    return file.getvalue()


def made_up(number: int) -> bytes:
    """A picture of coloured waves; each number gives other waves and another size."""
    y, x, colour = np.ogrid[: 240 + 30 * number, : 320 - 20 * number, 1:4]
    shades = 127 + 127 * np.sin(x * colour / (9 + 7 * number)) * np.cos(y / (5 + 11 * colour))
    return as_png(_pillow().fromarray(shades.astype(np.uint8)))


def image_files(folder: Path) -> list[Path]:
    """The images directly in a folder, without the files ``._NAME`` that a Mac adds to its archives."""
    pillow = _pillow()
    endings = {ending for ending, kind in pillow.registered_extensions().items() if kind in pillow.OPEN}
    return [p for p in sorted(folder.iterdir()) if p.suffix.lower() in endings and not p.name.startswith("._")]


def class_folders(folder: Path) -> list[Path]:
    """Return the visible subfolders, in order."""
    return [path for path in sorted(folder.iterdir()) if path.is_dir() and not path.name.startswith((".", "__MACOSX"))]


def files_by_class(folder: Path) -> dict[str, list[Path]]:
    """Return the images of each class, or raise `InvalidInput` if a class is empty or there are fewer than two."""
    files = {child.name: image_files(child) for child in class_folders(folder)}
    empty = next((name for name, group in files.items() if not group), "")
    if len(files) < 2 or empty:
        found = f"no image in '{empty}'" if empty else f"{len(files)} subfolders"
        has_heic = any(path.suffix.lower() in HEIC_ENDINGS for path in (folder / empty).iterdir())
        remedy = "HEIC is not supported: convert the files to JPEG" if has_heic else ""
        raise InvalidInput(Problem(str(folder), "must contain one subfolder of images per class", found, remedy))
    return files


def read_pixels(paths: Sequence[Path | Embedded]) -> NDArray[np.float32] | None:
    """(n, 3, height, width) in 0..1, as torchvision's ToTensor has them; None for several sizes, or too many pixels."""
    x: NDArray[np.float32] = np.empty(0, dtype=np.float32)
    for row, path in enumerate(paths):
        with _reading(path), _opened(with_end_marker(path.read_bytes()), _data_formats(path)) as picture:
            pixels = _pixels(picture)
        if row == 0 and len(paths) * pixels.nbytes <= LARGEST_BYTES:
            x = np.empty((len(paths), *pixels.shape), dtype=np.float32)
        if pixels.shape != x.shape[1:]:
            return None
        x[row] = pixels
    return x


def read_files(folder: Path, paths: Sequence[Path | Embedded]) -> NDArray[Any]:
    """(n, 1) items: files of `KEPT_FORMATS` as they are, others as PNG."""
    if (size := sum(path.stat().st_size for path in paths if isinstance(path, Path) and path.exists())) > LARGEST_BYTES:
        rule, found = (
            f"must fit in {LARGEST_BYTES / 2**30:.0f} GiB",
            f"{size / 2**30:.1f} GiB in {len(paths):,} files",
        )
        raise InvalidInput(Problem(str(folder), rule, found, "use fewer images"))
    x = np.empty((len(paths), 1), dtype=object)
    for row, path in enumerate(paths):
        with _reading(path):
            content = path.read_bytes()
            if not is_picture(content):
                with _opened(content, _data_formats(path)) as picture:
                    content = as_png(_with_its_depth(picture).copy())  # without the attributes of its format
            x[row, 0] = as_item(content)
            with_end_marker(content)
    return x


def _data_formats(path: Path | Embedded) -> list[str]:
    """Return the formats that a file of a data set may have. Data often holds uploads, whose content nobody checked."""
    pillow = _pillow()
    pillow.init()

    ending = path.suffix.lower() if isinstance(path, Path) else ""
    return [name for name in pillow.ID if ending in NEEDED_ENDINGS.get(name, (ending,))]


@contextmanager
def _reading(path: Path | Embedded) -> Iterator[None]:
    try:
        yield
    except (BadPicture, OSError) as error:
        raise InvalidInput(Problem(str(path), "cannot be read as an image", str(error))) from None


@contextmanager
def _opened(content: bytes, formats: Sequence[str] = FORMATS, file: io.BytesIO | None = None) -> Iterator[Any]:
    """A picture of which only the header has been read. Errors while it is open become `BadPicture`."""
    pillow = _pillow()
    formats = _installed(formats)
    file = file or io.BytesIO(content)

    try:
        with warnings.catch_warnings(action="ignore"), pillow.open(file, formats=formats) as picture:
            if picture.width * picture.height > MAX_PIXELS:
                raise BadPicture(f"{picture.width} x {picture.height} pixels, more than {MAX_PIXELS:,}")
            yield picture
    except pillow.UnidentifiedImageError:
        if content[4:12] in (b"ftypheic", b"ftypheix"):
            raise BadPicture("a HEIC file; convert it to JPEG") from None
        if content.startswith((b"%!PS", b"\xc5\xd0\xd3\xc6")):
            raise BadPicture("PostScript, which is read only from a data file that ends in .eps or .ps") from None
        raise BadPicture(f"a file that begins with {content[:12]!r}") from None
    except Exception as error:  # Pillow raises many kinds, one for each way to damage a picture
        raise BadPicture(str(error)) from None


def _installed(formats: Sequence[str]) -> list[str]:
    """Return the formats that this version of Pillow reads. AVIF needs 11.3."""
    pillow = _pillow()
    pillow.init()
    return [name for name in formats if name in pillow.OPEN]


def _upright(picture: Any) -> Any:
    from PIL import ImageOps

    picture.load()

    # Damaged metadata does not spoil an image. Pillow rotates it before it fails to rewrite a malformed tag.
    with suppress(*METADATA_ERRORS):
        ImageOps.exif_transpose(picture, in_place=True)
    return picture


def _with_its_depth(picture: Any) -> Any:
    """A picture upright, in RGB or in 16-bit grayscale, which Pillow's conversion to RGB would clip at 255."""
    upright = _upright(picture)
    if upright.mode == "F":
        raise BadPicture("its pixels are floating point numbers; save the images as arrays in an NPZ file")
    if not upright.mode.startswith("I"):
        return upright if upright.mode == "RGB" else upright.convert("RGB")
    shades = np.asarray(upright)
    if shades.min() < 0 or shades.max() >= 2**16:
        raise BadPicture(
            "its pixel values have more than 16 bits, or are negative; save the images as arrays in an NPZ file"
        )
    return _pillow().fromarray(shades.astype(np.uint16))


def _pixels(picture: Any) -> NDArray[Any]:
    """(3, height, width) in 0..1 of a picture, turned as the camera was held."""
    shades = np.asarray(_with_its_depth(picture), dtype=np.float32)
    return shades.transpose(2, 0, 1) / 255 if shades.ndim == 3 else np.repeat(shades[None] / (2**16 - 1), 3, axis=0)


def _pillow() -> Any:
    try:
        from PIL import Image
    except ImportError:
        raise Unavailable("reading images needs Pillow: pip install pillow") from None
    return Image

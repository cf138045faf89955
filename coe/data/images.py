"""Pictures, from a folder of labelled data or from a request: as files that each model decodes, or as pixels of one size."""

from __future__ import annotations

import io
import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Unavailable

FORMATS = ("JPEG", "PNG", "WEBP")
"""Formats of items. Requests are kept from Pillow's other decoders, some of which start programs."""
ENDINGS = (".jpg", ".jpeg", ".png", ".webp", ".bmp", ".gif", ".tif", ".tiff", ".ppm", ".pgm", ".jfif", ".avif", ".jp2")
"""The usual endings of image files, by which they are recognised without Pillow."""
MAX_PIXELS = 120_000_000
MAX_FILE_BYTES = 32 * 2**20
LARGEST_BYTES = 8 * 2**30
"""The most memory for all pictures of a folder."""
_SIGNATURE = re.compile(rb"\xff\xd8\xff|\x89PNG|RIFF....WEBP", re.DOTALL)
_END_OF_JPEG = b"\xff\xd9"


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


def is_picture(content: bytes) -> bool:
    """True for bytes that begin as one of `FORMATS` does."""
    return _SIGNATURE.match(content) is not None


def as_item(content: bytes) -> bytes:
    """A file as an item, after the checks that need no decoding. Raises `BadPicture`."""
    if len(content) > MAX_FILE_BYTES:
        raise BadPicture(f"{len(content):,} bytes, more than {MAX_FILE_BYTES:,}")
    with _opened(content) as picture:
        if picture.format in ("JPEG", "MPO") and content.rfind(_END_OF_JPEG) < picture.fp.tell():
            raise BadPicture("a truncated file")
        picture.verify()
    return content + b"\1" if content.endswith(b"\0") else content  # arrays of bytes drop NULs at the end


def decoded(content: bytes, *, keep_depth: bool = False) -> Any:
    """The picture of an item in RGB, turned as the camera was held. Raises `BadPicture`.

    keep_depth: 16-bit grayscale stays so. Otherwise Pillow clips it at 255, as it does in the pipelines of transformers.
    """
    with _opened(content) as picture:
        return _with_its_depth(picture) if keep_depth else _upright(picture).convert("RGB")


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
    """(3, height, width) in 0..1. Raises `BadPicture` for a picture of another shape: models differ in how they scale and cut."""
    with _opened(content) as picture:
        if sorted(picture.size) != sorted(shape[1:]) or (pixels := _pixels(picture)).shape != shape:
            raise BadPicture(f"{picture.width} x {picture.height} pixels, but the models take {shape[2]} x {shape[1]}")
        return pixels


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


def files_by_class(folder: Path) -> dict[str, list[Path]]:
    """Name of a class -> the pictures in its folder. Raises `InvalidInput` for fewer than two classes, and for an empty one."""
    files = {
        kind.name: image_files(kind)
        for kind in sorted(folder.iterdir())
        if kind.is_dir() and not kind.name.startswith((".", "__MACOSX"))
    }
    empty = next((name for name, group in files.items() if not group), "")
    if len(files) < 2 or empty:
        found = f"no image in '{empty}'" if empty else f"{len(files)} subfolders"
        raise InvalidInput(Problem(str(folder), "must contain one subfolder of images per class", found))
    return files


def read_pixels(paths: Sequence[Path | Embedded]) -> NDArray[np.float32] | None:
    """(n, 3, height, width) in 0..1, as torchvision's ToTensor has them; None for several sizes, or too many pixels."""
    x: NDArray[np.float32] = np.empty(0, dtype=np.float32)
    for row, path in enumerate(paths):
        with _reading(path), _opened(path.read_bytes(), None) as picture:
            pixels = _pixels(picture)
        if row == 0 and len(paths) * pixels.nbytes <= LARGEST_BYTES:
            x = np.empty((len(paths), *pixels.shape), dtype=np.float32)
        if pixels.shape != x.shape[1:]:
            return None
        x[row] = pixels
    return x


def read_files(folder: Path, paths: Sequence[Path | Embedded]) -> NDArray[Any]:
    """(n, 1) items: files of `FORMATS` as they are, others as PNG."""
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
                with _opened(content, None) as picture:
                    content = as_png(_with_its_depth(picture))
            x[row, 0] = as_item(content)
    return x


@contextmanager
def _reading(path: Path | Embedded) -> Iterator[None]:
    try:
        yield
    except (BadPicture, OSError) as error:
        raise InvalidInput(Problem(str(path), "cannot be read as an image", str(error))) from None


@contextmanager
def _opened(content: bytes, formats: Sequence[str] | None = FORMATS) -> Iterator[Any]:
    """A picture of which only the header has been read. Errors while it is open become `BadPicture`."""
    pillow = _pillow()
    try:
        with warnings.catch_warnings(action="ignore"), pillow.open(io.BytesIO(content), formats=formats) as picture:
            if picture.width * picture.height > MAX_PIXELS:
                raise BadPicture(f"{picture.width} x {picture.height} pixels, more than {MAX_PIXELS:,}")
            yield picture
    except pillow.UnidentifiedImageError:
        raise BadPicture(f"a file that begins with {content[:12]!r}") from None
    except Exception as error:  # Pillow raises many kinds, one for each way to damage a picture
        raise BadPicture(str(error)) from None


def _upright(picture: Any) -> Any:
    from PIL import ImageOps

    ImageOps.exif_transpose(picture, in_place=True)
    return picture


def _with_its_depth(picture: Any) -> Any:
    """A picture upright, in RGB or in 16-bit grayscale, which Pillow's conversion to RGB would clip at 255."""
    upright = _upright(picture)
    if upright.mode == "F":
        raise BadPicture("its pixels are floating point numbers; save the images as arrays in an NPZ file")
    if not upright.mode.startswith("I"):
        return upright.convert("RGB")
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

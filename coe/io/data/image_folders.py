"""Lists a folder's images, classes and ignored files, from their names alone."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path, PurePath

from coe.io.data.images import ENDINGS, HEIC_ENDINGS, class_folders
from coe.types.notes import Note

_SYSTEM_FILES = ("thumbs.db", "desktop.ini")
_KEPT_ENDINGS = (".jpg", ".jpeg", ".jpe", ".jfif", ".mpo", ".png", ".apng", ".webp")
_RARE_ENDINGS = (".pbm", ".pnm", ".avifs", ".j2k", ".j2c", ".jpc", ".jpf", ".jpx")
"""Further endings of the formats that requests may have."""
_SLOW_ENDINGS = (".avif", ".jp2")
"""Formats whose size and decoding time are far from those of the PNG files that a data set holds in their place."""


def count_images(folder: Path) -> int:
    """Return the number of image files directly in a folder; 0 if it cannot be listed."""
    names = (path.name.lower() for path in folder.glob("*"))
    return sum(name.endswith((*ENDINGS, *HEIC_ENDINGS)) and not name.startswith(".") for name in names)


def count_by_class(folder: Path) -> dict[str, int]:
    """Return the number of images in each subfolder, or nothing unless there are several and all have images."""
    try:
        counts = {child.name: count_images(child) for child in class_folders(folder)}
    except OSError:
        return {}
    return counts if len(counts) > 1 and all(counts.values()) else {}


def left_out_warnings(folder: Path, used: Sequence[Path]) -> Iterator[Note]:
    """Yield a warning for each reason why files below a folder are not among those that are `used`."""
    used_paths = set(used)
    used_folders = {path.parent for path in used}

    by_reason: dict[str, list[PurePath]] = {}
    for path in _visible_files(folder, used_folders):
        if path not in used_paths:
            by_reason.setdefault(_reason(path), []).append(path.relative_to(folder))

    for reason, paths in by_reason.items():
        subject = "1 file is" if len(paths) == 1 else f"{len(paths):,} files are"
        more = ", ..." if len(paths) > 1 else ""
        yield Note("files_left_out", f"{subject} left out ({paths[0]}{more}): {reason}")


def format_warnings(names: Iterable[str]) -> Iterator[Note]:
    """Yield a warning for each format of the data's files that the service treats differently."""
    for ending, count in Counter(PurePath(name).suffix.lower() for name in names).items():
        if ending in _SLOW_ENDINGS:
            yield Note(
                "image_format_mistimed",
                f"{ending} files ({count:,}) are timed as PNG, so their decoding time and size differ from the plan's",
            )
        elif ending and ending not in (*ENDINGS, *_KEPT_ENDINGS, *_RARE_ENDINGS):
            yield Note(
                "image_format_not_served",
                f"requests cannot have the format of the {ending} files ({count:,}): send such images as PNG",
            )


def _visible_files(folder: Path, used_folders: set[Path]) -> Iterator[Path]:
    """Yield the files below a folder. A linked folder counts as one file unless it is used, since links may loop."""
    for path in sorted(folder.glob("*")):
        if path.name.startswith((".", "__MACOSX")) or path.name.lower() in _SYSTEM_FILES:
            continue
        if path.is_dir() and (path in used_folders or not path.is_symlink()):
            yield from _visible_files(path, used_folders)
        else:
            yield path


def _reason(path: Path) -> str:
    ending = path.suffix.lower()
    if ending in HEIC_ENDINGS:
        return "HEIC is not supported in data or requests, so convert them to JPEG in both"
    if ending in ENDINGS or path.is_dir():
        return "images must be directly in their class's folder, or all in one folder if they have no labels"
    if ending in ("", ".mpo"):
        return "images need an extension such as .jpg, so rename any that are images"
    return "the extension is not that of a supported image format"

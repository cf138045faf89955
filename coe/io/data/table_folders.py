"""The files of a folder that are the parts of its table, their partitions, and the files that are left out."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePath
from typing import Any
from urllib.parse import unquote

from coe.errors import InvalidInput, Problem
from coe.io.data.data_file import DataFile
from coe.io.data.label_column import words
from coe.io.data.labels import listed
from coe.io.data.table_formats import (
    CSV,
    FORMATS,
    JSON_DOCUMENT,
    JSON_LINES,
    PARQUET,
    Format,
    detect_format,
    ending_of,
    starts_with_object_line,
)
from coe.io.storage import files as storage

SPLIT_WORDS = {"train", "training", "test", "validation", "valid", "val", "dev"}
TRANSACTION_LOGS = {
    r"_delta_log(/.*)?": "Delta Lake",
    r"\.hoodie(/.*)?": "Hudi",
    r"metadata/(version-hint\.text|[^/]*\.metadata\.json(\.gz)?)": "Iceberg",
}
_CERTAIN, _LIKELY, _JSON_DOCUMENT, _NOTES = range(4)
NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"
_MARKER = re.compile(
    r"_SUCCESS|_(common_)?metadata|_(started|committed)_.*|\..*\.crc|\.DS_Store|\._.*|\.git(keep|ignore)|.*_\$folder\$"
)
"""Files that never hold rows, and are not worth a warning."""
_NOT_A_PART = re.compile(
    r".*(~|\.(bak|backup|old|orig|tmp|temp|part|partial|inprogress|crdownload|_COPYING_|md|rst|html|log|py|sql|ipynb"
    r"|ya?ml|toml|metadata))|(readme|license)(\.txt)?",
    re.IGNORECASE,
)
"""Copies, unfinished transfers and documentation, whose content may look like rows."""
_MANIFEST = re.compile(rb'\s*(\w+://|\{\s*"entries")')
"""The start of the list of parts that Athena and Redshift write."""


@dataclass(frozen=True)
class PartFile:
    """A file of a table, before it is read."""

    file: DataFile
    format: Format
    partition: Mapping[str, Any]
    """The values of folders such as ``day=1`` as models get them: integers, if those of all parts are."""
    partition_texts: Mapping[str, str | None]
    """The same values as they are written."""


@dataclass(frozen=True)
class Listing:
    """The content of a table's folder."""

    parts: tuple[PartFile, ...]
    left_out: tuple[str, ...] = ()
    """The relative paths of all other files, except markers such as ``_SUCCESS``."""


def files_below(folder: Path) -> Iterator[Path]:
    """Yield the files of a folder in a fixed order, without hidden ones such as ``_SUCCESS`` and ``.part-0.crc``."""
    return (folder / path for path, is_visible in walk(folder) if is_visible)


def walk(folder: Path) -> Iterator[tuple[PurePath, bool]]:
    """Yield the relative path of each file, hidden folder and linked folder, and whether it is a visible file.

    Raises:
        InvalidInput: A folder cannot be listed.
    """

    def fail(error: OSError) -> None:
        raise InvalidInput(Problem(str(error.filename), "cannot be listed", str(error.strerror)))

    for parent, folders, names in os.walk(folder, onerror=fail):
        relative = PurePath(parent).relative_to(folder)
        closed = {name for name in folders if _is_hidden_folder(name) or Path(parent, name).is_symlink()}
        folders[:] = sorted(set(folders) - closed)
        yield from ((relative / name, not name.startswith(("_", "."))) for name in sorted(names))
        yield from ((relative / name, False) for name in sorted(closed))


def is_visible(path: PurePath) -> bool:
    """Return whether neither a file nor a folder on its relative path is hidden from readers of tables."""
    return not path.name.startswith(("_", ".")) and not any(map(_is_hidden_folder, path.parts[:-1]))


def is_marker(path: PurePath) -> bool:
    """Return whether a file is a marker or a checksum."""
    return _MARKER.fullmatch(path.name) is not None


def may_be_part(path: PurePath) -> bool:
    """Return whether a file's name allows it to be a part."""
    return not is_marker(path) and not _NOT_A_PART.fullmatch(path.name)


def list_folder(folder: Path) -> Listing:
    """Return the parts in a folder on this machine."""
    entries = dict(walk(folder))
    visible = [path for path, is_visible_file in entries.items() if is_visible_file]

    state_file = folder / "state.json"  # of Hugging Face's `datasets`, whose folders also hold caches
    if state_file.is_file() and (saved := storage.parsed(state_file).get("_data_files")):
        visible = [PurePath(entry["filename"]) for entry in saved]
        entries = {path: True for path in entries if path.suffix != ".json" and not path.name.startswith("cache-")}

    return select_parts(str(folder), list(entries), {path: DataFile.local(folder / path) for path in visible})


def select_parts(
    where: str, paths: Sequence[PurePath], files: Mapping[PurePath, DataFile], *, prefers_parquet: bool = False
) -> Listing:
    """Decide by their content which files of a folder are the parts of its table.

    Args:
        where: The folder, for messages.
        paths: The relative paths of all its files, including hidden ones.
        files: The visible files by their relative paths, in the order of the rows.
        prefers_parquet: Whether tables in other formats beside Parquet files are left out, instead of rejected.

    Raises:
        InvalidInput: The folder has a transaction log, or tables in several formats or in an unsupported one.
    """
    _refuse_transaction_log(where, paths)
    detected = {
        path: detect_format(file) for path, file in files.items() if may_be_part(path) and not _is_manifest(file)
    }
    formats = _without_metadata(
        {path: detected_format for path, detected_format in detected.items() if detected_format}
    )
    if prefers_parquet and PARQUET in formats.values():
        formats = {path: part_format for path, part_format in formats.items() if part_format is PARQUET}

    examples = {part_format.family: str(path) for path, part_format in formats.items()}
    if len(examples) > 1:
        remedy = "move the files that are not parts of it to another folder"
        raise InvalidInput(
            Problem(where, "must contain one table, in one format", listed([*examples.values()]), remedy)
        )

    unrecognized = [path for path in detected if path not in formats]
    formats |= _recognize_by_siblings(formats, unrecognized, files)

    ordered = [path for path in files if path in formats]
    texts = [_partition_texts(path) for path in ordered]
    parts = tuple(
        PartFile(files[path], formats[path], partition, partition_texts)
        for path, partition, partition_texts in zip(ordered, _parse_partitions(texts), texts, strict=True)
    )
    left_out = dict.fromkeys(_shorten(path) for path in paths if path not in formats and not is_marker(path))
    return Listing(parts, tuple(left_out))


def check_one_split(folder: Path, listing: Listing) -> None:
    """Raise `InvalidInput` if the names of a folder's parts suggest that it mixes training and test rows."""
    names = [str(Path(part.file.path).relative_to(folder)) for part in listing.parts]
    examples = {frozenset(words(name) & SPLIT_WORDS): name for name in names}
    if len(examples) > 1:
        rule = "must contain the parts of one table, from one split"
        remedy = "give the file or folder with the held-out rows"
        raise InvalidInput(Problem(str(folder), rule, listed([*examples.values()]), remedy))


def _shorten(path: PurePath) -> str:
    """Return a relative path, or that of the hidden folder that contains it."""
    hidden = [parent for parent in path.parents if _is_hidden_folder(parent.name)]
    return str(hidden[-1] if hidden else path)


def _is_manifest(file: DataFile) -> bool:
    return "manifest" in PurePath(file.path).name.lower() and _MANIFEST.match(_read_start(file)) is not None


def _without_metadata(formats: dict[PurePath, Format]) -> dict[PurePath, Format]:
    """Return the files without the texts that accompany a table, such as a schema in JSON or notes beside Parquet."""
    ranks = {path: _rank(path, part_format) for path, part_format in formats.items()}
    best = min(ranks.values(), default=_CERTAIN)
    families = {formats[path].family for path, rank in ranks.items() if rank == best}

    def is_part(path: PurePath) -> bool:
        is_accompanying = ranks[path] == _NOTES or (ranks[path] == _JSON_DOCUMENT and best == _CERTAIN)
        return ranks[path] == best or (formats[path].family in families and not is_accompanying)

    return {path: part_format for path, part_format in formats.items() if is_part(path)}


def _rank(path: PurePath, part_format: Format) -> int:
    """Return how surely a file is a part of a table, and not a text that accompanies it. Lower is surer."""
    ending = ending_of(path)
    if part_format.family not in ("CSV", "JSON") or (ending in FORMATS and ending != "json"):
        return _CERTAIN
    if part_format is JSON_DOCUMENT:
        return _JSON_DOCUMENT
    return _NOTES if part_format is CSV and ending == "txt" else _LIKELY


def _recognize_by_siblings(
    formats: Mapping[PurePath, Format], unrecognized: Sequence[PurePath], files: Mapping[PurePath, DataFile]
) -> dict[PurePath, Format]:
    """Return the formats of files that are too short or too plain to be recognized alone."""
    if JSON_LINES in formats.values():
        documents = [path for path, part_format in formats.items() if part_format is JSON_DOCUMENT]
        return {path: JSON_LINES for path in documents if starts_with_object_line(files[path])}

    sibling = next((path for path, part_format in formats.items() if part_format is CSV), None)
    if sibling is None:
        return {}
    header = _first_line(files[sibling])
    return {path: CSV for path in unrecognized if _first_line(files[path]) == header}


def _first_line(file: DataFile) -> bytes:
    return _read_start(file).partition(b"\n")[0].strip()


def _read_start(file: DataFile) -> bytes:
    try:
        return file.read_head(2**12)
    except OSError:
        return b""


def _partition_texts(path: PurePath) -> dict[str, str | None]:
    pairs = [name.split("=", 1) for name in path.parts[:-1] if "=" in name]
    return {unquote(key): None if value == NULL_PARTITION else unquote(value) for key, value in pairs}


def _parse_partitions(texts: Sequence[Mapping[str, str | None]]) -> list[dict[str, Any]]:
    """Return the partitions with integers for the keys whose values all are integers."""
    text_keys = {
        key
        for partition in texts
        for key, value in partition.items()
        if value and not value.removeprefix("-").isdecimal()
    }
    return [
        {key: int(value) if value and key not in text_keys else value for key, value in partition.items()}
        for partition in texts
    ]


def _refuse_transaction_log(where: str, paths: Sequence[PurePath]) -> None:
    for pattern, name in TRANSACTION_LOGS.items():
        if any(re.fullmatch(pattern, path.as_posix()) for path in paths):
            rule = f"is a {name} table, whose files also contain deleted and outdated rows"
            raise InvalidInput(Problem(where, rule, remedy="export it: df.write.parquet(FOLDER)"))


def _is_hidden_folder(name: str) -> bool:
    return name.startswith(("_", ".")) and "=" not in name

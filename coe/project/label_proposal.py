"""The label column that `coe init` proposes for a table and its models. Their files are searched, and never loaded."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from coe.io.data.formats import ITEM_IDS, proposed_label
from coe.io.data.label_column import CERTAIN, MAX_CLASSES, Cells, likeliest
from coe.io.data.table_files import read_table
from coe.members import pickles

_MAX_ARRAY_BYTES = 2**16


def label_for_models(table: Path, model_files: Iterable[Path]) -> str:
    """Return the likeliest column among those that hold the models' classes, or else among those that none reads."""
    guess = proposed_label(table)
    if guess.strip().lower() in CERTAIN:
        return guess

    columns = read_table(table).columns
    contents = [_searchable_bytes(path) for path in model_files if path.is_file()]
    values = {name: set(map(str, cells)) for name, cells in columns.items()}

    read = [name for name in columns if _is_saved(name, contents)]
    possible = [name for name in columns if name == guess or _may_be_labels(name, values[name])]
    unread = [name for name in possible if name not in read]

    # An encoder saves the categories of features too, which only the features' names tell from classes.
    with_classes = []
    if read or not _is_saved("categories_", contents):
        categories = {value for name in read for value in values[name]}
        with_classes = [name for name in unread if _are_saved_classes(values[name], categories, contents)]

    candidates: dict[str, Cells] = {name: columns[name] for name in with_classes or unread}
    return guess if guess in candidates or not candidates else likeliest(candidates)


def _may_be_labels(name: str, values: set[str]) -> bool:
    return name.strip().lower() not in (*ITEM_IDS, "split") and 2 <= len(values) <= MAX_CLASSES


def _are_saved_classes(values: set[str], categories: set[str], contents: Sequence[bytes]) -> bool:
    are_words = all(any(map(str.isalpha, value)) for value in values)
    return are_words and not values <= categories and all(_is_saved(value, contents) for value in values)


def _searchable_bytes(path: Path) -> bytes:
    """Return the parts of a model's file that hold names. skops keeps arrays of texts in files of their own."""
    content = pickles.plain_bytes(path)
    with suppress(OSError, BadZipFile), ZipFile(path) as archive:
        small = (entry for entry in archive.infolist() if entry.file_size <= _MAX_ARRAY_BYTES)
        arrays = (archive.read(entry) for entry in small if entry.filename.endswith(".npy"))
        content += b"".join(array for array in arrays if b"'<U" in array[:64])
    return content


def _is_saved(text: str, contents: Sequence[bytes]) -> bool:
    """Return whether a model's file has a name, in one of the ways in which the libraries write them."""
    word = text.encode()
    forms = [
        json.dumps(json.dumps(text))[1:-1].encode(),  # skops
        b"L" + len(word).to_bytes(8, "big") + word,  # XGBoost
        len(word).to_bytes(4, "little") + word + b"\0",  # CatBoost
    ]
    if len(text) > 1:  # a single character looks like an integer
        forms.append(text.encode("utf-32-le"))  # NumPy

    def has(content: bytes) -> bool:
        if lightgbm := re.match(rb"tree\r?\n(?:.*\n){1,9}feature_names=(.*)", content):
            return word.replace(b" ", b"_") in lightgbm[1].split()
        return pickles.mentions(content, text) or any(form in content for form in forms)

    return any(map(has, contents))

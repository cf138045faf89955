"""The one column of a table that models of texts or images read, among ids, dates and annotators."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy
from coe.io.data import images
from coe.io.data.audio import is_audio, no_audio
from coe.io.data.cells import holds_texts
from coe.io.data.image_rows import file_in
from coe.io.data.label_column import few
from coe.io.data.table import Cells
from coe.io.storage.proposed_keys import DataKeys, Keys

LOOKED_AT = 1000
MAX_CATEGORIES = 20
"""A column with no more different values than this, each of them repeated, holds categories and no texts."""
_PROSE = re.compile(r"[^\W\d_]\S*\s+\S*[^\W\d_]|[\u0e00-\ud7ff]")
"""Two words, or a script that has no spaces."""
_DATE = re.compile(r"\d{4}-\d\d-\d\d|.*\b\d\d:\d\d:\d\d\b.{0,12}$")


@dataclass(frozen=True)
class ModelInputs:
    """A project's settings and facts about its models' inputs, other than their training columns."""

    text: tuple[str, ...] = ()
    image: str = ""
    """The columns that `coe.yaml` names for texts, and for images."""
    takes_text: bool = False
    takes_images: bool = False
    """True where a model can read one text, or one image, whatever its column is called."""
    by_name: bool = False
    """True where a model has the key `columns`, so that rows keep their names even if they are all numbers."""
    folder: Path | None = None
    """The project's folder, at which paths of images may start."""
    labels: tuple[str, ...] | None = None
    """If rows have any number of labels, those that the project names; None if each row has one."""
    may_read_time: bool = False
    """Whether a model may read the time column without naming it, as a function can."""
    logged: tuple[str, ...] = ()
    """The columns of a model's logged outputs, which are neither labels nor features."""
    keeps_integers: bool = False
    """Whether data that has only integers is read as integers instead of float32."""


def item_column(path: Path, columns: Mapping[str, Cells], inputs: ModelInputs) -> tuple[str | None, bool]:
    """The column that alone makes up an item, or None where all do; and whether it holds images.

    Raises `InvalidInput` where several may, with the line for ``coe.yaml``; and for audio.
    """
    if inputs.image or inputs.text:
        return inputs.image or None, bool(inputs.image)
    files = {name: file_in(cells[0]) for name, cells in columns.items()}
    embedded = [name for name, file in files.items() if file and not isinstance(columns[name][0], str)]
    for name in embedded:
        if is_audio(file, b"") if isinstance(file := files[name], str) else is_audio("", file or b""):
            raise no_audio(f"{path}: {name}")
    paths = {name: file.lower() for name, file in files.items() if isinstance(file, str) and inputs.takes_images}
    pictures = [name for name in embedded if _is_image(files[name])]
    pictures = pictures or [name for name, file in paths.items() if file.endswith(images.ENDINGS) and "://" not in file]
    texts = _text_columns({n: cells for n, cells in columns.items() if n not in pictures}) if inputs.takes_text else []
    if (
        not pictures
        and (sounds := [name for name, file in paths.items() if is_audio(file)])
        and set(texts) <= {*sounds}
    ):
        raise no_audio(f"{path}: {sounds[0]}")
    if pictures:
        texts = [name for name in texts if _is_prose(columns[name])]
    if len(pictures) + len(texts) > 1:
        key, name = ("image", pictures[0]) if pictures else ("text", max(texts, key=lambda n: _length(columns[n])))
        remedy = Remedy("select one: ", DataKeys(file=path.name, **{key: name}))
        if len(texts) > 1:
            remedy = Remedy(remedy, "; or a text pair, in the model's order: ", Keys(text=texts[:2]))
        rule = "has several columns that could be the model input"
        raise InvalidInput(Problem(str(path), rule, few([*pictures, *texts]), remedy))
    return next(iter([*pictures, *texts]), None), bool(pictures)


def _is_image(file: bytes | str | None) -> bool:
    if isinstance(file, bytes):
        return images.is_picture(file) or file.startswith((b"GIF8", b"BM", b"II*\0", b"MM\0*"))
    return str(file).lower().endswith(images.ENDINGS)


def _text_columns(columns: Mapping[str, Cells]) -> list[str]:
    """The columns of texts that are neither categories nor dates; those of sentences, if there are any."""
    found = []
    for name, cells in columns.items():
        texts = [] if isinstance(cells, np.ndarray) else [cell for cell in cells if isinstance(cell, str) and cell]
        is_varied = len(set(texts)) > min(MAX_CATEGORIES, len(cells) / 2)
        if is_varied and holds_texts(texts[:LOOKED_AT]) and not all(map(_DATE.match, texts[:LOOKED_AT])):
            found.append(name)
    return [name for name in found if _is_prose(columns[name])] or found


def _is_prose(cells: Cells) -> bool:
    texts = [cell for cell in cells[:LOOKED_AT] if isinstance(cell, str) and cell]
    return 4 * sum(_PROSE.search(text) is not None for text in texts) > len(texts)


def _length(cells: Cells) -> int:
    return sum(len(str(cell)) for cell in cells[:LOOKED_AT])

"""What `coe init` can tell about a table of texts and about multi-label models, without loading any model."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coe.errors import CoeError
from coe.io.data.formats import ITEM_IDS, proposed_label, read_rows
from coe.io.data.item_column import ModelInputs
from coe.io.data.label_column import CERTAIN, LIKELY, MAX_CLASSES, TELLING, USUAL, words
from coe.io.data.label_lists import LIST_COLUMNS, indicator_columns, labels_in
from coe.io.data.table import Cells
from coe.io.data.table_files import read_table
from coe.members.hub.classes import config_labels

MIN_ROWS = 20
SAMPLE_ROWS = 1000
MIN_MEAN_WORDS = 3
MIN_MEAN_CHARACTERS = 10
MIN_TEXT_SHARE = 0.5
"""In a table of texts, one column has this share of the characters. Names in a table of customers have less."""
MAX_ZERO_SHOT_LABELS = 5
"""Each label costs a zero-shot model one pass per text, so only the most frequent ones are proposed."""

_ZERO_SHOT = {
    "zero-shot": "cross-encoder/nli-MiniLM2-L6-H768",
    "revision": "b95119ce93d3e065de6214e38cd4a97b0f2f2c6d",
}
_SENTIMENT = {
    "transformers": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "revision": "714eb0fa89d2f80546fda750413ed43d93601a13",
}
_NOT_LABELS = {*ITEM_IDS, "split"}


@dataclass(frozen=True)
class TextTable:
    """A table with a column of texts.

    Attributes:
        path: Its file or folder.
        text: The column of the texts.
        label: The column of the labels; None without labels, or if each label has a column.
        is_multi_label: Whether a row may have several labels.
        label_names: The classes or labels, the most frequent first. Empty if the rows have none.
    """

    path: Path
    text: str
    label: str | None
    is_multi_label: bool
    label_names: tuple[str, ...]

    @property
    def zero_shot_labels(self) -> tuple[str, ...]:
        """The classes or labels that the example model scores."""
        return self.label_names[:MAX_ZERO_SHOT_LABELS] if self.is_multi_label else tuple(sorted(self.label_names))

    def example_model(self) -> tuple[list[str], dict[str, Any]]:
        """Return the comments and the entry for a model from the Hub that can answer for these rows."""
        if not self.label_names:
            comment = (
                "No model was found here. Replace this sentiment classifier from the Hugging Face Hub with your own."
            )
            return [comment], dict(_SENTIMENT)

        comments = [
            "No model was found here. This one from the Hugging Face Hub scores your labels by their names.",
            "It runs once per label, so a classifier of your own is much faster: `{transformers: FOLDER}`.",
        ]
        if not any(name.isdecimal() for name in self.zero_shot_labels):
            return comments, dict(_ZERO_SHOT)

        comments.append("Replace the descriptions under `classes` with what each label means, such as a complaint.")
        return comments, _ZERO_SHOT | {"classes": {name: f"topic {name}" for name in self.zero_shot_labels}}


def text_table(path: Path) -> TextTable | None:
    """Describe a table, or return None if it is not mainly a column of texts, or cannot be read."""
    try:
        columns = read_table(path).columns
        text = _text_column({name: cells[:SAMPLE_ROWS] for name, cells in columns.items()})
        if text is None:
            return None

        label, is_multi_label = _label_column(path, columns, text)
        names = _label_names(path, text, label, is_multi_label) if label or is_multi_label else ()
    except CoeError:
        return None
    return TextTable(path, text, label, is_multi_label, names)


def is_multi_label_head(model: Path) -> bool:
    """Return whether a folder holds a transformer that was trained for several labels at once."""
    config = model / "config.json"
    return config.is_file() and b'"multi_label_classification"' in config.read_bytes()


def head_labels(model: Path) -> tuple[str, ...]:
    """Return the labels that the config in a transformer's folder names, if it can be read."""
    try:
        return config_labels(json.loads((model / "config.json").read_bytes()))
    except OSError, ValueError:
        return ()


def _text_column(columns: Mapping[str, Cells]) -> str | None:
    ignored = {*_NOT_LABELS, *LIST_COLUMNS}
    sizes = {
        name: sum(len(str(cell)) for cell in cells if str(cell) not in ("0", "1"))
        for name, cells in columns.items()
        if name.strip().lower() not in ignored
    }

    text = max(sizes, key=sizes.__getitem__, default=None)
    if text is None or sizes[text] < MIN_TEXT_SHARE * sum(sizes.values()):
        return None
    return text if _holds_prose(columns[text]) else None


def _holds_prose(cells: Cells) -> bool:
    texts = [cell for cell in cells if isinstance(cell, str)]
    if len(set(texts)) < max(MIN_ROWS, len(cells) // 2):
        return False

    has_words = sum(len(text.split()) for text in texts) >= MIN_MEAN_WORDS * len(texts)
    unspaced_characters = sum(character >= "\u0e00" for text in texts for character in text)
    return has_words or unspaced_characters >= MIN_MEAN_CHARACTERS * len(texts)


def _label_column(path: Path, columns: Mapping[str, Cells], text: str) -> tuple[str | None, bool]:
    """Return the column of the labels if there is one, and whether a row may have several labels."""
    by_lowercase = {name.strip().lower(): name for name in columns}
    listing = next((by_lowercase[name] for name in LIST_COLUMNS if name in by_lowercase), None)
    if listing is not None:
        return listing, _holds_lists(columns[listing], listing)

    indicators = [columns[name] for name in indicator_columns(columns, None, (), _NOT_LABELS)]
    counts = {sum(str(cell).lower() in ("1", "1.0", "true") for cell in row) for row in zip(*indicators, strict=True)}
    if len(indicators) > 1 and counts != {1}:
        return None, True
    if len(columns) == 1:
        return None, False

    label = proposed_label(path)
    if label not in columns:  # the common prefix of one-hot columns
        return label, False
    if len(indicators) > 1:
        return None, True
    if label == text or not _may_be_classes(label, columns):
        return None, False
    return label, _holds_lists(columns[label], label)


def _may_be_classes(name: str, columns: Mapping[str, Cells]) -> bool:
    """Return whether a column has few values, and a label's name or no competitor. A column of sources has neither."""
    cells = columns[name]
    if name.strip().lower() in _NOT_LABELS or not 2 <= len(set(map(str, cells))) <= min(MAX_CLASSES, len(cells) / 2):
        return False

    is_named = any(
        word in (*CERTAIN, *USUAL) or TELLING.fullmatch(word) or LIKELY.fullmatch(word) for word in words(name)
    )
    return is_named or sum(other.strip().lower() not in _NOT_LABELS for other in columns) == 2


def _holds_lists(cells: Cells, column: str) -> bool:
    if any(isinstance(cell, list) or str(cell).startswith("[") for cell in cells):
        return True

    # A class may have a comma in its name. In a list, a name also occurs alone.
    sets = [labels_in(cell, column) for cell in cells]
    alone = {name for members in sets if len(members) == 1 for name in members}
    return any(len(members) > 1 and members & alone for members in sets)


def _label_names(path: Path, text: str, label: str | None, is_multi_label: bool) -> tuple[str, ...]:
    """Return the labels as a project reads them, the most frequent first."""
    inputs = ModelInputs(text=(text,), labels=() if is_multi_label else None)
    rows = read_rows(path, label, needs_labels=False, inputs=inputs)

    classes = rows.classes or tuple(map(str, range(int(rows.y.max()) + 1)))
    counts = Counter(classes[number] for number in rows.y.tolist() if number >= 0)
    if not is_multi_label:
        return tuple(sorted(classes, key=lambda name: -counts[name])) if len(classes) > 1 else ()

    label_counts = Counter(name for members in counts.elements() for name in json.loads(members))
    return tuple(name for name, _ in label_counts.most_common())

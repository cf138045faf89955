"""What `coe init` can tell about a table of texts and about multi-label models, without loading any model."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from coe.data.formats import ITEM_IDS
from coe.data.label_lists import LIST_COLUMNS, indicator_columns, labels_in
from coe.data.table import Cells
from coe.data.table_files import read_table
from coe.errors import CoeError

MIN_ROWS = 20
SAMPLE_ROWS = 1000
MIN_MEAN_WORDS = 3
MIN_MEAN_CHARACTERS = 10

_ZERO_SHOT = (
    "  # No model was found here. This one from the Hugging Face Hub scores your labels by their names.",
    "  # Describe labels that are numbers or codes, as in `classes: {0: a complaint, 1: praise}`.",
    "  large: {zero-shot: cross-encoder/nli-MiniLM2-L6-H768, revision: b95119ce93d3e065de6214e38cd4a97b0f2f2c6d}",
)
_SENTIMENT = (
    "  # No model was found here. Replace this sentiment classifier from the Hugging Face Hub with your own.",
    "  large:",
    "    transformers: distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "    revision: 714eb0fa89d2f80546fda750413ed43d93601a13",
)


@dataclass(frozen=True)
class TextTable:
    """A table with a column of texts.

    Attributes:
        path: Its file or folder.
        text: The column of the texts.
        label: The column of the labels; None without labels, or if each label has a column.
        is_multi_label: Whether some rows have several labels.
    """

    path: Path
    text: str
    label: str | None
    is_multi_label: bool

    def model_lines(self) -> tuple[str, ...]:
        """Return the entry of an example model that can answer for these rows."""
        return _ZERO_SHOT if self.label is not None or self.is_multi_label else _SENTIMENT


def text_table(path: Path) -> TextTable | None:
    """Describe a table, or return None if it has no column of texts or cannot be read."""
    try:
        columns = {name: cells[:SAMPLE_ROWS] for name, cells in read_table(path).columns.items()}
        label = next((name for name in columns if name.strip().lower() in (*LIST_COLUMNS, "category", "class")), None)
        texts = [name for name in columns if name != label and _holds_prose(columns[name])]
        if not texts:
            return None

        text = max(texts, key=lambda name: sum(len(str(cell)) for cell in columns[name]))
        return TextTable(path, text, label, _has_several_labels(columns, label))
    except CoeError:
        return None


def is_multi_label_head(model: Path) -> bool:
    """Return whether a folder holds a transformer that was trained for several labels at once."""
    config = model / "config.json"
    return config.is_file() and b'"multi_label_classification"' in config.read_bytes()


def _holds_prose(cells: Cells) -> bool:
    texts = [cell for cell in cells if isinstance(cell, str)]
    if len(set(texts)) < max(MIN_ROWS, len(cells) // 2):
        return False

    has_words = sum(len(text.split()) for text in texts) >= MIN_MEAN_WORDS * len(texts)
    is_unspaced_script = sum(character >= "\u0e00" for text in texts for character in text)
    return has_words or is_unspaced_script >= MIN_MEAN_CHARACTERS * len(texts)


def _has_several_labels(columns: dict[str, Cells], label: str | None) -> bool:
    if label is None:
        indicators = [columns[name] for name in indicator_columns(columns, None, (), {*ITEM_IDS, "split"})]
        rows = zip(*indicators, strict=True)
        return any(sum(str(cell).lower() in ("1", "1.0", "true") for cell in row) > 1 for row in rows)

    # A class may have a comma in its name. In a list, a name also occurs alone.
    sets = [labels_in(cell, label) for cell in columns[label]]
    alone = {name for members in sets if len(members) == 1 for name in members}
    return any(len(members) > 1 and members & alone for members in sets)

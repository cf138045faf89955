"""`tabular_letter`, `tables` and review sentences: data sets of the UCI Machine Learning Repository.

UCI's downloads have no versions, so these are copies on GitHub.
"""

from __future__ import annotations

from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository
from benchmarks.datasets.formats import Row, write_csv

LETTERS = Repository(
    "lamired/pylibpr",
    "91799225e6add3e15128ed385e2be00340f55f85",
    "CC-BY-4.0",
    "A copy of UCI's Letter Recognition (Frey and Slate, 1991)",
)
ADULT = Repository(
    "shap/shap",
    "df974a1966294b9c7acebb1373fd6dc5445d1d3d",
    "CC-BY-4.0",
    "A copy of UCI's Adult (Becker and Kohavi, 1996)",
)
SENTENCES = Repository(
    "ggreen/ml.net.playground",
    "d2c5ba53cd5a4394f58ffd3df65bb53c50674e37",
    "CC-BY-4.0",
    "A copy of UCI's Sentiment Labelled Sentences (Kotzias et al., KDD 2015)",
)
LETTER_COLUMNS = (*(f"f{number}" for number in range(16)), "label")
LETTER_TRAINING_ROWS = 16_000
ADULT_COLUMNS = (
    "age", "workclass", "fnlwgt", "education", "educational-num", "marital-status", "occupation", "relationship",
    "race", "gender", "capital-gain", "capital-loss", "hours-per-week", "native-country", "income",
)  # fmt: skip
SENTIMENTS = {"0": "NEGATIVE", "1": "POSITIVE"}


def convert_letters(downloads: Downloads, folder: Path) -> None:
    lines = _read_lines(downloads[LETTERS]["data/letter-recognition.data"])[:LETTER_TRAINING_ROWS]
    write_csv(folder / "train.csv.gz", [dict(zip(LETTER_COLUMNS, line.split(), strict=True)) for line in lines])


def convert_adult(downloads: Downloads, folder: Path) -> None:
    lines = _read_lines(downloads[ADULT]["data/adult.data"])
    rows = [dict(zip(ADULT_COLUMNS, line.split(", "), strict=True)) for line in lines]
    write_csv(folder / "adult_income.csv.gz", rows)


def read_sentences(files: Files) -> list[Row]:
    """Return the review sentences, with the class names of DistilBERT SST-2."""
    # This copy has one added line, which lacks the tab before its label.
    lines = [line.rpartition("\t") for local in files.values() for line in _read_lines(local) if "\t" in line]
    return [{"text": text.strip(), "label": SENTIMENTS[label]} for text, _, label in lines]


def _read_lines(path: Path) -> list[str]:
    # Some sentences contain U+0085, which `splitlines` would take for the end of a line.
    return [line for line in path.read_text(encoding="utf-8-sig").split("\n") if line]


LETTER = DataSet("tabular_letter", (LETTERS,), convert_letters)
TABLES = DataSet("tables", (ADULT,), convert_adult)

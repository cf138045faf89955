"""`text_banking77` and `text_teachers`: bank customers' questions with their intents, and with LLMs' answers."""

from __future__ import annotations

from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository
from benchmarks.datasets.formats import Row, read_csv, read_json, write_csv

BANKING77 = Repository(
    "PolyAI-LDN/task-specific-datasets",
    "57ec275d8078af65b7731c2a98be812d844a6d6b",
    "CC-BY-4.0",
    "Banking77 (Casanueva et al., PolyAI, 2020)",
)
OCATS = Repository(
    "stoyian/OCaTS",
    "26d5acf9298ef0336041b4ab6fada39d23ab5b70",
    "MIT",
    "Answers for Banking77 of GPT-3.5, and of an LLM taken to be GPT-4 (Stogiannidis et al., arXiv:2310.13395)",
)
SENTENCES = Repository(
    "ggreen/ml.net.playground",
    "d2c5ba53cd5a4394f58ffd3df65bb53c50674e37",
    "CC-BY-4.0",
    "A copy of UCI's Sentiment Labelled Sentences (Kotzias et al., KDD 2015)",
)
SENTIMENTS = {"0": "NEGATIVE", "1": "POSITIVE"}
INTENT_COLUMNS = {"category": "label", "gpt4": "gpt-label", "gpt35": "gpt35-label_rep"}
"""Our columns, and their names in OCaTS. One of its two files has no answers of GPT-3.5."""


def convert_questions(downloads: Downloads, folder: Path) -> None:
    for part in ("train", "test"):
        write_csv(folder / f"{part}.csv.gz", read_csv(downloads[BANKING77][f"banking_data/{part}.csv"]))


def convert_teachers(downloads: Downloads, folder: Path) -> None:
    categories = read_json(downloads[BANKING77]["banking_data/categories.json"])
    # OCaTS numbers the intents in alphabetical order, followed by a class for any other answer.
    intents = [*sorted(categories, key=str.lower), "unknown"]
    rows = [
        {"text": row["text"].strip()}
        | {column: intents[int(row[name])] if name in row else "" for column, name in INTENT_COLUMNS.items()}
        for local in downloads[OCATS].values()
        for row in read_csv(local)
    ]
    write_csv(folder / "banking77_llm_answers.csv.gz", rows)
    write_csv(folder / "review_sentences.csv.gz", _read_sentences(downloads[SENTENCES]))


def _read_sentences(files: Files) -> list[Row]:
    """Return the review sentences, with the class names of DistilBERT SST-2."""
    # Some sentences contain U+0085, which `splitlines` would take for the end of a line.
    lines = [line for path in files.values() for line in path.read_text(encoding="utf-8-sig").split("\n")]

    # This copy has one added line, which lacks the tab before its label.
    cells = [line.rpartition("\t") for line in lines if "\t" in line]
    return [{"text": text.strip(), "label": SENTIMENTS[label]} for text, _, label in cells]


QUESTIONS = DataSet("text_banking77", (BANKING77,), convert_questions)
TEACHERS = DataSet("text_teachers", (BANKING77, OCATS, SENTENCES), convert_teachers)

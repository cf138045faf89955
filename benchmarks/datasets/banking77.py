"""`text_banking77` and `text_teachers`: bank customers' questions with their intents, and with GPT-4's answers."""

from __future__ import annotations

from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Repository
from benchmarks.datasets.formats import read_csv, read_json, write_csv
from benchmarks.datasets.uci import SENTENCES, read_sentences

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
    "An LLM's answers for Banking77, taken to be GPT-4's (Stogiannidis et al., arXiv:2310.13395)",
)


def convert_questions(downloads: Downloads, folder: Path) -> None:
    for part in ("train", "test"):
        write_csv(folder / f"{part}.csv.gz", read_csv(downloads[BANKING77][f"banking_data/{part}.csv"]))


def convert_teachers(downloads: Downloads, folder: Path) -> None:
    categories = read_json(downloads[BANKING77]["banking_data/categories.json"])
    # OCaTS numbers the intents in alphabetical order, followed by a class for any other answer.
    intents = [*sorted(categories, key=str.lower), "unknown"]
    rows = [
        {"text": row["text"].strip(), "category": intents[int(row["label"])], "gpt4": intents[int(row["gpt-label"])]}
        for local in downloads[OCATS].values()
        for row in read_csv(local)
    ]
    write_csv(folder / "banking77_llm_answers.csv.gz", rows)
    write_csv(folder / "review_sentences.csv.gz", read_sentences(downloads[SENTENCES]))


QUESTIONS = DataSet("text_banking77", (BANKING77,), convert_questions)
TEACHERS = DataSet("text_teachers", (BANKING77, OCATS, SENTENCES), convert_teachers)

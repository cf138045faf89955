"""Measure how the time and the memory of a first `coe check` grow with the rows of a log.

    python -m benchmarks.classifiers.log_size --data FOLDER [--rows N ...] [--students NAME ...] [--json OUT]

The project is that of `logs_before_vllm`. No real log is long enough, so each text joins two of Banking77's questions,
and its answer says how many of them concern a card.

Hashed words stand in for the encoders, whose time is the same for every row. Their embeddings are stored as usual.
"""

from __future__ import annotations

import argparse
import resource
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pandas as pd
from sklearn.feature_extraction.text import HashingVectorizer

import coe
from benchmarks.classifiers.logs_before_vllm import write_project
from benchmarks.figures import publish
from coe.members.embedding_store import EmbeddingStore, EncoderId, Vectors

_embed = EmbeddingStore.embed
_widths: dict[EncoderId, int] = {}


def draw_log(data: Path, rows: int) -> pd.DataFrame:
    """Return texts with answers."""
    questions = pd.read_csv(data / "text_banking77/train.csv.gz")
    first, second = (questions.sample(rows, replace=True, random_state=seed).reset_index() for seed in (0, 1))

    cards = first["category"].str.contains("card").astype(int) + second["category"].str.contains("card")
    return pd.DataFrame(
        {"text": first["text"] + " " + second["text"], "answer": np.array(["none", "one", "two"])[cards]}
    )


@cache
def _vectorizer(width: int) -> HashingVectorizer:
    return HashingVectorizer(n_features=width, dtype=np.float32)


def embed_words(
    store: EmbeddingStore, encoder: EncoderId, texts: Sequence[str], compute: Callable[[list[int]], Vectors]
) -> Vectors:
    """Like `EmbeddingStore.embed`, with hashed words of the encoder's width."""
    if encoder not in _widths:
        _widths[encoder] = compute([0]).shape[1]

    vectorizer = _vectorizer(_widths[encoder])
    return _embed(store, encoder, texts, lambda rows: vectorizer.transform([texts[row] for row in rows]).toarray())


def measure(data: Path, rows: int, students: Sequence[str]) -> dict[str, float]:
    """Check a new project, and return the CPU time and the peak memory of this process."""
    with tempfile.TemporaryDirectory() as name, patch.object(EmbeddingStore, "embed", embed_words):
        folder = Path(name)
        write_project(folder, draw_log(data, rows))
        with (folder / "coe.yaml").open("a") as file:
            file.write(f"students: {list(students) or 'true'}\n")

        check = coe.open(folder).estimate(is_brief=True)

    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {
        "rows": rows,
        **check.found.splits,
        "CPU seconds": round(usage.ru_utime + usage.ru_stime),
        "peak GiB": usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 2**30,
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--rows", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--students", nargs="+", default=[], metavar="NAME", help="by default, those of the project")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with ProcessPoolExecutor(1, get_context("spawn"), max_tasks_per_child=1) as pool:
        figures = [pool.submit(measure, args.data, rows, args.students).result() for rows in args.rows]
    publish("time of a check", figures, args.json)


if __name__ == "__main__":
    main()

"""The rent of three real text projects, beside that of their large models alone.

    python -m benchmarks.planning.text_costs --data DATA [--folder FOLDER] [--only NAME ...] [--json OUT]

Each project is certified and planned as by `coe check`, once in float32 and once in float16. Within a row, the cascade
and the large model have the same precision and instance types. GPU speeds are estimates. The first run
takes about half an hour of one core, and `--folder` keeps its predictions for later runs.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import Any

import pandas as pd
import skops.io
import yaml
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.model_selection import train_test_split
from sklearn.pipeline import make_pipeline

import coe
from benchmarks.figures import publish
from coe.cli.console import quiet_solver
from coe.members.students.logistic import logistic_regression

MACHINES = ("aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g5.xlarge")
PRECISIONS = ("float32", "float16")
RATES_PER_S = (5_000, 20_000)
P99 = "500 ms"
HEADLINES = 3_000
TOPICS = ("world", "sports", "business", "science and technology")

DISTILBERT = {
    "transformers": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "revision": "714eb0fa89d2f80546fda750413ed43d93601a13",
}
MINILM = {
    "embeddings": "sentence-transformers/all-MiniLM-L6-v2",
    "revision": "1110a243fdf4706b3f48f1d95db1a4f5529b4d41",
}
NLI_MINILM = {
    "zero-shot": "cross-encoder/nli-MiniLM2-L6-H768",
    "revision": "b95119ce93d3e065de6214e38cd4a97b0f2f2c6d",
}
"""It has a seventh of the operations of BART-large, the usual zero-shot model, so a cascade has less to save."""

Settings = dict[str, Any]


def prepare_sentiment(data: Path, folder: Path, precision: str) -> Settings:
    """Write 3,000 labeled review sentences, on which DistilBERT gets students."""
    _reviews(data).to_csv(folder / "rows.csv", index=False)
    return {
        "models": {"large": DISTILBERT | {"precision": precision}},
        "data": "rows.csv",
        "students": ["ngrams", "tokens", "joint"],
        "promise": {"accuracy": "within 3% of large"},
    }


def prepare_zero_shot(data: Path, folder: Path, precision: str) -> Settings:
    """Write headlines without labels, on which a zero-shot model with four classes gets students."""
    headlines = pd.read_csv(data / "text_headlines" / "headlines.csv.gz").drop_duplicates("text")
    headlines[["text"]].sample(HEADLINES, random_state=0).to_csv(folder / "rows.csv", index=False)
    return {
        "models": {"large": NLI_MINILM | {"precision": precision}},
        "data": {"file": "rows.csv", "classes": list(TOPICS)},
        "promise": {"differs": "at most 10% from large"},
    }


def prepare_ensemble(data: Path, folder: Path, precision: str) -> Settings:
    """Train TF-IDF and a head for MiniLM on 40% of the reviews. They answer before DistilBERT if they agree."""
    from sentence_transformers import SentenceTransformer

    reviews = _reviews(data)
    train, rest = train_test_split(reviews, train_size=0.4, stratify=reviews["label"], random_state=0)
    rest.to_csv(folder / "rows.csv", index=False)
    texts, labels = list(train["text"]), list(train["label"])

    # Files that are written again differ, which would discard their predictions.
    if not (folder / "head.skops").exists():
        tfidf = make_pipeline(TfidfVectorizer(), logistic_regression(inverse_penalty=30, max_iter=300))
        skops.io.dump(tfidf.fit(texts, labels), folder / "tfidf.skops")

        encoder = SentenceTransformer(MINILM["embeddings"], revision=MINILM["revision"])
        head = logistic_regression(inverse_penalty=30, max_iter=300)
        skops.io.dump(head.fit(encoder.encode(texts), labels), folder / "head.skops")

    return {
        "models": {
            "tfidf": "tfidf.skops",
            "minilm": MINILM | {"head": "head.skops", "precision": precision},
            "large": DISTILBERT | {"precision": precision},
        },
        "data": "rows.csv",
        "cascade": [{"ask": ["tfidf", "minilm"], "answer_if": "all agree"}, "large"],
        "promise": {"accuracy": "within 5% of large"},
    }


PROJECTS: dict[str, Callable[[Path, Path, str], Settings]] = {
    "sentiment": prepare_sentiment,
    "zero-shot": prepare_zero_shot,
    "ensemble": prepare_ensemble,
}


def _reviews(data: Path) -> pd.DataFrame:
    reviews = pd.read_csv(data / "text_teachers" / "review_sentences.csv.gz")
    return reviews[["text", "label"]].drop_duplicates("text")


def write_project(name: str, precision: str, data: Path, parent: Path) -> Path:
    """Write a project's files, and return its folder."""
    folder = parent / f"{name}-{precision}"
    folder.mkdir(parents=True, exist_ok=True)

    settings = PROJECTS[name](data, folder, precision)
    settings["machines"] = list(MACHINES)
    settings["promise"] |= {"p99": P99, "load": f"{RATES_PER_S[0]}/s"}

    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False), encoding="utf-8")
    return folder


def rents(folder: Path) -> Iterator[dict[str, object]]:
    """Plan a project for each load, and yield its monthly rent beside that of its large model."""
    project = coe.open(folder)
    for rate_per_s in RATES_PER_S:
        with quiet_solver():
            plan = project.plan(load=f"{rate_per_s}/s")

        month = coe.monthly(plan)
        assert month.single_usd is not None
        yield {
            "project": folder.name,
            "queries/s": rate_per_s,
            "cascade": plan.cascade.in_words,
            "reach of the last tier": plan.stats.reach[-1],
            "nodes": ", ".join(f"{node.count} x {node.node_type}" for node in plan.nodes),
            "usd": round(month.usd),
            "baseline": month.single,
            "baseline usd": round(month.single_usd),
            "share": month.usd / month.single_usd,
        }


def tokenizing_times(data: Path) -> Iterator[dict[str, object]]:
    """Yield the CPU time of the fast path on the review sentences, relative to the call of `transformers`."""
    import transformers

    from coe.members.hub.tokenizing import TextEncoder

    texts = list(_reviews(data)["text"])
    batches = [texts[start : start + 64] for start in range(0, len(texts), 64)]
    models = {
        "DistilBERT": (DISTILBERT["transformers"], DISTILBERT["revision"], []),
        "zero-shot": (NLI_MINILM["zero-shot"], NLI_MINILM["revision"], [f"This is {topic}." for topic in TOPICS]),
    }

    for name, (model, revision, hypotheses) in models.items():
        encoder = TextEncoder(transformers.AutoTokenizer.from_pretrained(model, revision=revision), 512, "", hypotheses)
        seconds = {encoder.encode: 0.0, encoder.encode_with_library: 0.0}
        for batch, encode in product(3 * batches, seconds):
            start_s = time.process_time()
            encode(batch)
            seconds[encode] += time.process_time() - start_s

        fast_s, library_s = seconds.values()
        yield {"model": name, "ms per text": 1000 * fast_s / (3 * len(texts)), "of the library's": fast_s / library_s}


def main() -> None:
    """Print the rents of each project."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="holds text_teachers and text_headlines")
    parser.add_argument("--folder", type=Path, help="keeps the projects (default: a temporary folder)")
    parser.add_argument("--only", nargs="+", choices=list(PROJECTS), default=list(PROJECTS))
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    rows: list[dict[str, object]] = []
    with tempfile.TemporaryDirectory() as temporary:
        for name in args.only:
            for precision in PRECISIONS:
                folder = write_project(name, precision, args.data, args.folder or Path(temporary))
                rows += rents(folder)
    publish("text_costs", rows, args.json)
    publish("tokenizing", list(tokenizing_times(args.data)), None)


if __name__ == "__main__":
    main()

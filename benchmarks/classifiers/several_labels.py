"""Certified cascades for a multi-label model on GoEmotions, served and compared with their offline answers.

    python -m benchmarks.classifiers.several_labels $DATA/text_goemotions [--labels anger,annoyance,disgust] [--serve]

The reference model is all-mpnet-base-v2 with a logistic head for each emotion. One project distills students from it.
The other has an ensemble of all-MiniLM-L6-v2 and TF-IDF, whose heads are trained on the same rows.

The heads, the project's unlabeled rows and the fresh rows that all figures come from are three separate samples.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pandas as pd
import skops.io
import yaml
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.multiclass import OneVsRestClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MultiLabelBinarizer

import coe
from coe.cascade.evaluate import route
from coe.cascade.recall import label_indicators
from coe.errors import CannotCertify
from coe.io.data.dataset import DataSet
from coe.members.base import make_runner
from coe.serving.cluster.labels import SERVE_ENV
from coe.types.tables import PredictionTable

ENCODERS = {
    "minilm": ("sentence-transformers/all-MiniLM-L6-v2", "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"),
    "large": ("sentence-transformers/all-mpnet-base-v2", "e8c3b32edf5434bc2275fc9bab85f82640a19130"),
}
THRESHOLD = 0.3
MAX_DIFFERING = 0.03
HEAD_ROWS = 4000
PROJECT_ROWS = 5000
FRESH_ROWS = 1000
BATCH_ROWS = 8
PORT = 6390
URL = "http://127.0.0.1:8000"
PROGRAMS = Path(sys.executable).parent


def main() -> None:
    """Print the figures of each project."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("--labels", help="the labels that matter, separated by commas; by default all")
    parser.add_argument("--serve", action="store_true", help="compare the answers of `serve run` with the offline ones")
    parser.add_argument("--draws", type=int, default=1000, help="the number of resampled certificates")
    parser.add_argument("--folder", type=Path, help="keeps the heads and the predictions for another run")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as scratch:
        folder = (args.folder or Path(scratch)).resolve()
        folder.mkdir(exist_ok=True)

        train = pd.read_csv(args.data / "train.csv.gz", keep_default_na=False).drop_duplicates("text")
        classes = train_heads(train[:HEAD_ROWS], folder)
        train[HEAD_ROWS:][:PROJECT_ROWS][["text"]].to_csv(folder / "rows.csv", index=False)

        dev = pd.read_csv(args.data / "dev.csv.gz", keep_default_na=False).drop_duplicates("text")
        fresh = dev.text[~dev.text.isin(train.text)][:FRESH_ROWS].tolist()
        labels = args.labels.split(",") if args.labels else classes

        for name, settings in projects(classes, labels).items():
            (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))
            project = coe.open(folder)
            print(f"{name}, {len(labels)} labels: {project.plan().cascade.in_words}", flush=True)

            offline_sets = print_offline(project, fresh)
            wrong = wrong_certificates(project.predictions(), args.draws)
            print(f"  {wrong:.1%} of {args.draws} certificates are wrong")
            if args.serve:
                equal = sum(one == other for one, other in zip(served_sets(folder, fresh), offline_sets, strict=True))
                print(f"  {equal} of {len(fresh)} served sets equal the offline ones", flush=True)


def train_heads(rows: pd.DataFrame, folder: Path) -> list[str]:
    """Train a head for each encoder and a TF-IDF model, unless they exist. Return all labels."""
    from sentence_transformers import SentenceTransformer

    binarizer = MultiLabelBinarizer()
    indicators = binarizer.fit_transform(rows.labels.str.split(","))

    if not (folder / "words.skops").exists():
        for name, (model, revision) in ENCODERS.items():
            embeddings = SentenceTransformer(model, revision=revision, device="cpu").encode(rows.text.tolist())
            head = OneVsRestClassifier(LogisticRegression(alpha=0.25)).fit(embeddings, indicators)
            skops.io.dump(head, folder / f"{name}.skops")

        words = make_pipeline(TfidfVectorizer(min_df=2), OneVsRestClassifier(LogisticRegression(alpha=0.25)))
        skops.io.dump(words.fit(rows.text, indicators), folder / "words.skops")
    return [str(label) for label in binarizer.classes_]


def projects(classes: list[str], labels: list[str]) -> dict[str, dict[str, Any]]:
    """Return the contents of each project's `coe.yaml`."""
    encoders = {
        name: {"embeddings": model, "revision": revision, "head": f"{name}.skops", "engine": "torch"}
        for name, (model, revision) in ENCODERS.items()
    }
    common = {
        "data": {"file": "rows.csv", "classes": classes},
        "multi_label": dict.fromkeys(labels, THRESHOLD),
        "machines": ["aws/c7i.large"],
        "promise": {"differs": f"at most {MAX_DIFFERING:.0%} from large", "p99": "5 s", "load": "1000/s"},
    }
    ensemble = [{"ask": ["minilm", "words"], "answer_if": "all agree and confidence"}, "large"]
    return {
        "student": {"models": {"large": encoders["large"]}, **common},
        "ensemble": {"models": {"words": "words.skops", **encoders}, "cascade": ensemble, **common},
    }


def print_offline(project: coe.Project, texts: Sequence[str]) -> list[list[str]]:
    """Print the escalations, the disagreement and the CPU time on some texts, and return the cascade's sets."""
    cascade = project.plan().cascade
    members = tuple(member for member in project.pool.members if member.name in (*cascade.members, "large"))

    ids = np.arange(len(texts)).astype(str)
    rows = DataSet(
        np.array(texts)[:, None], np.zeros(len(texts), int), ids, np.full(len(texts), "test"), None, "traffic"
    )
    table = coe.predict(project.pool.model_copy(update={"members": members}), project.folder, rows)
    routing = route(cascade, table)

    sets = label_indicators(table, routing.answer)
    reference_sets = label_indicators(table, table.answers[:, table.members.index("large")])
    differing = (sets != reference_sets).any(axis=1).mean()
    recall = (sets & reference_sets).sum() / reference_sets.sum()

    reference_s = cpu_seconds(project, "large", rows.x)
    cascade_s = sum(
        cpu_seconds(project, member, rows.x[routing.tier >= number])
        for number, tier in enumerate(cascade.tiers)
        for member in tier.members
    )
    print(
        f"  {(routing.tier > 0).mean():.1%} escalate, "
        f"{differing:.1%} differ, {recall:.1%} of its {reference_sets.sum()} labels are found, "
        f"{cascade_s / reference_s:.0%} of its CPU time ({1000 * reference_s / len(texts):.0f} ms per text)",
        flush=True,
    )
    return [np.array(project.pool.labels)[row].tolist() for row in sets]


def cpu_seconds(project: coe.Project, model: str, x: np.ndarray) -> float:
    """Return the CPU time of a model for some rows."""
    with closing(make_runner(project.pool.member(model), project.pool, project.folder)) as runner:
        runner.load()
        started_s = time.process_time()
        for start in range(0, len(x), BATCH_ROWS):
            runner.ask(x[start : start + BATCH_ROWS])
        return time.process_time() - started_s


def wrong_certificates(table: PredictionTable, draws: int) -> float:
    """Return the share of resampled certification splits whose certificate is wrong for the split itself."""
    costs = {name: 1.0 if name == "large" else 0.05 for name in table.members}
    front = coe.search(table, costs, "large", MAX_DIFFERING, claim="disagreement")
    population = table.split("certification")
    rows = np.flatnonzero(table.splits == "certification")
    rng = np.random.default_rng(0)
    assert table.probs is not None

    wrong = 0
    for _ in range(draws):
        drawn = np.arange(len(table))
        drawn[rows] = rng.choice(rows, len(rows))
        sample = replace(table, labels=table.labels[drawn], answers=table.answers[drawn], probs=table.probs[drawn])
        with suppress(CannotCertify):
            answers = route(coe.certify(front, sample), population).answer
            wrong += bool((answers != population.labels).mean() > MAX_DIFFERING)
    return wrong / max(1, draws)


def served_sets(folder: Path, texts: Sequence[str]) -> list[list[str]]:
    """Return the set that the project's service answers for each text."""
    with serving(folder), httpx.Client(base_url=URL, timeout=60) as client:
        batches = (texts[start : start + BATCH_ROWS] for start in range(0, len(texts), BATCH_ROWS))
        bodies = ({"items": [{"input": text} for text in batch]} for batch in batches)
        replies = (client.post("/predict", json=body).raise_for_status().json() for body in bodies)
        return [answer["labels"] for reply in replies for answer in reply["answers"]]


@contextmanager
def serving(folder: Path) -> Iterator[None]:
    """Serve a project with `serve run` on a new Ray head."""
    environment = {**os.environ, **SERVE_ENV, "RAY_ADDRESS": f"127.0.0.1:{PORT}"}
    start = [PROGRAMS / "ray", "start", "--head", "--block", "--disable-usage-stats", f"--port={PORT}"]
    serve = [PROGRAMS / "serve", "run", "--non-blocking", "coe.serve:app", "project=.", "local=true"]

    with subprocess.Popen(start, env=environment, stdout=subprocess.DEVNULL) as head:
        try:
            subprocess.run(serve, cwd=folder, env=environment, check=True, stdout=subprocess.DEVNULL)
            yield
        finally:
            head.terminate()


if __name__ == "__main__":
    main()

"""Certified cascades for a multi-label model on GoEmotions, served and compared with their offline answers.

    python -m benchmarks.classifiers.several_labels DATA FOLDER --labels anger,annoyance,disgust --serve

DATA holds `train.csv.gz` and `dev.csv.gz`, with the columns `text` and `labels` (separated by commas), made from
GoEmotions (Demszky et al., ACL 2020; Apache License 2.0). The reference model is MiniLM with logistic heads.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pandas as pd
import skops.io
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.multiclass import OneVsRestClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MultiLabelBinarizer

import coe
from coe.cascade.evaluate import route
from coe.data.dataset import DataSet
from coe.members.base import make_runner
from coe.members.label_scores import SetCodec
from coe.types import Cascade
from coe.types.tables import PredictionTable

ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
REVISION = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"
THRESHOLD = 0.3
TRAINING_ROWS = 3000
FRESH_ROWS = 1000
MAX_DIFFERING = 0.03
URL = "http://127.0.0.1:8000"

PROJECT = """
models:
  words: words.skops
  large: {{embeddings: {encoder}, revision: {revision}, head: head.skops, engine: torch}}
data: {{file: rows.csv, classes: {classes}}}
multi_label: {labels}
students: true
machines: [aws/c7i.large]
promise: {{differs: at most {differing:.0%} from large, p99: 1 s, load: 1000/s}}
"""
CASCADES = {
    "student": "[{ask: student-ngrams, answer_if: confidence}, large]",
    "ensemble": "[{ask: [student-ngrams, words], answer_if: all agree and confidence}, large]",
}


def train_models(data: Path, folder: Path) -> list[str]:
    """Train the head and a TF-IDF model unless they exist, and return all labels."""
    train = pd.read_csv(data / "train.csv.gz", keep_default_na=False)[:TRAINING_ROWS]
    binarizer = MultiLabelBinarizer()
    indicators = binarizer.fit_transform(train.labels.str.split(","))

    if not (folder / "words.skops").exists():
        from sentence_transformers import SentenceTransformer

        embeddings = SentenceTransformer(ENCODER, revision=REVISION, device="cpu").encode(train.text.tolist())
        head = OneVsRestClassifier(LogisticRegression(C=4)).fit(embeddings, indicators)
        words = make_pipeline(TfidfVectorizer(min_df=2), OneVsRestClassifier(LogisticRegression(C=4)))
        skops.io.dump(head, folder / "head.skops")
        skops.io.dump(words.fit(train.text, indicators), folder / "words.skops")
    return list(binarizer.classes_)


def cpu_seconds(project: Any, model: str, x: np.ndarray) -> float:
    """Return the CPU time of a model for some rows, in batches of 32."""
    with closing(make_runner(project.pool.member(model), project.pool, project.folder)) as runner:
        runner.load()
        started_s = time.process_time()
        for start in range(0, len(x), 32):
            runner.ask(x[start : start + 32])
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
        with suppress(coe.errors.CannotCertify):
            answers = route(coe.certify(front, sample), population).answer
            wrong += bool((answers != population.labels).mean() > MAX_DIFFERING)
    return wrong / draws


def served_sets(folder: Path, texts: Sequence[str]) -> list[list[str]]:
    """Start `serve run`, and return the service's set for each text."""
    command = [str(Path(sys.executable).with_name("serve")), "run", "coe.serve:app", f"project={folder}"]
    with (folder / "serve.log").open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:
        try:
            while not _is_ready():
                if server.poll() is not None:
                    raise RuntimeError(f"the service did not start: see {log.name}")
                time.sleep(1)

            bodies = ({"items": [{"input": text} for text in texts[n : n + 8]]} for n in range(0, len(texts), 8))
            replies = (httpx.post(f"{URL}/predict", json=body).raise_for_status().json() for body in bodies)
            return [answer["labels"] for reply in replies for answer in reply["answers"]]
        finally:
            server.send_signal(signal.SIGINT)


def _is_ready() -> bool:
    with suppress(httpx.TransportError):
        return httpx.get(f"{URL}/readyz").is_success
    return False


def offline_sets(project: Any, cascade: Cascade, table: PredictionTable) -> list[list[str]]:
    """Return the set of the first model that voted for the cascade's answer to each row."""
    assert table.probs is not None
    routing = route(cascade, table)

    sets = []
    for row, (tier, answer) in enumerate(zip(routing.tier, routing.answer, strict=True)):
        column = next(n for n in table.columns(cascade.voters(tier)) if table.answers[row, n] == answer)
        codec = SetCodec(project.pool.member(table.members[column]), project.pool)
        _, (is_present,) = codec.decode(table.probs[[row], column], np.array([answer]))
        sets.append(np.array(project.pool.labels)[is_present].tolist())
    return sets


def main() -> None:
    """Print the figures of each kind of cascade."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--labels", help="the labels that matter, separated by commas; by default all")
    parser.add_argument("--cascades", default=",".join(CASCADES))
    parser.add_argument("--serve", action="store_true", help="compare the answers of `serve run` with the offline ones")
    parser.add_argument("--draws", type=int, default=0, help="the number of resampled certificates")
    options = parser.parse_args()

    folder = options.folder.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    classes = train_models(options.data, folder)
    rows = pd.read_csv(options.data / "dev.csv.gz", keep_default_na=False).drop_duplicates("text")
    rows[FRESH_ROWS:][["text"]].to_csv(folder / "rows.csv", index=False)

    texts = rows.text[:FRESH_ROWS].tolist()
    ids = np.arange(FRESH_ROWS).astype(str)
    fresh = DataSet(
        np.array(texts)[:, None], np.zeros(FRESH_ROWS, int), ids, np.full(FRESH_ROWS, "test"), None, "traffic"
    )
    labels = dict.fromkeys(options.labels.split(",") if options.labels else classes, THRESHOLD)
    settings = PROJECT.format(
        encoder=ENCODER, revision=REVISION, classes=classes, labels=labels, differing=MAX_DIFFERING
    )

    table = None
    for name in options.cascades.split(","):
        (folder / "coe.yaml").write_text(f"{settings}cascade: {CASCADES[name]}\n")
        project = coe.open(folder)
        if table is None:
            table = coe.predict(project.pool, folder, fresh)
            reference_s = cpu_seconds(project, "large", fresh.x)

        try:
            cascade = project.plan().cascade
        except coe.errors.CannotCertify as error:
            print(f"{name}: {error}")
            continue

        routing = route(cascade, table)
        tiers = enumerate(cascade.tiers)
        cascade_s = sum(cpu_seconds(project, m, fresh.x[routing.tier >= n]) for n, tier in tiers for m in tier.members)
        differing = (routing.answer != table.answers[:, table.members.index("large")]).mean()
        print(
            f"{name}, {len(labels)} labels, {cascade.in_words}: {(routing.tier > 0).mean():.1%} escalated, "
            f"{differing:.1%} differ, {cascade_s / reference_s:.0%} of the reference model's CPU time",
            flush=True,
        )
        if options.serve:
            pairs = zip(served_sets(folder, texts), offline_sets(project, cascade, table), strict=True)
            print(f"  {sum(one == other for one, other in pairs)} of {FRESH_ROWS} served sets equal the offline ones")

    if options.draws:
        print(
            f"{wrong_certificates(project.predictions(), options.draws):.1%} of {options.draws} certificates are wrong"
        )


if __name__ == "__main__":
    main()

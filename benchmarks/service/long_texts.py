"""Serve a cascade on real reviews whose long ones escalate, and compare its CPU time and latency with the plan.

    python -m benchmarks.service.long_texts $DATA/text_teachers $REVIEWS [--folder FOLDER] [--load 6]

`$REVIEWS` is the folder `txt_sentoken` of Pang and Lee's polarity data set v2.0. One row in 20 is one of its film
reviews, and the others are review sentences. MiniLM with a logistic head answers first, and then DistilBERT. The served
rows are new to the plan. Run this on an idle machine. `--folder` keeps the project for another run.
"""

from __future__ import annotations

import argparse
import csv
import gzip
import random
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import numpy as np
import psutil
import yaml

import coe
from coe.cascade.evaluate import route
from coe.cli.console import quiet_solver
from coe.deploy.up.load_test import drive
from coe.io.data.dataset import DataSet
from coe.placement.solver.cpu_time import planned_cpu_time
from coe.types.records import Bench
from deployments.measuring import CpuMeter, log_step, serving_processes

ENCODER = "sentence-transformers/all-MiniLM-L6-v2"
ENCODER_REVISION = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41"
LARGE = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
LARGE_REVISION = "714eb0fa89d2f80546fda750413ed43d93601a13"
CLASSES = ("NEGATIVE", "POSITIVE")

TRAINING_ROWS = 1000
PLANNED_ROWS = 1200
SERVED_ROWS = 600
ROWS_PER_DOCUMENT = 20
SLO_S = 3.0
IDLE_S = 4.0


class Review(NamedTuple):
    """A text and its label."""

    text: str
    label: str


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("sentences", type=Path)
    parser.add_argument("documents", type=Path)
    parser.add_argument("--folder", type=Path)
    parser.add_argument("--load", type=float, default=6.0, help="queries per second")
    parser.add_argument("--plan-only", action="store_true")
    args = parser.parse_args()

    sentences = read_sentences(args.sentences)
    reviews = mix(sentences[TRAINING_ROWS:], read_documents(args.documents))

    with TemporaryDirectory() as scratch:
        folder = args.folder or Path(scratch)
        write_project(folder, sentences[:TRAINING_ROWS], reviews[:PLANNED_ROWS], args.load)
        project = coe.open(folder, log_step)
        print_plan(project)
        if not args.plan_only:
            print_service(project, reviews[PLANNED_ROWS:], args.load)


def read_sentences(folder: Path) -> list[Review]:
    """Return the distinct review sentences in a random order."""
    with gzip.open(folder / "review_sentences.csv.gz", "rt", encoding="utf-8", newline="") as file:
        labels = {row["text"]: row["label"] for row in csv.DictReader(file)}
    return random.Random(0).sample([Review(*pair) for pair in labels.items()], len(labels))


def read_documents(folder: Path) -> list[Review]:
    """Return the film reviews in a random order."""
    documents = [
        Review(" ".join(path.read_text(encoding="utf-8").split()), label)
        for name, label in zip(("neg", "pos"), CLASSES, strict=True)
        for path in sorted((folder / name).glob("*.txt"))
    ]
    return random.Random(0).sample(documents, len(documents))


def mix(sentences: list[Review], documents: list[Review]) -> list[Review]:
    """Return the planned rows and then the served ones, each with the same share of documents in random places."""
    rows = [documents[n] if n % ROWS_PER_DOCUMENT == 0 else sentences[n] for n in range(PLANNED_ROWS + SERVED_ROWS)]
    return rows[:PLANNED_ROWS] + random.Random(0).sample(rows[PLANNED_ROWS:], SERVED_ROWS)


def write_project(folder: Path, training: list[Review], rows: list[Review], load_per_s: float) -> None:
    """Write a project for this machine. A head that exists is kept."""
    folder.mkdir(parents=True, exist_ok=True)
    if not (folder / "head.skops").exists():
        train_head(training, folder / "head.skops")

    with (folder / "reviews.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([Review._fields, *rows])

    settings = {
        "models": {
            "small": {"embeddings": ENCODER, "revision": ENCODER_REVISION, "head": "head.skops"},
            "large": {"transformers": LARGE, "revision": LARGE_REVISION},
        },
        "data": "reviews.csv",
        "machines": "here",
        "promise": {"accuracy": "within 5% of large", "p99": f"{SLO_S} s", "load": f"{load_per_s}/s"},
        "cascade": ["small", "large"],
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def train_head(training: list[Review], path: Path) -> None:
    """Fit a logistic head on the encoder's embeddings."""
    import skops.io
    from sentence_transformers import SentenceTransformer
    from sklearn.linear_model import LogisticRegression

    embeddings = SentenceTransformer(ENCODER, revision=ENCODER_REVISION, device="cpu").encode(
        [r.text for r in training]
    )
    skops.io.dump(LogisticRegression(alpha=0.1).fit(embeddings, [review.label for review in training]), path)


def print_plan(project: coe.Project) -> None:
    """Print the escalated rows' share of the tokens, and the CPU time as planned with and without their sizes."""
    with quiet_solver():
        plan = project.plan()
    table = project.predictions()
    assert table.sizes is not None

    tokens = table.sizes.tokens["large"]
    is_escalated = route(plan.cascade, table).tier == 1
    token_share = tokens[is_escalated].sum() / tokens.sum()
    print(f"{is_escalated.mean():.0%} of the rows escalate, with {token_share:.0%} of the tokens")
    for placement in plan.placements:
        print(f"{placement.member}: {placement.replicas} x {placement.share:g} vCPU, {placement.utilisation:.0%} busy")

    on_mean_rows = plan.model_copy(update={"stats": plan.stats.model_copy(update={"work": None})})
    for name, priced in (("on the rows that reach each tier", plan), ("on the mean row", on_mean_rows)):
        cpu_time = planned_cpu_time(priced, project.profiles())
        assert cpu_time is not None
        print(f"planned {name}: {1000 * cpu_time.total_s:.1f} ms of CPU time per query")


def print_service(project: coe.Project, reviews: list[Review], load_per_s: float) -> None:
    """Serve the reviews at the planned load, and print the CPU time and the latency."""
    queries = DataSet(
        x=np.array([review.text for review in reviews], dtype=object)[:, np.newaxis],
        y=np.array([CLASSES.index(review.label) for review in reviews]),
        items=np.arange(len(reviews)).astype(str),
        splits=np.full(len(reviews), "test"),
        classes=CLASSES,
    )
    run, cpu_s = measure_service(project, queries, load_per_s)

    answered = [answer for answer in run.answers if answer.http_status == 200]
    latencies_s = [answer.latency_s if answer.http_status == 200 else np.inf for answer in run.answers]
    p50_s, p99_s = np.quantile(latencies_s, [0.5, 0.99], method="higher")
    escalated = np.mean([answer.tier == 1 for answer in answered])
    print(f"measured: {1000 * cpu_s:.1f} ms of CPU time per query; {escalated:.0%} escalated")
    print(f"{len(answered)} of {len(reviews)} answered; p50 {p50_s:.2f} s, p99 {p99_s:.2f} s, SLO {SLO_S:g} s")


def measure_service(project: coe.Project, queries: DataSet, load_per_s: float) -> tuple[Bench, float]:
    """Return the answers, and the CPU seconds per query of the serving processes beyond their idle use."""
    existing_pids = set(psutil.pids())
    try:
        url = project.up().url
        serving = serving_processes([process for process in psutil.process_iter() if process.pid not in existing_pids])
        drive(url, queries, rate_per_s=load_per_s, seconds=IDLE_S)

        meter = CpuMeter(serving)
        time.sleep(IDLE_S)
        idle_cores = meter.cores()

        meter = CpuMeter(serving)
        run = drive(url, queries, rate_per_s=load_per_s)
        return run, (meter.cores() - idle_cores) * meter.elapsed_s() / len(queries)
    finally:
        project.down()


if __name__ == "__main__":
    main()

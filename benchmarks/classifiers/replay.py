"""Replay logs of language models in order, with a cascade that is retrained in rounds and one that is not.

    python -m benchmarks.classifiers.replay --data FOLDER [--only TASK ...] [--store FOLDER] [--plot OUT] [--json OUT]

Both start with the cascade that `coe check` would certify on the first 1,000 rows. The next rows are traffic, in rounds
of about 2,000. A round keeps the answers to escalated and audited queries, buys those of a uniform sample, and follows
`coe.cascade.rounds`, as `coe sample --recertify` does. No cascade learns from the last fifth of a log.
"""

from __future__ import annotations

import argparse
import math
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

import coe
from benchmarks.classifiers.replay_plot import replay_plot
from benchmarks.figures import save, table
from coe.cascade.certify import certify_all
from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows, Cost, History, is_refuted, reason_to_replace
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import constant
from coe.io.data.dataset import DataSet, content_hashes, drawn_splits
from coe.members.base import make_runner
from coe.members.embedding_store import storing_embeddings
from coe.members.students.ngrams import Ngrams
from coe.members.students.recipe import TrainingSet
from coe.members.students.row_division import training_mask
from coe.members.students.sentence_encoder import KernelHead, SentenceEncoder
from coe.members.students.training import load_or_train_students
from coe.types import BoolArray, Cascade, IntArray, Looks, Member, Pool
from coe.types.tables import PredictionTable

TASKS = {
    "hate speech, Llama 2": ("text_logs/hate_speech.csv.gz", "llama2"),
    "hate speech, GPT-3.5": ("text_logs/hate_speech.csv.gz", "gpt35"),
    "emotions, Llama 2": ("text_logs/emotions.csv.gz", "llama2"),
    "emotions, GPT-3.5": ("text_logs/emotions.csv.gz", "gpt35"),
    "financial news, Mixtral": ("text_logs/financial_news.csv.gz", "mixtral"),
    "Banking77, GPT-4": ("text_teachers/banking77_llm_answers.csv.gz", "gpt4"),
}
EPSILON = 0.05
DELTA = 0.05
FIRST_ROWS = 1000
ROUND_ROWS = 2000
SAMPLE_ROWS = 1000
LAST_SHARE = 0.2
AUDIT_SHARE = 0.02

LARGE = Member(name="large", runner="callable", model="log:answer")
RECIPES = (Ngrams(), SentenceEncoder(), KernelHead())
CALL_COSTS = {"student-ngrams": 0.002, "student-minilm": 0.025, "student-kernel": 0.027, LARGE.name: 1.0}
"""Assumed: the large model needs 10 ms of an L40S, and MiniLM 5 ms of a core."""


class Log(NamedTuple):
    """Texts with the large model's answers as indices into `classes`, and with their human labels."""

    texts: np.ndarray
    answers: IntArray
    classes: tuple[str, ...]
    labels: np.ndarray

    def answered(self, rows: IntArray, chance: float = 1.0) -> AnsweredRows:
        """Return some queries with their answers. The position in the log serves as the input and as the time."""
        probs = np.eye(len(self.classes), dtype=np.float32)[self.answers[rows]]
        at_s = np.where(rows < FIRST_ROWS, OWN_ROWS_S, rows)
        sources = np.full(len(rows), LARGE.name)
        return AnsweredRows(
            rows, rows.astype(str), self.answers[rows], probs, at_s, np.full(len(rows), chance), sources
        )


class Served(NamedTuple):
    """For each query: the cascade's answer, whether it escalated, and the cost of its calls."""

    answers: IntArray
    is_escalated: BoolArray
    costs: np.ndarray


@dataclass(frozen=True)
class Release:
    """A certified cascade, its cost on the certification rows, and its students' outputs for the whole log."""

    cascade: Cascade
    call_share: float
    outputs: PredictionTable
    training_rows: int

    def serve(self, rows: IntArray) -> Served:
        """Route some rows of the log."""
        routing = coe.route(self.cascade, self.outputs.rows(rows))
        costs = routing.asked @ np.array([CALL_COSTS[name] for name in self.cascade.members])
        return Served(routing.answer, routing.tier == len(self.cascade.tiers) - 1, costs)


def read_log(path: Path, column: str) -> Log:
    """Read the rows that have an answer. Banking77 is sorted by its labels, so it is shuffled."""
    rows = pd.read_csv(path).dropna(subset=column)
    if "category" in rows:
        rows = rows.rename(columns={"category": "label"}).sample(frac=1, random_state=0)

    classes, answers = np.unique(rows[column].tolist(), return_inverse=True)
    return Log(rows["text"].to_numpy(object)[:, None], answers, tuple(classes.tolist()), rows["label"].to_numpy(str))


def student_outputs(log: Log, training: IntArray, first_row: int) -> PredictionTable:
    """Train the students, and return all models' outputs. The students' are valid from `first_row` on."""
    pool = Pool(classes=log.classes, input_shape=(1,), input_dtype="text", members=(LARGE,))
    outputs = {LARGE.name: np.eye(len(log.classes))[log.answers]}

    with tempfile.TemporaryDirectory() as name:
        data = TrainingSet(LARGE, pool, Path(name), log.texts[training], log.answers[training], None, None)
        for student in load_or_train_students(data, "replay", RECIPES, lambda *_: None):
            if isinstance(student, str):
                raise SystemExit(student)
            outputs[student.name] = np.full((len(log.texts), len(log.classes)), 1 / len(log.classes))
            with closing(make_runner(student, pool, data.folder)) as runner:
                runner.load()
                outputs[student.name][first_row:] = runner.predict(log.texts[first_row:])

    answers = np.array(log.classes)[log.answers]
    return coe.predictions(outputs, answers, np.arange(len(answers)), sample="traffic", classes=log.classes)


def certify(log: Log, training: IntArray, calibration: IntArray, certification: IntArray, looks: Looks) -> Release:
    """Train students, and return the cheapest cascade that passes the test."""
    outputs = student_outputs(log, training, first_row=calibration.min() if calibration[0] >= FIRST_ROWS else 0)
    splits = np.repeat(["calibration", "certification"], [len(calibration), len(certification)])
    held_out = replace(outputs.rows(np.concatenate([calibration, certification])), splits=splits)

    front = threshold_front(held_out, constant(CALL_COSTS), LARGE.name, EPSILON, DELTA)
    release = Release(certify_all(front, held_out, looks)[0], math.nan, outputs, len(training))
    return replace(release, call_share=float(release.serve(certification).costs.mean()))


def first_release(log: Log) -> Release:
    """Divide the first rows as `coe check` does, and certify a cascade on them."""
    rows = np.arange(FIRST_ROWS)
    splits = drawn_splits(content_hashes(log.texts[rows]), seed=0)
    is_training = training_mask(DataSet(log.texts[rows], log.answers[rows], rows.astype(str), splits))

    calibration, certification = (rows[~is_training & (splits == name)] for name in ("calibration", "certification"))
    return certify(log, rows[is_training], calibration, certification, Looks())


def retrain(log: Log, running: Release, history: History, sample: AnsweredRows) -> tuple[Release, History]:
    """Run one round, and return the release that serves after it."""
    rows = history.next_round(sample)
    new = certify(log, rows.training.x, rows.calibration.x, rows.certification.x, rows.looks)

    differing = int((running.serve(sample.x).answers != sample.answers).sum())
    cost = None if is_refuted(differing, len(sample), EPSILON, DELTA) else Cost(running.call_share, running.call_share)
    is_released = reason_to_replace(cost, Cost(new.call_share, new.call_share)) is not None
    return new if is_released else running, history.after(rows, is_released=is_released)


def replay(log: Log) -> Iterator[tuple[IntArray, dict[str, Any]]]:
    """Yield the retrained cascade's answers in each period, and the figures of both cascades."""
    rng = np.random.default_rng(0)
    static = running = first_release(log)
    history = History(log.answered(np.arange(FIRST_ROWS)))

    last_start = round((1 - LAST_SHARE) * len(log.texts))
    rounds = math.ceil((last_start - FIRST_ROWS) / ROUND_ROWS)
    edges = [*np.linspace(FIRST_ROWS, last_start, rounds + 1).astype(int).tolist(), len(log.texts)]

    for start, end in pairwise(edges):
        rows = np.arange(start, end)
        is_audited = rng.random(len(rows)) < AUDIT_SHARE
        is_sampled = rng.permutation(len(rows)) < (SAMPLE_ROWS if start < last_start else 0)

        served = running.serve(rows)
        figures = {"start": start, "end": end, "training rows": running.training_rows}
        figures |= _figures("static", static.serve(rows), log.answers[rows], is_audited, is_audited)
        figures |= _figures("retrained", served, log.answers[rows], is_audited, is_audited | is_sampled)
        yield served.answers, figures

        if is_sampled.any():
            sample = log.answered(rows[is_sampled], chance=float(is_sampled.mean()))
            paid = log.answered(rows[served.is_escalated | is_audited])
            history = history.add(paid.followed_by(sample), end, max_rows=len(log.texts), max_age_s=math.inf)
            running, history = retrain(log, running, history, sample)


def _figures(name: str, served: Served, answers: IntArray, audited: BoolArray, asked: BoolArray) -> dict[str, float]:
    """Return a period's shares. The rent includes the audits, and the total also the answers to the sample."""
    is_early = ~served.is_escalated
    return {
        f"{name} escalated": float(served.is_escalated.mean()),
        f"{name} rent": float((served.costs + (is_early & audited)).mean()),
        f"{name} total": float((served.costs + (is_early & asked)).mean()),
        f"{name} calls": float((served.is_escalated | asked).mean()),
        f"{name} differing": float((served.answers != answers).mean()),
    }


def summarize(log: Log, periods: Sequence[dict[str, Any]], served: IntArray) -> dict[str, object]:
    """Return the figures of the last period, and those of the whole log, whose first rows the large model answered."""
    last = periods[-1]
    lengths = [FIRST_ROWS, *(period["end"] - period["start"] for period in periods)]
    summary: dict[str, object] = {"rows": len(log.texts), "rounds": len(periods) - 1}
    summary["escalations, retrained / static"] = last["retrained escalated"] / last["static escalated"]
    for key in ("static total", "retrained total", "retrained calls"):
        summary[f"whole log: {key}"] = float(np.average([1.0, *(period[key] for period in periods)], weights=lengths))

    if "hate" in log.classes:
        is_flagged = np.concatenate([log.answers[:FIRST_ROWS], served]) == log.classes.index("hate")
        summary["recall of hate"] = float(is_flagged[log.labels == "hate"].mean())
        summary["precision of hate"] = float((log.labels[is_flagged] == "hate").mean())
    return summary


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--only", nargs="+", choices=TASKS, default=list(TASKS), metavar="TASK")
    parser.add_argument("--store", type=Path, help="a folder that keeps the embeddings for the next run")
    parser.add_argument("--plot", type=Path, metavar="OUT", help="an SVG file")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    results = []
    with tempfile.TemporaryDirectory() as scratch, storing_embeddings(args.store or Path(scratch)):
        for task in args.only:
            path, column = TASKS[task]
            log = read_log(args.data / path, column)
            served, periods = zip(*replay(log), strict=True)
            summary = {"task": task, **summarize(log, periods, np.concatenate(served))}
            results.append({**summary, "periods": periods})
            print(f"\n{task}\n\n{table(periods)}\n\n{table([summary])}", flush=True)

    if args.json:
        save("replay", results, args.json)
    if args.plot:
        args.plot.write_text(replay_plot(results, EPSILON), encoding="utf-8")


if __name__ == "__main__":
    main()

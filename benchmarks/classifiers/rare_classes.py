"""Rare classes and rows in time order, on real data.

    python -m benchmarks.classifiers.rare_classes init-table FILE [--label COLUMN] [--drop COLUMN ...]
    python -m benchmarks.classifiers.rare_classes init-toxicity FOLDER
    python -m benchmarks.classifiers.rare_classes coverage FILE [--resamples 1000]
    python -m benchmarks.classifiers.rare_classes months FILE

`init-table` and `init-toxicity` plan the project of `coe init`, with and without its `each_class`, and measure recall
on rows that the project has never seen. `coverage` counts wrong certificates of combined limits. `months` certifies
each month of a table with a column `time`, and evaluates on the next month.
"""

from __future__ import annotations

import argparse
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pandas as pd
import skops.io
from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import coe
from benchmarks.classifiers.large_model_tasks import TOXIC_BERT
from coe.cascade.accuracy_bounds import bound_all, with_ladder
from coe.cascade.certify import certify_all
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import recall_by_class, route
from coe.cascade.paired import excess_p_value
from coe.cascade.rare_classes import automatic_limits
from coe.cascade.search import budget_choices, search
from coe.cost.calls import constant
from coe.io.data.dataset import DataSet
from coe.io.data.time_order import splits_by_time, time_blocks
from coe.project.proposal import proposal
from coe.types import Cascade, Claim, Front, IntArray, Tier
from coe.types.tables import PredictionTable

COSTS = constant({"linear": 1e-6, "trees": 2e-5}, "usd", "assumed")
TABLE_LOAD = "20000/s"
TEXT_LOAD = "3000/s"
PROJECT_TEXTS = 2000
FRESH_TEXTS = 1000
SEARCHED_ROWS = 900
SAMPLE_ROWS = 1500


def read_table(path: Path, label: str, dropped: Sequence[str]) -> tuple[pd.DataFrame, pd.Series]:
    """Return a table's features as numbers, and its labels."""
    table = pd.read_csv(path)
    features = pd.get_dummies(table.drop(columns=[label, *dropped]).drop(columns="time", errors="ignore"), dtype=int)
    return features.set_axis([f"x{number}" for number in range(features.shape[1])], axis=1), table[label]


def linear() -> Any:
    """Return the cheap model."""
    return make_pipeline(StandardScaler(), LogisticRegression())


def predictions_of(models: dict[str, Any], x: pd.DataFrame, y: pd.Series) -> PredictionTable:
    """Return the models' outputs, split at random."""
    return coe.predictions({name: model.predict_proba(x) for name, model in models.items()}, y, np.arange(len(y)))


# --- Following `coe init` ---


def init_table(folder: Path, x: pd.DataFrame, y: pd.Series) -> None:
    """Train on 25% of the rows, give 50% to the project, and keep 25% fresh."""
    training, held_out, fresh = np.split(np.random.default_rng(0).permutation(len(y)), [len(y) // 4, 3 * len(y) // 4])
    forest = RandomForestClassifier(300, min_samples_leaf=10, class_weight="balanced", random_state=0)
    for name, model in {"linear": linear(), "forest": forest}.items():
        skops.io.dump(model.fit(x.iloc[training], y.iloc[training]), folder / f"{name}.skops")

    x.assign(label=y).iloc[held_out].to_csv(folder / "test.csv", index=False)
    classes, labels = np.unique(y.iloc[fresh].astype(str), return_inverse=True)
    rows = _data_set(x.iloc[fresh].to_numpy(np.float32), labels)
    follow_init(folder, replace(rows, classes=tuple(classes), features=tuple(x)), TABLE_LOAD)


def init_toxicity(folder: Path, data: Path) -> None:
    """Put toxic-bert beside unlabeled comments."""
    from huggingface_hub import snapshot_download

    files = ["*.json", "*.txt", "*.safetensors"]
    model = snapshot_download(TOXIC_BERT["transformers"], revision=TOXIC_BERT["revision"], allow_patterns=files)
    shutil.copytree(model, folder / "toxicity", dirs_exist_ok=True)

    texts = pd.read_csv(data / "train.csv.gz", keep_default_na=False).text.drop_duplicates()
    texts = texts.sample(PROJECT_TEXTS + FRESH_TEXTS, random_state=2)
    texts[:PROJECT_TEXTS].to_csv(folder / "comments.csv", index=False)

    fresh = texts[PROJECT_TEXTS:].to_numpy(object)[:, None]
    follow_init(folder, _data_set(fresh, np.zeros(FRESH_TEXTS, dtype=np.int64)), TEXT_LOAD)


def _data_set(x: Any, y: IntArray) -> DataSet:
    return DataSet(x, y, np.arange(len(y)).astype(str), np.full(len(y), "test"), sample="traffic")


def follow_init(folder: Path, fresh: DataSet, load: str) -> None:
    """Print `coe check` and the fresh recall: unchanged, at a higher load, and there without `each_class`."""
    (folder / "coe.yaml").unlink(missing_ok=True)
    proposed = proposal(folder)
    assert proposed is not None
    busy = re.sub(r"load: \{.*?\}", f"load: {load}", proposed)
    variants = {"unchanged": proposed, load: busy, "without each_class": busy.replace("p99:", "each_class: null, p99:")}

    table = None
    for title, settings in variants.items():
        (folder / "coe.yaml").write_text(settings)
        for name in ("looks.yaml", "samples.json"):  # each variant stands for a project of its own
            (folder / ".coe" / name).unlink(missing_ok=True)

        project = coe.open(folder)
        check = project.check()
        print(f"\n=== {title}\n{check}\n", flush=True)

        reference = check.plan.workload.reference
        cascade = check.plan.cascade.unmonitored
        names = dict.fromkeys((reference, *cascade.members, *(table.members if table else ())))
        pool = project.pool.model_copy(update={"members": tuple(map(project.pool.member, names))})
        table = coe.predict(pool, folder, fresh, known=table)

        labeled = replace(table, labels=table.answers[:, 0]) if project.file.is_label_free else table
        for recall in recall_by_class(route(cascade, labeled).answer, labeled, reference):
            print(f"fresh '{recall.name}': {recall.found} of {recall.rows} found ({reference}: {recall.by_reference})")


# --- Wrong certificates ---


def coverage(x: pd.DataFrame, y: pd.Series, resamples: int) -> None:
    """Draw certification samples from the rows that the search has not seen, and count those with any wrong claim."""
    is_training = np.random.default_rng(0).random(len(y)) < 0.25
    models = {"linear": linear(), "trees": HistGradientBoostingClassifier(class_weight="balanced", random_state=0)}
    fitted = {name: model.fit(x[is_training], y[is_training]) for name, model in models.items()}
    labeled = replace(predictions_of(fitted, x[~is_training], y[~is_training]), content=None)

    ranks = np.random.default_rng(0).permutation(len(labeled))
    splits = np.select(
        [ranks < SEARCHED_ROWS, ranks < SEARCHED_ROWS + SAMPLE_ROWS], ["calibration", "certification"], "test"
    )
    labeled = replace(labeled, splits=splits)

    for title, table, certify in _combinations(labeled):
        population = table.rows(table.splits != "calibration")
        is_wrong = _judge(population)
        rng = np.random.default_rng(0)

        # The claims are the limits. The tighter bounds that certificates also list would take most of the time.
        with patch.multiple(
            "coe.cascade.counts", excess_upper_bound=_limit_as_bound, excess_p_value=cache(excess_p_value)
        ):
            results = [certify(_resample(population, rng)) for _ in range(resamples)]

        wrong = np.mean([any(map(is_wrong, cascades)) for cascades in results])
        useful = np.mean([len(cascades) > 1 for cascades in results])
        print(
            f"{title}: {wrong:.1%} of {resamples:,} samples had a wrong claim; {useful:.0%} had a cascade", flush=True
        )


def _limit_as_bound(*_counts: float, target: float) -> float:
    return target


def _combinations(
    labeled: PredictionTable,
) -> Iterator[tuple[str, PredictionTable, Callable[[PredictionTable], Sequence[Cascade]]]]:
    rare = labeled.classes[int(np.bincount(labeled.labels).argmin())]
    limits = {rare: 0.05}
    unlabeled = replace(labeled, labels=labeled.answers[:, 1])

    front = search(labeled, COSTS, "trees", max_class_loss=limits)
    yield "budget, each_class", labeled, partial(bound_all, with_ladder(front, budget_choices(front, labeled, COSTS)))

    front = search(labeled, COSTS, "trees", max_class_loss=limits, allow_expensive=True)
    yield "budget, accuracy, each_class", labeled, partial(certify_all, front)

    @cache
    def front_for(*class_limits: tuple[str, float]) -> Front:
        return search(unlabeled, COSTS, "trees", 0.02, max_class_loss=dict(class_limits), claim="disagreement")

    def with_automatic_limits(sample: PredictionTable) -> Sequence[Cascade]:
        return certify_all(front_for(*automatic_limits(sample, 0.05).items()), sample)

    yield "budget, differs, each_class: auto", unlabeled, with_automatic_limits

    weighted = replace(unlabeled, prevalence={rare: 0.03})
    yield (
        "prevalence, differs",
        weighted,
        partial(certify_all, search(weighted, COSTS, "trees", claim="disagreement", max_class_loss=None)),
    )


def _resample(population: PredictionTable, rng: np.random.Generator) -> PredictionTable:
    assert population.probs is not None
    rows = rng.integers(len(population), size=SAMPLE_ROWS)
    return replace(
        population,
        items=np.char.add("draw-", np.arange(SAMPLE_ROWS).astype(str)),
        labels=population.labels[rows],
        splits=np.full(SAMPLE_ROWS, "certification"),
        answers=population.answers[rows],
        probs=population.probs[rows],
        content=None,
    )


def _judge(population: PredictionTable) -> Callable[[Cascade], bool]:
    """Return a function that says whether any claim of a cascade's certificate is false in the population."""

    @cache
    def true_losses(tiers: tuple[Tier, ...], claim: Claim) -> tuple[float, dict[str, float]]:
        answers = route(Cascade(tiers=tiers), population).answer
        recalls = recall_by_class(answers, population, "trees")
        by_class = {recall.name: (recall.by_reference - recall.found) / recall.rows for recall in recalls}
        return PairedCounts.from_answers(answers, population, "trees", claim).rate, by_class

    def is_wrong(cascade: Cascade) -> bool:
        certificate = cascade.certificate
        assert certificate is not None
        risk, by_class = true_losses(cascade.tiers, certificate.claim)
        return risk > certificate.epsilon or any(by_class[limit.name] > limit.epsilon for limit in certificate.classes)

    return is_wrong


# --- Month by month ---


def months(x: pd.DataFrame, y: pd.Series, dates: pd.Series) -> None:
    """Train, search and certify within each month, as `CascadeClassifier` does, and print the next month's change."""
    shares = {"train": 0.5, "calibration": 0.15, "certification": 0.35}
    goals = {"gain of 1 over linear": ("linear", -0.01), "within 1 of trees": ("trees", 0.01)}

    results = []
    for month in sorted(set(dates.dt.month))[:-1]:
        now = np.flatnonzero(dates.dt.month == month)
        is_next = dates.dt.month == month + 1
        days = dates.dt.day.to_numpy(float)[now]

        cells = {"month": str(month)}
        for order, times in {"random": np.random.default_rng(0).random(len(now)), "time": days}.items():
            splits = splits_by_time(times, shares)
            training = now[splits == "train"]
            models = {"linear": linear(), "trees": HistGradientBoostingClassifier(random_state=0)}
            fitted = {name: model.fit(x.iloc[training], y.iloc[training]) for name, model in models.items()}

            blocks = time_blocks(times, splits, "time") if order == "time" else None
            table = replace(predictions_of(fitted, x.iloc[now], y.iloc[now]), splits=splits, blocks=blocks)
            later = predictions_of(fitted, x[is_next], y[is_next])
            cells |= {f"{goal}, {order}": _next_month(table, later, *limit) for goal, limit in goals.items()}
        results.append(cells)
    print(pd.DataFrame(results).to_string(index=False))


def _next_month(table: PredictionTable, later: PredictionTable, reference: str, max_loss: float) -> str:
    cascade = coe.certify(search(table, COSTS, reference, max_loss, max_class_loss=None), table)
    if cascade.members == (reference,):
        return "not certified"
    return f"{-100 * PairedCounts.from_answers(route(cascade, later).answer, later, reference, 'excess').rate:+.1f}"


def main() -> None:
    """Run one of the measurements."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["init-table", "init-toxicity", "coverage", "months"])
    parser.add_argument("data", type=Path)
    parser.add_argument("--label", default="label")
    parser.add_argument("--drop", nargs="*", default=[], help="columns that are no features")
    parser.add_argument("--resamples", type=int, default=1000)
    parser.add_argument("--folder", type=Path, help="an existing folder in which the project and its cache are kept")
    args = parser.parse_args()

    table = partial(read_table, args.data, args.label, args.drop)
    with tempfile.TemporaryDirectory() as temporary:
        folder = args.folder or Path(temporary)
        if args.part == "init-toxicity":
            init_toxicity(folder, args.data)
        elif args.part == "init-table":
            init_table(folder, *table())
        elif args.part == "coverage":
            coverage(*table(), args.resamples)
        else:
            months(*table(), pd.to_datetime(pd.read_csv(args.data).time))


if __name__ == "__main__":
    main()

"""Ask for a gain in accuracy, and for the best accuracy within a budget, on recorded predictions of real models.

    python -m benchmarks.classifiers.gains --data FOLDER [--task NAME ...] [--resamples 1000]

Every labeled task of FOLDER's data sets is split as in `benchmarks.classifiers.cascades`. The reference model is the
most accurate one on the calibration split. Each cell is the cost of the calls relative to that model's, with the change
in accuracy in points, both on the test split.

With `--resamples`, the rows that the search did not see become a population. Certification samples are drawn from it,
and the share of samples with any wrong certificate is counted.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd

from benchmarks.classifiers.cascades import DELTA, SPLITS, Data, loaded, tasks_of
from coe.cascade.accuracy_bounds import bound_all, most_accurate_first, with_ladder
from coe.cascade.certify import certify_all
from coe.cascade.evaluate import route
from coe.cascade.search import budget_choices, most_accurate, search
from coe.cascade.space import Space
from coe.cost.calls import constant
from coe.cost.formatting import align_columns
from coe.members.recorded.importing import drawn_splits
from coe.project.stages.cascades import MAX_CONFIGURATIONS
from coe.types import ABSTAINED, Cascade, Front, Tier
from coe.types.tables import PredictionTable

DATA_SETS = (
    "api_frugalml",
    "llm_mmlu_pro",
    "llm_qa_human",
    "llm_tools_bfcl",
    "llm_zeroeval",
    "vision_cifar10",
    "vision_imagenet",
)
GAIN = 0.005
HEADER = ("task", "test rows", "best model", "vote of three", "gain of 0.5", "same budget", "its bound", "any budget")


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--task", nargs="*", help="only the tasks whose names contain one of these")
    parser.add_argument("--resamples", type=int, default=0)
    args = parser.parse_args()

    rows = [HEADER]
    for data in read_tasks(args.data, args.task):
        front = search_for_gain(data, GAIN)
        if args.resamples:
            print_coverage(data, front, args.resamples)
        else:
            rows.append(compare(data, front))

    if not args.resamples:
        print("\n".join(align_columns(rows, "lrrrrrrr")))


def read_tasks(folder: Path, names: Sequence[str] | None) -> Iterator[Data]:
    """Yield the tasks of all data sets, or those whose names contain one of `names`."""
    for data_set in DATA_SETS:
        if not (folder / data_set).is_dir():
            print(f"skipped: {folder / data_set} is missing")
            continue

        for task in tasks_of(folder / data_set):
            if not names or any(name in f"{data_set}/{task}" for name in names):
                is_judged = data_set == "llm_tools_bfcl"
                yield read_judged(folder / data_set) if is_judged else loaded(folder / data_set, task, (), "", seed=0)


def read_judged(folder: Path) -> Data:
    """Read tool calls with a verdict on each. An item's label is the most common of its right answers."""
    answers, right = (
        pd.read_csv(folder / f"{name}.csv.gz", index_col=0, dtype=str, keep_default_na=False)
        for name in ("answers", "right")
    )
    models = pd.read_csv(folder / "models.csv", index_col="model")

    prices = {
        part: models[f"price_{part}_usd_per_mtok"].fillna(models[f"tier_price_{part}_usd_per_mtok"])
        for part in ("in", "out")
    }
    call_usd = (
        (models.mean_prompt_tokens * prices["in"] + models.mean_completion_tokens * prices["out"]) / 1e6
    ).dropna()
    answers = answers[call_usd.index]

    # Classes are numbered within each item, and the last is the label of items that no model answers rightly.
    codes = np.array([pd.factorize(row)[0] for row in answers.to_numpy()])
    codes[answers.isin(["-", ""]).to_numpy()] = ABSTAINED
    is_right = (right[answers.columns] == "1").to_numpy() & (codes >= 0)
    unanswered = len(answers.columns)
    labels = [
        np.bincount(row[mask]).argmax() if mask.any() else unanswered for row, mask in zip(codes, is_right, strict=True)
    ]

    # One numbering for all items keeps the test for collapsed classes from reading a meaning into the numbers.
    offsets = (unanswered + 1) * np.arange(len(codes))
    items = answers.index.to_numpy(dtype=np.str_)
    table = PredictionTable(
        members=tuple(f"model-{number}" for number in range(unanswered)),
        classes=tuple(map(str, range((unanswered + 1) * len(codes)))),
        items=items,
        labels=offsets + labels,
        splits=drawn_splits(items, SPLITS, 0),
        answers=np.where(codes >= 0, codes + offsets[:, np.newaxis], codes),
    )
    return Data(folder.name, table, constant(dict(zip(table.members, call_usd, strict=True))), ())


def search_for_gain(data: Data, gain: float) -> Front:
    """Search as `coe check` does."""
    reference = most_accurate(data.table.split("calibration"))
    return search(data.table, data.costs, reference, -gain, DELTA, Space(most_cells=MAX_CONFIGURATIONS))


def ladder_of(front: Front, data: Data) -> Front:
    """Return the front for a budget. The search is the same as for a gain."""
    return with_ladder(front, budget_choices(front, data.table, data.costs))


def compare(data: Data, front: Front) -> tuple[str, ...]:
    """Return a task's row of the table."""
    test, costs = data.split("test")

    def cost_and_accuracy(cascade: Cascade) -> tuple[float, float]:
        routing = route(cascade, test)
        cost = (costs.of(cascade.members, len(test)) * routing.asked).sum(axis=1)
        return float(cost.mean()), test.mean(routing.answer == test.labels)

    reference_cost, reference_accuracy = cost_and_accuracy(front.alone.cascade)

    def cell(cascade: Cascade) -> str:
        cost, accuracy = cost_and_accuracy(cascade)
        return f"{cost / reference_cost:.2f}, {100 * (accuracy - reference_accuracy):+.1f}"

    best_three = sorted(front.singles, key=lambda point: -point.stats.accuracy)[:3]
    voters = tuple(point.cascade.members[0] for point in best_three)
    vote = front.alone.cascade.model_copy(update={"tiers": (Tier(members=voters),)})

    *with_gain, _ = certify_all(front, data.table)
    ladder = most_accurate_first(bound_all(ladder_of(front, data), data.table), data.table)
    affordable = next(c for c in ladder if c.compared and c.compared.cost_per_1k <= front.alone.cost_per_1k)
    assert affordable.certificate is not None

    return (
        data.name,
        f"{len(test):,}",
        f"{reference_accuracy:.1%}",
        cell(vote),
        cell(with_gain[0]) if with_gain else "none",
        cell(affordable),
        f"{affordable.certificate.min_accuracy:.1%}",
        cell(ladder[0]),
    )


def print_coverage(data: Data, front: Front, resamples: int) -> None:
    """Print how often a gain or a bound is wrong. The hardest gain to ask for is just above the best true one."""
    population = data.table.rows(data.table.splits != "calibration")
    ladder = ladder_of(front, data)

    def accuracy(cascade: Cascade) -> float:
        return population.mean(route(cascade, population).answer == population.labels)

    true = {point.cascade.tiers: accuracy(point.cascade) for point in (*front.candidates, *ladder.candidates)}
    reference_accuracy = accuracy(front.alone.cascade)
    gains = [true[point.cascade.tiers] - reference_accuracy for point in front.candidates]
    hardest = front.model_copy(update={"epsilon": -max([GAIN, *gains]) - 1e-6})

    def has_false_gain(asked: Front, sample: PredictionTable) -> bool:
        *certified, _ = certify_all(asked, sample)
        return any(true[cascade.tiers] - reference_accuracy < -asked.epsilon for cascade in certified)

    def has_false_bound(sample: PredictionTable) -> bool:
        return any(c.certificate and true[c.tiers] < 1 - c.certificate.epsilon for c in bound_all(ladder, sample))

    rng = np.random.default_rng(0)
    size = int((data.table.splits == "certification").sum())
    samples = (resample(population, size, rng) for _ in range(resamples))
    wrong = np.mean(
        [(has_false_gain(front, s), has_false_gain(hardest, s), has_false_bound(s)) for s in samples], axis=0
    )
    print(
        f"{data.name}: of {resamples:,} samples, {wrong[0]:.1%} had a wrong gain of {100 * GAIN:g} points, "
        f"{wrong[1]:.1%} one of {-100 * hardest.epsilon:.1f} points, and {wrong[2]:.1%} a wrong bound"
    )


def resample(population: PredictionTable, size: int, rng: np.random.Generator) -> PredictionTable:
    """Draw a certification split with replacement."""
    rows = rng.integers(0, len(population), size)
    return replace(
        population,
        items=np.char.add("draw-", np.arange(size).astype(str)),
        labels=population.labels[rows],
        splits=np.full(size, "certification"),
        answers=population.answers[rows],
        probs=None if population.probs is None else population.probs[rows],
        top=None if population.top is None else population.top[rows],
        tokens=None,
        content=None,
    )


if __name__ == "__main__":
    main()

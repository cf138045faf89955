"""Measure how often certificates are wrong, by resampling a population with known error rates.

    python -m benchmarks.classifiers.coverage [--resamples 1000] [--data FOLDER | --groups | --edits | --folds
         | --defaults | --peaks] [--json OUT]

The population is simulated models with correlated errors, or with --data the recorded predictions of real models (a
folder as for `benchmarks.classifiers.cascades`). The sequence of thresholds is fixed on other items. Each resample is certified
under each claim, and the certified threshold is compared with its true rate. The share of wrong certificates must not
exceed delta, which is 5%. The naive alternative takes the loosest threshold whose observed rate is within epsilon.

`excess, both searches` also tests the path of pooled votes, and counts a wrong certificate from either search. `excess,
each class` limits the loss of accuracy and of each class's recall, and is wrong if any part is. `excess, without a
voter` tests the reduced cascades, on a fifth of the resamples: see `benchmarks.classifiers.coverage_reduced`.

With --groups, the rows come in groups of equal and unequal sizes: see `benchmarks.classifiers.coverage_groups`.

`excess, edited costs` counts whole histories of edits, and --edits runs only those: see
`benchmarks.classifiers.coverage_edits`.

`disagreement, cross-validated` trains a student on each resample, and --folds runs only that: see
`benchmarks.classifiers.coverage_folds`.

With --defaults, the rows repeat, share IDs or drift: see `tests.support.classifiers.coverage_defaults`.

With --peaks, the certificates are those of `at_peak`: see `tests.support.classifiers.coverage_peaks`.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import get_args

import numpy as np

from benchmarks.classifiers.coverage_edits import wrong_histories
from benchmarks.classifiers.coverage_folds import ROWS, Kind, wrong_certificates
from benchmarks.classifiers.coverage_groups import covered_with_groups
from benchmarks.classifiers.coverage_reduced import covered_without_voters
from benchmarks.figures import publish
from coe.cascade.certify import initial_levels
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import accuracy_interval, loss_mask, route
from coe.cascade.search import search
from coe.methods import agreement_cascades, idk_cascades
from coe.types import Cascade, Claim
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.calibration import threshold_path
from tests.support.classifiers.coverage_defaults import covered_under_defaults
from tests.support.classifiers.coverage_peaks import EPSILON as PEAK_CLAIMS
from tests.support.classifiers.coverage_peaks import wrong_peak_certificates

DELTA = 0.05
EPSILON: dict[Claim, float] = {"excess": 0.02, "loss": 0.03, "disagreement": 0.05}
SIZES = (100, 300, 1000, 3000)
CLASS_LIMIT = 0.1
RARE = 0.1
"""Part of the rows of two classes that are kept, so that they are rare."""
GATES = 12
COSTS = {"small": 1.0, "other": 1.2, "middle": 3.0, "large": 30.0}


def simulated() -> tuple[Sequence[Cascade], PredictionTable, str]:
    """A path of gates, the world, and the reference."""
    gates = threshold_path(factories.cascade(), factories.table(n=2000, seed=12).split("calibration"))
    return _thinned(gates), factories.table(n=40_000, seed=11), "large"


def recorded(folder: Path) -> tuple[Sequence[Cascade], PredictionTable, str]:
    """The same from recorded predictions: the front of pairs, found on one split, in the world of the others."""
    from benchmarks.classifiers.cascades import front_path, loaded, searched, tasks_of

    data = loaded(folder, tasks_of(folder)[0], (), "", 0)
    front = searched(data, idk_cascades.PROBABILITY if data.table.probs is not None else agreement_cascades.SPACE)
    reference = max(front.singles, key=lambda p: p.stats.accuracy).cascade.members[0]
    world = data.table.rows(data.table.splits != "calibration")
    return _thinned(front_path(front)), world, reference


def _thinned(gates: Sequence[Cascade]) -> list[Cascade]:
    at = np.unique(np.linspace(0, len(gates) - 1, GATES).round().astype(int))
    return [gates[i] for i in at]


def rows_of(
    gates: Sequence[Cascade], world: PredictionTable, reference: str, claim: Claim
) -> tuple[np.ndarray, np.ndarray]:
    """(gates, items) each: where an item counts against the claim, and where in its favour."""
    yardstick = world.answers[:, world.members.index(reference)]
    against, favour = [], []
    for gate in gates:
        answer = route(gate, world).answer
        differs = claim == "disagreement"
        against.append(answer != yardstick if differs else loss_mask(answer, yardstick, world.labels))
        favour.append(loss_mask(yardstick, answer, world.labels) & (claim == "excess"))
    return np.array(against), np.array(favour)


@cache
def rejected(claim: Claim, lost: int, gained: int, items: int) -> bool:
    """True where the test of the claim passes."""
    return PairedCounts(claim, lost, gained, items).passes(EPSILON[claim], DELTA)


def covered(
    claim: Claim, against: np.ndarray, favour: np.ndarray, items: int, resamples: int, rng: np.random.Generator
) -> dict[str, object]:
    """Shares of wrong claims among resamples of so many items."""
    truth = against.mean(axis=1) - favour.mean(axis=1)
    wrong = naive_wrong = certified = 0
    for _ in range(resamples):
        at = rng.integers(0, against.shape[1], items)
        lost, gained = against[:, at].sum(axis=1), favour[:, at].sum(axis=1)
        gate = -1
        for number, (a, b) in enumerate(zip(lost.tolist(), gained.tolist(), strict=True)):
            if not rejected(claim, a, b, items):
                break
            gate = number
        certified += gate >= 0
        wrong += gate >= 0 and truth[gate] > EPSILON[claim]
        within = np.flatnonzero((lost - gained) / items <= EPSILON[claim])
        naive_wrong += len(within) > 0 and truth[within[-1]] > EPSILON[claim]
    return _row(claim, items, resamples, wrong, certified, naive_wrong)


def _row(claim: str, items: int, resamples: int, wrong: int, certified: int, naive_wrong: int) -> dict[str, object]:
    low, high = accuracy_interval(wrong, resamples)
    return {
        "claim": claim,
        "items": items,
        "resamples": resamples,
        "delta": DELTA,
        "wrong claims": wrong / resamples,
        "95% low": low,
        "95% high": high,
        "certified": certified / resamples,
        "naive wrong": naive_wrong / resamples,
    }


@cache
def class_rejected(lost: int, gained: int, items: int) -> bool:
    """True where the test of a class passes."""
    return items > 0 and PairedCounts("excess", lost, gained, items).passes(CLASS_LIMIT, DELTA)


def covered_by_class(
    gates: Sequence[Cascade],
    world: PredictionTable,
    reference: str,
    items: int,
    resamples: int,
    rng: np.random.Generator,
) -> dict[str, object]:
    """The same for the accuracy and every class together, in a world in which two classes are rare."""
    world = world.rows((world.labels > 1) | (rng.random(len(world)) < RARE))
    against, favour = rows_of(gates, world, reference, "excess")
    labels, classes = world.labels, len(world.classes)
    excess = against.astype(float) - favour
    by_class = np.stack([excess[:, labels == c].mean(axis=1) for c in range(classes)], axis=1)
    is_false = (excess.mean(axis=1) > EPSILON["excess"]) | (by_class > CLASS_LIMIT).any(axis=1)
    wrong = naive_wrong = certified = 0
    for _ in range(resamples):
        at = rng.integers(0, len(world), items)
        own, rows = labels[at], np.bincount(labels[at], minlength=classes)
        passed, seen_within = -1, -1
        is_going_on = True
        for gate in range(len(gates)):
            lost = np.bincount(own[against[gate, at]], minlength=classes)
            gained = np.bincount(own[favour[gate, at]], minlength=classes)
            counts = zip(lost.tolist(), gained.tolist(), rows.tolist(), strict=True)
            is_going_on = (
                is_going_on
                and rejected("excess", int(lost.sum()), int(gained.sum()), items)
                and all(class_rejected(*each) for each in counts)
            )
            passed = gate if is_going_on else passed
            is_within = (lost - gained).sum() <= EPSILON["excess"] * items and (
                lost - gained <= CLASS_LIMIT * rows
            ).all()
            seen_within = gate if is_within else seen_within
        certified += passed >= 0
        wrong += passed >= 0 and bool(is_false[passed])
        naive_wrong += seen_within >= 0 and bool(is_false[seen_within])
    return _row("excess, each class", items, resamples, wrong, certified, naive_wrong)


@cache
def shown(lost: int, gained: int, items: int, level: float) -> bool:
    """True where the test for the accuracy passes at this level."""
    return PairedCounts("excess", lost, gained, items).passes(EPSILON["excess"], level)


def covered_by_both(items: int, resamples: int, rng: np.random.Generator) -> dict[str, object]:
    """The choice between both searches: the cheapest cascade that passes, from the front's candidates or from its path."""
    world = factories.table(n=40_000, seed=11)
    front = search(factories.table(n=6000, seed=12), COSTS, "large", EPSILON["excess"], DELTA)
    points = (*front.candidates, *front.path)
    against, favour = rows_of([point.cascade for point in points], world, "large", "excess")
    is_false = (against.mean(axis=1) - favour.mean(axis=1)) > EPSILON["excess"]
    parts = initial_levels(front, DELTA)
    wrong = naive_wrong = certified = 0
    for _ in range(resamples):
        at = rng.integers(0, len(world), items)
        lost, gained = against[:, at].sum(axis=1).tolist(), favour[:, at].sum(axis=1).tolist()
        passed, carried = list[int](), 0.0
        for number, part in enumerate(parts):
            level = round(carried + part, 12)
            is_shown = level > 0 and shown(lost[number], gained[number], items, level)
            passed += [number] if is_shown else []
            carried = level if is_shown else 0.0
        within = [n for n in range(len(points)) if lost[n] - gained[n] <= EPSILON["excess"] * items]
        certified += bool(passed)
        wrong += any(is_false[n] for n in passed)
        naive_wrong += bool(within) and bool(is_false[min(within, key=lambda n: points[n].cost_per_1k)])
    return _row("excess, both searches", items, resamples, wrong, certified, naive_wrong)


def covered_with_edits(histories: int) -> list[dict[str, object]]:
    """Return the share of histories of edited costs in which any certificate is wrong, for each sample size."""
    rng = np.random.default_rng(15)
    return [
        _row("excess, edited costs", items, histories, *wrong_histories(items, histories, DELTA, rng))
        for items in SIZES[1:3]
    ]


def covered_with_folds(resamples: int) -> list[dict[str, object]]:
    """Return the share of wrong certificates after a search on out-of-fold outputs, for each kind of rows."""
    rng = np.random.default_rng(16)
    return [
        _row(
            f"disagreement, cross-validated, {kind}", ROWS, resamples, *wrong_certificates(kind, resamples, DELTA, rng)
        )
        for kind in get_args(Kind)
    ]


def covered_at_peaks(resamples: int) -> list[dict[str, object]]:
    """Return the share of wrong certificates of `at_peak`, for each claim and sample size."""
    rng = np.random.default_rng(18)
    return [
        _row(f"{claim}, at_peak", items, resamples, *wrong_peak_certificates(claim, items, resamples, DELTA, rng))
        for claim in PEAK_CLAIMS
        for items in SIZES[2:]
    ]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--resamples", type=int, default=1000)
    rows = parser.add_mutually_exclusive_group()
    rows.add_argument("--data", type=Path, help="recorded predictions instead of simulated ones")
    rows.add_argument("--groups", action="store_true", help="simulated rows that come in groups")
    rows.add_argument("--edits", action="store_true", help="only the histories of edited costs")
    rows.add_argument("--folds", action="store_true", help="only the cross-validated students")
    rows.add_argument("--defaults", action="store_true", help="only dependent rows under default settings")
    rows.add_argument("--peaks", action="store_true", help="only the two thresholds of at_peak")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    if args.defaults:
        rows_by_kind = covered_under_defaults(args.resamples, np.random.default_rng(17))
        publish("coverage under defaults", list(rows_by_kind), args.json)
        return
    if args.peaks:
        publish("coverage at peaks", covered_at_peaks(args.resamples), args.json)
        return
    if args.edits:
        publish("coverage with edits", covered_with_edits(args.resamples), args.json)
        return
    if args.folds:
        publish("coverage with folds", covered_with_folds(args.resamples), args.json)
        return
    gates, world, reference = recorded(args.data) if args.data else simulated()
    rng = np.random.default_rng(13)
    if args.groups:
        grouped = covered_with_groups(gates, world, reference, DELTA, args.resamples, rng)
        publish("coverage with groups", list(grouped), args.json)
        return
    published = []
    for claim in EPSILON:
        against, favour = rows_of(gates, world, reference, claim)
        for items in SIZES:
            published.append(covered(claim, against, favour, items, args.resamples, rng))
    if not args.data:
        for items in SIZES:
            published.append(covered_by_class(gates, world, reference, items, args.resamples, rng))
        for items in SIZES:
            published.append(covered_by_both(items, args.resamples, rng))
        published += covered_without_voters(DELTA, max(1, args.resamples // 5), np.random.default_rng(14))
        published += covered_with_edits(args.resamples)
        published += covered_with_folds(args.resamples)
    publish("coverage", published, args.json)


if __name__ == "__main__":
    main()

"""Measure the CPU time that a certified cascade saves on scikit-learn's handwritten digits. Needs no download.

    python -m benchmarks.classifiers.digits [--splits 20] [--json OUT]

Each split holds out a quarter of the 1,797 images and fits `coe.CascadeClassifier` on the rest, in two ways:

pool      four standard scikit-learn classifiers, with labels. The reference model is the most accurate one, and the
          cascade may lose 2 points of accuracy.
students  one fitted random forest, without labels. At most 2% of the cascade's answers may differ from the forest's.

The cost is the CPU time of `predict` on the held-out images, on one thread, relative to that of the reference model's
own `predict`. It includes the cascade's overhead, which weighs more in small batches. So there are two batch sizes: the
450 held-out images, and 20 copies of them. Splits that certify no cascade count, too. The table also has the ratio
that `fit` reports, `cost_ / reference_cost_`.
"""

from __future__ import annotations

import argparse
import time
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from sklearn.datasets import load_digits
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import train_test_split
from sklearn.neighbors import KNeighborsClassifier
from sklearn.svm import SVC
from threadpoolctl import threadpool_limits

from benchmarks.figures import publish
from coe import CascadeClassifier

MAX_LOSS = 0.02
FOREST_ROWS = 450
"""Training rows of the forest. Its students need other rows, which are new to it."""
COPIES = 20
TIMING_ROUNDS = 5


@dataclass(frozen=True)
class Result:
    """One split, on its held-out images."""

    cost: float
    small_batch_cost: float
    reported_cost: float
    accuracy_change: float
    disagreement: float
    is_certified: bool


def pool(x: np.ndarray, y: np.ndarray, seed: int) -> tuple[CascadeClassifier, Any]:
    """A cascade of four classifiers, and its reference model."""
    estimators = [
        ("linear", LogisticRegression(max_iter=1000)),
        ("neighbors", KNeighborsClassifier()),
        ("svm", SVC()),
        ("forest", RandomForestClassifier()),
    ]
    cascade = CascadeClassifier(estimators, max_loss=MAX_LOSS, random_state=seed).fit(x, y)
    name = cascade.certificate_.reference if cascade.certificate_ else cascade.cascade_.members[0]
    return cascade, cascade.named_estimators_[name]


def students(x: np.ndarray, y: np.ndarray, seed: int) -> tuple[CascadeClassifier, Any]:
    """A cascade of a random forest's students, and the forest."""
    forest = RandomForestClassifier(random_state=seed).fit(x[:FOREST_ROWS], y[:FOREST_ROWS])
    return CascadeClassifier(forest, max_loss=MAX_LOSS, random_state=seed).fit(x[FOREST_ROWS:]), forest


def measure(fit: Callable[[np.ndarray, np.ndarray, int], tuple[CascadeClassifier, Any]], seed: int) -> Result:
    """Fit on one split, and compare the cascade with its reference model on the held-out images."""
    pixels, labels = load_digits(return_X_y=True)
    x, held_x, y, held_y = train_test_split(pixels / 16, labels, random_state=seed, stratify=labels)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UserWarning)  # the table counts the splits without a certificate
        cascade, reference = fit(x, y, seed)
    ours, theirs = cascade.predict(held_x), reference.predict(held_x)
    return Result(
        cost=_cpu_ratio(cascade, reference, np.tile(held_x, (COPIES, 1))),
        small_batch_cost=_cpu_ratio(cascade, reference, held_x),
        reported_cost=cascade.cost_ / cascade.reference_cost_,
        accuracy_change=float((ours == held_y).mean() - (theirs == held_y).mean()),
        disagreement=float((ours != theirs).mean()),
        is_certified=cascade.certificate_ is not None,
    )


def _cpu_ratio(cascade: CascadeClassifier, reference: Any, x: np.ndarray) -> float:
    """The median over alternating measurements, so that other work on the machine affects both alike."""
    return float(np.median([_cpu_s(cascade, x) / _cpu_s(reference, x) for _ in range(TIMING_ROUNDS)]))


def _cpu_s(model: Any, x: np.ndarray) -> float:
    started_s = time.process_time()
    model.predict(x)
    return time.process_time() - started_s


def summary(name: str, results: list[Result]) -> dict[str, object]:
    """One row of the table."""
    points = [100 * r.accuracy_change for r in results]
    return {
        "setup": name,
        "certified splits": f"{sum(r.is_certified for r in results)} of {len(results)}",
        **_spread("CPU time, 9,000 rows", [r.cost for r in results]),
        **_spread("CPU time, 450 rows", [r.small_batch_cost for r in results]),
        "reported by fit: median": f"{np.median([r.reported_cost for r in results]):.0%}",
        "reported minus measured: largest": f"{max((r.reported_cost - r.cost for r in results), key=abs):+.0%}",
        "accuracy change in points, mean": f"{np.mean(points):+.2f}",
        "accuracy change in points, worst": f"{min(points):+.2f}",
        "answers that differ, mean": f"{np.mean([r.disagreement for r in results]):.1%}",
    }


def _spread(title: str, costs: list[float]) -> dict[str, str]:
    low, median, high = np.quantile(costs, (0.25, 0.5, 0.75))
    return {
        f"{title}: median": f"{median:.0%}",
        f"{title}: quartiles": f"{low:.0%} to {high:.0%}",
        f"{title}: range": f"{min(costs):.0%} to {max(costs):.0%}",
        f"{title}: mean": f"{np.mean(costs):.0%}",
    }


def main() -> None:
    """Run both setups on every split."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--splits", type=int, default=20, help="number of random splits")
    parser.add_argument("--json", metavar="OUT", help="also write the table to this file")
    args = parser.parse_args()
    if args.splits < 1:
        parser.error(f"--splits must be at least 1, got {args.splits}")
    with threadpool_limits(1):
        rows = [summary(fit.__name__, [measure(fit, seed) for seed in range(args.splits)]) for fit in (pool, students)]
    publish("Digits: cascade relative to its reference model, on held-out images", rows, args.json)


if __name__ == "__main__":
    main()

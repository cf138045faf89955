"""Measure the drift alert and the controller behind `tighten`.

    python -m benchmarks.classifiers.drift [--streams FOLDER] [--seeds N] [--breach FACTOR] [--audited SHARE]

By default, it measures the delay after a rise in disagreement, counts false alerts, and runs hostile traffic against
the bound in `coe.router.tightening`. `--streams` replays real tables in time order: a reference model and its student
are trained on the first period, the gate is certified on the second, and the rest is resampled to a million queries.

It drives the classes of the service without its queues, so the reference has unlimited capacity.
"""

from __future__ import annotations

import argparse
from copy import deepcopy
from pathlib import Path

import numpy as np

from coe.cascade.change_detection import audits_to_detect
from coe.cascade.counts import loss_upper_bound
from coe.ledger.report.sums.drift import DriftAlert
from coe.router.tightening import GateController, excess_bound
from coe.types import BoolArray, FloatArray
from tests.support.classifiers.drift import (
    ADVERSARIES,
    AUDITED,
    EARLY,
    MIN_PROBABILITY,
    THRESHOLD,
    alert_times,
    largest_excess,
)

DELTA = 0.05

# --- The alert ---

QUERIES_PER_S = 100
AUDITS_PER_DAY = round(QUERIES_PER_S * EARLY * AUDITED * 86_400)
HEALTHY = 0.0106
DELAY_RUNS = 100


def measure_alert(rng: np.random.Generator) -> None:
    """Print the delays after healthy periods of several lengths, and the false alerts of a year."""
    minutes_per_audit = 24 * 60 / AUDITS_PER_DAY
    for healthy_days in (1, 30, 365):
        healthy = DriftAlert.with_head_start(DELTA)
        false_alerts = list(alert_times(healthy, HEALTHY, healthy_days * AUDITS_PER_DAY, rng))
        print(f"{healthy_days} days at {HEALTHY:.2%}: {len(false_alerts)} false alerts")

        for drifted in (0.025, 0.033, 0.04, 0.2):
            delays = [next(alert_times(deepcopy(healthy), drifted, 10**9, rng)) for _ in range(DELAY_RUNS)]
            minutes = np.array(delays) * minutes_per_audit
            forecast = audits_to_detect(drifted, THRESHOLD, EARLY) * minutes_per_audit
            print(
                f"  then {drifted:.1%}: mean {minutes.mean():.0f} min, max {minutes.max():.0f}, forecast {forecast:.0f}"
            )

    false_alerts = list(alert_times(DriftAlert.with_head_start(DELTA), THRESHOLD, 365 * AUDITS_PER_DAY, rng))
    print(f"365 days at the threshold of {THRESHOLD:.0%}: {len(false_alerts)} false alerts")


HOSTILE_RUNS = 500


def measure_bound(rng: np.random.Generator) -> None:
    """Print how often each adversary exceeds the bound."""
    for name, adversary in ADVERSARIES.items():
        bound = excess_bound(MIN_PROBABILITY, adversary.hidden_audits + 1, DELTA)
        excess = np.array([largest_excess(adversary, rng) for _ in range(HOSTILE_RUNS)])
        print(f"{name}: mean excess {excess.mean():.0f}, bound {bound:.0f}, exceeded in {(excess > bound).mean():.1%}")


# --- Real streams ---

QUERIES = 1_000_000
AUDIT_DELAY_QUERIES = 200
PERIOD_ENDS = {"flights": (49_928, 77_803), "bank": (9_000, 18_000), "weather": (3_650, 9_125)}
"""The rows at which each table's training period and certification period end."""
LIMITS = {"boosting": 0.02, "forest": 0.01}
"""The limit on the disagreement with each reference model."""


def student_results(path: Path, reference_kind: str, training_end: int) -> tuple[FloatArray, BoolArray]:
    """Return the student's confidence in each row, and whether its answer differs from the reference's."""
    learned, taught = student_probabilities(path, reference_kind, training_end)
    return np.abs(learned - 0.5), (learned > 0.5) != (taught > 0.5)


def student_probabilities(path: Path, reference_kind: str, training_end: int) -> tuple[FloatArray, FloatArray]:
    """Return the student's and the reference's probability of the positive class in each row."""
    import pandas as pd
    from sklearn.ensemble import HistGradientBoostingClassifier, HistGradientBoostingRegressor, RandomForestClassifier

    table = pd.read_csv(path)
    features = pd.get_dummies(table.drop(columns=["time", "label"])).to_numpy(np.float32)

    reference = HistGradientBoostingClassifier(random_state=0)
    if reference_kind == "forest":
        reference = RandomForestClassifier(30, min_samples_leaf=10, random_state=0)
    reference.fit(features[:training_end], table["label"][:training_end])
    taught = reference.predict_proba(features)[:, 1]

    student = HistGradientBoostingRegressor(max_iter=20, learning_rate=0.4, max_leaf_nodes=16, random_state=0)
    learned = student.fit(features[:training_end], taught[:training_end]).predict(features)
    return learned, taught


def certified_threshold(scores: FloatArray, differs: BoolArray, limit: float) -> float:
    """Test thresholds from the safest down, and return the last one that passes."""
    certified = np.inf
    for threshold in np.linspace(0.5, 0.0, 201):
        if loss_upper_bound(int(differs[scores >= threshold].sum()), len(scores), DELTA) > limit:
            break
        certified = float(threshold)
    return certified


def served_early(
    scores: FloatArray, differs: BoolArray, threshold: float, limit: float, audited: float, rng: np.random.Generator
) -> BoolArray:
    """Return which queries get the student's answer under the controller."""
    controller = GateController(limit, rng, lambda _percent: None)
    would_be_caught = (differs & (rng.random(len(scores)) < audited)).tolist()
    is_early: list[bool] = []

    for number, score in enumerate(scores.tolist()):
        is_early.append(score >= threshold and not controller.withholds(0, (score,)))
        controller.count_answer()

        finished = number - AUDIT_DELAY_QUERIES
        if finished >= 0 and would_be_caught[finished] and is_early[finished]:
            controller.count_difference(audited)

    return np.array(is_early)


def measure_stream(
    folder: Path, name: str, reference_kind: str, seeds: int, breach: float | None, audited: float
) -> None:
    """Print the disagreement and the reference calls, audits included, without and with the controller."""
    limit = LIMITS[reference_kind]
    training_end, certification_end = PERIOD_ENDS[name]
    scores, differs = student_results(folder / f"{name}.csv.gz", reference_kind, training_end)
    certification = slice(training_end, certification_end)
    threshold = certified_threshold(scores[certification], differs[certification], limit)
    if breach is not None:
        limit = float((differs & (scores >= threshold))[certification_end:].mean()) / breach

    results = []  # (seeds, policies, figures)
    for seed in range(seeds):
        # Neighboring rows are mixed, so that the copies of one row do not arrive as a burst.
        rng = np.random.default_rng(seed)
        periods = np.array_split(np.arange(certification_end, len(scores)), 100)
        rows = np.concatenate([rng.choice(period, QUERIES // len(periods)) for period in periods])

        tightened = served_early(scores[rows], differs[rows], threshold, limit, audited, rng)
        policies = (scores[rows] >= threshold, tightened)
        results.append([((early & differs[rows]).mean(), 1 - (1 - audited) * early.mean()) for early in policies])

    static, controlled = np.mean(results, axis=0)
    _, worst = np.max(results, axis=0)
    print(
        f"{name}, {reference_kind}, limit {limit:.2%}: disagreement {static[0]:.2%} -> {controlled[0]:.2%} "
        f"(max {worst[0]:.2%}), reference calls {static[1]:.1%} -> {controlled[1]:.1%} (max {worst[1]:.1%}); "
        f"the best fixed gate in hindsight calls {calls_in_hindsight(scores[rows], differs[rows], limit, audited):.1%}",
        flush=True,
    )


def calls_in_hindsight(scores: FloatArray, differs: BoolArray, limit: float, audited: float) -> float:
    """Return the reference calls, audits included, of the fixed threshold that just meets the limit."""
    disagreement = np.cumsum(differs[np.argsort(-scores)]) / len(scores)
    return 1 - (1 - audited) * float((disagreement <= limit).mean())


def main() -> None:
    """Run the parts that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--streams", type=Path, help="a folder with the tables; see benchmarks/README.md")
    parser.add_argument("--tables", nargs="+", choices=list(PERIOD_ENDS), default=list(PERIOD_ENDS))
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--breach", type=float, help="lower each limit until the gate exceeds it by this factor")
    parser.add_argument("--audited", type=float, default=AUDITED, help="the audited share of a stream's early answers")
    args = parser.parse_args()

    if args.streams is None:
        measure_alert(np.random.default_rng(0))
        measure_bound(np.random.default_rng(0))
        return

    for name in args.tables:
        for reference_kind in LIMITS:
            measure_stream(args.streams, name, reference_kind, args.seeds, args.breach, args.audited)


if __name__ == "__main__":
    main()

"""Measure the shift alert, and `tighten` at its default settings, on real tables in time order.

    python -m benchmarks.classifiers.shift --streams FOLDER [--part alert|tighten] [--tables NAME ...]

A reference model and its student are trained on each table's first period, and certified on the second.

`alert` drives the alert's classes without a router, for the student alone and behind its certified gate:

- *Delay.* After an hour of traffic like the certification rows, each tenth of the later rows follows in its own run.
- *False alerts.* Each run draws its own certification rows from the table, and a day of traffic from the same rows.

`tighten` replays an hour through the router on the planned fleet, of all later rows and of their last tenth. It
compares the share of audits that suffices for the drift alert with the default, which also uses idle time.
"""

from __future__ import annotations

import argparse
import logging
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from benchmarks.classifiers.drift import LIMITS, PERIOD_ENDS, certified_threshold, student_probabilities
from benchmarks.classifiers.virtual_service import LOAD_PER_S, VirtualService, write_project
from coe.cascade.answer_profile import answer_profile, confidences, occurrences
from coe.cascade.decide import decide
from coe.cascade.evaluate import route
from coe.cost.money import monthly
from coe.ledger.report.sums.shift import BLOCK_S, ShiftMonitor
from coe.router.audit_sizing import sized_share
from coe.types import Cascade, FloatArray, IntArray, Tier
from coe.types.shift import ShiftCounts
from coe.types.tables import PredictionTable

HOUR_S = 3600
DAY_S = 24 * HOUR_S
UNDRIFTED_RUNS = 20
SAMPLE_ROWS = 2000
PERIODS = 10

# --- The alert ---


def table_of(probabilities: FloatArray) -> PredictionTable:
    """Return the predictions of both models, given their probabilities of the second class as two columns."""
    probs = np.stack([1 - probabilities, probabilities], axis=2).astype(np.float32)
    answers = probs.argmax(axis=2)
    return PredictionTable(
        members=("small", "large"),
        classes=("no", "yes"),
        items=np.arange(len(probs)).astype(str),
        labels=answers[:, 1],
        splits=np.full(len(probs), "certification"),
        answers=answers,
        probs=probs,
    )


class Replay:
    """The shift alert of a cascade that was certified on some rows of a table, under traffic from any of its rows."""

    def __init__(self, cascade: Cascade, table: PredictionTable, sample: FloatArray, rng: np.random.Generator) -> None:
        profile = answer_profile(cascade, table_of(sample))
        self._monitor = ShiftMonitor(profile, table.classes, 0.0)
        self._rng = rng
        self._now_s = 0.0

        outputs = table.outputs(["small"])
        assert outputs.probs is not None
        decision = decide(cascade.tiers[0], outputs)
        confidence = confidences(outputs.probs, profile.confidence_voters)
        self._hits = np.stack(occurrences(profile.shares, decision.answer, decision.accepted, confidence), axis=1)

    def seconds_until_alert(self, rows: IntArray, duration_s: float) -> float | None:
        """Send random ones of these rows, and return the time until the alert fires, or None if it does not."""
        queries = round(LOAD_PER_S * BLOCK_S)
        patterns, counts = np.unique(self._hits[rows], axis=0, return_counts=True)
        blocks = self._rng.multinomial(queries, counts / len(rows), round(duration_s / BLOCK_S)) @ patterns

        for number, hits in enumerate(blocks.tolist(), start=1):
            self._now_s += BLOCK_S
            self._monitor.add(ShiftCounts(queries, 0, hits), self._now_s)
            if self._monitor.status.since_s is not None:
                return number * BLOCK_S
        return None


def cascades(certification: FloatArray) -> Iterator[tuple[str, Cascade]]:
    """Yield the student alone, and behind the gate that is certified for the limit."""
    yield "student alone", Cascade(tiers=(Tier(members=("small",)),))

    small, large = certification.T
    margin = certified_threshold(np.abs(small - 0.5), (small > 0.5) != (large > 0.5), LIMITS["boosting"])
    if margin > 0:
        gate = Tier(members=("small",), rule="score", threshold=0.5 + margin)
        yield "with a gate", Cascade(tiers=(gate, Tier(members=("large",))))


def measure_alert(folder: Path, name: str) -> None:
    """Print the delays and the false alerts on one table."""
    training_end, certification_end = PERIOD_ENDS[name]
    probabilities = np.stack(student_probabilities(folder / f"{name}.csv.gz", "boosting", training_end), axis=1).clip(
        0, 1
    )
    table = table_of(probabilities)
    certified = np.arange(training_end, certification_end)
    rng = np.random.default_rng(0)

    for label, cascade in cascades(probabilities[certified]):
        differs = route(cascade, table).answer != table.labels

        outcomes = []
        for period in np.array_split(np.arange(certification_end, len(table)), PERIODS):
            replay = Replay(cascade, table, probabilities[certified], rng)
            assert replay.seconds_until_alert(certified, HOUR_S) is None
            delay_s = replay.seconds_until_alert(period, HOUR_S)
            outcomes.append(f"{differs[period].mean():.1%} {'none' if delay_s is None else f'{delay_s:.0f} s'}")

        population = np.arange(training_end, len(table))
        false_alerts = 0
        for _ in range(UNDRIFTED_RUNS):
            replay = Replay(cascade, table, probabilities[rng.choice(population, SAMPLE_ROWS)], rng)
            false_alerts += replay.seconds_until_alert(population, DAY_S) is not None

        print(
            f"{name}, {label}: false alerts in {false_alerts} of {UNDRIFTED_RUNS} days. "
            f"{differs[certified].mean():.1%} of the certification rows differ. "
            f"Disagreement and delay by period: {', '.join(outcomes)}",
            flush=True,
        )


# --- Tightening ---


def serve_hour(certification: FloatArray, traffic: FloatArray, limit: float, *, uses_idle_time: bool) -> str:
    """Serve the traffic with `tighten`, and describe the answers that clients received."""
    guarantee = f"differs: at most {limit:.0%} from large"
    with tempfile.TemporaryDirectory() as folder:
        project = write_project(Path(folder), certification, guarantee, "service: {audits: {tighten: true}}\n")
        plan = project.plan()
        if not uses_idle_time:
            settings = f"service: {{audits: {{tighten: true, share: {sized_share(plan, limit)}}}}}\n"
            project = write_project(Path(folder), certification, guarantee, settings)

        service = VirtualService(project)
        served = service.send(traffic)
        audits = service.router.totals.view().audits
        service.stop()

    assert audits is not None
    untightened = route(plan.cascade, table_of(1 / (1 + np.exp(2 * traffic)))).answer != (traffic[:, 1] <= 0)
    is_flagged = np.array([entry.answer.degraded for entry in served])
    differs = np.array([entry.differs for entry in served])
    latency_s = np.array([entry.answer.done_s - entry.answer.arrival_s for entry in served])
    return (
        f"audits {audits.share:.2%}, differing {untightened.mean():.2%} -> {differs.mean():.2%} (unflagged "
        f"{(differs & ~is_flagged).mean():.2%}), degraded {is_flagged.mean():.2%}, rejected "
        f"{1 - len(served) / len(traffic):.2%}, p99 {np.quantile(latency_s, 0.99):.2f} s, "
        f"${monthly(plan).usd:,.0f} a month"
    )


def measure_tighten(folder: Path, name: str, *, only_last_period: bool) -> None:
    """Print the results of an hour at both shares."""
    limit = LIMITS["boosting"]
    training_end, certification_end = PERIOD_ENDS[name]
    probabilities = np.stack(student_probabilities(folder / f"{name}.csv.gz", "boosting", training_end), axis=1)
    probabilities = probabilities.clip(0.001, 0.999)
    scores = np.log(probabilities / (1 - probabilities)) / 2

    rows = np.arange(certification_end, len(scores))
    if only_last_period:
        rows = np.array_split(rows, PERIODS)[-1]

    # Neighboring rows are mixed, so that the copies of one row do not arrive as a burst.
    rng = np.random.default_rng(0)
    periods = np.array_split(rows, 100)
    traffic = scores[np.concatenate([rng.choice(period, LOAD_PER_S * HOUR_S // len(periods)) for period in periods])]

    for uses_idle_time in (False, True):
        result = serve_hour(scores[training_end:certification_end], traffic, limit, uses_idle_time=uses_idle_time)
        setting = "default" if uses_idle_time else "no idle time"
        print(f"{name}, {len(rows):,} rows, limit {limit:.0%}, {setting}: {result}", flush=True)


def main() -> None:
    """Run the parts that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--streams", type=Path, required=True, help="a folder with the tables; see benchmarks/README.md"
    )
    parser.add_argument("--part", choices=["alert", "tighten"], help="by default, both")
    parser.add_argument("--tables", nargs="+", choices=list(PERIOD_ENDS), default=list(PERIOD_ENDS))
    args = parser.parse_args()
    os.environ["COE_AGREE"] = "1"  # The projects' code is this benchmark's own.
    logging.getLogger("coe.router").setLevel(logging.ERROR)  # The replays raise shift alerts.

    for name in args.tables:
        if args.part != "tighten":
            measure_alert(args.streams, name)
        if args.part != "alert":
            measure_tighten(args.streams, name, only_last_period=False)
            measure_tighten(args.streams, name, only_last_period=True)


if __name__ == "__main__":
    main()

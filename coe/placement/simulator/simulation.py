"""The simulation of a plan on a virtual clock, with any load, failures or audits.

    found = simulate(plan, profiles, predictions, rate_per_s=400)
    print(found)                                    # latencies by part, goodput, dollars, and whether the promise was kept

The compiled engine runs where it supports all options: a second implementation of the queues' rules. Otherwise the router's own
code does, which takes a thousand times as long. Tests compare the two query by query.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import NormalDist
from typing import TYPE_CHECKING, Literal

import numpy as np

from coe.cascade.change_detection import audits_to_detect
from coe.placement.simulator import compiled_run as compiled
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.auditing import SimulatedAudits
from coe.placement.simulator.figures import Simulated, interval
from coe.placement.simulator.router_run import run_routers
from coe.placement.simulator.verify import Verdict, beyond_compiled, verdict
from coe.types import Audits, FloatArray, IntArray, Plan, Profiles, Scenario
from coe.types.base import significant
from coe.types.records import Record
from coe.types.sums import HOUR_S
from coe.types.tables import PredictionTable
from coe.utils.moved_modules import renamed

if not TYPE_CHECKING:  # a type checker would accept any misspelled name
    __getattr__ = partial(renamed, __name__)

IN_WORDS = {"compiled": "compiled queues, with the router's rules", "router": "the router's own code"}
"""Engine -> what it runs."""

DURATION_S = 300.0
ROUTER_S = 0.0005
"""Seconds that the router's own code takes to simulate a query on a slow core."""
SILENT_AT_ZERO = ("unanswered", "of which rejected", "degraded")
SHOWN = 12
"""The most events of a run that are printed."""


@dataclass(frozen=True)
class Simulator:
    """A plan to simulate, with all options but the arrivals."""

    plan: Plan
    profiles: Profiles
    predictions: PredictionTable
    """Items that queries replay."""
    scenario: Scenario | None = None
    audits: Audits | None = None
    listed_types: tuple[str, ...] = ()
    """The project's instance types. A scenario may name them even if this plan does not use them."""

    @property
    def _is_compiled(self) -> bool:
        """Whether the compiled engine supports all options."""
        if self.audits is not None or self.scenario is not None or self.plan.workload.hedge_after is not None:
            return False
        return not beyond_compiled(self.plan, self.profiles)

    def lasts_s(self, queries: int) -> float:
        """About how long a run with so many queries takes; 0 for less than it takes to say so."""
        return 0.0 if self._is_compiled else queries * ROUTER_S

    def run(
        self,
        arrival_s: FloatArray,
        item: IntArray | None = None,
        seed: int = 0,
        *,
        with_records: bool = False,
        progress: Callable[[int, int], None] = lambda _done, _total: None,
    ) -> SimulatedRun:
        """Serve queries that arrive at `arrival_s` (rising seconds from 0) and replay the rows `item`, else random ones.

        progress: gets the number of queries that have arrived, and of all, where the router's own code runs.
        """
        if self._is_compiled:
            found = compiled.run_compiled(
                self.plan,
                self.profiles,
                self.predictions,
                arrival_s,
                sheds_load=True,
                item=item,
                seed=seed,
            )
            records = tuple(compiled.records_of(self.plan, self.predictions, found)) if with_records else ()
            return SimulatedRun(found.figures, records, engine="compiled")

        scenario, warnings = self._applicable_scenario()
        served = run_routers(
            self.plan,
            self.profiles,
            self.predictions,
            arrival_s,
            scenario,
            audits=self.audits,
            progress=progress,
            item=item,
            seed=seed,
        )
        records = served.records if with_records else ()
        return SimulatedRun(served.figures, records, served.events, engine="router", warnings=warnings)

    def _applicable_scenario(self) -> tuple[Scenario | None, tuple[str, ...]]:
        """Return the scenario to run, and a warning for each failure of an instance type that the plan lacks."""
        if self.scenario is None:
            return None, ()

        failures = self.scenario.failures
        planned = [nodes.node_type for nodes in self.plan.rentable_nodes]
        failing = {loss.node_type for loss in failures.losses} | {shortage.node_type for shortage in failures.shortages}
        warnings = tuple(
            f"warning: the scenario's failures of {name} have no effect, because the plan has no such node. "
            f"Set `node_type` to a planned type: {', '.join(planned)}"
            for name in sorted(failing.difference(planned))
        )

        unused = set(self.listed_types).difference(planned)
        shortages = tuple(shortage for shortage in failures.shortages if shortage.node_type not in unused)
        failures = failures.model_copy(update={"shortages": shortages})
        return self.scenario.model_copy(update={"failures": failures}), warnings


@dataclass(frozen=True)
class SimulatedRun:
    """One run: its figures, the events of machines, and its ledger where that was asked for."""

    figures: Simulated
    records: tuple[Record, ...] = ()
    happened: tuple[tuple[float, str], ...] = ()
    engine: Literal["compiled", "router"] = "router"
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True)
class Simulation:
    """Several runs of one plan."""

    plan: Plan
    runs: tuple[SimulatedRun, ...]

    @property
    def figures(self) -> tuple[Simulated, ...]:
        """The figures of each run."""
        return tuple(r.figures for r in self.runs)

    @property
    def verdict(self) -> Verdict:
        """The verdict on the latency promise, over all runs."""
        return verdict(self.figures, self.plan.workload)

    def text(self) -> str:
        """All figures in words."""
        first = self.runs[0]
        return (
            _figures_in_words(self.figures, self.plan.workload.measure)
            + f"  engine: {IN_WORDS[first.engine]}\n"
            + _audits_in_words(self.figures)
            + _happened(first.happened)
            + "".join(f"{warning}\n" for warning in first.warnings)
        )

    def __str__(self) -> str:
        return f"{self.text()}{self.verdict}"


def simulate(
    plan: Plan,
    profiles: Profiles,
    predictions: PredictionTable,
    *,
    rate_per_s: float | None = None,
    duration_s: float = DURATION_S,
    replications: int = 1,
    scenario: Scenario | None = None,
    seed: int = 0,
) -> Simulation:
    """Simulate a plan under Poisson arrivals. With `at_peak`, the routers have saved enough credit.

    To replay traces, simulate audits or get ledger records, use `coe.placement.simulator.simulation.Simulator`.

    Args:
        plan: The plan to simulate.
        profiles: The profiles that the plan was made from. They determine the service times.
        predictions: The recorded outputs. Each query replays a random row.
        rate_per_s: The arrival rate, in queries/s. The default is the planned load.
        duration_s: The simulated duration of each run, in seconds.
        replications: The number of independent runs. With several, figures are printed with 95% confidence intervals.
        scenario: Conditions to simulate, such as failures and autoscaling.
        seed: The seed of the first run. Later runs use ``seed + 1``, ``seed + 2`` and so on.

    Returns:
        A printable `Simulation`, with the `figures` of each run and a `verdict` on the latency SLO.

    Raises:
        InvalidInput: If a model of the plan has no predictions or no profile.

    Examples:
        >>> project = coe.open(".")
        >>> print(coe.simulate(project.plan(), project.profiles(), project.predictions(), duration_s=10))
        1 run: ... queries in 10 s...
    """
    simulator = Simulator(compiled.with_saved_credit(plan), profiles, predictions, scenario)
    rate = rate_per_s or plan.workload.rate_per_s
    seeds = range(seed, seed + replications)
    return Simulation(
        plan, tuple(simulator.run(poisson(stream(s, "arrivals"), rate, duration_s), seed=s) for s in seeds)
    )


# --- In words ---------------------------------------------------------------------------------------------------------


def _happened(events: Sequence[tuple[float, str]]) -> str:
    """The events of machines in the first run."""
    if not events:
        return ""
    lines = ["  events of the first run:", *(f"    {at:>10.1f} s  {what}" for at, what in events[:SHOWN])]
    if len(events) > SHOWN:
        lines.append(f"    and {len(events) - SHOWN} more")
    return "\n".join(lines) + "\n"


def _figures_in_words(figures: Sequence[Simulated], measure: str) -> str:
    """The figures of all runs: means, with 95% intervals where there are several."""
    first = figures[0]
    rows = [
        ("latency, mean", "s", [f.latency_mean_s for f in figures]),
        ("latency, p50", "s", [f.latency_p50_s for f in figures]),
        ("latency, p99", "s", [f.latency_p99_s for f in figures]),
        ("within the SLO", "", [f.goodput for f in figures]),
        (measure, "", [f.accuracy for f in figures]),
        ("unanswered", "", [f.unanswered for f in figures]),
        ("of which rejected", "", [f.refused for f in figures]),
        ("degraded", "", [f.degraded for f in figures]),
        ("usage $/million", "", [1000 * f.usd_per_1k_usage for f in figures]),
        ("allocation $/million", "", [1000 * f.usd_per_1k_allocation for f in figures]),
    ]
    runs = "1 run" if len(figures) == 1 else f"{len(figures)} runs, the first"
    lines = [f"{runs}: {first.queries} queries in {first.duration_s:.0f} s"]
    for name, unit, values in rows:
        if name in SILENT_AT_ZERO and not any(values):
            continue
        mean, half = interval(values)
        spread = f" ± {half:.2g}" if np.isfinite(half) else ""
        lines.append(f"  {name:<24}{significant(mean, 4)}{spread} {unit}".rstrip())
    lines.append("  tier  reach    batch  batching    queue  service  network   (mean s per query, first run)")
    lines += [
        f"  {t.tier + 1:<4}{t.reach:>7.1%}{t.mean_batch:>9.2f}{t.batch_wait_s:>10.4f}{t.replica_wait_s:>9.4f}"
        f"{t.service_s:>9.4f}{t.network_s:>z9.4f}"
        for t in first.tiers
    ]
    lines += [f"  {name}: {busy:.0%} busy" for name, busy in {**first.utilisation, "router": first.router_busy}.items()]
    for node_type, hours in first.node_hours.items():
        mean_nodes = hours * HOUR_S / first.duration_s
        lines.append(f"  {node_type}: {significant(hours)} node-hours, {mean_nodes:.1f} nodes on average")
    if first.saved_items:
        lines.append(f"  decided early: {first.saved_items} per-item calls were not needed (first run)")
    return "\n".join(lines) + "\n"


def _audits_in_words(figures: Sequence[Simulated]) -> str:
    """The cost and results of audits; means of all runs, and the first run's bounds."""
    first, runs = figures[0].audits, [f.audits for f in figures if f.audits is not None]
    if first is None:
        return ""
    hours = sum(a.seconds for a in runs) / HOUR_S
    per_hour, usd, planned, planned_usd = (
        sum(values) / hours
        for values in (
            [a.observed for a in runs],
            [a.usd for a in runs],
            [a.planned for a in runs],
            [a.planned_usd for a in runs],
        )
    )
    left_out = {name: sum(getattr(a, name) for a in runs) for name in ("unpaid", "busy", "dropped", "failed")}
    return (
        f"  audits of {first.share:.4g} of the early answers, for at most ${first.usd_per_hour:.4g} per hour\n    "
        f"planned               {planned:.4g} per hour, ${planned_usd:.4g} at ${first.usd_each:.4g} each\n    "
        f"made                  {per_hour:.4g} per hour, ${usd:.4g}; {_counts(left_out)}\n    disagreement "
        f"rate     {first.low:.2%} to {first.high:.2%} at {1 - first.delta:.0%}, from {first.observed} audits: "
        f"{first.verdict}; alert above {first.alarm_above:.2%} (first run)\n    "
        f"{_shown(first, runs, per_hour)}\n"
    )


def _counts(left_out: dict[str, int]) -> str:
    counts = ", ".join(f"{count} {name}" for name, count in left_out.items() if count)
    return f"skipped: {counts}" if counts else "none skipped"


def _shown(first: SimulatedAudits, runs: Sequence[SimulatedAudits], per_hour: float) -> str:
    """The time until audits would show twice the share of differing answers that raises an alert."""
    early = float(np.mean([a.early or 0.0 for a in runs]))
    share = min(2 * first.alarm_above, early)
    if share <= first.alarm_above:
        return f"a breach of {share:.2%} is not above the alert threshold, so it would not be detected"
    if not per_hour:
        return f"a breach of {share:.2%} would not be detected: no audits were run"

    mean = audits_to_detect(share, first.alarm_above, early)
    if np.isinf(mean):
        return f"a breach of {share:.2%} is too close to the alert threshold to be detected reliably"

    p90 = audits_to_detect(share, first.alarm_above, early, z_score=NormalDist().inv_cdf(0.9))
    return (
        f"a breach of {share:.2%} is detected after about {mean:,.0f} audits ({mean / per_hour:.3g} hours), "
        f"{p90:,.0f} at the 90th percentile"
    )

"""A service's figures from its ledger, in the form of a simulation's, for comparison."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

import numpy as np

from coe.cost.model import usd_per_busy_s
from coe.errors import InvalidInput, Problem
from coe.report.bill import CallTotals
from coe.report.queries import AnswerColumns
from coe.simulator.figures import Simulated
from coe.types import Plan
from coe.types.records import Answer, BatchRun, Record


@dataclass(frozen=True)
class ObservedFigures:
    """Figures of a real service, to compare a simulation with."""

    latency_mean_s: float
    latency_p50_s: float
    latency_p99_s: float
    goodput: float
    usd_per_1k_usage: float
    reach: tuple[float, ...]
    mean_batch: tuple[float, ...]

    def rows(self) -> list[tuple[str, Callable[[Simulated], float], float]]:
        """Name, a function that gets the figure from a simulation, and the observed value."""
        rows: list[tuple[str, Callable[[Simulated], float], float]] = [
            ("latency, mean", lambda f: f.latency_mean_s, self.latency_mean_s),
            ("latency, p50", lambda f: f.latency_p50_s, self.latency_p50_s),
            ("latency, p99", lambda f: f.latency_p99_s, self.latency_p99_s),
            ("within the promise", lambda f: f.goodput, self.goodput),
            ("$ per 1,000, used", lambda f: f.usd_per_1k_usage, self.usd_per_1k_usage),
        ]
        for t, (reach, batch) in enumerate(zip(self.reach, self.mean_batch, strict=True)):
            rows.append((f"reach of tier {t + 1}", lambda f, t=t: f.tiers[t].reach, reach))  # type: ignore[misc]
            rows.append((f"batch in tier {t + 1}", lambda f, t=t: f.tiers[t].mean_batch, batch))  # type: ignore[misc]
        return rows


def observed(plan: Plan, records: Iterable[Record]) -> ObservedFigures:
    """The figures of a ledger, from records in one pass; `InvalidInput` where it holds no answer. Fallbacks and failures only
    count in the dollars."""
    tiers = range(len(plan.cascade.tiers))
    queries, good = 0, AnswerColumns(len(tiers))
    made: dict[tuple[int, str], CallTotals] = defaultdict(CallTotals)
    for record in records:
        if isinstance(record, Answer):
            queries += 1
            if record.status == "ok":
                good.add(record)
        elif isinstance(record, BatchRun):
            made[record.tier, record.node_type].add(record)
    if not len(good.tiers):
        raise InvalidInput(Problem("ledger", "holds no answer to compare with"))
    latency, answered_by = np.asarray(good.latency_s), np.asarray(good.tiers)
    usd = sum(totals.device_s * usd_per_busy_s(plan.offer(node_type), 1.0) for (_, node_type), totals in made.items())
    return ObservedFigures(
        latency_mean_s=float(latency.mean()),
        latency_p50_s=float(np.quantile(latency, 0.5)),
        latency_p99_s=float(np.quantile(latency, 0.99)),
        goodput=float((latency <= plan.workload.latency_s).mean()),
        usd_per_1k_usage=1000 * usd / queries,
        reach=tuple(float((answered_by >= t).mean()) for t in tiers),
        mean_batch=tuple(_mean_batch([totals for (tier, _), totals in made.items() if tier == t]) for t in tiers),
    )


def _mean_batch(made: Sequence[CallTotals]) -> float:
    """Mean items per call; 0 without calls."""
    calls = sum(totals.calls for totals in made)
    return sum(totals.items for totals in made) / calls if calls else 0.0

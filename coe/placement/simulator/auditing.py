"""Shadow audits of a simulated service: the same accounts as in the service, and their results compared with the plan."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coe.cost.model import SECONDS_PER_HOUR, usd_per_busy_s
from coe.ledger.report.sums.audits import FREE_OUTCOMES, AuditSums, audited
from coe.router.audits import AuditSampler, alert_threshold, usd_per_audit
from coe.types import Audits, Plan
from coe.types.records import Audit, Auditing, BatchRun, Record

Write = Callable[[Record], None]


class Account:
    """The audits of one router. It counts every record that goes to the ledger, like the sums of the service."""

    def __init__(
        self, sampler: AuditSampler, plan: Plan, write: Write, clock: Callable[[], float], tell: Callable[[str], None]
    ) -> None:
        """write: adds a record to the ledger.   tell: reports an event in words."""
        self._write = write
        self._tell = tell
        self._sums = AuditSums(plan.cascade)
        self._is_withholding = False
        self.record(sampler.settings_record(clock()))

    def record(self, record: Record) -> None:
        """Write and count a record, and report when drift or withholding starts or ends."""
        self._write(record)

        previous_since_s = self._sums.drift_since_s
        self._sums.add(record)
        if self._sums.drift_since_s != previous_since_s:
            self._tell("drift detected" if previous_since_s is None else "drift ended")

        if isinstance(record, Auditing) and bool(record.withheld_percent) != self._is_withholding:
            self._is_withholding = not self._is_withholding
            self._tell("gates tightened" if self._is_withholding else "gates back as planned")


@dataclass(frozen=True)
class SimulatedAudits:
    """The audits of a whole run, the warm-up included; of all routers together.

    chosen: early answers whose audit has ended: they were compared (`observed`), the last tier did not answer (`failed`), or they
    were left out for lack of money (`unpaid`) or of time (`busy`), or at the end (`dropped`).    planned, planned_usd: expected
    from the plan's early answers and its price of an audit, within the budget.    busy_s: of replicas.    low, high, verdict,
    drift_since_s: as in `coe.ledger.report.sums.audits`, at the end of the run.
    """

    share: float
    seconds: float
    usd_per_hour: float
    usd_each: float
    planned: float
    planned_usd: float
    usd: float
    busy_s: float
    chosen: int
    observed: int
    differing: int
    failed: int
    unpaid: int
    busy: int
    dropped: int
    early: float | None
    low: float
    high: float
    delta: float
    alarm_above: float
    verdict: str
    strictness: int
    drift_since_s: float | None


def simulated_audits(
    audits: Audits, plan: Plan, records: Sequence[Record], queries: int, seconds: float
) -> SimulatedAudits:
    """The results of audits in a run of `seconds`, in which the plan got `queries`."""
    wanted = queries * sum(plan.stats.accepted[:-1]) * audits.share
    usd_each = usd_per_audit(plan)
    wanted_usd, budget_usd = wanted * usd_each, audits.usd_per_hour * seconds / SECONDS_PER_HOUR
    planned = wanted * min(1.0, budget_usd / wanted_usd) if wanted_usd else wanted
    price = {o.node_type: usd_per_busy_s(o, 1.0) for o in (*plan.offers, *plan.standby_offers)}
    hosted = {(p.member, p.node_type) for p in plan.placements if p.api}
    runs = [r for r in records if isinstance(r, BatchRun) and r.audit]
    own = [r for r in runs if (r.member, r.node_type) not in hosted]
    usd = sum(r.busy_s * r.share * price[r.node_type] for r in own) + sum(r.fee_usd for r in runs)
    ended = [r.outcome for r in records if isinstance(r, Audit) and r.outcome not in FREE_OUTCOMES]
    seen = audited(plan.cascade, records, usd)
    assert seen is not None
    return SimulatedAudits(
        share=audits.share,
        seconds=seconds,
        usd_per_hour=audits.usd_per_hour,
        usd_each=usd_each,
        planned=planned,
        planned_usd=planned * usd_each,
        usd=usd,
        busy_s=sum(r.busy_s for r in own),
        chosen=len(ended),
        observed=ended.count("same") + ended.count("differs"),
        differing=ended.count("differs"),
        failed=ended.count("failed"),
        unpaid=ended.count("unpaid"),
        busy=ended.count("busy"),
        dropped=ended.count("dropped"),
        early=seen.early,
        low=seen.low,
        high=seen.high,
        delta=audits.delta,
        alarm_above=alert_threshold(audits, plan.cascade),
        verdict=seen.verdict,
        strictness=seen.strictness,
        drift_since_s=seen.drift_since_s,
    )

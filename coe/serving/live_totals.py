"""The running totals of a router: its own for its metrics, and those of the whole service for the live page and the report.

They are sums, so their size does not grow with the number of queries.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from coe.ledger import LedgerState
from coe.ledger.report.findings.quality import claim_in_words
from coe.ledger.report.live.overdue import Overdue, overdue_after_s
from coe.ledger.report.live.types import Alert, LiveView
from coe.ledger.report.live.view import audits_so_far, live_view
from coe.ledger.report.pricing.bill import rent_usd
from coe.ledger.report.summarise import report_so_far
from coe.ledger.report.sums.audits import Audited, AuditSums
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.ledger.report.sums.shift import ShiftMonitor
from coe.ledger.report.types import Report
from coe.serving.http.metrics import (
    exposition,
    fleet_exposition,
    ledger_exposition,
    ledger_notes,
    overflow_exposition,
    process_exposition,
)
from coe.serving.node_startups import NodeStartups
from coe.serving.open_requests import OpenRequests
from coe.serving.pending_alerts import PendingAlerts
from coe.serving.shared_totals import SharedTotals, TotalsRequest, TotalsUpdate
from coe.types import Plan
from coe.types.records import Answer, Record
from coe.types.shift import ShiftCounts

FRESH_S = 0.5
"""Seconds for which the figures are cached, so that many open pages cost no more than one."""
SILENT_S = 15.0
"""Seconds without a reply after which an alarm says that a router's figures are missing."""
POOLED = (
    "low",
    "high",
    "rate",
    "verdict",
    "is_broken",
    "drift_since_s",
    "window_start_s",
    "window_end_s",
    "window_observed",
    "degraded",
    "classes",
    "unmonitored",
    "says",
)
"""The figures of audits that a router has from all of them; its counts stay its own."""


class RouterState(NamedTuple):
    """The present state of a router."""

    waiting: Sequence[int]
    raised: Mapping[str, str]
    notes: Sequence[str]
    overdue: Overdue = Overdue()
    overflowed: Mapping[str, int] | None = None


Told = tuple[TotalsUpdate, RouterState] | None
AskRouter = Callable[[str, TotalsRequest], Awaitable[Told]]
"""Gives `LiveTotals.tell` of the router with this id; None where it is silent."""


class LiveTotals:
    """Sums of every record of one router, from which live figures, report and metrics are made."""

    def __init__(
        self,
        plan: Plan,
        clock: Callable[[], float],
        router: str,
        *,
        waiting: Callable[[], Sequence[int]] = tuple,
        audits: Callable[[], Audited | None] = lambda: None,
        ledger: Callable[[], LedgerState | None] = lambda: None,
        raised: Callable[[], Mapping[str, str]] = dict,
        is_simulated: bool = False,
    ) -> None:
        """router: the name of this one among several.   waiting: number of queries in each tier's queue.   raised: member -> the
        last exception of its model."""
        self.running = RunningTotals(plan, clock(), is_simulated=is_simulated)
        self._clock, self._router, self._waiting, self._audits = clock, router, waiting, audits
        self._ledger, self._raised = ledger, raised
        self._certificate = claim_in_words(plan)
        self._last: LiveView | None = None
        self.open_requests = OpenRequests(clock)
        self.shared: SharedTotals | None = None
        """The totals of all routers; None where there is never another."""
        self.pending = PendingAlerts(plan, None)
        """The alerts on replicas without a node, which every router observes for itself."""
        self.startups = NodeStartups(plan, None)
        self.ceiling_alerts: Sequence[str] = ()
        """The alerts on models that need more replicas than their maximum."""
        self.overflowed: Counter[str] = Counter()
        """By model, this router's items that overflowed in 16 bits under this plan."""
        self.samples_inputs = False
        """Whether the service keeps a sample of its inputs, on which the drift alert's advice depends."""
        self.input_sample_alerts: Callable[[], Sequence[str]] = tuple
        self.drift_state_alerts: Callable[[], Sequence[str]] = tuple
        self.self_check_alerts: Callable[[], Sequence[Alert]] = tuple
        """Returns the alerts on replicas whose outputs differ from the certified ones."""
        self._others: dict[str, tuple[float, RouterState | None]] = {}
        """Router -> the time and state of its last reply."""

    @property
    def service_audits(self) -> AuditSums:
        """The audits of all routers."""
        return self.running.audits if self.shared is None else self.shared.totals.audits

    @property
    def service_shift(self) -> ShiftMonitor | None:
        """The shift alert of all routers, if the plan has one."""
        return self.running.shift if self.shared is None else self.shared.totals.shift

    def count_decisions(self, counts: ShiftCounts) -> None:
        """Count decisions of this router's first tier."""
        if self.shared is not None:
            self.shared.count_decisions(counts)
        elif self.running.shift is not None:
            self.running.shift.add(counts, self._clock())

    def record(self, record: Record) -> None:
        """Count a record."""
        self.running.add(record, self._clock())
        if self.shared is not None and type(record) is not Answer:
            self.shared.record(record)

    def share_with(self, routers: int) -> None:
        """Divide the rent among this many routers from now on."""
        so_far = self.running.usage(self._clock())
        self.running.share_with(routers, rent_usd(self.running.plan, so_far))

    async def exchange(self, others: Collection[str], ask: AskRouter) -> None:
        """Add the latest sums of this router and of the others to the shared totals."""
        shared = self.shared
        assert shared is not None
        shared.publish(self._clock())
        self._others = {router: self._others.get(router, (self._clock(), None)) for router in others}

        async def hear(router: str) -> None:
            known = shared.known_of(router)
            if (told := await ask(router, known)) is not None:
                shared.take(router, known, told[0], self._clock())
                self._others[router] = self._clock(), told[1]

        await asyncio.gather(*map(hear, others))

    def tell(self, known: TotalsRequest) -> Told:
        """The reply to another router."""
        news = None if self.shared is None else self.shared.news(known)
        return None if news is None else (news, self._state())

    def view(self) -> LiveView:
        """The figures of the service, at most `FRESH_S` old."""
        if self._last is None or not 0 <= self._clock() - self._last.now_s < FRESH_S:
            view = self._seen(*self._of_all(), self._audits())
            on_routers = (Alert(kind="routers", text=note) for note in self._router_notes())
            self._last = view.with_alerts([*view.alerts, *on_routers])
        return self._last

    def own_view(self, *, has_charts: bool = True) -> LiveView:
        """The figures of this router."""
        audits = self._audits()
        if (
            self.shared is not None
            and (own := audits_so_far(self.running))
            and (pooled := self.shared.totals.audits.figures(0.0))
        ):
            audits = own.model_copy(update={name: getattr(pooled, name) for name in POOLED})
        return self._seen(self.running, [self._state()], audits, has_charts=has_charts)

    def report(self) -> Report:
        """The report of everything so far. Raises `InvalidInput` where there is none; see `report_so_far`."""
        running, states = self._of_all()
        overdue = [alert.text for alert in self.view().alerts if alert.kind == "overdue"]
        return report_so_far(running, [*overdue, *_notes(states), *self._router_notes()])

    def metrics(self, tasks: int = 0, calls: Mapping[str, int] | None = None) -> bytes:
        """The metrics for Prometheus. tasks: number on the event loop.   calls: member calls so far by transport."""
        own = process_exposition(tasks, self._router, calls)
        own += overflow_exposition(self.overflowed, self._router)
        own += fleet_exposition(self.running, self.pending.overdue, self._router, self.startups.observed())

        view = self.own_view(has_charts=False)
        if self.shared is not None:  # some alerts show only in the totals of all routers
            view = view.with_alerts(self.view().alerts)
        return exposition(self.running, view) + ledger_exposition(self._ledger(), self._router) + own

    def _state(self) -> RouterState:
        overdue = self.open_requests.older_than(overdue_after_s(self.running.plan))
        return RouterState(
            self._waiting(), self._raised(), ledger_notes(self._ledger()), overdue, dict(self.overflowed)
        )

    def _of_all(self) -> tuple[RunningTotals, list[RouterState]]:
        """The totals of the service, and the states of the routers that answer."""
        if self.shared is None:
            return self.running, [self._state()]

        self.shared.totals.facts = self.running.facts
        return self.shared.totals, [self._state(), *filter(None, self._recent_states())]

    def _recent_states(self) -> list[RouterState | None]:
        return [state for at_s, state in self._others.values() if self._clock() - at_s < SILENT_S]

    def _router_notes(self) -> Iterator[str]:
        """Yield the reasons why the totals lack queries of other routers."""
        if silent := len(self._others) - len(self._recent_states()):
            yield f"{silent} of {len(self._others) + 1} routers are not reporting, so their queries are missing here."
        if self.shared is not None and self.shared.has_gaps:
            yield (
                "A router was unreachable for several minutes, so its queries from that time are missing here. "
                "Next: coe report"
            )

    def _seen(
        self, running: RunningTotals, states: Sequence[RouterState], audits: Audited | None, *, has_charts: bool = True
    ) -> LiveView:
        view = live_view(
            running,
            self._clock(),
            router=self._router,
            waiting=[sum(tier) for tier in zip(*(state.waiting for state in states), strict=True)],
            audits=audits,
            certificate=self._certificate,
            raised={member: error for state in states for member, error in state.raised.items()},
            pending=self.pending.waiting,
            samples_inputs=self.samples_inputs,
            overdue=Overdue.of_all(state.overdue for state in states),
            has_charts=has_charts,
        )

        overdue = self.pending.overdue.values()
        on_storage = (*_notes(states), *self.drift_state_alerts(), *self.input_sample_alerts())
        alerts = [
            *self.self_check_alerts(),
            *_overflow_alerts(running.plan, states),
            *(Alert(kind="pending_replicas", subject=entry.deployment, text=entry.alert) for entry in overdue),
            *(Alert(kind="ceiling", text=text) for text in self.ceiling_alerts),
            *view.alerts,
            *(Alert(kind="ledger", text=note) for note in on_storage),
        ]
        view = view.model_copy(update={"routers_covered": len(states), "startups": self.startups.observed()})
        return view.with_alerts(alerts)


def _overflow_alerts(plan: Plan, states: Sequence[RouterState]) -> Iterator[Alert]:
    counts = sum((Counter(state.overflowed) for state in states), Counter[str]())
    for name, count in sorted(counts.items()):
        member = plan.pool.member(name)
        precision = member.gpu_precision if member.computes_in == "float32" else member.computes_in
        remedy = "`precision: float32`"
        if precision == "float16":
            remedy = f"`precision: bfloat16` or {remedy}"

        text = (
            f"{name} overflowed in {precision} on {count:,} of its items. Such items are computed again in float32, "
            f"which is slower than planned. If they are frequent, add {remedy} to its entry, and deploy again."
        )
        yield Alert(kind="overflow", subject=name, text=text)


def _notes(states: Sequence[RouterState]) -> list[str]:
    return list(dict.fromkeys(note for state in states for note in state.notes))

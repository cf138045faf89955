"""The totals of a service with several routers, which each of them keeps for its page, its alarms and its audits.

Every router numbers the sums of its last seconds, and fetches those of the others that it does not have: so each counts once,
whichever calls fail. A new router takes over the totals of an older one, and those of a router that has ended stay in them. No
query waits for any of this. Independent of Ray.
"""

from __future__ import annotations

import pickle
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from coe.ledger.report.sums.audits import audited_answers
from coe.ledger.report.sums.running_totals import RunningTotals, Sums
from coe.router.tightening import Debt, DebtChange
from coe.types.records import Audit, Auditing, NodeSpan, Record
from coe.types.shift import ShiftCounts
from coe.types.sums import AuditWeights
from coe.utils.release import release_id

KEPT = 300
"""Updates that a router keeps for others, which may be cut off for minutes."""


@dataclass
class Update:
    """The records of one router in some seconds, as sums."""

    number: int
    sums: Sums
    audits: Counter[tuple[str, int]] = field(default_factory=Counter)
    """(outcome, the last tier's answer) -> audits."""
    audit_weights: AuditWeights = field(default_factory=AuditWeights)
    debt_change: DebtChange = field(default_factory=DebtChange)
    decisions: ShiftCounts = field(default_factory=ShiftCounts)


class TotalsRequest(NamedTuple):
    """A router's question to another one."""

    terms: str
    """Routers share totals where these are equal."""
    since_s: float
    number: int
    """Of the last update that it has from the other."""


class TotalsUpdate(NamedTuple):
    """The reply."""

    updates: list[Update]
    older: bytes | None
    """The pickled totals with the numbers of their last updates, where they began earlier than the asker's."""


class SharedTotals:
    """One router's copy of the totals of all."""

    def __init__(self, own: RunningTotals, router: str, terms: str = "") -> None:
        """own: the totals of this router alone.   terms: settings besides the plan that have to be equal."""
        self._own, self._router = own, router
        self._terms = f"{release_id()} {own.plan.fingerprint()} {terms}"
        self.totals = RunningTotals(own.plan, own.started_s, routers=1)
        self._numbers: dict[str, int] = {}
        """Router -> the last of its updates that the totals have."""
        self._updates: deque[Update] = deque(maxlen=KEPT)
        self._next = Update(1, own.no_sums())
        self.debt = Debt()
        """The debt of `tighten`, from the updates of all routers."""
        self.take_debt_change: Callable[[], DebtChange] = DebtChange
        """Returns this router's change of the debt since the previous update."""
        self.has_gaps = False
        """True where updates were lost."""
        own.on_sums = lambda sums: self._next.sums.merge(sums)

    def record(self, record: Record) -> None:
        """Count a record of this router that is no answer and no call."""
        if isinstance(record, NodeSpan):  # every router knows all nodes
            self.totals.add_rest_of(record)
        elif isinstance(record, Audit):
            self._next.audits[record.outcome, record.last] += 1
            self._next.audit_weights.add(record)
        elif isinstance(record, Auditing):
            self.totals.audits.add(record)

    def count_decisions(self, counts: ShiftCounts) -> None:
        """Count decisions of this router's first tier."""
        self._next.decisions.merge(counts)

    def publish(self, now_s: float) -> None:
        """Close the update that is being filled."""
        self._own.flush()
        update = self._next
        update.debt_change = self.take_debt_change()
        self._next = Update(update.number + 1, self._own.no_sums())

        self._updates.append(update)
        self._add(self._router, update, now_s)

    def known_of(self, router: str) -> TotalsRequest:
        """The question for another router."""
        return TotalsRequest(self._terms, self.totals.started_s, self._numbers.get(router, 0))

    def news(self, known: TotalsRequest) -> TotalsUpdate | None:
        """The reply to another router; None for one that serves another plan."""
        if known.terms != self._terms:
            return None
        if self.totals.started_s < known.since_s:
            return TotalsUpdate([], pickle.dumps((self.totals, self.debt, self._numbers, self.has_gaps)))
        return TotalsUpdate([update for update in self._updates if update.number > known.number], None)

    def take(self, router: str, known: TotalsRequest, news: TotalsUpdate, now_s: float) -> None:
        """Add the reply of another router, which came through Ray, unless the question is no longer the same."""
        if known != self.known_of(router):
            return
        if news.older is not None:
            self.totals, self.debt, self._numbers, self.has_gaps = pickle.loads(news.older)
            self.totals.audits.settings = self._own.audits.settings
            for update in self._updates:
                self._add(self._router, update, now_s)
        for update in news.updates:
            self._add(router, update, now_s)

    def _add(self, router: str, update: Update, now_s: float) -> None:
        last = self._numbers.get(router, 0)
        if update.number <= last:
            return
        self.has_gaps |= update.number > last + 1
        self._numbers[router] = update.number
        self.totals.add_sums(update.sums, now_s)

        period = update.sums
        regular = {tier: answers - period.fallback[tier] for tier, answers in enumerate(period.answered)}
        counts = audited_answers(regular, sum(period.fallback), period.decisions, last_tier=len(regular) - 1)
        self.totals.audits.add_answers(*counts)
        self.totals.audits.add_outcomes(update.audits, now_s, update.audit_weights)
        self.debt.apply(update.debt_change)
        if self.totals.shift is not None:
            self.totals.shift.add(update.decisions, now_s)

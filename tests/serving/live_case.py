"""A router's web application over records made up for tests, behind a real HTTP server in a thread. No Ray, no members."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import numpy as np

from coe.ledger.report.sums.audits import Audited
from coe.router.queries import Unanswered
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.live_totals import LiveTotals
from coe.types import MISSING_VOTE, Access, Plan
from coe.types.cascades import Borderline
from coe.types.records import Answer, BatchRun, NodeSpan
from tests.support import report_case as case
from tests.support.threaded_server import listening

NOW_S = case.EPOCH_S
UP_S = 600.0


def watch(
    plan: Plan | None = None, *, up_s: float = UP_S, failing: bool = False, audits: Audited | None = None
) -> LiveTotals:
    """A router that has been up for `up_s` seconds, with one query each second; `failing`: of the last minute one in ten."""
    rng, clock = np.random.default_rng(4), [NOW_S - up_s]
    seen = LiveTotals(plan or case.plan(), lambda: clock[0], "replica-1", waiting=lambda: [3, 1], audits=lambda: audits)
    for second in range(1, int(up_s) + 1):
        clock[0] = now_s = NOW_S - up_s + second
        took_s = float(rng.lognormal(-1.9, 0.35))
        tier = int(rng.random() < 0.27)
        if failing and up_s - second < 60 and second % 10 == 0:
            seen.record(Answer("q", now_s - took_s, now_s, -1, MISSING_VOTE, 0.0, True, "failed"))
        else:
            seen.record(Answer("q", now_s - took_s, now_s, tier, 0, 2.0, False))
        seen.record(BatchRun(0, "small", "t4-node", 0.5, 1, now_s - 0.4, 0.35))
        if rng.random() < 0.2:
            seen.record(BatchRun(0, "other", "t4-node", 0.5, 1, now_s - 0.4, 0.0, "skipped"))
        else:
            seen.record(BatchRun(0, "other", "t4-node", 0.5, 1, now_s - 0.4, 0.45))
        if tier:
            seen.record(BatchRun(1, "large", "a100-node", 1.0, 1, now_s - 0.8, 0.75, "late" if failing else "ok"))
        for node in seen.running.plan.nodes:
            seen.record(NodeSpan(node.node_type, node.count, node.usd_per_hour, now_s - 1, now_s))
    return seen


def plan_with_credit() -> Plan:
    """A plan with `at_peak`: a quarter of the queries escalate at a peak, and another fifth at other times."""
    plan = case.plan()
    borderline = Borderline(bar=1, credit=0.5, peak_epsilon=0.15, peak_upper_bound=0.1, share=0.2, accuracy=0.9)
    return plan.model_copy(update={"cascade": plan.cascade.with_borderline(borderline)})


class Asked:
    """The paths requested from a server, from its access log."""

    def __init__(self) -> None:
        self.paths: list[str] = []


@contextmanager
def served(seen: LiveTotals, access: Access | None = None) -> Iterator[tuple[str, Asked]]:
    """Its address, and what it is asked for."""

    async def ask(items: Mapping[str, np.ndarray], _timeout_s: float) -> list[Answer | Unanswered]:
        return [Unanswered(item) for item in items]

    service = Service(seen.running.plan, access or Access(), ask, lambda: True, list, seen)
    api = application(service, log=logging.getLogger("tests.live"))
    asked = Asked()

    @api.middleware("http")
    async def note(request, call_next):  # type: ignore[no-untyped-def]
        asked.paths.append(request.url.path)
        return await call_next(request)

    with listening(api, lifespan="off") as address:
        yield f"http://{address}", asked


AUDITS = Audited(
    share=0.1,
    usd_per_hour=1.0,
    usd=0.25,
    chosen=40,
    observed=30,
    differing=3,
    failed=2,
    skipped=1,
    early=0.75,
    rate=0.1,
    low=0.02,
    high=0.3,
    delta=0.05,
    promised=0.05,
    alarm_above=0.08,
    verdict="open",
    drift_since_s=None,
    says="",
)

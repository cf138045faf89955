"""The settings, callbacks and background tasks that all parts of a router share."""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from coe.router.cold_start import ColdTiers
from coe.router.demand import DemandMeter
from coe.router.queries import Call, CostTracker, Item, MemberReply, Query
from coe.router.suspects import Suspects
from coe.types.batch_times import TimedBatch
from coe.types.cascades import ProbabilityScale
from coe.types.outages import VoterOutage
from coe.types.records import Answer, Record
from coe.types.tables import Decision

CLOSING_GRACE_S = 0.2
"""How long a closing router waits for its calls in flight."""


class QueryListener(Protocol):
    """An observer of each query's progress, such as a tracer. It may keep its own data in `Query.trace`.

    Member calls have no event here, because they appear in the ledger records. A call runs in the `contextvars` context
    of its batch's `on_batch`, so a variable that is set there can be read when the call is recorded.
    """

    def on_arrival(self, queries: Sequence[Query]) -> None:
        """Handle the queries of one request as they join the first queue. Runs in the request's context."""

    def on_batch(self, tier: int, batch: Sequence[Query]) -> None:
        """Handle queries that leave a tier's queue as a batch."""

    def on_escalation(self, tier: int, queries: Sequence[Query]) -> None:
        """Handle queries that move from `tier` to the next tier's queue."""

    def on_withheld(self, query: Query, last_tier: int) -> None:
        """Handle a query that `tighten` moves straight to the last tier's queue."""

    def on_finish(self, query: Query, answer: Answer) -> None:
        """Handle a query that was answered, or that failed if `answer.status` is "failed"."""


class BackgroundTasks:
    """A router's running tasks, such as member calls."""

    def __init__(self) -> None:
        # A dict keeps the order of starting, which makes cancellation deterministic.
        self._tasks: dict[asyncio.Future[Any], None] = {}

    def __len__(self) -> int:
        return len(self._tasks)

    def start[T](self, work: Awaitable[T]) -> asyncio.Future[T]:
        """Run `work` in the background until it ends or the router closes."""
        task = asyncio.ensure_future(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def close(self) -> None:
        """Give the tasks a grace period to finish, then cancel the rest."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CLOSING_GRACE_S)
            await self.cancel()

    async def cancel(self) -> None:
        """Cancel all tasks and wait until they have ended."""
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@dataclass(frozen=True)
class RouterContext:
    """A router's settings, and the functions that connect it to members, the clock, the ledger and monitoring."""

    class_names: tuple[str, ...]
    wait_s: float
    """How long a batch waits for more queries."""
    latency_s: float
    """The latency SLO."""
    call: Call
    """Sends a batch to a member's placement."""
    clock: Callable[[], float]
    record: Callable[[Record], None]
    """Writes a record to the ledger."""

    slow_tiers: Mapping[int, float] = field(default_factory=dict)
    """The time limit in seconds of each tier that is exempt from the latency SLO. See `coe.types.Plan.slow_tiers`."""
    backlog_s: Sequence[float] = ()
    """The work that each tier holds in ordinary operation, if a simulation sized the plan. See `coe.types.Plan`."""
    reach: Sequence[float] = ()
    """The share of the queries that is planned to reach each tier, if it is known."""
    scales: Sequence[ProbabilityScale] = ()
    """The plan's probability calibration, one per tier."""
    version: str = ""
    """The plan's short fingerprint, for replies."""
    routers: int = 1
    """The number of routers that share the members' replicas."""
    hedge_after: float | None = None
    """A call is duplicated on an idle replica after this multiple of its planned time. None disables hedging."""
    rejects_degraded: bool = False
    """Whether a query fails instead of getting an answer that a missing vote or tier could have changed."""
    waits_for_slow_calls: bool = False
    """Whether the last tier's calls may outlast the SLO. See `coe.router.calls`."""
    bars_items: bool = False
    """Whether an item that hangs a model alone is kept from it. See `coe.router.suspects`."""
    outages: Sequence[VoterOutage] = ()
    """The plan's responses to the loss of a voter."""
    is_starting: Callable[[], bool] = bool
    """Returns whether a model has yet to load for the first time."""
    batch_bytes: float = math.inf
    """The maximum size of one call."""
    round_trip_s: Mapping[str, float] = field(default_factory=dict)
    """The round-trip time to each deployment at another site."""
    link_usd: Mapping[str, float] = field(default_factory=dict)
    """The fee for the bytes of one item, for each deployment whose replies do not include it."""
    free_deployments: Collection[str] = ()
    """Deployments of hosted models that charge no fees. All others may charge even for an interrupted call."""
    item_length: Callable[[Item], int] | None = None
    """Measures an item for `Placement.work_by_length`, `mean_length` and `certified_length`. None if none is set."""
    mean_length: float | None = None
    """The mean length of texts or records to assume until queries show it. None for other items."""
    certified_length: int | None = None
    """The length of the longest text that the certificate covers. None if it has no such limit."""
    skips_early_tiers: bool = False
    """Whether longer texts go straight to the last tier."""
    on_long_texts: Callable[[int], None] = lambda _count: None
    """Receives the number of such texts in a request."""
    decoding_s: Callable[[Item], float] | None = None
    """Estimates the time that one thread needs to decode an item. None if the items are not image files."""
    decoding_threads: Mapping[str, int] = field(default_factory=dict)
    """The threads in which a replica decodes images, for each deployment that has several."""
    withdraw: Callable[[asyncio.Future[MemberReply]], None] = lambda _call: None
    """Asks the replica to drop a call unless it has started. A dropped call ends with `Withdrawn`."""
    on_overdue: Callable[[asyncio.Future[MemberReply]], bool] = lambda _call: True
    """Steers new calls away from a call's replica. Returns False if that is known not to have started the call."""
    running_replicas: Callable[[str], int | None] = lambda _deployment: None
    """Returns the number of a deployment's running replicas, or None if it is not known."""
    suspects: Mapping[str, Suspects] = field(default_factory=lambda: defaultdict(Suspects))
    """The suspects of each member."""
    share_suspects: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)
    """Passes them to the other routers."""

    on_call_failure: Callable[[str, Exception], None] = lambda _deployment, _error: None
    """Receives the deployment and the error of each call that failed or timed out."""
    on_call_success: Callable[[str], None] = lambda _deployment: None
    """Receives the deployment of each call that returned valid output before its timeout."""
    on_reply_from_node: Callable[[str, str], None] = lambda _deployment, _node: None
    """Receives the deployment and the node of each reply."""
    on_simulated_reply: Callable[[str], None] = lambda _deployment: None
    """Receives the deployment of each reply whose replica only imitates its device."""
    on_full_batch: Callable[[str, TimedBatch], None] = lambda _deployment, _batch: None
    """Receives the deployment and the `full_batch` of each reply that has one."""
    on_batch_start: Callable[[int, Sequence[float]], None] = lambda _tier, _waited_s: None
    """Receives the tier of each batch, and the time that each of its queries spent in the queue."""
    on_test_queries: Callable[[int, int], None] | None = None
    """Called with a tier, and the number of test queries that have entered or escalated to it."""
    on_first_decision: Callable[[Sequence[Query], Decision], None] | None = None
    """Receives the queries that the first tier has decided, and its decision."""
    listener: QueryListener | None = None
    costs: CostTracker | None = None
    """Attributes the cost of calls to queries. None if nobody needs the cost per query."""
    demand: DemandMeter | None = None
    """Measures the work for autoscaling. None for a fixed fleet."""
    cold_tiers: ColdTiers | None = None
    """Detects models at zero replicas. None for a fixed fleet."""

    tasks: BackgroundTasks = field(default_factory=BackgroundTasks)

    @property
    def withholds_degraded(self) -> bool:
        """Whether degraded answers are withheld now: with `rejects_degraded`, and always during startup."""
        return self.rejects_degraded or self.is_starting()

    def slo_s(self, tier: int) -> float:
        """Return the time within which a query that reaches `tier` should be answered."""
        return self.slow_tiers.get(tier, self.latency_s)

"""The recorder, which writes a router's records and the time of its rented nodes to the ledger."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping

from coe.cost.fees import deployment_placements, replica_usd_per_hour
from coe.cost.money import parts_of_machine
from coe.cost.pods import nodes_filled
from coe.ledger import Ledger, LedgerState
from coe.router.bursts import BurstMeter
from coe.serving.cluster.nodes import Node, possible_offers, relative_size
from coe.serving.node_meter import NodeMeter
from coe.serving.replica_discovery import EVERY_S
from coe.types import Plan, PlannedNodes
from coe.types.records import NodeSpan, Record
from coe.types.sums import RouterFacts

log = logging.getLogger("coe.router")

IDLE_SPAN_S = 10.0
"""The length of a span of node time without traffic. With traffic, every flush writes a span."""


class Recorder:
    """Collects records and node time, and writes them in groups. Call `flush` regularly, and `close` at the end.

    On a fixed fleet, the number of billed nodes is that of the plan, or of the nodes that have replied if there are
    more. Dead nodes must be removed with `retain_nodes`, or a replaced node would be billed beside its successor
    forever. On an autoscaled fleet, `use_meter` replaces both with the nodes' lifetimes.

    Args:
        plan: The plan whose nodes are billed.
        ledger: The ledger to write, if any.
        clock: Returns the time in seconds.
        observe: Receives every record immediately, even without a ledger.

    Attributes:
        started_s: The time from which the nodes are billed.
        recorded_until_s: The end of the node time that has been recorded.
        bills_nodes: Whether the node time is still this recorder's to bill.
        defers_node_time: Whether flushes leave the node time for later, because a meter may be about to start.
        router_nodes: The nodes that have run a router. Tracked only if routers autoscale or share nodes with models.
        paid_by_others: The part of the nodes of each type, in nodes, that other services on them pay for.
        tenants: The names of all services that have done so.
        node_type_of: The node type of each deployment.
        deployment_replicas: The replicas of each of the user's deployments, by its name among the plan's APIs. One that
            has not been counted gets no spans, and is billed as planned.
    """

    def __init__(
        self,
        plan: Plan,
        ledger: Ledger | None,
        clock: Callable[[], float],
        observe: Callable[[Record], None] = lambda _record: None,
    ) -> None:
        self._plan = plan
        self._ledger = ledger
        self._clock = clock
        self._observe = observe
        self._has_new_records = False
        self._known_nodes: dict[str, Node] = {}
        self._bursts = BurstMeter()

        self.started_s = clock()
        self.recorded_until_s = self.started_s
        self.bills_nodes = True
        self.defers_node_time = False
        self.paid_by_others: Mapping[str, float] = {}
        self.tenants: set[str] = set()
        self._meter: NodeMeter | None = None

        self.node_type_of: Mapping[str, str] = {p.deployment: p.node_type for p in plan.all_placements}
        self.router_nodes: set[str] = set()
        self._replica_nodes: dict[str, set[str]] = {}  # by node type

        self.deployment_replicas: dict[str, int] = {}
        self._replica_usd_per_hour = {str(p.api): replica_usd_per_hour(plan, p) for p in deployment_placements(plan)}

    def record(self, record: Record) -> None:
        """Buffer a record for the next flush."""
        self._has_new_records = True
        self._observe(record)
        if self._ledger is not None:
            self._ledger.append(record)

    @property
    def ledger(self) -> LedgerState | None:
        """The state of the ledger, or None without a ledger."""
        return None if self._ledger is None else self._ledger.state

    def count_queries(self, team: str, queries: int, usd: float | None) -> None:
        """Add queries and their cost to a team's share of the bill."""
        if self._ledger is not None:
            self._ledger.count_queries(team, queries, usd)

    def count_client_requests(self, count: int, routers: int) -> None:
        """Note the arrival of clients' queries at one of several routers, which get equal parts of a burst."""
        if self._ledger is not None and (burst_per_s := self._bursts.add(count, self._clock())) is not None:
            self._ledger.note_burst(routers * burst_per_s)

    def count_test_requests(self, count: int) -> None:
        """Note the arrival of test queries."""
        if self._ledger is not None:
            self._ledger.count_test_traffic(self._clock(), count, {})

    def count_test_reach(self, tier: int, count: int) -> None:
        """Note that test queries have reached a tier."""
        if self._ledger is not None:
            self._ledger.count_test_traffic(self._clock(), 0, {tier: count})

    def store_facts(self, facts: RouterFacts) -> None:
        """Save the router's facts with the ledger's next write."""
        if self._ledger is not None:
            self._ledger.store_facts(facts)

    def use_meter(self, meter: NodeMeter, lost_since_s: float | None = None) -> None:
        """Bill the lifetimes of the nodes from now on.

        Args:
            meter: The source of node time.
            lost_since_s: The time up to which an earlier router billed the nodes, if it was not shut down. The time
                since then goes to the ledger only, because the live totals begin with this router.
        """
        self._meter = meter
        if self._ledger is not None and lost_since_s is not None and lost_since_s < self.started_s:
            for span in meter.take_spans(lost_since_s, self.started_s):
                self._ledger.append(span)

    def note_node(self, deployment: str, node: str) -> None:
        """Record that a replica of `deployment` runs on `node`."""
        if node:
            self._replica_nodes.setdefault(self.node_type_of[deployment], set()).add(node)

    def note_sizes(self, nodes: Collection[Node]) -> None:
        """Record what the live nodes declare, so that the pods of a planned machine count as that one machine."""
        billed = self.router_nodes.union(*self._replica_nodes.values())
        self._known_nodes = {node_id: node for node_id, node in self._known_nodes.items() if node_id in billed}
        self._known_nodes |= {node.id: node for node in nodes}

    def note_router_nodes(self, nodes: Collection[str], head: Node | None) -> None:
        """Record the nodes of some routers, except for a head of another type than the plan gives them."""
        self.router_nodes.update(filter(None, nodes))
        if head is None:
            return

        router_type = self._plan.router.node_type
        if all(offer.node_type != router_type for offer in possible_offers(head, self._plan.offers, router_type)):
            self.router_nodes.discard(head.id)

    @property
    def has_unplanned_nodes(self) -> bool:
        """Whether more nodes of some type are billed than the plan rents, in which case some may be dead."""
        return any(self._count_rented(node) > node.count for node in self._plan.rentable_nodes)

    def retain_nodes(self, alive: Collection[str]) -> None:
        """Stop billing the nodes that are not in `alive`."""
        for nodes in (*self._replica_nodes.values(), self.router_nodes):
            nodes.intersection_update(alive)

    def _count_rented(self, node: PlannedNodes) -> int:
        """Return the number of nodes of a type that are rented now. A machine in parts is rented as a whole."""
        return max(self._count_in_use(part) for part in parts_of_machine(self._plan, node))

    def _count_in_use(self, node: PlannedNodes) -> int:
        """Return the number of nodes of a type that run replicas or routers, and at least the planned number."""
        router = self._plan.router
        replica_nodes = self._replica_nodes.get(node.node_type, set())

        if node.node_type != router.node_type:
            in_use = self._count_as(node, replica_nodes)
        elif router.shares_node:
            in_use = self._count_as(node, replica_nodes | self.router_nodes)
        else:
            in_use = self._count_as(node, replica_nodes) + max(router.replicas, len(self.router_nodes - replica_nodes))

        return max(node.count, in_use)

    def _count_as(self, planned: PlannedNodes, node_ids: Collection[str]) -> int:
        """Return the number of planned nodes that these nodes amount to."""
        offer = self._plan.offer(planned.node_type)
        nodes = map(self._known_nodes.get, node_ids)
        return nodes_filled(1.0 if node is None else relative_size(node, offer) for node in nodes)

    def flush(self) -> None:
        """Write the buffered records in the background, with the node time up to now."""
        is_due = self._has_new_records or self._clock() - self.recorded_until_s >= IDLE_SPAN_S
        if is_due and not self.defers_node_time:
            self._record_spans()
            self._has_new_records = False

        if self._ledger is not None:
            self._ledger.flush_in_background()

    def stop_billing_nodes(self, at_s: float) -> None:
        """Record the node time up to `at_s`, after which another recorder bills it."""
        self._record_spans(at_s)
        self.bills_nodes = False

    def close(self) -> None:
        """Write everything, and close the ledger."""
        if self._ledger is not None:
            self._record_spans()
            self._ledger.close()
            self._ledger = None

    def _record_spans(self, at_s: float | None = None) -> None:
        if not self.bills_nodes:
            return

        end_s = self._clock() if at_s is None else at_s
        for span in self._take_spans(self.recorded_until_s, end_s):
            self.record(self._at_own_share(span))
        for api, replicas in self.deployment_replicas.items():
            self.record(NodeSpan(api, replicas, self._replica_usd_per_hour[api], self.recorded_until_s, end_s))
        self.recorded_until_s = end_s

    def _at_own_share(self, span: NodeSpan) -> NodeSpan:
        shared_nodes = min(self.paid_by_others.get(span.node_type, 0.0), span.count)
        return span._replace(usd_per_hour=span.usd_per_hour * (1 - shared_nodes / span.count)) if shared_nodes else span

    def _take_spans(self, start_s: float, end_s: float) -> list[NodeSpan]:
        if self._meter is not None:
            return self._meter.take_spans(start_s, end_s)
        return [
            NodeSpan(n.node_type, self._count_rented(n), n.usd_per_hour, start_s, end_s)
            for n in self._plan.rentable_nodes
        ]


async def drop_dead_nodes(
    recorder: Recorder, alive: Callable[[], Collection[str]], *, every_s: float = EVERY_S
) -> None:
    """Remove dead nodes from the bill, until canceled. Ray is queried only while there are unplanned nodes."""
    while True:
        await asyncio.sleep(every_s)
        if recorder.has_unplanned_nodes:
            try:
                recorder.retain_nodes(await asyncio.to_thread(alive))
            except Exception as error:  # a restarting head node does not respond for a while
                log.warning("cannot get the list of nodes from Ray: %s", error)

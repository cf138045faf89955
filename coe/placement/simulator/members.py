"""The members of a simulated service: they give recorded answers, after queueing, computation and network time."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Literal

import numpy as np

from coe.cost.fees import call_fee_usd
from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.stations import ReplicaLost, SimulatedReplica, Station, station_of
from coe.router.audit_queue import is_audit_call
from coe.router.queries import MemberReply
from coe.types import ABSTAINED, MISSING_VOTE, Link, Placement, Plan, Probabilities, Profiles, Sites
from coe.types.tables import PredictionTable


class Links:
    """All links of a service. The two directions do not slow each other down."""

    def __init__(self) -> None:
        self._free_s: dict[tuple[str, str], float] = {}
        """Site and direction -> time at which the last byte so far arrives."""

    async def cross(self, link: Link, way: Literal["there", "back"], size_bytes: int) -> None:
        """Return when this many bytes, sent now, have arrived."""
        crossing_s = 0.0
        if link.bits_per_s is not None:
            now, key = asyncio.get_running_loop().time(), (link.to_site, way)
            self._free_s[key] = max(now, self._free_s.get(key, 0.0)) + 8 * size_bytes / link.bits_per_s
            crossing_s = self._free_s[key] - now
        await asyncio.sleep(link.round_trip_s / 2 + crossing_s)


@dataclass
class Sums:
    """Calls of one deployment since the warm-up; waited_s, computed_s and round_trip_s are summed over their items."""

    calls: int = 0
    items: int = 0
    busy_s: float = 0.0
    waited_s: float = 0.0
    computed_s: float = 0.0
    round_trip_s: float = 0.0
    audit_items: int = 0
    audit_busy_s: float = 0.0


class Members:
    """The members of the plan that is served."""

    def __init__(self, profiles: Profiles, table: PredictionTable, seed: int, warm_up_s: float) -> None:
        self._profiles, self._table, self._seed, self._warm_up_s = profiles, table, seed, warm_up_s
        self.sums: dict[str, Sums] = {}
        """Deployment -> its sums."""
        self.fee_usd: dict[str, float] = {}
        """Deployment -> fees per item, in dollars."""
        self._stations: dict[str, Station] = {}
        """Deployment -> its station."""
        self._far: dict[Station, tuple[Link, Sites]] = {}
        """Stations whose calls cross a link."""
        self._links = Links()
        self._replies: dict[str, Probabilities] = {}

    def station(self, placement: Placement) -> Station:
        """The station that computes its calls."""
        return self._stations[placement.deployment]

    def has_started(self, call: asyncio.Future[MemberReply]) -> bool:
        """Return False if a call waits for a replica."""
        return not any(call in station.unstarted for station in self._stations.values())

    def running_replicas(self, deployment: str) -> int:
        """Return the number of a deployment's replicas that take calls."""
        return sum(replica.is_up and not replica.is_leaving for replica in self._stations[deployment].replicas)

    def opened(self, plan: Plan) -> list[Station]:
        """The stations of a plan's placements. Only hosted models have replicas at once. Raises `InvalidInput` where profiles
        lack data that the plan needs."""
        for placement in plan.all_placements:
            for member in placement.members:
                if member not in self._replies:
                    self._replies[member] = replies_of(self._table, member)
            self._open(plan, placement)
        return [self.station(p) for p in plan.all_placements]

    def _open(self, plan: Plan, placement: Placement) -> None:
        rng = stream(self._seed, f"service of {placement.deployment} {placement.share:g}")
        station = station_of(plan, placement, self._profiles, rng, self._table)
        if placement.api:
            replicas = 1 if placement.calls_api else placement.servers or 1
            station.replicas += [SimulatedReplica(station, 0, is_up=True) for _ in range(replicas)]
        link, sites = plan.link(placement), plan.workload.sites
        if link is not None and sites is not None:
            self._far[station] = link, sites
        self._stations[placement.deployment] = station
        self.sums[placement.deployment] = Sums()
        self.fee_usd[placement.deployment] = call_fee_usd(plan, placement)

    async def call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        """A member's reply to a batch (items, 1) of rows of the sample. Raises `ReplicaLost` where its replica dies in the
        meantime."""
        rows, station, loop = batch[:, 0], self.station(placement), asyncio.get_running_loop()
        asked_s, far = loop.time(), self._far.get(station)
        if far is not None:
            link, sites = far
            await self._links.cross(link, "there", len(rows) * sites.bytes_per_item)
        try:
            waited_s, computed_s, busy_s = await station.call(rows)
        except ReplicaLost:  # billed like the service's: from the start of the call
            if asked_s >= self._warm_up_s:
                self.sums[placement.deployment].busy_s += loop.time() - asked_s
            raise
        await asyncio.sleep(station.hop_s)
        if far is not None:
            await self._links.cross(link, "back", len(rows) * sites.bytes_per_answer)
        if asked_s >= self._warm_up_s:
            sums = self.sums[placement.deployment]
            if is_audit_call.get():
                sums.audit_items += len(rows)
                sums.audit_busy_s += busy_s
            else:
                sums.calls += 1
                sums.items += len(rows)
                sums.busy_s += busy_s
                sums.waited_s += len(rows) * waited_s
                sums.computed_s += len(rows) * computed_s
                sums.round_trip_s += len(rows) * (loop.time() - asked_s - waited_s - computed_s)
        fee_usd = len(rows) * self.fee_usd[placement.deployment]
        probs = [self._replies[member][rows] for member in placement.members]
        answers = [self._table.answers[rows, self._table.members.index(member)] for member in placement.members]
        return MemberReply(np.concatenate(probs), busy_s, fee_usd=fee_usd, answers=np.concatenate(answers))


def replies_of(table: PredictionTable, member: str) -> Probabilities:
    """(items, classes): the replies of a member's replicas; NaN where it did not answer, zeros for an output without answer."""
    column, classes = table.members.index(member), len(table.classes)
    answers = table.answers[:, column]
    probs = np.zeros((len(table), classes), dtype=np.float32)
    if table.probs is None:
        known = answers >= 0
        probs[known, answers[known]] = 1.0
    elif table.top is None:
        probs[:] = table.probs[:, column]
    else:
        np.put_along_axis(
            probs, table.top[:, column].astype(np.int64), table.probs[:, column].astype(np.float32), axis=1
        )
    probs[answers == MISSING_VOTE] = np.nan
    probs[answers == ABSTAINED] = 0.0
    return probs

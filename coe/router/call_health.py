"""The health of a tier's placements, as its calls show it, and the choice of a placement for the next call."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coe.errors import Unavailable
from coe.router.call_state import OpenCall
from coe.router.capacity import TierCapacity
from coe.router.circuit_breaker import PlacementPicker
from coe.router.context import RouterContext
from coe.router.diagnosis import Diagnosis
from coe.router.outages import OutageDetector
from coe.router.queries import LateReply, MemberReply, ModelFailed, NoReplica
from coe.types import Placement
from coe.types.causes import MODEL_FAILED, MODEL_MISSING

SLOW_CALL_MARGIN = 0.1
"""The fraction of the latency SLO by which a call may exceed its planned time before its placement counts as slow."""
SLOW_FACTOR = 1.5
"""The multiple of its planned time from which a batch is evidence of a slow model."""
LARGE_CALL_SLOS = 4
"""The multiple of the SLO for which a call with large items, or a slow model, may explain overdue calls."""


class PlacementHealth:
    """Passes the outcomes of one tier's calls to the circuit breakers, the outage detector and the diagnosis.

    Args:
        placements: The placements of each member.
        capacity: The tier's concurrency limits.
        context: The router's settings.
        outages: Receives the outcome of each call.
        diagnosis: Receives the evidence for the causes of lost answers.
        slo_s: The tier's latency SLO.

    Attributes:
        pickers: Each member's choice among its placements.
        slow_deployments: The deployments whose latest call took much longer than planned.
        large_calls: The calls with large items that have not ended, even if they have timed out.
    """

    def __init__(
        self,
        placements: Mapping[str, Sequence[Placement]],
        capacity: TierCapacity,
        context: RouterContext,
        outages: OutageDetector,
        diagnosis: Diagnosis,
        slo_s: float,
    ) -> None:
        self._placements = placements
        self._capacity = capacity
        self._slots = capacity.calls
        self._context = context
        self._outages = outages
        self._diagnosis = diagnosis
        self._slo_s = slo_s

        self.pickers = {
            member: PlacementPicker([None if p.is_standby else p.traffic for p in member_placements])
            for member, member_placements in placements.items()
        }
        self.slow_deployments: set[str] = set()
        self.large_calls: set[OpenCall] = set()

        for lead, lead_placements in placements.items():
            diagnosis.models.update(dict.fromkeys(lead_placements[0].members, diagnosis.models[lead]))

    # --- Choosing a placement -----------------------------------------------------------------------------------------

    def spillover_index(self, member: str, index: int) -> int:
        """Return the placement to use instead of one that is both slow and full, or else `index` itself.

        The substitute must be healthy and have a free slot. Hosted APIs do not qualify.
        """
        placements = self._placements[member]
        deployment = placements[index].deployment
        if deployment not in self.slow_deployments or not self._slots[deployment].is_full:
            return index

        for other_index in self.pickers[member].healthy:
            other = placements[other_index]
            if other.api is None and not self._slots[other.deployment].is_full:
                return other_index
        return index

    def idle_placement_index(self, member: str, preferred: int) -> int | None:
        """Return a self-hosted placement with an idle replica: the preferred one, or else another healthy one."""
        others = [index for index in self.pickers[member].healthy if index != preferred]
        for index in (preferred, *others):
            placement = self._placements[member][index]
            if placement.api is None and self._capacity.has_idle_replica_in(placement.deployment):
                return index
        return None

    def running_replicas(self, member: str) -> int:
        """Return the number of a member's replicas that are both expected and running."""
        total = 0
        for placement in self._placements[member]:
            expected = self._capacity.replicas_of([placement])
            running = self._context.running_replicas(placement.deployment)
            total += expected if running is None else min(expected, running)
        return total

    def is_down(self, member: str) -> bool:
        """Return whether a member is a voter that is down."""
        return self._outages.is_down(member, self._context.clock())

    def is_slow(self, member: str) -> bool:
        """Return whether a member replies, but more slowly than planned."""
        return self._diagnosis.models[member].is_slow

    # --- The outcomes of calls ----------------------------------------------------------------------------------------

    def report_overdue(self, call: OpenCall) -> None:
        """Update a placement's health after a call has exceeded the SLO."""
        member = call.attempt.member
        now_s = self._context.clock()
        if self._is_busy_with_large_call(call.placement):
            return

        self._diagnosis.models[member].on_overdue(now_s, call.start_s)
        if call.may_outlast_slo:
            self.pickers[member].breakers[call.placement_index].on_failure(now_s, is_late=True)

    def report_timeout(self, call: OpenCall, *, may_answer_others: bool) -> None:
        """Update a placement's health after the router has stopped waiting for a call.

        With `may_answer_others`, the placement does not count as unresponsive, which would fail other calls at once.
        """
        # One client's large item must not take a replica out of service for the others.
        if self._is_busy_with_large_call(call.placement):
            return

        breaker = self.pickers[call.attempt.member].breakers[call.placement_index]
        if may_answer_others:
            breaker.on_failure(self._context.clock(), is_late=True)
        else:
            breaker.on_timeout(self._context.clock(), call.start_s)

        self._context.on_call_failure(call.placement.deployment, LateReply("no reply within the latency SLO"))
        self.report_outage(call.attempt.member, is_conclusive=breaker.is_unresponsive and self._is_alone(call))

    def report_end(self, call: OpenCall) -> None:
        """Note that a call no longer occupies its replica, whatever its outcome."""
        if call.is_overdue:
            self._diagnosis.models[call.attempt.member].on_overdue_end(self._context.clock(), call.start_s)
        self.large_calls.discard(call)

    def report_withdrawal(self, call: OpenCall) -> None:
        """Update a placement's health after its replica has dropped a call as asked."""
        self.pickers[call.attempt.member].breakers[call.placement_index].on_reply(self._context.clock(), is_late=True)

    def report_reply(self, call: OpenCall, reply: MemberReply, work: float) -> None:
        """Update a placement's health after a valid reply. A client's short deadline does not count against it."""
        member = call.attempt.member
        placement = call.placement
        now_s = self._context.clock()
        duration_s = now_s - call.start_s

        self.pickers[member].breakers[call.placement_index].on_reply(now_s, is_late=call.has_timed_out)
        self._track_slowness(placement, duration_s, work)
        if not call.has_timed_out:
            self._context.on_call_success(placement.deployment)
            self._outages.on_success(placement.members)

        # A hosted model has no planned busy time, so only the SLO shows that it is slow.
        is_slow = call.is_overdue if placement.api else reply.busy_s > SLOW_FACTOR * placement.work_s(work)
        self._diagnosis.models[member].on_reply(now_s, call.start_s, is_slow=is_slow)

    def report_error(self, call: OpenCall, error: Exception) -> None:
        """Update a placement's health after a failed call."""
        member = call.attempt.member
        now_s = self._context.clock()
        is_lost = isinstance(error, ConnectionError)

        self.pickers[member].breakers[call.placement_index].on_failure(now_s, is_late=call.has_timed_out)
        self._context.on_call_failure(call.placement.deployment, error)
        self.report_outage(member, is_conclusive=is_lost and self._is_alone(call))

        is_missing = is_lost or isinstance(error, NoReplica | Unavailable)
        self._diagnosis.models[member].on_fault(now_s, MODEL_MISSING if is_missing else MODEL_FAILED)

    def report_outage(self, member: str, *, is_conclusive: bool) -> None:
        """Count a failure toward an outage of a member's replicas. A model that is still loading has none."""
        context = self._context
        if not context.is_starting():
            members = self._placements[member][0].members
            self._outages.on_failure(members, context.clock(), is_conclusive=is_conclusive)

    def report_model_errors(self, placement: Placement, reply: MemberReply) -> None:
        """Report the models of a shared replica that failed. The replica itself is healthy."""
        for member, message in (reply.model_errors or {}).items():
            self._context.on_call_failure(placement.deployment, ModelFailed(member, message))

    def _is_busy_with_large_call(self, placement: Placement) -> bool:
        """Return whether a large call explains a timeout. The oldest counts, so that new ones cannot hide a hang."""
        starts_s = [call.start_s for call in self.large_calls if call.placement is placement]
        return bool(starts_s) and min(starts_s) > self._context.clock() - LARGE_CALL_SLOS * self._slo_s

    def _is_alone(self, call: OpenCall) -> bool:
        """Return whether a call went to its member's only replica."""
        return call.placement.api is None and self._capacity.replicas_of(self._placements[call.attempt.member]) <= 1

    def _track_slowness(self, placement: Placement, duration_s: float, work: float) -> None:
        """Mark a placement as slow or not, by the duration and the work of its latest call."""
        beyond_margin_s = duration_s - SLOW_CALL_MARGIN * self._slo_s
        if beyond_margin_s > 0 and beyond_margin_s > self._planned_call_s(placement, work):
            self.slow_deployments.add(placement.deployment)
        else:
            self.slow_deployments.discard(placement.deployment)

    def _planned_call_s(self, placement: Placement, work: float) -> float:
        """Return the planned duration of a call that waits for one full batch at the replica before its own."""
        round_trip_s = self._context.round_trip_s.get(placement.deployment, 0.0)
        return placement.full_s + placement.work_s(max(work, placement.batch_size)) + round_trip_s

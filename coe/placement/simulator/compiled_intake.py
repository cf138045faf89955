"""Admission in the compiled engine: `coe.router.intake` on arrays, around the router's own `coe.router.admission`.

A *gate* is a record with the fields of `Admission`, and the numbers of queries that its lane holds and has deferred.
"""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from dataclasses import astuple
from typing import Any, NamedTuple, get_type_hints

import numpy as np
from numpy.typing import NDArray

from coe.router import admission
from coe.router.admission import Admission
from coe.router.capacity import TierCapacity
from coe.router.credit import Credit, can_afford, count_answer
from coe.types import BoolArray, FloatArray, IntArray, Plan
from coe.utils.compiled import inner

_GATE = np.dtype([*get_type_hints(Admission).items(), ("held", int), ("deferred", int)], align=True)
_CREDIT = np.dtype([*get_type_hints(Credit).items()], align=True)

NOT_BORDERLINE, ESCALATED, ANSWERED = range(3)

inner(can_afford)
inner(count_answer)
for _, _function in inspect.getmembers(admission, inspect.isfunction):
    if _function.__module__ == admission.__name__:
        inner(_function)


class Intakes(NamedTuple):
    """The state of all lanes.

    Attributes:
        gates: Shape (lanes,).
        deferred: Shape (lanes, queries of a router). The deferred queries in order.
        deferred_s: Shape (queries,), as in `Query`.
        deferred_at_s: The start of its latest deferral.
        rejected_s: The time of each query's rejection, or NaN.
        credits: Shape (lanes,). Records with the fields of `Credit`.
        borderline: Shape (queries,). `NOT_BORDERLINE`, or what has become of a borderline query.
    """

    gates: NDArray[Any]
    deferred: NDArray[np.int32]
    deferred_s: FloatArray
    deferred_at_s: FloatArray
    rejected_s: FloatArray
    credits: NDArray[Any]
    borderline: NDArray[np.int8]


def initial_admissions(plan: Plan) -> tuple[Admission, ...]:
    """Return the state with which each of a plan's routers starts, by tier."""
    states: list[Admission] = []
    later_batches_s = 0.0
    for number, tier in reversed(list(enumerate(plan.cascade.tiers))):
        leads = [member for member in tier.members if member in plan.lead_members]
        placements = {lead: [p for p in plan.placements if p.member == lead] for lead in leads}
        capacity = TierCapacity(placements, plan.round_trip_s, routers=plan.router.replicas)

        state = Admission(
            capacity.batch_size,
            capacity.saturating_batches,
            capacity.planned_per_s,
            plan.slow_tiers.get(number, plan.workload.latency_s),
            plan.backlog_s[number] if plan.backlog_s else 0.0,
            later_batches_s,
        )
        states.insert(0, state)
        if number not in plan.slow_tiers:
            later_batches_s += capacity.full_batch_s
    return tuple(states)


def new_intakes(
    admissions: Sequence[Admission], routers: int, is_borderline: BoolArray, credit: float
) -> Intakes | None:
    """Allocate the state of a run. Without admission it is None, for which Numba compiles none of this code."""
    if not admissions:
        return None

    queries = len(is_borderline)
    gates = np.array([(*astuple(state), 0, 0) for state in admissions] * routers, dtype=_GATE)
    deferred = np.empty((len(gates), queries // routers + 1), dtype=np.int32)
    return Intakes(
        gates,
        deferred,
        np.zeros(queries),
        np.zeros(queries),
        np.full(queries, np.nan),
        np.array([astuple(Credit(credit))] * len(gates), dtype=_CREDIT),
        np.where(is_borderline, ESCALATED, NOT_BORDERLINE).astype(np.int8),
    )


@inner
def stays(intakes: Intakes | None, lane: int, query: int) -> bool:
    """Return whether a query ends in the lane that would answer it at a peak. A borderline one may escalate instead."""
    if intakes is None or intakes.borderline[query] == NOT_BORDERLINE:
        return True

    gate = intakes.gates[lane + 1]
    if not can_afford(intakes.credits[lane]) or admission.has_headroom(gate, gate.held, gate.deferred):
        return False

    intakes.borderline[query] = ANSWERED
    return True


@inner
def settle_credit(intakes: Intakes | None, lane: int, query: int) -> None:
    """Count a lane's answer to a query. The credit belongs to the lane before the last."""
    if intakes is None or intakes.borderline[query] == NOT_BORDERLINE:
        return

    is_early = intakes.borderline[query] == ANSWERED
    count_answer(intakes.credits[lane if is_early else lane - 1], is_early)


@inner
def receive(intakes: Intakes | None, lane: int, query: int, now_s: float, arrival_s: FloatArray) -> bool:
    """Return whether an arriving query is admitted. Otherwise, defer or reject it."""
    if intakes is None:
        return True

    gate = intakes.gates[lane]
    gives_way = intakes.deferred_s[query] > 0 and now_s - arrival_s[query] > gate.slo_s
    if admission.has_room(gate, gate.held, gives_way):
        gate.held += 1
        return True

    admission.note_excess(gate, now_s, gate.deferred)
    if gate.is_shedding:
        intakes.rejected_s[query] = now_s
    else:
        intakes.deferred_at_s[query] = now_s
        intakes.deferred[lane, gate.deferred] = query
        gate.deferred += 1
    return False


@inner
def release(intakes: Intakes, lane: int, now_s: float, arrival_s: FloatArray, queue: IntArray, tail: IntArray) -> None:
    """Append the deferred queries that have room to a lane's queue, and shed the others if their queue stands."""
    gate = intakes.gates[lane]
    if not gate.is_adapting:
        return

    while gate.deferred and admission.has_room(gate, gate.held, True):
        query = intakes.deferred[lane, gate.deferred - 1]
        intakes.deferred_s[query] += now_s - intakes.deferred_at_s[query]
        queue[lane, tail[lane]] = query
        tail[lane] += 1
        gate.deferred -= 1
        gate.held += 1

    oldest_arrival_s = arrival_s[intakes.deferred[lane, 0]] if gate.deferred else now_s
    admission.review(gate, now_s, gate.deferred, oldest_arrival_s)

    while gate.deferred and gate.is_shedding:
        intakes.rejected_s[intakes.deferred[lane, gate.deferred - 1]] = now_s
        gate.deferred -= 1


@inner
def end_batch(gate: Any, now_s: float, items: int, work: float, latency_s: float, is_saturated: bool) -> None:
    """Count a batch that has left its lane."""
    gate.held -= items
    admission.observe_throughput(gate, now_s, work, is_saturated)
    admission.adapt_limit(gate, items, latency_s, gate.held + gate.deferred)

"""Names the resource that a problem's quotas lack: memory on GPUs or on nodes, or the time of GPUs or vCPUs."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from coe.cost.capacity import CONTEXT_GIB, SHARES, replica_gib
from coe.cost.node_room import usable_gib
from coe.placement.solver.branch_and_bound import is_feasible
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem
from coe.types import Offer

_TINY_SHARE = 0.001


def describe_shortage(problem: PlacementProblem, conflict: Collection[str]) -> str | None:
    """Return what is short, or None if the models' resources are not to blame.

    Args:
        problem: An infeasible problem that has only the constraints in `conflict`.
        conflict: A smallest infeasible set of constraints, which includes the quotas; see
            `coe.placement.solver.conflicts`.
    """
    columns = [[problem.columns[c] for c in numbers] for numbers in problem.columns_of.values()]
    on_nodes = [own for own in columns if all(column.api is None for column in own)]
    on_gpus = [own for own in on_nodes if not any(column.uses_vcpus for column in own)]

    if "rate" in conflict:
        devices = {"CPU" if column.uses_vcpus else "GPU" for own in on_nodes for column in own}
        return f"{' and '.join(sorted(devices, reverse=True))} time is short" if devices else None
    if "latency" in conflict or "floor" in conflict:
        return None

    gpu_gib = _min_total(problem, on_gpus, lambda column: replica_gib(column.profile, column.offer))
    gpu_room_gib = _room(problem, _offers(on_gpus), lambda offer: offer.accelerators_per_node * offer.device_memory_gib)
    gpu_memory = (
        f"GPU memory is short: the replicas need {gpu_gib:.3g} GiB, with {CONTEXT_GIB:g} GiB each for CUDA, "
        f"and the GPUs have {gpu_room_gib:.3g} GiB"
    )
    if gpu_gib > gpu_room_gib:
        return gpu_memory

    node_gib = _min_total(problem, on_nodes, lambda column: column.memory_gib)
    node_gib += min(map(problem.routers_gib, problem.routers), default=0.0)
    node_room_gib = _room(problem, [*_offers(on_nodes), *problem.routers], usable_gib)
    if node_gib > node_room_gib:
        return (
            f"main memory is short: the replicas and Ray need {node_gib:.3g} GiB, "
            f"and the nodes have {node_room_gib:.3g} GiB beside the system reserve"
        )

    if on_gpus and "survival" not in conflict and is_feasible(_without_gpu_memory(problem)):
        return f"{gpu_memory}, but a replica cannot use what is left on several of them"
    return None


def _min_total(problem: PlacementProblem, members: Iterable[Sequence[Column]], gib: Callable[[Column], float]) -> float:
    """Return the least memory of all replicas of some members, given the columns of each."""
    total_gib = 0.0
    for columns in members:
        pinned = sum(pin.replicas or 0 for pin in problem.counted if pin.member == columns[0].member)
        total_gib += max(1, problem.min_replicas, pinned) * min(map(gib, columns))
    return total_gib


def _offers(members: Iterable[Sequence[Column]]) -> list[Offer]:
    return [column.offer for columns in members for column in columns]


def _room(problem: PlacementProblem, offers: Iterable[Offer], gib: Callable[[Offer], float]) -> float:
    """Return the memory of all nodes that the quotas of some offers allow."""
    node_gib = {offer.node_type: gib(offer) for offer in offers}
    quotas = {name: math.inf if (quota := problem.max_nodes(name)) is None else quota for name in node_gib}
    room_gib = {name: quotas[name] * node_gib[name] for name in node_gib}

    # A family has at most the memory of its whole quota in the type with the most memory per vCPU or GPU.
    totals_gib = [sum(room_gib.values())]
    for limit in problem.family_limits:
        gib_per_unit = max((node_gib.get(name, 0.0) / taken for name, taken in limit.per_node.items()), default=0.0)
        others_gib = sum(size_gib for name, size_gib in room_gib.items() if name not in limit.per_node)
        totals_gib.append(limit.quota.limit * gib_per_unit + others_gib)
    return min(totals_gib)


def _without_gpu_memory(problem: PlacementProblem) -> PlacementProblem:
    """Return the problem in which replicas that need more than the smallest share for their memory take almost none."""
    written = {pin.member for pin in problem.counted}

    def shrunk(column: Column) -> Column:
        if column.api is not None or column.uses_vcpus:
            return column

        needs_memory = replica_gib(column.profile, column.offer) > SHARES[-1] * column.offer.device_memory_gib
        share = _TINY_SHARE if needs_memory and column.member not in written else column.share
        return replace(column, share=share, min_reservation=0.0)

    return replace(problem, columns=tuple(map(shrunk, problem.columns)))

"""Shares of a GPU that are fitted to a model's memory and load, such as 1/3 or 0.42.

The standard shares pack without gaps, but they round a model's memory up: one that needs 31% of a GPU takes half of it.
Where that costs a GPU, a cascade gets a second placement problem, with further columns for fitted shares. It is
searched after the first one, and wins only if it is cheaper. Other cascades pay nothing for it.

A fitted share covers a replica's memory, so its time holds beside any neighbors. `coe.cost.gpu_count` counts the GPUs.

Likewise, a CPU replica normally takes as many vCPUs as have its memory. In the second problem it may take only one, if
its instance type has a single node. The sum of that node's memory is then exact, in any order of starts.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from typing import NamedTuple

from coe.cost.capacity import GPU_PROCESS_GIB, MAJOR_SHARES, SHARES, fits, replica_gib
from coe.cost.gpu_count import ray_share
from coe.cost.node_room import gpus_for, is_standard_share, usable_gib, without_system_reserve
from coe.placement.solver.columns import Column, node_columns
from coe.placement.solver.pins import Pins, allowed_columns
from coe.placement.solver.problem import PlacementProblem
from coe.types import Cascade, Offer, Profiles, Workload

_STANDARD = (*SHARES, *MAJOR_SHARES)
_STANDARD_PER_GPU = round(1 / SHARES[-1])
_STEPS = 1000
"""A share that is not an equal part of a GPU is a multiple of one such part."""
_ROUNDING = 1e-9


class _Need(NamedTuple):
    """The part of a GPU that each replica needs for its memory, and the GPUs that all need for the load."""

    memory: float
    time: float


@dataclass(frozen=True)
class _Model:
    """One member on the GPUs of one instance type.

    Attributes:
        column: Any of its columns there.
        needs: Its needs by batch size, smallest first.
        min_replicas: The fewest replicas that it may have.
        written_share: The share that `placement` fixes, if any.
    """

    column: Column
    needs: Mapping[int, _Need]
    min_replicas: int
    written_share: float | None

    @property
    def idle_share(self) -> float:
        """The smallest share that holds a replica."""
        return min(need.memory for need in self.needs.values())

    @property
    def batch_size(self) -> int:
        """The smallest batch size at which `share_at` is lowest."""
        return min(self.needs, key=self.share_at)

    def share_at(self, batch_size: int) -> float:
        """Return the smallest share with which the fewest replicas carry the load."""
        need = self.needs[batch_size]
        return _rounded_up(max(need.memory, need.time / self.min_replicas))

    def smallest_replicas(self, shares: Iterable[float], load: float) -> tuple[float, int]:
        """Return the share and the number of the replicas that take the least room, at a fraction of the load."""
        options = [
            (share, max(self.min_replicas, math.ceil(load * need.time / share - _ROUNDING)))
            for share in ([self.written_share] if self.written_share else shares)
            for need in self.needs.values()
            if share >= need.memory or share in (1.0, self.written_share)
        ]
        return min(options, key=math.prod)


def with_fitted_shares(
    problem: PlacementProblem, cascade: Cascade, profiles: Profiles, workload: Workload, pins: Pins
) -> PlacementProblem | None:
    """Return the problem with columns for fitted shares, or None if they cannot save a GPU or a vCPU."""
    added: list[Column] = []
    for models in _models_by_type(problem, pins).values():
        shares = _fitted_shares(models)
        if any(_saves_a_gpu(models, shares, load) for load in (1.0, 0.0) if shares):
            for model in models:
                for share in sorted(shares[model.column.member], reverse=True):
                    added += _columns_with(share, model.column, problem, cascade, profiles, workload)

    on_one_vcpu = list(_one_vcpu_columns(problem, cascade, profiles, workload, pins))
    added += on_one_vcpu
    if not added:
        return None

    # Plans list their placements in the order of the columns.
    members = list(problem.tier_of)
    columns = sorted((*problem.columns, *allowed_columns(added, pins)), key=lambda column: members.index(column.member))
    short_of_memory = problem.short_of_memory.union(column.offer.node_type for column in on_one_vcpu)
    return replace(problem, columns=tuple(columns), is_fitted=True, short_of_memory=short_of_memory)


def with_equal_parts(problem: PlacementProblem) -> PlacementProblem | None:
    """Return a fitted problem in which members take equal parts such as 1/3 where they can; None for other problems.

    The busiest member on each instance type keeps its standard shares, too.
    """
    equal = [c for c in problem.columns if not is_standard_share(c.share) and c.share == _equal_part(c.share)]
    if not problem.is_fitted or not equal:
        return None

    gpus: dict[str, dict[str, float]] = defaultdict(dict)
    for column in equal:
        needed = column.share * problem.demand_per_s[column.member] / problem.capacity_per_s(column)
        by_member = gpus[column.offer.node_type]
        by_member[column.member] = min(needed, by_member.get(column.member, math.inf))

    def is_kept(column: Column) -> bool:
        if not is_standard_share(column.share):
            return column.share == _equal_part(column.share)

        by_member = gpus.get(column.offer.node_type, {})
        is_on_gpu = column.api is None and not column.uses_vcpus
        if not is_on_gpu or column.member not in by_member:
            return True
        return column.member == max(by_member, key=by_member.__getitem__)

    return replace(problem, columns=tuple(filter(is_kept, problem.columns)))


def _models_by_type(problem: PlacementProblem, pins: Pins) -> dict[str, list[_Model]]:
    """Return the members that may share the GPUs of each instance type."""
    columns: dict[tuple[str, str], list[Column]] = defaultdict(list)
    for column in problem.columns:
        is_on_gpu = column.api is None and not column.uses_vcpus
        if is_on_gpu and not column.profile.token_rates and column.profile.devices is None:
            columns[column.offer.node_type, column.member].append(column)

    models = defaultdict(list)
    for (node_type, _), own in columns.items():
        pin = next((pin for pin in pins if pin.allows(own[0])), None)
        min_replicas = max(1, problem.min_replicas, (pin and pin.replicas) or 1)
        models[node_type].append(_Model(own[0], _needs(problem, own), min_replicas, pin.share if pin else None))
    return models


def _needs(problem: PlacementProblem, columns: Sequence[Column]) -> dict[int, _Need]:
    """Return a member's needs by batch size, from its columns on one instance type."""
    offer = columns[0].offer
    min_share = _min_process_share(offer)

    # Smaller shares use a GPU's time better. The smallest that carries the load therefore has the closest estimate.
    needs: dict[int, _Need] = {}
    for column in sorted(columns, key=lambda column: (column.batch_size, -column.share)):
        replicas = problem.demand_per_s[column.member] / problem.capacity_per_s(column)
        if column.batch_size not in needs or replicas <= 1:
            memory = replica_gib(column.profile, offer, column.batch_size) / offer.device_memory_gib
            needs[column.batch_size] = _Need(max(memory, min_share), replicas * column.share)
    return needs


def _min_process_share(offer: Offer) -> float:
    """Return the share of a GPU to which enough of the node's main memory belongs for one process."""
    if offer.market == "simulated":
        return 0.0
    return min(1.0, GPU_PROCESS_GIB * offer.accelerators_per_node / usable_gib(offer))


def _fitted_shares(models: Sequence[_Model]) -> dict[str, set[float]]:
    """Return each member's fitted shares; nothing if the smallest standard share holds any replica, and all fit."""
    replicas = sum(model.min_replicas for model in models)
    needs_more_memory = any(model.needs[model.batch_size].memory > SHARES[-1] for model in models)
    if len(models) < 2 or not (needs_more_memory or replicas > _STANDARD_PER_GPU):
        return {}

    shares = {}
    for model in models:
        # The members of a tier have one batch size, so another one's load may decide this one's memory.
        in_tier = max(other.batch_size for other in models if other.column.tier == model.column.tier)
        smallest = {model.share_at(size) for size in (model.batch_size, in_tier) if size in model.needs}
        if model.idle_share > SHARES[-1]:
            smallest.add(_rounded_up(model.idle_share))

        # An equal part is faster, and often takes no more room.
        per_gpu = {min(int(1 / share + _ROUNDING), max(replicas, _STANDARD_PER_GPU)) for share in smallest if share < 1}
        fitted = {*smallest, *(ray_share(1 / count) for count in per_gpu)}.difference(_STANDARD)
        shares[model.column.member] = set() if model.written_share else {share for share in fitted if share < 1}
    return shares


def _saves_a_gpu(models: Sequence[_Model], shares: Mapping[str, set[float]], load: float) -> bool:
    """Return whether models of neighboring sizes might need fewer GPUs, at a fraction of the load.

    The remaining models may run on another instance type.
    """
    fitted = [math.prod(model.smallest_replicas((*_STANDARD, *shares[model.column.member]), load)) for model in models]
    standard = [model.smallest_replicas(_STANDARD, load) for model in models]
    order = sorted(range(len(models)), key=fitted.__getitem__)

    for first, last in combinations(range(len(order)), 2):
        chosen = order[first : last + 1]
        fitted_gpus = math.ceil(sum(fitted[number] for number in chosen) - _ROUNDING)
        if fitted_gpus < gpus_for([standard[number] for number in chosen]) - _ROUNDING:
            return True
    return False


def _columns_with(
    share: float, like: Column, problem: PlacementProblem, cascade: Cascade, profiles: Profiles, workload: Workload
) -> Iterator[Column]:
    """Yield the columns with a share, for the member, the instance type and the fees of another column."""
    tier = cascade.tiers[like.tier]
    stages = len(tier.members) if tier.dispatch == "staged" else 1
    profile = profiles.find(like.member, like.offer.accelerator)
    assert profile is not None

    demand_per_s = problem.demand_per_s[like.member]
    usable = without_system_reserve(like.offer)
    columns = node_columns(
        like.member, like.tier, stages, like.offer, profile, demand_per_s, workload, written_share=share
    )
    for column in columns:
        if fits(profile, usable, share, column.batch_size):
            yield replace(column, fee_usd_per_item=like.fee_usd_per_item)


def _one_vcpu_columns(
    problem: PlacementProblem, cascade: Cascade, profiles: Profiles, workload: Workload, pins: Pins
) -> Iterator[Column]:
    """Yield columns with one vCPU for the members that need the memory of several, and whose load fits on one node."""
    smallest: dict[tuple[str, str], Column] = {}
    for column in sorted(problem.columns, key=lambda column: -column.share):
        if column.api is None and column.uses_vcpus and not column.profile.token_rates:
            smallest[column.offer.node_type, column.member] = column

    for like in smallest.values():
        has_written_share = any(pin.share and pin.allows(like) for pin in pins)
        if like.share <= 1 or like.profile.devices is not None or has_written_share:
            continue

        tier = cascade.tiers[like.tier]
        stages = len(tier.members) if tier.dispatch == "staged" else 1
        profile = profiles.find(like.member, like.device.accelerator)
        assert profile is not None

        demand_per_s = problem.demand_per_s[like.member]
        arguments = (like.member, like.tier, stages, like.offer, profile, demand_per_s, workload)
        columns = node_columns(*arguments, on_vcpus=like.on_vcpus, written_share=1.0)
        if any(problem.capacity_per_s(column) * column.replicas_per_node >= demand_per_s for column in columns):
            for column in columns:
                fee_usd = like.fee_usd_per_item
                yield replace(column, fee_usd_per_item=fee_usd, is_fallback=like.is_fallback, needs_single_node=True)


def _rounded_up(share: float) -> float:
    """Round a share up to `_STEPS`, but not beyond the next equal part of a GPU."""
    rounded = math.ceil(share * _STEPS - _ROUNDING) / _STEPS
    return min(rounded, _equal_part(share)) if share < 1 and _equal_part(share) >= share else rounded


def _equal_part(share: float) -> float:
    """Return the largest share of which as many fit on a GPU as of this one."""
    return ray_share(1 / int(1 / share + _ROUNDING))

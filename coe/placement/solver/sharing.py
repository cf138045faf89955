"""Finds the models of a tier that may share replicas.

Models may do so on any device if their preprocessing has steps in common. Networks in torch need no such step on a GPU,
where they are *fused*: they run side by side in one process.

The solver needs no notion of sharing. It sees such a group as one member, its *lead*, whose profile is that of the
whole replica. Each choice of groups is a placement problem of its own, and the cheapest solution wins.

Each group is tried fully shared and fully separate. Of its subsets, only those with common steps are tried.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from coe.cost.shared_replicas import replica_profile
from coe.errors import InvalidInput, Problem
from coe.placement.solver.pins import Pin, Pins
from coe.types import Cascade, Profile, Profiles, Tier

Groups = Mapping[str, tuple[str, ...]]
"""The models that share replicas, by the first of them."""


def sharing_choices(cascade: Cascade, profiles: Profiles, pins: Pins) -> Iterator[Groups]:
    """Yield each choice of groups that the pins allow, beginning with the one that shares least.

    Raises:
        InvalidInput: A pin requires sharing in a staged tier.
    """
    for by_tier in itertools.product(*(_choices_in(tier, profiles, pins) for tier in cascade.tiers)):
        yield {group[0]: group for groups in by_tier for group in groups}


def can_share(first: str, second: str, profiles: Profiles, pins: Pins) -> bool:
    """Return whether two models can share their preprocessing, or are pinned alike and can be fused on some GPU."""
    have_common_gpu = not _fusing_gpus(first, profiles).isdisjoint(_fusing_gpus(second, profiles))
    can_be_fused = have_common_gpu and _are_pinned_alike(first, second, pins)
    return can_be_fused or can_share_steps(first, second, profiles, pins)


def can_share_steps(first: str, second: str, profiles: Profiles, pins: Pins) -> bool:
    """Return whether two models have a step in common, run on the same kind of device, and are pinned alike."""
    if not _are_pinned_alike(first, second, pins):
        return False

    # A CPU-only model would keep the others from their GPUs.
    if not _anonymous_pins(first, pins) and _uses_gpu(first, profiles) != _uses_gpu(second, profiles):
        return False
    return _have_common_step(first, second, profiles)


def with_leads_only(cascade: Cascade, groups: Groups) -> Cascade:
    """Return the cascade as the solver sees it. It serves only to be placed: its quorums may exceed its members."""
    followers = {member for group in groups.values() for member in group[1:]}

    tiers = []
    for tier in cascade.tiers:
        leads = tuple(member for member in tier.members if member not in followers)
        tiers.append(tier.model_copy(update={"members": leads}))
    return cascade.model_copy(update={"tiers": tuple(tiers)})


def with_group_profiles(profiles: Profiles, groups: Groups) -> Profiles:
    """Return the profiles in which each lead has those of its whole group."""
    replaced = (
        _group_profile(groups[profile.member], profile, profiles) if profile.member in groups else profile
        for profile in profiles.profiles
    )
    return profiles.model_copy(update={"profiles": tuple(filter(None, replaced))})


def groups_in(
    tier: Tier, profiles: Profiles, pins: Pins, may_join: Callable[[str, str, Profiles, Pins], bool] = can_share_steps
) -> Iterator[tuple[str, ...]]:
    """Yield the largest groups of a tier's models that `may_join` their first, by default for their common steps."""
    if tier.dispatch == "staged":
        required = sorted({pin.member for pin in pins if pin.shared}.intersection(tier.members))
        if len(required) > 1:
            rule = "is not possible in a staged tier, which calls its models one at a time"
            remedy = "remove `shared`, or the tier's `dispatch`"
            raise InvalidInput(Problem(f"placement.{required[0]}.shared", rule, remedy=remedy))
        return

    ungrouped = list(tier.members)
    while ungrouped:
        lead, *others = ungrouped
        followers = [member for member in others if may_join(lead, member, profiles, pins)]
        ungrouped = [member for member in others if member not in followers]
        if followers:
            yield (lead, *followers)


def _choices_in(tier: Tier, profiles: Profiles, pins: Pins) -> list[tuple[tuple[str, ...], ...]]:
    """Return the choices of groups in one tier that include every model whose pin requires it."""
    by_steps = list(groups_in(tier, profiles, pins))
    largest = list(groups_in(tier, profiles, pins, can_share))
    required = {pin.member for pin in pins if pin.shared}.intersection(itertools.chain(*largest))

    choices = dict.fromkeys(
        tuple(itertools.compress(groups, is_shared))
        for groups in (by_steps, largest)
        for is_shared in itertools.product((False, True), repeat=len(groups))
    )
    return [groups for groups in choices if required.issubset(itertools.chain(*groups))]


def _group_profile(group: Sequence[str], lead: Profile, profiles: Profiles) -> Profile | None:
    """Return a group's profile on the device of one of its lead's, or None if it cannot share a replica there."""
    if lead.is_fusable or all(_have_common_step(lead.member, member, profiles) for member in group[1:]):
        return replica_profile(group, lead.accelerator, profiles)
    return None


def _are_pinned_alike(first: str, second: str, pins: Pins) -> bool:
    first_pins = _anonymous_pins(first, pins)
    return first_pins == _anonymous_pins(second, pins) and all(pin.allows_sharing for pin in first_pins)


def _anonymous_pins(member: str, pins: Pins) -> set[Pin]:
    return {replace(pin, member="") for pin in pins if pin.member == member}


def _fusing_gpus(member: str, profiles: Profiles) -> set[str]:
    return {profile.accelerator for profile in profiles.profiles if profile.member == member and profile.is_fusable}


def _have_common_step(first: str, second: str, profiles: Profiles) -> bool:
    return not _step_keys(first, profiles).isdisjoint(_step_keys(second, profiles))


def _step_keys(member: str, profiles: Profiles) -> set[str]:
    return {key for profile in profiles.profiles if profile.member == member for key in profile.step_s or ()}


def _uses_gpu(member: str, profiles: Profiles) -> bool:
    return any(profile.member == member and not profile.accelerator.startswith("CPU") for profile in profiles.profiles)

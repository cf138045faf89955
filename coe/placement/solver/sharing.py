"""Finds the models of a tier that may share replicas, because their preprocessing has steps in common.

The solver needs no notion of sharing. It sees such a group as one member, its *lead*, whose profile is that of the
whole replica. Each choice of groups is a placement problem of its own, and the cheapest solution wins.

Each group is tried fully shared and fully separate, but not in subsets.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from dataclasses import replace

from coe.cost.shared_replicas import replica_profile
from coe.errors import InvalidInput, Problem
from coe.placement.solver.pins import Pin, Pins
from coe.types import Cascade, Profiles, Tier

Groups = Mapping[str, tuple[str, ...]]
"""The models that share replicas, by the first of them."""


def sharing_choices(cascade: Cascade, profiles: Profiles, pins: Pins) -> Iterator[Groups]:
    """Yield each choice of groups that the pins allow, beginning with the one that shares least.

    Raises:
        InvalidInput: A pin requires sharing in a staged tier.
    """
    required = {pin.member for pin in pins if pin.shared}
    groups = [group for tier in cascade.tiers for group in groups_in(tier, profiles, pins)]
    options = [(True,) if group[0] in required else (False, True) for group in groups]

    for is_shared in itertools.product(*options):
        yield {group[0]: group for group in itertools.compress(groups, is_shared)}


def can_share(first: str, second: str, profiles: Profiles, pins: Pins) -> bool:
    """Return whether two models have a step in common, run on the same kind of device, and are pinned alike."""
    first_pins = _anonymous_pins(first, pins)
    if first_pins != _anonymous_pins(second, pins) or not all(pin.allows_sharing for pin in first_pins):
        return False

    # A CPU-only model would keep the others from their GPUs.
    if not first_pins and _uses_gpu(first, profiles) != _uses_gpu(second, profiles):
        return False
    return not _step_keys(first, profiles).isdisjoint(_step_keys(second, profiles))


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
        replica_profile(groups[profile.member], profile.accelerator, profiles) if profile.member in groups else profile
        for profile in profiles.profiles
    )
    return profiles.model_copy(update={"profiles": tuple(filter(None, replaced))})


def groups_in(tier: Tier, profiles: Profiles, pins: Pins) -> Iterator[tuple[str, ...]]:
    """Yield the largest groups of a tier's models that may share replicas."""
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
        followers = [member for member in others if can_share(lead, member, profiles, pins)]
        ungrouped = [member for member in others if member not in followers]
        if followers:
            yield (lead, *followers)


def _anonymous_pins(member: str, pins: Pins) -> set[Pin]:
    return {replace(pin, member="") for pin in pins if pin.member == member}


def _step_keys(member: str, profiles: Profiles) -> set[str]:
    return {key for profile in profiles.profiles if profile.member == member for key in profile.step_s or ()}


def _uses_gpu(member: str, profiles: Profiles) -> bool:
    return any(profile.member == member and not profile.accelerator.startswith("CPU") for profile in profiles.profiles)

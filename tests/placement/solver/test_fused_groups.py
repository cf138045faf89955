"""Voters without a common step share a process on a GPU, at the sum of their times or at their own timing."""

from __future__ import annotations

import numpy as np
import pytest
from pydantic import TypeAdapter

from coe.cost.capacity import CONTEXT_GIB, replica_gib, service_s
from coe.cost.shared_replicas import fused_timing_of, replica_profile, with_fused_timing
from coe.errors import InvalidInput
from coe.ledger.report.summarise import summarise
from coe.ledger.report.sums.totals import Totals
from coe.placement.corrections import corrected_profiles, scaled_profile
from coe.placement.evidence import ServedTraffic, served_version
from coe.placement.simulator.router_run import run_routers
from coe.placement.solver.pins import Pin
from coe.placement.solver.sharing import sharing_choices, with_group_profiles
from coe.placement.stored_timings import Estimates
from coe.placement.timing_evidence import updated_timings
from coe.project.entries import Places
from coe.project.keys.placement_key import parse_placement
from coe.types import Plan, Prices, Profiles
from coe.types.observations import ObservedTiming
from tests.support import factories
from tests.support.shared_replica_case import CASCADE, ENSEMBLE, PRICES, TABLE, plan_of

ITEM_S = {"middle": 0.001, "other": 0.001, "small": 0.001, "large": 0.004}
SIZE = 16
SUM_S = 3 * 0.001 * (2 + SIZE)


def network(member, accelerator="T4", slowdown=1.0, **changes):
    is_fusable = not accelerator.startswith("CPU")
    return factories.profile(member, accelerator, slowdown * ITEM_S[member], is_fusable=is_fusable, **changes)


def profiles_of(*profiles):
    return Profiles(profiles=profiles)


def measured_together(factor, **changes):
    """Return the profiles on a T4, where the voters took this multiple of the sum of their times."""
    voters = [network(member, **changes) for member in ENSEMBLE]
    together = scaled_profile(replica_profile(ENSEMBLE, "T4", profiles_of(*voters)), factor)
    fused = fused_timing_of(voters, together.timings, "a T4")
    return profiles_of(*(with_fused_timing(profile, fused) for profile in voters), network("large"))


def group_s(profiles, members=ENSEMBLE):
    return service_s(replica_profile(members, "T4", profiles), SIZE)


ALONE = profiles_of(*map(network, ITEM_S))


def test_an_unmeasured_group_takes_the_sum_of_its_times_and_one_context():
    assert group_s(ALONE) == pytest.approx(SUM_S)
    assert replica_gib(replica_profile(ENSEMBLE, "T4", ALONE), PRICES.offers[0]) == 3 + CONTEXT_GIB


def test_a_timing_holds_only_for_its_group_and_its_versions_of_the_models():
    profiles = measured_together(0.5)
    first, second, *others = profiles.profiles

    assert group_s(profiles) == pytest.approx(SUM_S / 2)
    assert group_s(profiles, ENSEMBLE[:2]) == pytest.approx(SUM_S * 2 / 3)
    assert Profiles.model_validate_json(profiles.model_dump_json()) == profiles
    for changes in ({"code": "retrained"}, {"fused": ()}):
        assert group_s(profiles_of(first, second.model_copy(update=changes), *others)) == pytest.approx(SUM_S)


def test_models_without_a_common_step_are_fused_only_on_gpus():
    profiles = profiles_of(*ALONE.profiles, *(network(member, "CPU-node") for member in ITEM_S))
    apart, fused = sharing_choices(CASCADE, profiles, ())
    placeable = with_group_profiles(profiles, fused)

    assert (apart, fused) == ({}, {ENSEMBLE[0]: ENSEMBLE})
    assert [profile.accelerator for profile in placeable.profiles if profile.member == ENSEMBLE[0]] == ["T4"]


def test_voters_with_a_common_step_may_still_share_without_the_others():
    steps = {"middle": {"decode": 1e-4}, "other": {"decode": 1e-4}}
    profiles = profiles_of(*(network(member, step_s=steps.get(member)) for member in ITEM_S))

    choices = [list(groups.values()) for groups in sharing_choices(CASCADE, profiles, ())]

    assert choices == [[], [("middle", "other")], [ENSEMBLE]]


def test_a_placement_may_require_fusion_only_on_a_gpu():
    prices = Prices(offers=(*PRICES.offers, factories.offer("cpu-node", "CPU-node", accelerators_per_node=0)))
    profiles = profiles_of(*ALONE.profiles, *(network(member, "CPU-node") for member in ITEM_S))

    def pins_on(machine):
        entries = {member: {"machine": machine, "shared": True} for member in ENSEMBLE}
        return parse_placement(TypeAdapter(dict[str, Places]).validate_python(entries), prices, profiles, "placement")

    assert list(sharing_choices(CASCADE, profiles, pins_on("T4"))) == [{ENSEMBLE[0]: ENSEMBLE}]
    with pytest.raises(InvalidInput, match="run in torch on a GPU"):
        pins_on("CPU")


@pytest.mark.parametrize(("factor", "alone_factor"), [(0.5, 1.0), (2.0, 2.0)])
def test_a_service_credits_a_speedup_to_the_group_and_a_slowdown_to_every_model(factor, alone_factor):
    estimates = profiles_of(*(network(member, origin="estimated", error_factor=2.0) for member in ITEM_S))
    facts = {"model_version": "", "batch_range": (1, SIZE), "tail_factor": 1.5, "calls": 900, "error": 0.01}
    times = {"batch_sizes": (1, SIZE), "seconds": (factor * 0.003, factor * SUM_S / 3), "date": factories.DAY}
    timings = [ObservedTiming(member=name, accelerator="T4", group=ENSEMBLE, **facts, **times) for name in ENSEMBLE]

    corrected = corrected_profiles(estimates, timings)

    assert group_s(corrected) == pytest.approx(factor * SUM_S)
    assert group_s(corrected, ENSEMBLE[1:2]) == pytest.approx(alone_factor * SUM_S / 3)
    assert replica_profile(ENSEMBLE, "T4", corrected).latency_margin < 2


@pytest.mark.slow
def test_a_fast_fused_service_does_not_make_its_voters_look_fast_alone():
    plan = plan_of(profiles=ALONE, pins=tuple(Pin(name, frozenset(["t4-node"]), shared=True) for name in ENSEMBLE))
    placement = plan.placements[0].model_copy(update={"share": 1.0, "batch_size": SIZE})
    plan = plan.model_copy(update={"placements": (placement, *plan.placements[1:])})

    totals = Totals(2)
    for name in ENSEMBLE:
        totals.calls[0, name, "t4-node"].times.add(SIZE, SUM_S / 6, calls=1000)
    estimates = Estimates(ALONE, {name: served_version(plan, name) for name in ITEM_S})
    corrected = corrected_profiles(ALONE, updated_timings((), [ServedTraffic(plan, totals, 0.0)], estimates))

    assert group_s(corrected) == pytest.approx(SUM_S / 2, rel=0.02)
    assert group_s(corrected, ENSEMBLE[:1]) == pytest.approx(SUM_S / 3)


@pytest.mark.slow
def test_the_planner_follows_the_timing_of_the_group():
    faster, slower = (plan_of(profiles=measured_together(factor), rate_per_s=1000.0) for factor in (0.5, 2.0))

    assert faster.placements[0].members == ENSEMBLE
    assert not any(placement.shared for placement in slower.placements)
    assert faster.cost.usd_per_hour_allocation < slower.cost.usd_per_hour_allocation


@pytest.mark.slow
def test_voters_that_need_different_gpus_stay_apart():
    prices = Prices(offers=(*PRICES.offers, factories.offer("l4-node", "L4")))
    slowdowns = {("middle", "T4"): 30, ("other", "L4"): 30}
    profiles = (network(m, gpu, slowdowns.get((m, gpu), 1)) for m in ITEM_S for gpu in ("T4", "L4"))

    plan = plan_of(profiles=profiles_of(*profiles), prices=prices)

    assert {"middle@l4-node", "other@t4-node"} <= {placement.deployment for placement in plan.placements}


@pytest.mark.slow
def test_a_fused_plan_compiles_as_measured_and_bills_only_its_models():
    profiles = measured_together(0.5, engine="compile")
    plan = plan_of(profiles=profiles, rate_per_s=1000.0)

    run = run_routers(plan, profiles, TABLE.split("certification"), np.arange(0, 1, 0.001))

    assert {placement.compiled for placement in plan.placements} == {ENSEMBLE, ()}
    assert [row.member for row in summarise(plan, run.records).calls] == [*ENSEMBLE, "large"]
    assert Plan.model_validate_json(plan.model_dump_json()) == plan
    assert plan.placements[0].cost_shares([0.2, 0.2, 0.4]) == dict(zip(ENSEMBLE, [0.25, 0.25, 0.5], strict=True))

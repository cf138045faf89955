"""A fleet grows on little evidence, and shrinks only on enough. The hours are constructed."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from coe import machines
from coe.cost.money import idle_usd_per_hour
from coe.ledger.report.pricing.baseline import compare
from coe.ledger.report.summarise import gather
from coe.ledger.report.sums.totals import Totals
from coe.placement.automatic_target import automatic_targets
from coe.placement.baseline import cheapest_single_model
from coe.placement.corrections import batch_curves, corrected_profiles, seconds_at
from coe.placement.evidence import ServedTraffic, served_version
from coe.placement.plan_changes import is_needless, missing_evidence
from coe.placement.reach_evidence import current_reaches, has_seen_whole_cycle, largest_burst_per_s, updated_reaches
from coe.placement.request import SPLIT
from coe.placement.schedule import peak_plan, schedule
from coe.placement.served_baseline import BaselineInputs, baseline_inputs, solve_baseline
from coe.placement.stored_timings import Estimates, current_timings
from coe.placement.timing_evidence import updated_timings
from coe.placement.trials import promising_type, untried_type, with_trial
from coe.router.scaling import Sizing
from coe.types import BatchTiming, Cascade, Prices, Profiles, Scaling, Tier
from coe.types.batch_times import TimedBatch
from coe.types.loads import LoadCurve
from coe.types.observations import Observations
from coe.types.records import BatchRun, NodeSpan
from coe.types.shift import ShiftStatus
from coe.types.sizes import ItemSizes, SizeCurve, WorkBySize
from coe.types.sums import HOUR_S, RouterFacts
from tests.support import factories
from tests.support.planning.small_projects import TABLE, SmallProject, scaled_profiles

pytestmark = pytest.mark.slow

SAMPLE = TABLE.split(SPLIT)
LOAD_PER_S = 1000
FULL = 32
FULL_S = 0.128
LAUNCH_S = 0.032
"""The estimated time of the large model for up to 8 items, which the host's launches limit."""


def profile(member, device, seconds):
    timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=1.5 * s) for n, s in seconds.items())
    changes = {"timings": timings, "origin": "estimated", "error_factor": 1.5}
    return factories.profile(member, device, 1.0, memory_gib=0.2).model_copy(update=changes)


@pytest.fixture(scope="module")
def planned():
    """A plan whose large model has whole T4s and full batches, and its estimates."""
    prices = machines(["aws/g4dn.xlarge", "aws/c7i.xlarge"])
    small = profile("small", prices.offer("c7i.xlarge").accelerator, {1: 0.0002, 64: 0.001})
    profiles = Profiles(profiles=(small, profile("large", "T4", {1: LAUNCH_S, 8: LAUNCH_S, FULL: FULL_S})))

    cascade = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.7), Tier(members=("large",))))
    plan = schedule(
        SmallProject(cascade, profiles, prices, factories.workload(rate_per_s=LOAD_PER_S, latency_s=3)).request
    )

    first, last = plan.placements
    plan = plan.model_copy(update={"placements": (first, last.model_copy(update={"share": 1.0, "batch_size": FULL}))})
    plan = plan.model_copy(update={"batch_curves": batch_curves(plan, profiles)})
    return plan, Estimates(profiles, {name: served_version(plan, name) for name in cascade.members})


def in_turn(hours):
    return [replace(hour, end_s=number * HOUR_S + hour.duration_s) for number, hour in enumerate(hours)]


# --- Timings ---


def timed_hour(plan, items, busy_s, **fields):
    totals = Totals(2)
    totals.calls[1, "large", "g4dn.xlarge"].times.add(items, busy_s, calls=1000)
    return ServedTraffic(plan, totals, 0.0, **fields)


def large_profile(estimates, timings):
    return corrected_profiles(estimates.profiles, timings).find("large", "T4")


def full_batch_s(estimates, timings):
    return float(seconds_at(large_profile(estimates, timings), FULL))


@pytest.mark.parametrize(
    ("launches", "timed_at_start", "expected"),
    [
        pytest.param(0.5, None, 1.0, id="fast single items prove nothing"),
        pytest.param(2.0, None, 2.0, id="slow ones count until full batches are known"),
        pytest.param(2.0, 1.0, 1.0, id="a slow host is no slow GPU"),
        pytest.param(1.0, 0.5, 0.5, id="fast kernels"),
        pytest.param(0.5, 2.0, 2.0, id="slow kernels behind a fast host"),
    ],
)
def test_quiet_minutes_with_batches_of_one(planned, launches, timed_at_start, expected):
    plan, estimates = planned
    timed = ((plan.placements[-1].deployment, TimedBatch(FULL, timed_at_start * FULL_S)),) if timed_at_start else ()
    quiet = timed_hour(plan, 1, launches * LAUNCH_S, duration_s=120, facts=RouterFacts(full_batches=timed))

    timings = updated_timings((), [quiet], estimates)

    assert seconds_at(large_profile(estimates, timings), [1, FULL]) == pytest.approx(
        [launches * LAUNCH_S, expected * FULL_S]
    )
    assert (large_profile(estimates, timings).error_factor == 1.5) == (launches < 1 and not timed)
    assert updated_timings(timings, [quiet], estimates) == timings


@pytest.mark.parametrize(
    ("pattern", "is_slow"),
    [
        pytest.param("m" + "." * 6, False, id="a slow minute passes"),
        pytest.param("." * 30 + "m", True, id="a slowdown counts while it goes on"),
        pytest.param("." * 100 + "SS" + "." * 40, True, id="two slow hours count for two days"),
        pytest.param("." * 100 + "SS" + "." * 49, False, id="but no longer"),
        pytest.param("." * 100 + "S" + "." * 3, False, id="one slow hour is an incident"),
        pytest.param("." * 200 + ("S" + "." * 23) * 2, True, id="unless it recurs on the next day"),
        pytest.param("." * 10 + "S" + "." * 13, True, id="or it may be the peak of the only day"),
        pytest.param("." * 100 + "S" + "-" * 25, False, id="a model returns to the device that it left in an incident"),
        pytest.param("." * 100 + "SSS" + "-" * 100, True, id="but not to one that stayed slow"),
        pytest.param(("SS" + "." * 22) * 5 + "." * 48, True, id="a slow daily peak outlasts the weekend"),
    ],
)
def test_a_slowdown_counts_by_how_long_it_lasted(planned, pattern, is_slow):
    plan, estimates = planned
    slow = timed_hour(plan, FULL, 2.5 * FULL_S)
    kinds = {".": timed_hour(plan, FULL, FULL_S), "S": slow, "m": replace(slow, duration_s=60)}
    kinds["-"] = ServedTraffic(plan, Totals(2), 0.0)

    hours = in_turn([kinds[letter] for letter in pattern])

    for known in ((), updated_timings((), [slow], estimates)):
        timings = updated_timings(known, hours, estimates)
        assert full_batch_s(estimates, timings) == pytest.approx(FULL_S * (2.5 if is_slow else 1))


def test_a_night_of_single_items_does_not_overrule_the_days_full_batches(planned):
    plan, estimates = planned
    hours = in_turn([timed_hour(plan, FULL, 0.5 * FULL_S)] * 4 + [timed_hour(plan, 1, 2 * LAUNCH_S)] * 8)

    assert full_batch_s(estimates, updated_timings((), hours, estimates)) == pytest.approx(0.5 * FULL_S)


@pytest.mark.parametrize(
    ("measured", "estimate", "changes", "expected"),
    [
        pytest.param(2, 1, {"versions": {"large": "edited"}}, 2, id="a comment"),
        pytest.param(2, 3, {"versions": {"large": "edited"}}, 6, id="a larger version"),
        pytest.param(2, 10, {"item_size": 1500}, 20, id="longer texts"),
        pytest.param(0.5, 0.5, {"item_size": 50}, 0.5, id="a speed-up does not count twice"),
        pytest.param(2, 0.6, {}, 2, id="a clone on a faster laptop"),
    ],
)
def test_a_timing_follows_its_estimate_to_other_work(planned, measured, estimate, changes, expected):
    plan, before = planned
    before = replace(before, item_size=100)
    hours = [timed_hour(plan.model_copy(update={"inputs": {"item size": "100"}}), FULL, measured * FULL_S)]
    after = replace(before, profiles=scaled_profiles(before.profiles, estimate), **changes)

    stored = current_timings(updated_timings((), hours, before), after)
    for timings in (stored, updated_timings(stored, hours, after), updated_timings((), hours, after)):
        assert full_batch_s(after, timings) == pytest.approx(expected * FULL_S, rel=0.01)
        assert large_profile(after, timings).origin == ("estimated" if changes else "measured")
        assert current_timings(timings, after) == timings


def test_timings_of_release_0_9_keep_their_form_and_are_migrated_for_planning(planned):
    _, estimates = planned
    timing = {"member": "large", "accelerator": "T4", "model_version": estimates.versions["large"]}
    timing |= {"batch_sizes": [1.0], "seconds": [0.016], "batch_range": [1, 1], "tail_factor": 1.1}
    timing |= {"calls": 500, "error": 0.004, "date": "2026-12-01"}
    content = {"kind": "observations", "version": 1, "timings": [timing], "reaches": []}

    stored = Observations.model_validate(content)
    (migrated,) = current_timings(stored.timings, estimates)

    assert stored.model_dump(mode="json") == content, "ledgers name their plans by a fingerprint of this"
    assert (migrated.seconds[0], migrated.ratios[0], migrated.ratios[-1]) == (0.016, 0.5, 1.0)


# --- Escalations ---


def routed_hour(plan, share, load=1.0, easy_tests=0, **fields):
    clients = round(load * LOAD_PER_S * HOUR_S)
    totals = Totals(2)
    totals.answered = [clients - round(share * clients) + easy_tests, round(share * clients)]
    totals.add_call(BatchRun(0, "small", "c7i.xlarge", 1.0, clients + easy_tests, 0.0, 1.0))
    totals.test_requests = totals.test_reach[0] = easy_tests
    return ServedTraffic(plan, totals, 0.0, **fields)


@pytest.mark.parametrize(
    ("hours", "options", "awaited"),
    [
        (23, {}, "a whole daily cycle (23 of 24"),
        (24, {}, ""),
        (48, {"load": 0.3}, "an hour near the peak load"),
        (7 * 24, {"load": 0.3}, ""),
        (24, {"facts": RouterFacts(shift=ShiftStatus(since_s=1.0))}, "the end of the shift alert"),
    ],
)
def test_a_share_falls_only_on_enough_evidence(planned, hours, options, awaited):
    reaches, waiting = updated_reaches((), in_turn([routed_hour(planned[0], 0.07, **options)] * hours), SAMPLE)

    assert [observed.reach[1] for observed in reaches] == ([] if awaited else [0.07])
    assert awaited in waiting if awaited else not waiting


def test_the_peak_outlasts_an_update_and_a_weekend(planned):
    plan, _ = planned
    updated = plan.model_copy(update={"name": "updated"})
    hours = in_turn([routed_hour(plan, 0.8)] + [routed_hour(updated, 0.07, load=0.9)] * 60)

    assert updated_reaches((), hours, SAMPLE).reaches[-1].reach == (1, 0.8)


def test_marked_queries_do_not_dilute_a_share(planned):
    hour = routed_hour(planned[0], 0.8, load=0.1, easy_tests=5_000_000)

    assert updated_reaches((), [hour], SAMPLE).reaches[-1].reach == (1, 0.8)
    assert hour.load_per_s == 0.1 * LOAD_PER_S


def test_a_share_keeps_its_ratio_for_a_new_version_but_ends_with_its_data(planned):
    plan, _ = planned
    (observed,) = updated_reaches((), [routed_hour(plan, 0.9)], SAMPLE).reaches
    of_former_version = observed.model_copy(update={"rows": "rows", "expected": (1, 0.6)})

    (carried,) = current_reaches([of_former_version], SAMPLE, "rows")

    assert carried.reach[1] == pytest.approx(1.5 * plan.stats.reach[1], abs=0.002)
    assert current_reaches([carried], SAMPLE, "rows") == (carried,)
    assert current_reaches([carried], SAMPLE, "other rows") == ()


# --- The baseline ---


def test_stored_inputs_give_the_baseline_of_the_whole_request(planned):
    plan, estimates = planned
    by_size = WorkBySize(network=SizeCurve(sizes=(10, 500), work=(1, 50)))
    profiles = Profiles(profiles=tuple(p.model_copy(update={"by_size": by_size}) for p in estimates.profiles.profiles))
    sample = replace(SAMPLE, sizes=ItemSizes(np.random.default_rng(0).integers(10, 500, len(SAMPLE))))

    project = SmallProject(plan.cascade, profiles, machines(["aws/g4dn.xlarge", "aws/c7i.xlarge"]), plan.workload)
    request = replace(project.request, sample=sample, is_price_only=False)
    plan = peak_plan(request)
    inputs = BaselineInputs.model_validate_json(baseline_inputs(plan, request).model_dump_json())
    idle = gather(plan, [NodeSpan("g4dn.xlarge", 1, 0.5, 0.0, 60.0)]).usage()

    solved = solve_baseline(inputs, plan, idle, 600).baseline

    assert solved.cost == cheapest_single_model(request.at_load(600), [inputs.member]).cost
    assert solved.nodes < plan.baseline.nodes


@pytest.mark.parametrize(
    "scaling", [Scaling(), pytest.param(Scaling(min_replicas=3), marks=pytest.mark.long)], ids=["autoscaled", "floor"]
)
def test_a_report_plans_an_autoscaled_baseline_like_a_check(planned, scaling):
    request = replace(request_of(planned), load=LoadCurve.daily(300, LOAD_PER_S), scaling=scaling, is_price_only=False)

    plan, reported, checked = reported_and_checked(planned, request)

    assert reported.month.single_rent == checked.month.single_rent != plan.month.single_rent
    assert reported.month.single_autoscaled == checked.month.single_autoscaled


def test_a_report_plans_a_baseline_on_paid_capacity_like_a_check(planned):
    request = replace(request_of(planned), is_price_only=False)
    gpus, cpus = (request.prices.offer(name) for name in ("g4dn.xlarge", "c7i.xlarge"))
    prices = Prices(offers=(gpus, cpus.model_copy(update={"paid": True, "quota": 3, "market": "reserved"})))

    plan, reported, checked = reported_and_checked(planned, replace(request, prices=prices))

    usd_per_hour = checked.baseline.cost.usd_per_hour_allocation - idle_usd_per_hour(plan)
    assert idle_usd_per_hour(plan) > 0, "no ledger has the paid nodes that the plan leaves unused"
    assert reported.baseline.cost.usd_per_hour_allocation == pytest.approx(usd_per_hour)


def request_of(planned):
    plan, estimates = planned
    prices = machines(["aws/g4dn.xlarge", "aws/c7i.xlarge"])
    return SmallProject(plan.cascade, estimates.profiles, prices, plan.workload).request


def reported_and_checked(planned, request):
    """Serve a plan whose large model is twice as fast. Return it, its form in a report, and the next check's plan."""
    plan = schedule(request)
    plan = plan.model_copy(update={"batch_curves": batch_curves(plan, request.profiles, request.prices)})
    inputs = BaselineInputs.model_validate_json(baseline_inputs(plan, request).model_dump_json())

    curve = next(curve for curve in plan.batch_curves if curve.is_baseline)
    hour = timed_hour(plan, curve.batch_sizes[-1], curve.busy_s[-1] / 2)
    hour.totals.answered[0] = round(LOAD_PER_S * HOUR_S)
    unshared = NodeSpan("g4dn.xlarge", 1, plan.offer("g4dn.xlarge").usd_per_hour, 0.0, HOUR_S)
    usage = replace(gather(plan, [unshared]).usage(), totals=hour.totals)

    comparison = compare(plan, usage, 1.0, solver=partial(solve_baseline, inputs, plan))
    assert "fleet is estimated" not in comparison.month.basis

    profiles = corrected_profiles(request.profiles, updated_timings((), [hour], planned[1]))
    return plan, comparison.plan, schedule(replace(request, profiles=profiles))


# --- Headroom ---


@pytest.mark.parametrize(
    ("changes", "burst", "expected"),
    [
        pytest.param({"error": 0.0}, 0.9, {"large": 0.82}, id="only the measured model"),
        pytest.param({"error": 0.1}, 0.9, {"large": 0.75}, id="its error"),
        pytest.param({"error": 0.0}, 1.18, {"large": 0.68}, id="a burst"),
        pytest.param({}, 1.5, {}, id="a burst that needs all the headroom"),
        pytest.param({"batch_range": (1, 1)}, 0.9, {}, id="single items"),
        pytest.param({"is_inherited": True}, 0.9, {}, id="a new version"),
    ],
)
def test_a_models_target_follows_its_evidence(planned, changes, burst, expected):
    plan, estimates = planned
    hours = [timed_hour(plan, FULL, FULL_S, burst_per_s=burst * LOAD_PER_S)]
    timings = tuple(timing.model_copy(update=changes) for timing in updated_timings((), hours, estimates))
    observations = Observations(
        timings=timings, observed_rows="rows", burst_per_s=largest_burst_per_s(hours, LOAD_PER_S)
    )

    assert automatic_targets(request_of(planned), observations) == expected


@pytest.mark.slow
def test_an_autoscaled_fleet_and_its_baseline_follow_the_same_evidence(planned):
    plan, estimates = planned
    timings = updated_timings((), [timed_hour(plan, FULL, FULL_S)], estimates)
    request = replace(request_of(planned), load=LoadCurve.daily(LOAD_PER_S / 2, LOAD_PER_S), scaling=Scaling())
    request = replace(request, is_price_only=False, has_reasons=False)

    targets = automatic_targets(request, Observations(timings=timings, observed_rows="rows"))
    default = schedule(request)
    measured = schedule(replace(request, member_targets=targets))

    by_model = {p.member: Sizing.of(measured, p, Scaling()).utilization for p in measured.placements}
    assert by_model == {"small": 0.6, "large": targets["large"]}
    assert measured.month.autoscaled.usd < default.month.autoscaled.usd
    assert measured.month.single_autoscaled.usd < default.month.single_autoscaled.usd
    assert measured.month.autoscaled.above_capacity == 0


def test_a_burst_in_a_quiet_hour_strains_only_an_autoscaled_fleet(planned):
    quiet = [timed_hour(schedule(request_of(planned)), FULL, FULL_S, burst_per_s=0.9 * LOAD_PER_S)]

    assert largest_burst_per_s(quiet, LOAD_PER_S) == 0
    assert largest_burst_per_s(quiet, LOAD_PER_S, Scaling()) > 1.5 * LOAD_PER_S


def test_a_plan_holds_each_model_to_its_own_target(planned):
    def utilization_of_large(targets):
        return schedule(replace(request_of(planned), member_targets=targets)).placements[-1].utilisation

    assert utilization_of_large({"small": 0.82}) <= 0.6 < utilization_of_large({"large": 0.82}) <= 0.82


@pytest.mark.parametrize(("burst_per_s", "is_seen"), [(0.0, True), (None, False)], ids=["recorded", "release 0.9.0"])
def test_a_day_without_recorded_bursts_is_no_evidence_for_less_headroom(planned, burst_per_s, is_seen):
    hours = in_turn([routed_hour(planned[0], 0.3, burst_per_s=burst_per_s)] * 24)

    assert has_seen_whole_cycle(hours, SAMPLE) == is_seen


# --- Trials ---


def test_a_move_to_an_unmeasured_type_is_quoted(planned):
    plan, estimates = planned
    elsewhere = plan.model_copy(update={"placements": plan.placements[:1]})
    measured = Observations(timings=updated_timings((), [timed_hour(plan, FULL, FULL_S)], estimates))

    assert untried_type(plan, elsewhere, estimates.profiles) == "g4dn.xlarge"
    assert untried_type(plan, plan, estimates.profiles) is None
    assert untried_type(plan.model_copy(update={"observations": measured}), elsewhere, estimates.profiles) is None


@pytest.mark.parametrize(("item_s", "quoted"), [(0.056, "c7i.2xlarge"), (0.2, None)])
def test_a_cpu_type_that_could_replace_the_gpus_is_quoted(planned, item_s, quoted):
    plan, estimates = planned
    prices = machines(["aws/g4dn.xlarge", "aws/c7i.xlarge", "aws/c7i.2xlarge"])
    on_cpus = profile("large", prices.offer("c7i.2xlarge").accelerator, {1: item_s})
    profiles = Profiles(profiles=(*estimates.profiles.profiles, on_cpus))

    found = promising_type(plan, replace(request_of(planned), prices=prices, profiles=profiles), profiles)

    assert (found and found.node_type) == quoted


def test_a_type_is_quoted_if_only_another_cascade_would_use_it(planned):
    plan, estimates = planned
    prices = machines(["aws/g4dn.xlarge", "aws/c7i.xlarge", "aws/g6.xlarge"])
    large = estimates.profiles.find("large", "T4")
    profiles = Profiles(profiles=(large, profile("small", "L4", {1: 0.001, 64: 0.002})))

    request = replace(request_of(planned), prices=prices, profiles=profiles)
    alone = schedule(request.for_single_models("large"))

    assert promising_type(alone, request.for_cascades(alone.cascade), profiles) is None
    assert promising_type(alone, request.for_cascades(plan.cascade, alone.cascade), profiles).node_type == "g6.xlarge"


def test_slow_single_items_do_not_overwrite_the_full_batches_of_a_trial(planned):
    plan, estimates = planned
    tried = with_trial((), [profile("large", "T4", {1: 2 * LAUNCH_S, FULL: FULL_S})], estimates)

    for launches, expected in ((2.0, 1.0), (3.0, 1.5)):
        timings = updated_timings(tried, [timed_hour(plan, 1, launches * LAUNCH_S)], estimates)
        assert full_batch_s(estimates, timings) == pytest.approx(expected * FULL_S, rel=0.01)


def test_small_batches_keep_the_slowdown_that_nearly_full_ones_have_shown(planned):
    plan, estimates = planned
    known = updated_timings((), [timed_hour(plan, 24, 1.5 * 24 / FULL * FULL_S)], estimates)

    timings = updated_timings(known, [timed_hour(plan, 1, LAUNCH_S)], estimates)

    assert full_batch_s(estimates, timings) == pytest.approx(1.5 * FULL_S, rel=0.01)


def test_the_ambiguous_times_of_a_shared_vcpu_keep_what_is_known(planned):
    plan, estimates = planned
    small = plan.placements[0].model_copy(update={"share": 0.25, "batch_size": 64})
    plan = plan.model_copy(update={"placements": (small, plan.placements[1])})
    estimate = profile("small", plan.device(small).accelerator, {1: 0.01, 64: 0.1})
    estimates = replace(estimates, profiles=Profiles(profiles=(estimate,)))

    def ratios_after(known, factor):
        """Single items have busy neighbors, and the full batches at the start have none."""
        totals = Totals(2)
        totals.calls[0, "small", small.node_type].times.add(1, factor * 0.01 / small.share, calls=1000)
        facts = RouterFacts(full_batches=((small.deployment, TimedBatch(64, factor * 0.1)),))
        return np.array(updated_timings(known, [ServedTraffic(plan, totals, 0.0, facts=facts)], estimates)[0].ratios)

    tried = with_trial((), scaled_profiles(estimates.profiles, 0.5).profiles, estimates)
    assert ratios_after(tried, 0.5) == pytest.approx(0.5, rel=0.01)
    assert ratios_after((), 1.6) == pytest.approx(1.6, rel=0.01)


def test_a_model_can_return_to_a_device_that_it_left_after_two_slow_hours(planned):
    plan, estimates = planned
    usual = [timed_hour(plan, FULL, FULL_S)]
    served = usual * 96 + [timed_hour(plan, FULL, 2 * FULL_S)] * 2 + usual

    for hours_away, expected in ((30, 2.0), (50, 1.0)):
        hours = in_turn(served + [ServedTraffic(plan, Totals(2), 0.0)] * hours_away)
        assert full_batch_s(estimates, updated_timings((), hours, estimates)) == pytest.approx(expected * FULL_S)


# --- Unattended changes ---


def test_a_saving_waits_for_a_daily_cycle_and_a_move_for_timings(planned):
    plan, estimates = planned
    larger = schedule(request_of(planned).at_load(2 * LOAD_PER_S))
    elsewhere = larger.model_copy(update={"placements": larger.placements[:1]})
    after_a_day = plan.model_copy(update={"observations": Observations(observed_rows="rows")})
    awaited = partial(missing_evidence, estimates=estimates.profiles)

    assert awaited(larger, plan) == ""
    assert "daily cycle" in awaited(plan, larger)
    assert awaited(after_a_day, larger) == ""
    assert awaited(after_a_day, elsewhere) == "timings on g4dn.xlarge"
    assert awaited(larger, elsewhere) == "timings on g4dn.xlarge"


def test_a_measured_timing_keeps_a_margin_for_the_slowdown_that_a_check_ignores(planned):
    plan, estimates = planned
    timings = updated_timings((), [timed_hour(plan, FULL, FULL_S)], estimates)
    assert updated_timings(timings, [timed_hour(plan, FULL, 1.09 * FULL_S)], estimates) == timings

    measured = large_profile(estimates, timings)
    assert (measured.error_factor, measured.latency_margin) == (None, pytest.approx(1.1))

    (in_a_report,) = corrected_profiles(Profiles(profiles=(measured,)), timings).profiles
    assert in_a_report.latency_margin == measured.latency_margin


def test_a_fleet_is_rearranged_only_if_its_plan_no_longer_suffices(planned):
    request = request_of(planned)
    running = schedule(request)
    slower = replace(request, profiles=scaled_profiles(request.profiles, 2))

    assert is_needless(planned[0], running, request)
    assert not is_needless(planned[0], running, slower)
    assert not is_needless(schedule(slower), running, request)
    assert not is_needless(planned[0], running, request.for_single_models("large"))

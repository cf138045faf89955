"""The autoscaling settings, and the replica counts that follow from a load."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from coe.cost.peaks import peak_load
from coe.project.file import ProjectFile
from coe.router.demand import DemandMeter, FullBatchTime
from coe.router.scaling import Bounds, ReplicaPolicy, Sizing, node_bounds, replica_bounds, replicas_for_load
from coe.serving.cluster.node_groups import node_groups
from coe.types import Scaling
from tests.support.fleet_case import aws_plan, shared_router_plan, snapshot


def with_large(plan, **changes):
    """Return the plan with a changed last placement, and that placement."""
    large = plan.placements[-1].model_copy(update=changes)
    return plan.model_copy(update={"placements": (*plan.placements[:-1], large)}), large


def project(scaling):
    return ProjectFile.model_validate({"models": {"large": "large.onnx"}, "service": {"scaling": scaling}})


def test_true_is_the_short_form_of_the_default_settings():
    assert project(True).service.scaling.model_dump() == Scaling().model_dump()
    assert project(False).service.scaling is None


def test_a_ceiling_above_the_plan_rents_no_nodes_without_rent_beyond_plan():
    plan = aws_plan()
    scaling = Scaling(max_replicas=100, rent_beyond_plan=False)

    assert replica_bounds(plan, plan.placements[-1], scaling).maximum == 100
    assert node_groups(plan, scaling=scaling) == node_groups(plan, scaling=Scaling())


@pytest.mark.parametrize(
    ("scaling", "message"),
    [
        ({"min_replicas": {"lrage": 0}}, "service.scaling.min_replicas.lrage: .* did you mean 'large'"),
        ({"min_replicas": -1}, "whole number of at least 0"),
        ({"min_replicas": 1.5}, "whole number of at least 0"),
        ({"max_replicas": {"large": 0}}, "whole number of at least 1"),
        ({"min_replicas": {"large": 3}, "max_replicas": 2}, "got 2 < 3 for large"),
    ],
)
def test_invalid_limits_are_rejected_with_one_error(scaling, message):
    with pytest.raises(ValidationError, match=message) as raised:
        project(scaling)
    assert raised.value.error_count() == 1


def test_a_variant_inherits_the_limits_of_its_model():
    scaling = Scaling(min_replicas={"large": 0, "large.int8": 2})
    assert [scaling.min_replicas_of(name) for name in ("large.float16", "large.int8", "larger")] == [0, 2, 1]


@pytest.mark.parametrize(
    ("scaling", "expected"),
    [
        (None, (139, 139)),
        (Scaling(), (1, 139)),
        (Scaling(min_replicas={"large": 0}), (0, 139)),
        (Scaling(min_replicas=150), (150, 150)),
        (Scaling(max_replicas={"large": 200}), (1, 200)),
    ],
)
def test_the_planned_replicas_are_the_default_ceiling(scaling, expected):
    plan, large = with_large(aws_plan(), replicas=139)
    assert replica_bounds(plan, large, scaling) == expected


def test_replicas_follow_from_full_batches_and_the_target_utilization():
    """A quarter of the queries reach a model that serves 32 in 64 ms: 500/s, or 300/s at 60%."""
    plan, large = with_large(aws_plan(), replicas=9, traffic=1.0, batch_size=32, full_batch_s=0.064)
    loads = np.array([0.0, 1200.0, 1201.0, 6000.0, 1e6])

    assert replicas_for_load(plan, large, loads, Scaling()).tolist() == [1, 1, 2, 5, 9]
    assert replicas_for_load(plan, large, loads, Scaling(min_replicas=0)).tolist() == [0, 1, 2, 5, 9]
    assert replicas_for_load(plan, large, 6000.0, Scaling(target_utilization=0.75)) == 4


def test_a_plan_that_survives_node_loss_keeps_a_spare_node():
    plan, large = with_large(aws_plan(), replicas=9, share=0.5)
    plan = plan.model_copy(update={"workload": plan.workload.model_copy(update={"survive_node_loss": True})})
    assert replica_bounds(plan, large, Scaling()) == (3, 9)


def test_nodes_range_from_those_of_the_minimum_to_the_plan():
    plan = aws_plan()
    assert node_bounds(plan, None)["g5.xlarge"] == (2, 2)
    assert node_bounds(plan, Scaling())["g5.xlarge"] == (1, 2)
    assert node_bounds(plan, Scaling(min_replicas=0)) == {
        "m7i.xlarge": (1, 1),
        "g4dn.xlarge": (0, 1),
        "g5.xlarge": (0, 2),
    }


def test_the_node_of_a_router_stays_without_models():
    plan = shared_router_plan(snapshot("g4dn.xlarge"))
    assert node_bounds(plan, Scaling(min_replicas=0)) == {"g4dn.xlarge": (1, 1)}


@given(loads=st.lists(st.floats(0, 1e4), max_size=80), minutes=st.integers(1, 40))
def test_peak_load_is_the_maximum_of_the_trailing_window(loads, minutes):
    expected = [max(loads[max(0, end + 1 - minutes) : end + 1]) for end in range(len(loads))]
    assert peak_load(np.array(loads), 60.0, Scaling(peak_window_s=60.0 * minutes)).tolist() == expected


def test_a_changed_downscale_delay_sets_the_peak_window():
    assert Scaling().effective_peak_window_s == 1800
    assert Scaling(downscale_delay_s=10).effective_peak_window_s == 10
    assert Scaling(downscale_delay_s=10, peak_window_s=5).effective_peak_window_s == 5


@pytest.mark.parametrize(("settings", "window_s"), [({}, 1800), ({"downscale_delay_s": 600}, 600)])
def test_an_explicit_delay_differs_from_the_default_also_after_it_was_stored(settings, window_s):
    scaling = Scaling(**settings)
    stored = Scaling.model_validate(scaling.model_dump(exclude_none=True))

    assert scaling.effective_peak_window_s == stored.effective_peak_window_s == window_s
    assert stored.fingerprint() == scaling.fingerprint()


# --- The policy over time ---


def decisions(readings, current):
    """Return the decision after each (time, work) reading, with a 30 s upscale delay and a 100 s peak window."""
    policy = ReplicaPolicy(Sizing(utilization=0.5), upscale_delay_s=30.0, peak_window_s=100.0)
    counts = []
    for now_s, work in readings:
        current = policy.decide(now_s, current, work, Bounds(0, 50))
        counts.append(current)
    return counts


def test_a_rise_shorter_than_the_upscale_delay_adds_no_replica():
    assert decisions([(0, 4.0), (29, 4.0), (30, 1.0), (31, 4.0), (60, 4.0), (61, 5.0)], 2) == [2, 2, 2, 2, 2, 10]


def test_replicas_fall_to_the_highest_need_of_the_peak_window_in_one_decision():
    assert decisions([(0, 4.5), (50, 1.5), (99, 0.5), (100, 0.5), (150, 0.0), (200, 0.0)], 9) == [9, 9, 9, 3, 1, 0]


def test_a_model_at_zero_starts_without_delay():
    assert decisions([(0, 0.0), (1, 1e-5)], 0) == [0, 1]


def test_replicas_from_before_a_rollout_stay_for_one_window():
    assert decisions([(0, None), (1, 0.1), (99, 0.1), (101, 0.1)], 7) == [7, 7, 7, 1]


# --- Measured work ---


def estimate_s(seconds_of, sizes, noise=0.0):
    """Return the estimated time of a batch of 32, which is planned at 40 ms: 8 ms plus 1 ms per item."""
    _, placement = with_large(aws_plan(), batch_size=32, full_batch_s=0.04, expected_batch=8.0, expected_busy_s=0.002)
    times = FullBatchTime(placement, memory_s=100.0)
    rng = np.random.default_rng(0)
    for items in sizes * 64:
        times.add_call(0.0, items, seconds_of(items) * (1 + noise * rng.normal()))
    return times.estimate_s(0.0)


def as_planned(items):
    return 0.008 + 0.001 * items


@pytest.mark.parametrize("sizes", [[], [1], [1, 2], [1, 2, 4], [32]])
def test_small_batches_do_not_make_a_model_look_slow(sizes):
    assert estimate_s(as_planned, sizes, noise=0.1) == pytest.approx(0.04, rel=0.05)


def test_a_gpu_that_takes_equally_long_for_all_small_batches_keeps_its_planned_time():
    assert estimate_s(lambda items: max(0.016, as_planned(items)), [1, 2, 4]) == pytest.approx(0.04)


@pytest.mark.parametrize("factor", [1 / 3, 3])
@pytest.mark.parametrize("sizes", [[1, 2, 4], [32]])
def test_a_wrong_estimate_is_corrected(factor, sizes):
    assert estimate_s(lambda items: factor * as_planned(items), sizes) == pytest.approx(0.04 * factor)


def test_a_slow_first_call_barely_counts_and_old_timings_expire():
    _, placement = with_large(aws_plan(), batch_size=32, full_batch_s=0.04)
    times = FullBatchTime(placement, memory_s=100.0)
    for busy_s in [20.0] + [0.08] * 29:
        times.add_call(0.0, 32, busy_s)

    assert times.estimate_s(100.0) == pytest.approx(0.088)
    assert times.estimate_s(101.0) == 0.04


@pytest.mark.parametrize("factor", [1 / 3, 3])
@pytest.mark.parametrize("sizes", [[1, 2, 4], [32] * 19 + [1]], ids=["small batches", "mostly full batches"])
def test_a_change_of_speed_shows_within_a_minute(factor, sizes):
    _, placement = with_large(aws_plan(), batch_size=32, full_batch_s=0.032)
    times = FullBatchTime(placement, memory_s=1800.0)
    for items in [1, 2, 4, 32] * 64:
        times.add_call(0.0, items, 0.001 * items)

    for second, items in enumerate(np.resize(sizes, 60).tolist()):
        times.add_call(second, items, factor * 0.001 * items)
    assert times.estimate_s(60.0) == pytest.approx(factor * 0.032)


def test_work_includes_rejected_queries():
    plan, large = with_large(aws_plan(), traffic=1.0, batch_size=32, full_batch_s=0.064)
    meter = DemandMeter(plan, Scaling())
    assert meter.take_work(0.0)[large.deployment] == 0

    # Half of the admitted queries reach the large model, where the plan expects a quarter.
    meter.on_arrival(64_000)
    meter.on_rejection(64_000)
    meter.on_votes_requested(large.member, 32_000)
    assert meter.take_work(0.0)[large.deployment] == pytest.approx(64_000 * 0.002, rel=0.01)

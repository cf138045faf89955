"""Reserved and owned nodes are on every invoice, and fill before anything is rented."""

import pytest
import yaml

import coe
from coe.cost.money import monthly
from coe.cost.paid_capacity import idle_nodes
from coe.errors import InvalidInput
from coe.placement.simulator.month import running_replicas
from coe.project.keys.placement_key import plan_as_yaml
from coe.router.fleet import Fleet, FleetPolicy, Reading
from coe.router.scaling import node_bounds, replica_bounds, whole_work_per_query_s, work_per_query_s
from coe.types import Plan, Scaling
from tests.support.planning.timed_starter import encoder_timings, write_project

pytestmark = pytest.mark.slow

L4 = "aws/g6.xlarge"
RESERVED_L4 = {L4: {"market": "reserved", "usd_per_hour": 0.5, "quota": 2}}
SERVER = {"market": "reserved", "usd_per_hour": 3.0, "quota": 2}


def open_project(folder, machines, load="200/s", **settings):
    write_project(
        folder,
        {"first": 0.3, "second": 0.3, "large": 0.05},
        timings={"first": {"core": {1: "0.1 ms", 64: "1 ms"}}, "large": encoder_timings(15, 18, 2000)},
        cascade=[{"ask": ["first"], "answer_if": "confidence >= 0.9"}, "large"],
        machines=machines,
        promise={"accuracy": "within 2% of large", "p99": "1 s", "load": load},
        **settings,
    )
    return coe.open(folder)


def test_a_reservation_that_carries_the_load_rents_nothing(tmp_path):
    check = open_project(tmp_path, [{"aws/g5.12xlarge": {**SERVER, "paid": True}}, L4]).check()
    result = check.as_dict()

    assert result["machines"] == result["idle_paid_nodes"] == {"g5.12xlarge": 1}
    assert result["usd_per_month"] == result["baseline_usd_per_month"] == pytest.approx(730 * 6)
    assert sum(line.usd for line in check.plan.allocation_lines) == pytest.approx(6)
    assert str(check).startswith("2 GPUs freed: the cascade takes 1 instead of 3 for large alone")
    assert "Idle: 1 x g5.12xlarge ($2,190)" in str(check)

    # A plan of release 0.8.0 has the idle type only in the line's name, and must keep its JSON.
    stored = check.plan.model_dump(mode="json", by_alias=True)
    assert stored["allocation_lines"][-1].pop("idle_node_type") == "g5.12xlarge"
    earlier = Plan.model_validate(stored)
    assert idle_nodes(earlier) == {"g5.12xlarge": 1}
    assert earlier.model_dump(mode="json", by_alias=True) == stored

    # With a cost ceiling, a model may grow onto all eight paid GPUs, and no further.
    large = check.plan.placements[-1]
    assert large.share * replica_bounds(check.plan, large, Scaling(max_cost="9x")).maximum == 8

    # A ledger has only the node that runs. The idle one must not look like a saving.
    assert monthly(check.plan, usd_per_hour=3.0).saved_usd == pytest.approx(0)


@pytest.mark.parametrize("keys", [{}, {"paid": False}])
def test_other_reservations_compete_by_their_price_and_get_a_warning_unless_the_key_is_set(tmp_path, keys):
    check = open_project(tmp_path, [{"aws/g5.12xlarge": SERVER | keys}, L4]).check()

    assert [nodes.node_type for nodes in check.plan.nodes] == ["g6.xlarge"]
    assert check.plan.cost.usd_per_hour_allocation < 3
    assert ("those $4,380 a month. If you already pay for it, add `paid: true`" in str(check)) == (not keys)


@pytest.mark.parametrize(("keys", "remedy"), [({"market": "reserved"}, "quota: 1"), ({"quota": 1}, "market: reserved")])
def test_paid_nodes_need_a_number_and_a_market(keys, remedy):
    with pytest.raises(InvalidInput, match=remedy):
        coe.machines([{L4: {"paid": True, **keys}}])

    assert coe.machines([{L4: {"paid": True, **keys, **yaml.safe_load(remedy)}}]).offers[0].paid


@pytest.fixture(scope="module")
def overflowing(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paid")
    project = open_project(folder, [RESERVED_L4, L4], {"mean": "300/s", "peak": "1000/s"}, service={"scaling": True})
    return folder, project.plan()


def test_rented_nodes_take_the_overflow_and_return_to_zero(overflowing):
    _, plan = overflowing

    for month in (plan.month.autoscaled, plan.month.single_autoscaled):
        assert month.min_usd_per_hour == pytest.approx(1.0)
        assert month.nodes["g6.xlarge"][0] == 0 < month.nodes["g6.xlarge"][1]
        assert month.above_capacity == 0


def test_the_running_policy_keeps_the_replicas_of_the_forecast(overflowing):
    _, plan = overflowing
    scaling = Scaling(upscale_delay_s=0)
    policy = FleetPolicy(Fleet.of(plan.model_copy(update={"standbys": ()}), scaling))

    for hour, rate_per_s in enumerate([0, 50, 300, 700, 1000, 600, 100, 0]):
        expected = running_replicas(plan, rate_per_s, scaling)
        readings = {
            p.deployment: Reading(
                expected[p.deployment],
                rate_per_s * work_per_query_s(plan, p),
                rate_per_s * whole_work_per_query_s(plan, p),
            )
            for p in plan.placements
        }
        assert policy.decide(3600.0 * hour, readings) == expected


def test_a_written_placement_tells_the_reservation_from_the_rented_type(overflowing):
    folder, plan = overflowing
    file = folder / "coe.yaml"
    file.write_text(file.read_text() + yaml.safe_dump({"placement": yaml.safe_load(plan_as_yaml(plan))["placement"]}))

    kept = coe.open(folder).plan()

    assert kept.nodes == plan.nodes
    assert monthly(kept).usd == pytest.approx(monthly(plan).usd, rel=0.01)


def test_a_pasted_plan_keeps_the_overflow_beyond_a_quota_and_its_month(tmp_path):
    machines = [{L4: {"usd_per_hour": 0.5, "quota": 2}}, "aws/g6.2xlarge"]
    plan = open_project(tmp_path, machines, {"mean": "300/s", "peak": "1000/s"}, service={"scaling": True}).plan()
    placement = yaml.safe_load(plan_as_yaml(plan))["placement"]
    with (tmp_path / "coe.yaml").open("a") as file:
        yaml.safe_dump({"placement": placement}, file)

    kept = coe.open(tmp_path).plan()

    assert [p.node_type for p in kept.placements if p.is_overflow] == ["g6.2xlarge"]
    assert monthly(kept).usd == pytest.approx(monthly(plan).usd)


def test_the_router_of_a_fixed_split_does_not_keep_an_overflow_node_running(tmp_path):
    base = {"machine": "aws/c7i.xlarge", "replicas": 5, "share": 0.5}
    overflow = {"machine": "aws/c7i.large", "replicas": 14, "share": 0.5, "overflow": True}
    write_project(
        tmp_path,
        {"large": 0.05},
        timings={"large": {"core": {1: "100 ms"}}},
        cascade=["large"],
        machines=["aws/c7i.large", "aws/c7i.xlarge"],
        placement={"large": [base, overflow]},
        promise={"accuracy": "within 2% of large", "p99": "10 s", "load": {"mean": "12/s", "peak": "35/s"}},
        service={"scaling": True},
    )

    plan = coe.open(tmp_path).plan()

    assert plan.router.node_type == "c7i.xlarge"
    assert plan.workload.router_node_type is None
    assert node_bounds(plan, Scaling())["c7i.large"].minimum == 0


def test_an_overflow_needs_another_entry(tmp_path):
    project = open_project(tmp_path, [L4], placement={"large": {"machine": L4, "overflow": True}})

    with pytest.raises(InvalidInput, match=r"placement\.large\.overflow.*remove `overflow`"):
        project.plan()

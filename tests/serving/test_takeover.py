"""A new cluster's replicas before it has taken over the traffic, and shortages that a cloud does not report."""

from __future__ import annotations

import time

import pytest

from coe.router.fleet import Fleet
from coe.serving.cluster.autoscaler import UNGRANTED_S, parse_cluster_status
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster.private_api import GetClusterStatusReply
from coe.serving.cluster_snapshot import ClusterSnapshot
from coe.serving.cluster_watch import Shortages
from coe.serving.pending_alerts import MIN_WAIT_S, PendingAlerts
from coe.serving.takeover import MAX_IDLE_S, Progress, Takeover, takeover_of
from coe.types import Scaling
from coe.types.plan_parts import Standby
from tests.support.fleet_case import aws_plan, snapshot

LARGE = "large@g5.xlarge"
STANDBY = "large@g6.xlarge"
SMALL = "small@g4dn.xlarge"
DAY_S = 86400


def plan_with_standby():
    """Return a plan whose large model needs two planned replicas, or four of its standby."""
    plan = aws_plan()
    fields = {"node_type": "g6.xlarge", "replicas": 4, "is_standby": True}
    placement = plan.placements[-1].model_copy(update=fields)
    return aws_plan(standbys=(Standby(placement=placement, offer=snapshot("g6.xlarge"), nodes=4, profile_origin=""),))


class Controller:
    """Calls each deployment's policy in turn, as Ray Serve does."""

    def __init__(self, plan, **scaling):
        self.targets = {p.deployment: 0 if p.is_standby else p.replicas for p in plan.all_placements}
        self.takeover = Takeover(Fleet.of(plan, Scaling(**scaling)), 0.0)

    def run(self, now_s, ready, **large):
        """Return whether the fleet is still held. Deployments that `ready` omits have all their replicas."""
        for _ in range(3):
            decisions = []
            for name, target in self.targets.items():
                progress = Progress(target, ready.get(name, target), **(large if name == LARGE else {}))
                decisions.append(self.takeover.decide(now_s, name, progress))
                self.targets[name] = target if decisions[-1] is None else decisions[-1]
        return None not in decisions


@pytest.mark.parametrize("has_queries", [False, True], ids=["no queries", "a load balancer sends some"])
@pytest.mark.parametrize("plan", [aws_plan(), plan_with_standby()], ids=["no standby", "no money for the standby"])
def test_an_incomplete_fleet_is_never_resized(plan, has_queries):
    controller = Controller(plan)
    planned = dict(controller.targets)

    assert controller.run(DAY_S, {LARGE: 1}, has_queries=has_queries, obtainable=1)
    assert controller.targets == planned


def test_a_complete_fleet_waits_for_queries():
    controller = Controller(aws_plan())

    assert controller.run(DAY_S, {})
    assert not controller.run(DAY_S + 1, {}, has_queries=True)


def test_a_service_without_clients_does_not_pay_for_its_peak_forever():
    controller = Controller(aws_plan())

    assert controller.run(0, {})
    assert controller.run(MAX_IDLE_S - 1, {})
    assert not controller.run(MAX_IDLE_S, {})


@pytest.mark.parametrize(("now_s", "obtainable"), [(10, 1), (DAY_S, None)], ids=["refused", "overdue"])
def test_a_standby_completes_the_fleet_before_the_missing_replicas_are_given_up(now_s, obtainable):
    controller = Controller(plan_with_standby(), max_cost="3x")
    assert controller.run(5, {LARGE: 1})
    assert controller.targets[STANDBY] == 0

    assert controller.run(now_s, {LARGE: 1, STANDBY: 1}, obtainable=obtainable)
    assert (controller.targets[LARGE], controller.targets[STANDBY]) == (2, 2)

    assert controller.run(now_s + 1, {LARGE: 1, SMALL: 0}, obtainable=obtainable)
    assert controller.targets[LARGE] == 2

    assert controller.run(now_s + 2, {LARGE: 1}, obtainable=obtainable)
    assert (controller.targets[LARGE], controller.targets[STANDBY]) == (1, 2)


def test_a_restarted_controller_does_not_return_a_serving_fleet_to_its_peak():
    controller = Controller(aws_plan())
    controller.targets[LARGE] = 1

    assert not controller.run(0, {})
    assert controller.targets[LARGE] == 1


def test_deploying_an_application_again_begins_a_new_takeover():
    fleet_json = Fleet.of(aws_plan(), Scaling()).model_dump_json()
    first = takeover_of("again", LARGE, fleet_json, 0.0, is_new=True)
    first.decide(0.0, LARGE, Progress(2, 0))

    assert takeover_of("again", SMALL, fleet_json, 0.0, is_new=True) is first
    assert takeover_of("again", LARGE, fleet_json, 1.0, is_new=False) is first
    assert takeover_of("again", LARGE, fleet_json, 2.0, is_new=True) is not first


@pytest.mark.parametrize(
    ("age_s", "is_short"), [(None, False), (2, False), (UNGRANTED_S + 2, True)], ids=["queued", "recent", "old"]
)
def test_a_request_that_the_cloud_leaves_open_is_a_shortage(age_s, is_short):
    now_s = time.time()
    status = GetClusterStatusReply()
    status.cluster_resource_state.node_states.add(ray_node_type_name="head")
    state = status.autoscaling_state
    state.last_seen_cluster_resource_state_version = 1
    state.pending_instances.add(ray_node_type_name="g5-xlarge")
    request_ts = 0 if age_s is None else int(now_s - age_s)
    state.pending_instance_requests.add(ray_node_type_name="g5-xlarge", count=3, request_ts=request_ts)

    waiting = DeploymentState(selector={NODE_TYPE_LABEL: "g5.xlarge"}, pending=frozenset("abcd"))
    cluster = ClusterSnapshot(deployments={LARGE: waiting}, autoscaler=parse_cluster_status(status))
    shortages = Shortages(aws_plan())
    alerts = PendingAlerts(aws_plan(), Scaling())
    for at_s in (now_s, now_s + MIN_WAIT_S + 1):
        shortages.update(cluster, at_s)
        alerts.update(cluster, at_s, shortages.obtainable)

    assert shortages.obtainable == ({LARGE: 1} if is_short else {})
    assert ["sold out or over quota" in entry.alert for entry in alerts.overdue.values()] == [True] * is_short

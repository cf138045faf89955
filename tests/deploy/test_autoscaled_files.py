"""Cluster files with `service.scaling`, as Ray's own autoscaler reads them."""

from __future__ import annotations

import pytest
import yaml
from ray.autoscaler._private.kuberay.autoscaling_config import _derive_autoscaling_config_from_ray_cr
from ray.autoscaler.v2.instance_manager.config import AutoscalingConfig
from ray.autoscaler.v2.scheduler import ResourceDemandScheduler, SchedulingRequest
from ray.core.generated.autoscaler_pb2 import ResourceRequest, ResourceRequestByCount
from ray.core.generated.common_pb2 import LABEL_OPERATOR_IN

from coe.deploy.build import check_launcher, serve_config
from coe.deploy.manifests.cluster_files import cluster_files
from coe.deploy.manifests.kuberay import AUTOSCALER_MILLICPUS, DRAIN_ENV, check_ray_service
from coe.serving.cluster.labels import NODE_TYPE_LABEL, replica_options
from coe.types import Access, Scaling
from tests.deploy.manifests_case import NEW_CLUSTER, reaction
from tests.support.fleet_case import SETUP, aws_plan, gcp_plan, small_plan, snapshot

pytestmark = pytest.mark.slow

SCALING = Scaling(min_replicas={"large": 0}, node_idle_s=90)
PLANS = {"aws": aws_plan(), "gcp": gcp_plan()}


def generate(plan, scaling=SCALING):
    config = serve_config(plan, ledger_dir=None, scaling=scaling, access=Access(anyone=True))
    files = cluster_files(plan, config, SETUP)
    check_launcher(files.launcher)
    check_ray_service(files.service)
    return files


def as_autoscaler_reads(files, kind):
    if kind == "kuberay":
        cluster = {"metadata": {"name": "example", "namespace": "a"}, "spec": files.service["spec"]["rayClusterConfig"]}
        return AutoscalingConfig(_derive_autoscaling_config_from_ray_cr(cluster), skip_content_hash=True)

    # With this provider, Ray loads no cloud's library, and none of its defaults.
    provider = {"type": "kuberay", "namespace": "a"}
    return AutoscalingConfig(
        {"cluster_synced_files": [], **files.launcher, "provider": provider}, skip_content_hash=True
    )


def launches(config, plan, placement, replicas):
    """Return the nodes that Ray's scheduler starts for a placement's replicas, by the label of their type."""
    options = replica_options(plan.offer(placement.node_type), placement.share)
    request = ResourceRequest(resources_bundle={"GPU": options["num_gpus"]})
    selector = request.label_selectors.add()
    for key, value in options["label_selector"].items():
        selector.label_constraints.add(label_key=key, operator=LABEL_OPERATOR_IN, label_values=[value])

    groups = config.get_node_type_configs()
    demand = SchedulingRequest(
        node_type_configs=groups,
        max_num_nodes=config.get_max_num_nodes(),
        resource_requests=[ResourceRequestByCount(request=request, count=replicas)] if replicas else [],
        disable_launch_config_check=True,
    )
    reply = ResourceDemandScheduler().schedule(demand)
    return {groups[launch.instance_type].labels[NODE_TYPE_LABEL]: launch.count for launch in reply.to_launch}


@pytest.mark.parametrize("kind", ["launcher", "kuberay"])
@pytest.mark.parametrize("cloud", PLANS)
def test_rays_scheduler_rents_from_the_minimum_to_the_planned_nodes(cloud, kind):
    plan = PLANS[cloud]
    small, large = plan.placements[0], plan.placements[-1]
    config = as_autoscaler_reads(generate(plan), kind)

    assert config.get_idle_timeout_s() == 90
    assert launches(config, plan, large, 0) == {small.node_type: 1}
    assert launches(config, plan, large, 1) == {small.node_type: 1, large.node_type: 1}
    assert launches(config, plan, large, 9) == {small.node_type: 1, large.node_type: 2}


@pytest.mark.parametrize(("quota", "nodes"), [(None, 5), (3, 3)])
def test_a_higher_replica_limit_raises_the_ceiling_up_to_the_quota(quota, nodes):
    last = snapshot("g5.xlarge").model_copy(update={"quota": quota})
    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), last)

    groups = generate(plan, Scaling(max_replicas={"large": 5})).launcher["available_node_types"]

    assert (groups["g5-xlarge"]["min_workers"], groups["g5-xlarge"]["max_workers"]) == (1, nodes)


def test_the_header_states_the_range_of_the_rent():
    plan = aws_plan()
    lowest = plan.cost.usd_per_hour_allocation - 2 * plan.nodes[-1].usd_per_hour

    text = generate(plan).texts["aws.yaml"]

    assert f"0 to 2 x {plan.nodes[-1].node_type}" in text
    assert f"${lowest:.3f} to ${plan.cost.usd_per_hour_allocation:.3f} per hour" in text


def test_kuberay_runs_autoscaler_v2_in_a_head_pod_of_unchanged_size():
    fixed, autoscaled = (generate(aws_plan(), s).service["spec"]["rayClusterConfig"] for s in (None, SCALING))

    def head_millicpus(cluster):
        return int(cluster["headGroupSpec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["cpu"][:-1])

    assert autoscaled["enableInTreeAutoscaling"]
    assert autoscaled["autoscalerOptions"]["version"] == "v2"
    assert head_millicpus(autoscaled) + AUTOSCALER_MILLICPUS == head_millicpus(fixed)


def test_the_disruption_budget_allows_a_drain_of_the_smallest_fleet():
    budget = yaml.safe_load(generate(aws_plan()).texts["disruption-budget.yaml"])
    assert budget["spec"]["minAvailable"] == 1  # of the head and the small models' node


def test_new_bounds_start_a_new_cluster():
    assert reaction(generate(aws_plan()).service, generate(aws_plan(), Scaling(node_idle_s=90)).service) == NEW_CLUSTER


def with_spot_nodes(plan):
    offers = tuple(o.model_copy(update={"market": "spot"}) if o.accelerators_per_node else o for o in plan.offers)
    return plan.model_copy(update={"offers": offers})


@pytest.mark.parametrize(
    ("plan", "grace_s"),
    [(aws_plan(), 660), (with_spot_nodes(aws_plan()), 110), (with_spot_nodes(gcp_plan()), 15)],
    ids=["on demand", "AWS spot", "Google spot"],
)
def test_a_worker_pod_finishes_draining_within_its_grace_period(plan, grace_s):
    pod = generate(plan).service["spec"]["rayClusterConfig"]["workerGroupSpecs"][-1]["template"]["spec"]
    (drain_s,) = (int(entry["value"]) for entry in pod["containers"][0]["env"] if entry["name"] == DRAIN_ENV)

    assert pod["terminationGracePeriodSeconds"] == grace_s
    assert grace_s - 5 <= drain_s < grace_s


@pytest.mark.parametrize("cloud", PLANS)
def test_only_plans_with_spot_workers_watch_for_notices(cloud):
    def commands(plan):
        return " ".join(generate(plan, None).launcher["worker_start_ray_commands"])

    assert f"coe.serving.cluster.spot_notice {cloud} http://" in commands(with_spot_nodes(PLANS[cloud]))
    assert "spot_notice" not in commands(aws_plan())


def test_no_node_is_rented_beyond_the_plan_if_that_is_turned_off():
    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), snapshot("g5.xlarge"))
    scaling = Scaling(max_replicas={"large": 5}, rent_beyond_plan=False)

    groups = generate(plan, scaling).launcher["available_node_types"]

    assert groups["g5-xlarge"]["max_workers"] == plan.nodes[-1].count < 5

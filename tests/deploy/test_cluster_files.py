"""Cluster files: what they hold agrees with the plan and with serve.yaml, and what cannot be expressed is refused."""

from __future__ import annotations

import itertools
import re
import shlex
import subprocess
from collections import Counter
from dataclasses import replace
from importlib import metadata
from importlib.util import find_spec
from typing import Any

import botocore.session
import pytest
import yaml
from botocore.validate import validate_parameters
from hypothesis import given
from hypothesis import strategies as st
from ray.autoscaler._private.util import prepare_config
from ray.autoscaler.v2.instance_manager.config import AutoscalingConfig
from ray.autoscaler.v2.scheduler import ResourceDemandScheduler, SchedulingRequest
from ray.autoscaler.v2.schema import AutoscalerInstance
from ray.core.generated.autoscaler_pb2 import NodeState, NodeStatus
from ray.core.generated.instance_manager_pb2 import Instance, NodeKind

from coe.deploy.build import check_launcher
from coe.deploy.manifests.budgets import BUDGET
from coe.deploy.manifests.cloud_access import AWS_ACCESS
from coe.deploy.manifests.cluster_files import cluster_files, to_blocks
from coe.deploy.manifests.kuberay import check_ray_service, ray_service
from coe.deploy.manifests.kustomization import KUSTOMIZATION, KUSTOMIZE_CONFIG
from coe.deploy.manifests.launcher import launcher
from coe.deploy.manifests.provider_names import google_accelerator, instance
from coe.deploy.manifests.systemd import HEAD_UNIT, WORKER_UNIT
from coe.errors import InvalidInput
from coe.serving.cluster.labels import NODE_TYPE_LABEL, SERVE_ENV, replica_options, whole_node_options
from coe.serving.cluster.node_groups import (
    FOLDER,
    MARK,
    cluster_name,
    environment,
    gate_digests,
    listens_on,
    node_groups,
    slugs,
)
from coe.serving.cluster.replica_memory import MEMORY_LABEL
from coe.types import Access, Cascade, Link, Offer, Plan, RouterPlacement, Sites, Tier
from tests.deploy.manifests_case import SERVE
from tests.support import factories
from tests.support.fleet_case import (
    SETUP,
    aws_plan,
    gcp_plan,
    prices,
    shared_router_plan,
    small_plan,
    snapshot,
    torch_pool,
)

pytestmark = pytest.mark.slow

IMAGE = ("Dockerfile", "requirements.txt", HEAD_UNIT, WORKER_UNIT)


def demands(plan: Plan) -> list[dict[str, Any]]:
    """Actor options of every replica that the service starts."""
    members = [replica_options(plan.offer(p.node_type), p.share) for p in plan.placements for _ in range(p.replicas)]
    router = whole_node_options(plan.offer(plan.router.node_type))
    if plan.router.shares_node:
        router |= {"num_cpus": plan.router.vcpus, "num_gpus": 0}
    return members + [router] * plan.router.replicas


def fits(wanted: list[dict[str, Any]], nodes: list[tuple[dict[str, str], dict[str, float]]]) -> bool:
    """True where every replica finds a node whose labels hold its selector and which has enough left (first fit)."""
    left = [(labels, dict(resources)) for labels, resources in nodes]
    for options in sorted(wanted, key=lambda o: -(o["num_gpus"] + o["num_cpus"])):
        for labels, resources in left:
            if not options["label_selector"].items() <= labels.items():
                continue
            needs = {"CPU": options["num_cpus"], "GPU": options["num_gpus"]}
            if all(resources.get(n, 0) >= needs[n] - 1e-9 for n in needs):
                for n, amount in needs.items():
                    resources[n] = resources.get(n, 0) - amount
                break
        else:
            return False
    return True


def launcher_nodes(data: dict[str, Any]) -> list[tuple[dict[str, str], dict[str, float]]]:
    """Labels and resources of every node that `ray up` starts."""
    nodes = []
    for key, kind in data["available_node_types"].items():
        assert kind["min_workers"] == kind["max_workers"]
        count = kind["min_workers"] + (key == data["head_node_type"])
        nodes += [(kind["labels"], kind["resources"])] * count
    return nodes


def pods(service: dict[str, Any]) -> list[dict[str, Any]]:
    """Every group of pods once per pod, the head first."""
    cluster = service["spec"]["rayClusterConfig"]
    workers = [g for g in cluster["workerGroupSpecs"] for _ in range(g["replicas"])]
    return [cluster["headGroupSpec"], *workers]


def pod_node(group: dict[str, Any]) -> tuple[dict[str, str], dict[str, float]]:
    """Labels and resources that Ray sees of a pod."""
    params = group["rayStartParams"]
    return group["labels"], {"CPU": float(params["num-cpus"]), "GPU": float(params.get("num-gpus", 0))}


def with_router(plan: Plan, replicas: int, members_too: int = 0) -> Plan:
    """The plan with so many routers, and so many nodes more of the router's type."""
    nodes = tuple(
        n.model_copy(update={"count": replicas + members_too}) if n.node_type == plan.router.node_type else n
        for n in plan.nodes
    )
    router = RouterPlacement(node_type=plan.router.node_type, replicas=replicas)
    return plan.model_copy(update={"nodes": nodes, "router": router})


PLANS = {
    "aws": aws_plan(),
    "gcp": gcp_plan(),
    "two routers": with_router(aws_plan(), 2),
    "members beside the router": with_router(gcp_plan(), 1, members_too=3),
    "one GPU machine": shared_router_plan(snapshot("g4dn.xlarge")),
    "one CPU machine": shared_router_plan(snapshot("m7i.large")),
    "GPU head and CPU worker": shared_router_plan(snapshot("g2-standard-4"), workers=snapshot("e2-standard-4")),
    "two GPU machines": shared_router_plan(snapshot("g2-standard-4"), count=2),
}


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
def test_every_file_offers_just_the_nodes_that_the_plan_rents_and_all_replicas_fit(plan: Plan) -> None:
    expected = sorted(n.node_type for n in plan.nodes for _ in range(n.count))
    launched = launcher_nodes(launcher(plan, SETUP))
    kuberay = [pod_node(group) for group in pods(ray_service(plan, SERVE, SETUP))]
    for nodes in (launched, kuberay):
        assert sorted(labels[NODE_TYPE_LABEL] for labels, _ in nodes) == expected
        assert fits(demands(plan), nodes)
        assert not fits(3 * demands(plan), nodes)  # the check can fail


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
def test_rays_autoscaler_starts_all_nodes_beside_the_head(plan: Plan) -> None:
    """It counts the head among the `min_workers` of its type."""
    data = prepare_config(launcher(plan, SETUP))
    config = AutoscalingConfig(data, skip_content_hash=True)
    head, resources = data["head_node_type"], data["available_node_types"][data["head_node_type"]]["resources"]
    node = NodeState(node_id=b"h", ray_node_type_name=head, instance_id="h", status=NodeStatus.RUNNING)
    node.total_resources.update(resources)
    node.available_resources.update(resources)
    running = Instance(instance_id="h", instance_type=head, status=Instance.RAY_RUNNING, node_kind=NodeKind.HEAD)
    request = SchedulingRequest(
        node_type_configs=config.get_node_type_configs(),
        max_num_nodes=config.get_max_num_nodes(),
        disable_launch_config_check=True,
        current_instances=[AutoscalerInstance(ray_node=node, cloud_instance_id="h", im_instance=running)],
    )
    started = Counter({plan.router.node_type: 1})
    for launch in ResourceDemandScheduler(None).schedule(request).to_launch:
        labels = data["available_node_types"][launch.instance_type]["labels"]
        started[labels[NODE_TYPE_LABEL]] += launch.count
    assert started == {n.node_type: n.count for n in plan.nodes}


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
def test_servings_settings_are_there_before_ray_starts(plan: Plan) -> None:
    data = launcher(plan, SETUP)
    for commands in (data["head_start_ray_commands"], data["worker_start_ray_commands"]):
        before, after = commands[-1].split("ray start")
        assert all(
            re.search(rf"export .*\b{name}={shlex.quote(value)}[ ;]", before) for name, value in SERVE_ENV.items()
        )
        assert "export" not in after
    for group in pods(ray_service(plan, SERVE, SETUP)):
        env = {e["name"]: e["value"] for e in group["template"]["spec"]["containers"][0]["env"]}
        assert SERVE_ENV.items() <= env.items()


def test_the_first_router_node_is_the_head() -> None:
    plan = PLANS["members beside the router"]
    data = launcher(plan, SETUP)
    head = data["available_node_types"][data["head_node_type"]]
    assert head["labels"] == {NODE_TYPE_LABEL: "e2-standard-4", **MEMORY_LABEL}
    assert head["min_workers"] == 0
    assert data["available_node_types"]["e2-standard-4-2"]["min_workers"] == 3  # of four
    assert data["max_workers"] == 3 + 1 + 2
    service = ray_service(plan, SERVE, SETUP)["spec"]["rayClusterConfig"]
    assert service["headGroupSpec"]["labels"][NODE_TYPE_LABEL] == "e2-standard-4"
    assert [g["replicas"] for g in service["workerGroupSpecs"]] == [3, 1, 2]


def test_a_plan_for_one_gpu_machine_has_a_gpu_head_and_no_workers() -> None:
    files = cluster_files(PLANS["one GPU machine"], SERVE, SETUP)

    assert files.launcher["max_workers"] == 0
    assert files.launcher["docker"]["head_image"] == SETUP.gpu_image
    assert f"ARG BASE={SETUP.gpu_image}\n" in files.texts["Dockerfile"]

    cluster = files.service["spec"]["rayClusterConfig"]
    head = cluster["headGroupSpec"]
    assert cluster["workerGroupSpecs"] == []
    assert head["labels"] == {NODE_TYPE_LABEL: "g4dn.xlarge", "ray.io/accelerator-type": "T4", **MEMORY_LABEL}
    assert head["template"]["spec"]["containers"][0]["resources"]["limits"]["nvidia.com/gpu"] == "1"
    assert [taint["key"] for taint in head["template"]["spec"]["tolerations"]] == ["nvidia.com/gpu"]
    assert yaml.safe_load(files.texts[BUDGET])["spec"]["minAvailable"] == 0, "the only node can still be drained"


@pytest.mark.parametrize("name", ["gcp", "GPU head and CPU worker", "two GPU machines"])
def test_only_the_gpu_nodes_of_google_wait_for_their_driver(name: str) -> None:
    """`ray up` gives the head the top-level commands, whatever its node type says."""
    data = prepare_config(launcher(PLANS[name], SETUP))
    config = AutoscalingConfig(data, skip_content_hash=True)

    for key, node_type in data["available_node_types"].items():
        is_head = key == data["head_node_type"]
        commands = data["initialization_commands"] if is_head else config.get_initialization_commands(key)
        assert any("nvidia-smi" in command for command in commands) == ("GPU" in node_type["resources"]), key


def test_a_machine_with_several_gpu_types_gets_instructions_instead_of_files() -> None:
    t4, l4 = (unknown(f"box-{gpu}", gpu, market="owned", part_of="box") for gpu in ("T4", "L4"))

    files = cluster_files(shared_router_plan(t4, workers=l4), SERVE, SETUP)

    assert (files.texts, files.launcher, files.service) == ({}, None, None)
    (note,) = files.notes
    assert "machine box: has several GPU types" in note
    assert "serve run serve.yaml" in note
    head, worker = note.splitlines()[1:]
    assert re.search(rf"ray start --head .*{NODE_TYPE_LABEL}=box-T4", head)
    assert re.search(rf"ray start --address .*{NODE_TYPE_LABEL}=box-L4", worker)


def test_machines_markets_and_accelerators_are_those_of_the_offers() -> None:
    aws = launcher(aws_plan(), SETUP)["available_node_types"]
    assert aws["g4dn-xlarge"]["node_config"]["InstanceType"] == "g4dn.xlarge"
    assert aws["g4dn-xlarge"]["resources"] == {"CPU": 4, "GPU": 1, "accelerator_type:T4": 1, "memory": 14162 * 2**20}
    assert "InstanceMarketOptions" not in aws["g4dn-xlarge"]["node_config"]
    gcp = launcher(gcp_plan(), SETUP)["available_node_types"]
    spot = gcp["g2-standard-4-spot"]["node_config"]
    assert spot["machineType"] == "g2-standard-4"
    assert spot["scheduling"]["provisioningModel"] == "SPOT"
    assert spot["scheduling"]["automaticRestart"] is False
    assert gcp["a2-highgpu-1g"]["node_config"]["scheduling"] == {"onHostMaintenance": "TERMINATE"}
    assert "scheduling" not in gcp["e2-standard-4"]["node_config"]
    assert "guestAccelerators" not in gcp["a2-highgpu-1g"]["node_config"]


def test_spot_on_aws_and_accelerators_attached_to_machines_of_google() -> None:
    spot = snapshot("g5.xlarge").model_copy(
        update={"node_type": "g5.xlarge-spot", "instance_type": "g5.xlarge", "market": "spot"}
    )
    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), spot)
    config = launcher(plan, SETUP)["available_node_types"]["g5-xlarge-spot"]["node_config"]
    assert config["InstanceType"] == "g5.xlarge"
    assert config["InstanceMarketOptions"] == {"MarketType": "spot"}
    attached = snapshot("g2-standard-4").model_copy(
        update={"node_type": "n1-with-t4", "instance_type": "n1-standard-4", "accelerator": "T4"}
    )
    attached = attached.model_copy(update={"accelerator_memory_gib": 16.0, "accelerators_per_node": 2})
    plan = small_plan(snapshot("e2-standard-4"), attached, snapshot("a2-highgpu-1g"))
    config = launcher(plan, SETUP)["available_node_types"]["n1-with-t4"]["node_config"]
    assert config["guestAccelerators"] == [{"acceleratorType": "nvidia-tesla-t4", "acceleratorCount": 2}]


def node_terms(group: dict[str, Any]) -> list[list[tuple[str, str, list[str]]]]:
    """Where the pods of a group may run: nodes for which all of one term holds."""
    rule = group["template"]["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    terms = [term["matchExpressions"] for term in rule["nodeSelectorTerms"]]
    return [[(one["key"], one["operator"], one["values"]) for one in term] for term in terms]


def test_spot_nodes_of_aws_are_known_by_the_label_of_whoever_started_them() -> None:
    """EKS managed node groups have one, Karpenter and EKS Auto Mode another."""
    spot = snapshot("g5.xlarge").model_copy(
        update={"node_type": "g5.xlarge-spot", "instance_type": "g5.xlarge", "market": "spot"}
    )
    groups = pods(ray_service(small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), spot), SERVE, SETUP))
    by_type = {group["labels"][NODE_TYPE_LABEL]: group for group in groups}
    managed, karpenter = ("eks.amazonaws.com/capacityType", "SPOT"), ("karpenter.sh/capacity-type", "spot")
    assert node_terms(by_type["g5.xlarge-spot"]) == [[(key, "In", [value])] for key, value in (managed, karpenter)]
    assert node_terms(by_type["g4dn.xlarge"]) == [[(key, "NotIn", [value]) for key, value in (managed, karpenter)]]
    tolerated = {t["key"] for t in by_type["g5.xlarge-spot"]["template"]["spec"]["tolerations"]}
    assert {managed[0], karpenter[0]} < tolerated


def test_pods_are_told_apart_by_machine_market_and_accelerator() -> None:
    head, spot, a100, _ = pods(ray_service(gcp_plan(), SERVE, SETUP))
    wanted = spot["template"]["spec"]
    assert wanted["nodeSelector"] == {
        "node.kubernetes.io/instance-type": "g2-standard-4",
        "cloud.google.com/gke-accelerator": "nvidia-l4",
    }
    assert {t["key"] for t in wanted["tolerations"]} == {"nvidia.com/gpu", "cloud.google.com/gke-spot"}
    assert wanted["containers"][0]["resources"]["limits"] == {"memory": "13130Mi", "nvidia.com/gpu": "1"}
    assert node_terms(spot) == [[("cloud.google.com/gke-spot", "In", ["true"])]]
    assert node_terms(a100) == [[("cloud.google.com/gke-spot", "NotIn", ["true"])]]
    assert head["template"]["spec"]["containers"][0]["resources"]["limits"].keys() == {"memory"}
    assert "tolerations" not in head["template"]["spec"]


def test_one_pod_fills_one_node() -> None:
    for group in pods(ray_service(gcp_plan(), SERVE, SETUP)):
        offer = gcp_plan().offer(group["labels"][NODE_TYPE_LABEL])
        requests = group["template"]["spec"]["containers"][0]["resources"]["requests"]
        cpus, memory = float(requests["cpu"].rstrip("m")) / 1000, float(requests["memory"].rstrip("Mi")) / 1024
        assert offer.vcpus / 2 < cpus < 0.75 * offer.vcpus
        assert offer.memory_gib / 2 < memory < 0.75 * offer.memory_gib


def test_the_service_config_in_the_ray_service_reaches_pods() -> None:
    embedded = yaml.safe_load(ray_service(aws_plan(), {**SERVE, "applications": []}, SETUP)["spec"]["serveConfigV2"])
    assert embedded["proxy_location"] == "EveryNode"
    assert embedded["http_options"] == {"host": "0.0.0.0", "port": 8000}
    assert embedded["applications"] == []
    assert SERVE["http_options"]["host"] == "127.0.0.1"


def test_every_file_fits_the_schema_of_ray_or_kubernetes() -> None:
    for plan in PLANS.values():
        check_launcher(yaml.safe_load(to_blocks(launcher(plan, SETUP))))
        check_ray_service(yaml.safe_load(to_blocks(ray_service(plan, SERVE, SETUP))))


def test_ec2_knows_every_field_of_a_node() -> None:
    """Ray's schema leaves `node_config` open."""
    request = botocore.session.get_session().get_service_model("ec2").operation_model("RunInstances").input_shape
    for node_type in launcher(aws_plan(), replace(SETUP, machine_image="ami-1"))["available_node_types"].values():
        validate_parameters({**node_type["node_config"], "MinCount": 1, "MaxCount": 1}, request)


def test_a_redis_url_is_refused_since_rays_head_takes_host_and_port() -> None:
    with pytest.raises(InvalidInput, match=r"service\.redis: must be host:port in cluster files"):
        cluster_files(aws_plan(), SERVE, replace(SETUP, redis="rediss://cache:6380"))


# --- What is refused, and what is left out ----------------------------------------------------------------------------


def test_a_hosted_model_needs_no_node() -> None:
    plan = aws_plan()
    hosted = plan.placements[3].model_copy(update={"api": "gpt-9", "node_type": plan.router.node_type})

    assert node_groups(plan.model_copy(update={"placements": (*plan.placements[:3], hosted)})) == node_groups(plan)


def test_several_sites_get_systemd_units_but_no_launcher_or_rayservice() -> None:
    edge = snapshot("g4dn.xlarge").model_copy(update={"site": "edge"})
    sites = Sites(ingress="edge", links=(Link(to_site="cloud", round_trip_s=0.02),), bytes_per_item=100)
    workload = factories.workload(sites=sites)
    here = [snapshot(n).model_copy(update={"site": s}) for n, s in (("m7i.xlarge", ""), ("g5.xlarge", "edge"))]
    assert cluster_files(small_plan(here[0], edge, here[1], workload=workload), SERVE, SETUP).service

    away = here[1].model_copy(update={"site": "cloud"})
    found = cluster_files(small_plan(here[0], edge, away, workload=workload), SERVE, SETUP)
    assert {HEAD_UNIT, WORKER_UNIT} <= found.texts.keys()
    assert (found.launcher, found.service) == (None, None)
    assert re.search("must all be at one site.*got cloud, edge", " ".join(found.notes))


def test_serverless_offers_are_refused() -> None:
    with pytest.raises(InvalidInput, match="modal-1xT4: is serverless"):
        node_groups(small_plan(snapshot("m7i.xlarge"), snapshot("modal-1xT4"), snapshot("g5.xlarge")))


def unknown(name: str, accelerator: str = "T4", **changes: Any) -> Offer:
    return factories.offer(name, accelerator, **changes)


@pytest.mark.parametrize(
    ("offers", "why"),
    [
        (
            [snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), unknown("my-t4")],
            "offer my-t4: provider: must name a supported cloud",
        ),
        (
            [snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), snapshot("g2-standard-4")],
            "must be the same for all nodes",
        ),
        (
            [
                snapshot("m7i.xlarge"),
                snapshot("g4dn.xlarge"),
                snapshot("g5.xlarge").model_copy(update={"region": "eu-west-1"}),
            ],
            "region: must be the same for all nodes of one cluster, got eu-west-1, us-east-1",
        ),
        (
            [
                snapshot("m7i.xlarge"),
                snapshot("g4dn.xlarge"),
                snapshot("g5.xlarge").model_copy(update={"region": "all"}),
            ],
            "offer g5.xlarge: region: must name its region, got all",
        ),
        (
            [snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), unknown("big", provider="aws", region="us-east-1")],
            "offer big: instance_type: must name one of the provider's instance types",
        ),
        (
            [
                snapshot("e2-standard-4"),
                snapshot("g2-standard-4"),
                unknown("e2-gpu-1", provider="gcp", region="us-central1"),
            ],
            "must include its accelerators, or be an n1",
        ),
    ],
)
def test_a_launcher_file_that_would_be_a_guess_is_left_out_and_the_note_says_why(offers: list[Offer], why: str) -> None:
    found = cluster_files(small_plan(*offers), SERVE, SETUP)
    assert set(found.texts) == {"rayservice.yaml", KUSTOMIZATION, KUSTOMIZE_CONFIG, BUDGET, *IMAGE}
    assert found.launcher is None
    (note,) = [n for n in found.notes if n.startswith("skipped aws.yaml and gcp.yaml: ")]
    assert why in note


def test_owned_machines_are_not_launched_but_labelled() -> None:
    mine = [
        unknown(n, a, market="owned", **c)
        for n, a, c in (
            ("head", "CPU-x", {"accelerators_per_node": 0}),
            ("t4", "T4", {}),
            ("l4", "L4", {"accelerator_memory_gib": 24.0}),
        )
    ]
    found = cluster_files(small_plan(*mine), SERVE, SETUP)
    assert "aws.yaml" not in found.texts
    assert any("label the nodes in Kubernetes: coe.dev/node-type=head, coe.dev/node-type=t4" in n for n in found.notes)
    selectors = [g["template"]["spec"]["nodeSelector"] for g in pods(yaml.safe_load(found.texts["rayservice.yaml"]))]
    assert selectors[0] == {NODE_TYPE_LABEL: "head"}


def test_an_accelerator_that_kubernetes_does_not_know_leaves_the_ray_service_out() -> None:
    odd = unknown("odd", "Wonder-9", provider="aws", instance_type="w9.large", region="us-east-1")
    found = cluster_files(small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), odd), SERVE, SETUP)
    assert set(found.texts) == {"aws.yaml", AWS_ACCESS, *IMAGE}
    assert any("skipped rayservice.yaml: offer odd: accelerator" in n for n in found.notes)


def test_amd_accelerators_are_their_own_resource() -> None:
    mi300 = unknown("mi300", "MI300X", accelerator_memory_gib=192.0)
    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), mi300)
    last = pods(ray_service(plan, SERVE, SETUP))[-1]
    assert last["template"]["spec"]["containers"][0]["resources"]["limits"]["amd.com/gpu"] == "1"


def test_what_was_not_given_is_said() -> None:
    bare = cluster_files(gcp_plan(), SERVE, SETUP)
    assert any("project_id is empty" in n for n in bare.notes)
    assert any("zone us-central1-b" in n for n in bare.notes)
    assert "gcp-access.sh fills in provider.project_id" in bare.texts["gcp.yaml"]

    told = cluster_files(gcp_plan(), SERVE, replace(SETUP, machine_image="image"))
    assert "gcp.yaml: service.machine_image must have NVIDIA's container toolkit and driver 580 or newer" in told.notes


@pytest.mark.skipif(find_spec("torch") is None, reason="needs torch's version")
def test_members_code_travels_to_the_nodes() -> None:
    plan = aws_plan(python_path="/home/me/project", pool=torch_pool())
    data = launcher(plan, SETUP)
    assert data["file_mounts"].items() >= {FOLDER: ".", "/home/me/project": "/home/me/project"}.items()
    assert data["setup_commands"][0] == "pip install --no-cache-dir -r /home/ray/deploy/requirements.txt"
    assert (
        f"torch=={metadata.version('torch').partition('+')[0]}\n"
        in cluster_files(plan, SERVE, SETUP).texts["requirements.txt"]
    )
    trees = tuple(m.model_copy(update={"runner": "onnx"}) for m in plan.pool.members)
    exported = plan.model_copy(update={"pool": plan.pool.model_copy(update={"members": trees})})
    needed = cluster_files(exported, SERVE, SETUP).texts["requirements.txt"]
    assert "onnxruntime-gpu[cuda,cudnn]==" in needed
    assert "torch==" not in needed
    assert environment(plan)["PYTHONPATH"] == f"{FOLDER}:/home/me/project"
    assert any(
        "the image must contain these files at the same paths: /home/me/project" in n
        for n in cluster_files(plan, SERVE, SETUP).notes
    )


def test_every_file_says_where_it_is_from_and_how_it_is_used() -> None:
    plan = aws_plan()
    uses = {"aws.yaml": "ray up aws.yaml", "rayservice.yaml": "kubectl apply -k .",
            HEAD_UNIT: "systemctl enable --now ray-head", WORKER_UNIT: "systemctl enable --now ray-worker@g5.xlarge",
            KUSTOMIZATION: "kubectl apply -k .", BUDGET: "one pod at a time", KUSTOMIZE_CONFIG: "overlays",
            "Dockerfile": "docker build --platform linux/amd64 -t coe-example", AWS_ACCESS: "network and permissions",
            "requirements.txt": "packages that the nodes need"}  # fmt: skip
    texts = cluster_files(plan, SERVE, SETUP).texts
    assert set(texts) == set(uses)
    for name, text in texts.items():
        assert text.startswith(f"{MARK}{plan.fingerprint()[:12]} (example): ")
        assert uses[name] in "".join(itertools.takewhile(lambda line: line.startswith("#"), text.splitlines(True)))


def test_the_service_listens_where_its_routers_can_be_reached() -> None:
    tokens = Access(tokens="tokens.yaml")
    assert listens_on(None, Access(), is_apart=False) == "127.0.0.1"
    assert listens_on("10.0.0.1", tokens, is_apart=False) == "10.0.0.1"
    assert listens_on(None, tokens, is_apart=True) == "0.0.0.0"
    with pytest.raises(InvalidInput, match="is not supported by Ray Serve"):
        listens_on("::1", tokens, is_apart=False)
    for asked in ("127.0.0.1", "10.0.0.1"):
        with pytest.raises(
            InvalidInput, match="service.host: must be an address that routers on worker nodes can listen on"
        ):
            listens_on(asked, tokens, is_apart=True)
    with pytest.raises(
        InvalidInput, match=r"so anyone could send queries at your expense; set `service: {access: {tokens"
    ):
        listens_on(None, Access(), is_apart=True)


@pytest.mark.parametrize("path", ["project", "./project", "/home/me/my project", "/home/me/a:b"])
def test_a_folder_that_cannot_be_copied_to_other_machines_is_refused(path: str) -> None:
    with pytest.raises(InvalidInput, match="plan: python_path: must be an absolute path"):
        node_groups(aws_plan(python_path=path))


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
def test_every_command_is_a_command_of_a_shell(plan: Plan) -> None:
    data = launcher(plan.model_copy(update={"python_path": "/home/me/project"}), SETUP)
    kinds = data["available_node_types"].values()
    lists = [v for k, v in data.items() if k.endswith("_commands")] + [
        k.get("initialization_commands", []) for k in kinds
    ]
    for command in itertools.chain(*lists):
        subprocess.run(["bash", "-n", "-c", command], check=True)


# --- Smaller parts ----------------------------------------------------------------------------------------------------


def test_gates_of_a_cascade_with_and_without_digests() -> None:
    tiers = (
        Tier(members=("small",), rule="gate:a/b.safetensors#0123", threshold=0.5),
        Tier(members=("middle",), rule="gate:c.safetensors", threshold=0.5),
        Tier(members=("large",)),
    )
    assert gate_digests(aws_plan(cascade=Cascade(tiers=tiers))) == (("a/b.safetensors", "0123"), ("c.safetensors", ""))
    assert gate_digests(aws_plan()) == ()


@given(st.lists(st.from_regex(r"[A-Za-z0-9][A-Za-z0-9_.+\-/]{0,80}", fullmatch=True), unique=True, max_size=8))
def test_slugs_are_different_names_that_kubernetes_and_google_take(names: list[str]) -> None:
    found = slugs(names)
    assert len(set(found)) == len(names)
    assert all(re.fullmatch(r"[a-z]([-a-z0-9]*[a-z0-9])?", name) and len(name) <= 63 for name in found)


@given(st.from_regex(r"[A-Za-z0-9][A-Za-z0-9_.+\-/]{0,99}", fullmatch=True))
def test_any_name_of_a_plan_makes_a_name_of_a_cluster(name: str) -> None:
    found = cluster_name(aws_plan(name=name))
    assert re.fullmatch(r"[a-z]([-a-z0-9]*[a-z0-9])?", found)
    assert len(found) <= 30


def test_different_plans_never_share_a_cluster() -> None:
    """Ray's launcher finds the machines of a cluster by its name, and Kubernetes its service."""
    long = "customer-support-classification"
    names = (f"{long}-eu", f"{long}-us", "my.shop", "my-shop", "My-shop")
    found = [cluster_name(aws_plan(name=name)) for name in names]
    assert len(set(found)) == len(names)
    assert found[0].startswith("customer-support-classi")
    assert found[3] == "my-shop", "a name that can stay does"


def test_every_offer_of_the_snapshot_on_aws_and_google_has_a_machine() -> None:
    offers = prices().offers
    clouds = [o for o in offers if o.provider in ("aws", "gcp")]
    assert len(clouds) > 100
    assert all(instance(o) for o in clouds)
    assert all(google_accelerator(o) for o in clouds if o.provider == "gcp" and o.accelerators_per_node)
    assert {o.provider for o in offers if o not in clouds and instance(o)} == {"Azure"}

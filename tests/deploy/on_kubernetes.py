"""The written files and their overlays on a real control plane; `make test-kubernetes` downloads it and runs this."""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from coe.deploy.build import serve_config, write_folder
from coe.deploy.manifests import provider_names
from coe.deploy.manifests.kubernetes_notes import replace_head_command
from coe.deploy.manifests.node_selection import GKE_ACCELERATOR_LABEL, INSTANCE_LABEL
from coe.io.storage.files import to_yaml
from coe.serving.cluster.node_groups import TOKENS_THERE
from coe.types import Access, BearerTokens, Plan, Scaling
from coe.types.kubernetes import KubernetesSettings
from tests.deploy.kubernetes_case import LOOPBACK, control_plane, eventually, pods_of
from tests.deploy.manifests_case import NEW_CLUSTER, reaction
from tests.support.fleet_case import ROOT, SETUP, aws_plan, gcp_plan, small_plan, snapshot

pytestmark = pytest.mark.system

PROGRAMS = Path(os.environ["KUBERNETES"]).resolve()
GPU = "nvidia.com/gpu"
EVERYTHING = {
    "protect_head": True,
    "prefer_one_zone": True,
    "budget_controller": True,
    "fixed_ports": True,
    "ledger_volume": {"storage_class": "efs-sc"},
}


@pytest.fixture(scope="module")
def kubectl(tmp_path_factory):
    with control_plane(PROGRAMS, tmp_path_factory.mktemp("kubernetes")) as running:
        yield running


def write(folder, plan=None, scaling=None, setup=SETUP, **settings):
    plan = plan or aws_plan()
    config = serve_config(plan, ledger_dir="~/.coe/ledger", access=Access(tokens=TOKENS_THERE), scaling=scaling)
    setup = replace(setup, kubernetes=KubernetesSettings(**settings))
    write_folder(plan, config, folder, setup, clients=BearerTokens(tokens=()))
    return folder


def apply(kubectl, namespace, folder):
    """Apply a folder to a new `restricted` namespace, and return the stored RayService."""
    kubectl.create_restricted_namespace(namespace)
    assert "PodSecurity" not in kubectl("apply", "-n", namespace, "-k", folder).stderr
    (service,) = kubectl.get(namespace, "rayservices").values()
    return service


# --- Nodes ---


def spot(name):
    return snapshot(name).model_copy(update={"node_type": f"{name}-spot", "instance_type": name, "market": "spot"})


ON_EKS = small_plan(snapshot("m7i.xlarge"), spot("g4dn.xlarge"), snapshot("g5.xlarge"))
ON_AKS = small_plan(snapshot("NC4as-T4-v3"), snapshot("NC4as-T4-v3-spot"), snapshot("NC24ads-A100-v4"))
AKS_SIZES = {"NC4as T4 v3": "Standard_NC4as_T4_v3", "NC24ads A100 v4": "Standard_NC24ads_A100_v4"}

PLATFORMS = {
    "eks-node-groups": (ON_EKS, "eks.amazonaws.com/capacityType", "SPOT", {}),
    "karpenter": (ON_EKS, "karpenter.sh/capacity-type", "spot", {}),
    "eks-auto-mode": (ON_EKS, "karpenter.sh/capacity-type", "spot", {"eks_auto_mode": True}),
    "gke": (gcp_plan(), "cloud.google.com/gke-spot", "true", {}),
    "aks": (ON_AKS, "kubernetes.azure.com/scalesetpriority", "spot", {}),
}
"""A plan, the label and the value that mark spot nodes, and the settings."""


def node(name, offer, spot_labels):
    """Return a node as its cloud registers it, with the resources that the system leaves to pods."""
    size = offer.instance_type or offer.node_type
    from_kubelet = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
    labels = from_kubelet | spot_labels | {INSTANCE_LABEL: AKS_SIZES.get(size, size)}
    taints = dict(spot_labels) if offer.provider != "aws" else {}

    gpus = offer.accelerators_per_node
    if gpus:
        taints |= {GPU: "present"} | ({"sku": "gpu"} if offer.provider == "azure" else {})
    if gpus and offer.provider == "gcp":
        labels[GKE_ACCELERATOR_LABEL] = provider_names.google_accelerator(offer)

    room = {"cpu": f"{int(900 * offer.vcpus)}m", "memory": f"{int(800 * offer.memory_gib)}Mi", GPU: str(gpus)}
    room |= {"pods": "20", "ephemeral-storage": "17Gi"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "spec": {"taints": [{"key": key, "value": value, "effect": "NoSchedule"} for key, value in taints.items()]},
        "status": {"capacity": room, "allocatable": room},
    }


@pytest.mark.parametrize("platform", PLATFORMS)
def test_each_pod_is_admitted_and_gets_a_node_of_its_type_and_market(kubectl, tmp_path, platform):
    plan, key, value, settings = PLATFORMS[platform]
    pods = pods_of(apply(kubectl, platform, write(tmp_path, plan, Scaling(), budget_controller=True, **settings)))

    (controller,) = kubectl.get(platform, "deployments").values()
    template = controller["spec"]["template"]
    controller_pod = {"apiVersion": "v1", "kind": "Pod", **template, "metadata": template["metadata"] | {"name": "own"}}

    nodes, types = [], {}
    for number, offer in enumerate(plan.offer(entry.node_type) for entry in plan.nodes for _ in range(entry.count)):
        own, other = ({key: value}, {}) if offer.market == "spot" else ({}, {key: value})
        nodes += [node(f"node-{number}", offer, own)]
        types[f"node-{number}"] = offer.node_type
        if platform != "aks" or offer.accelerator != "T4":  # That plan has this size in both markets.
            nodes += [node(f"node-{number}-other-market", offer, other)]

    def placed():
        return {name: pod["spec"].get("nodeName") for name, pod in kubectl.get(platform, "pods").items()}

    try:
        kubectl.create(platform, [*nodes, *pods, controller_pod])
        eventually(lambda: all(placed().values()))

        *ray_nodes, controller_node = placed().values()
        assert sorted(ray_nodes) == sorted(types), "one pod on each node, and none in the other market"
        assert [types[name] for name in ray_nodes] == [pod["metadata"]["labels"]["coe.dev/node-type"] for pod in pods]
        assert controller_node == ray_nodes[0]
    finally:
        kubectl("delete", "pods", "--all", "-n", platform, "--force")
        kubectl("delete", "nodes", "--all")


def test_an_unknown_field_is_rejected(kubectl, tmp_path):
    file = write(tmp_path) / "rayservice.yaml"
    file.write_text(file.read_text().replace("minReplicas", "minimumReplicas"))

    assert "unknown field" in kubectl("apply", "-k", tmp_path, "--dry-run=server", check=False).stderr


@pytest.mark.parametrize("restricted", [False, True])
def test_an_image_of_the_user_follows_the_key_restricted(kubectl, tmp_path, restricted):
    namespace = f"own-image-{restricted}".lower()
    folder = write(tmp_path, setup=replace(SETUP, built_image="registry.example.com/shop"), restricted=restricted)

    created = kubectl.create(namespace, pods_of(apply(kubectl, namespace, folder)), check=False)

    assert ("violates PodSecurity" in created.stderr) == (not restricted)


# --- Drains ---


def start_pods(kubectl, namespace, pods):
    """Create ready pods, and return their names. They are bound to a node, so an evicted one stays as terminating."""
    for pod in pods:
        pod["spec"]["nodeName"] = "somewhere"
    kubectl.create(namespace, pods)

    names = [pod["metadata"]["name"] for pod in pods]
    for name in names:
        kubectl.mark_ready(namespace, name)
    return names


def wait_for_budget(kubectl, namespace, name, **status):
    def is_current():
        budget = kubectl.get(namespace, "pdb")[name]
        is_observed = budget["status"].get("observedGeneration") == budget["metadata"]["generation"]
        return is_observed and status.items() <= budget["status"].items()

    eventually(is_current)


def test_by_default_a_drain_takes_any_one_pod(kubectl, tmp_path):
    pods = start_pods(kubectl, "default-drain", pods_of(apply(kubectl, "default-drain", write(tmp_path))))
    wait_for_budget(kubectl, "default-drain", "example", currentHealthy=4)

    assert [kubectl.evict("default-drain", pod) for pod in pods] == [True, False, False, False]


def test_a_protected_head_stays_until_an_upgrade_replaces_it(kubectl, tmp_path):
    service = apply(kubectl, "protected", write(tmp_path, protect_head=True))
    pods = start_pods(kubectl, "protected", pods_of(service))
    wait_for_budget(kubectl, "protected", "example", currentHealthy=3)
    wait_for_budget(kubectl, "protected", "example-head", currentHealthy=1)

    assert [kubectl.evict("protected", pod) for pod in pods] == [False, True, False, False]

    command = replace_head_command(aws_plan())
    assert command in (tmp_path / "rayservice.yaml").read_text()
    with_config = command.replace(
        "kubectl", f"{PROGRAMS}/bin/kubectl --kubeconfig=config --cache-dir=cache -n protected"
    )
    subprocess.run(["sh", "-c", with_config], cwd=kubectl.folder, check=True)
    patched = kubectl.get("protected", "rayservices")["example"]
    assert reaction(service, patched) == NEW_CLUSTER

    kubectl("apply", "-n", "protected", "-k", tmp_path)
    assert kubectl.get("protected", "rayservices")["example"]["spec"] == patched["spec"]


def test_with_the_controller_drains_take_one_worker_of_an_autoscaled_fleet(kubectl, tmp_path):
    namespace, budget = "autoscaled", "blue-example"
    write(tmp_path / "cluster", scaling=Scaling(min_replicas={"large": 0}), **EVERYTHING)
    service = apply(kubectl, namespace, overlay(tmp_path, "blue", "namePrefix: blue-"))
    head, first, second, third = start_pods(kubectl, namespace, pods_of(service))

    (controller,) = kubectl.get(namespace, "deployments").values()
    pod = controller["spec"]["template"]["spec"]
    (tmp_path / "token").write_text(kubectl("create", "token", "-n", namespace, pod["serviceAccountName"]).stdout)
    (tmp_path / "namespace").write_text(namespace)
    shutil.copy(kubectl.folder / "apiserver.crt", tmp_path / "ca.crt")

    container = pod["containers"][0]
    command = [sys.executable, *container["command"][1:], *container["args"], f"--account={tmp_path}"]
    address = {"KUBERNETES_SERVICE_HOST": LOOPBACK, "KUBERNETES_SERVICE_PORT": str(kubectl.port)}
    with subprocess.Popen(command, env=os.environ | address) as process:
        try:
            wait_for_budget(kubectl, namespace, budget, currentHealthy=3, desiredHealthy=2)
            assert [kubectl.evict(namespace, pod) for pod in (head, first, second, third)] == [
                False,
                True,
                False,
                False,
            ]

            # The replacement is ready, but the evicted pod still drains.
            replacement = pods_of(service)[1]
            replacement["metadata"]["name"] = "replacement"
            start_pods(kubectl, namespace, [replacement])
            wait_for_budget(kubectl, namespace, budget, currentHealthy=3, desiredHealthy=3)
            assert not kubectl.evict(namespace, second)

            # It has gone, and the load has fallen to one worker, whose drain must not be blocked.
            kubectl("delete", "pods", "-n", namespace, "--force", first, third, "replacement")
            wait_for_budget(kubectl, namespace, budget, currentHealthy=1, desiredHealthy=0)
            assert kubectl.evict(namespace, second)
        finally:
            process.kill()


# --- Overlays ---

ACCOUNT = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "models"}}
GUIDE = (ROOT / "docs/operation/cluster-files.md").read_text().partition("```yaml\nresources: ")[2].partition("```")[0]
WITH_SETTINGS = """
nameSuffix: -eu
configMapGenerator: [{name: settings, literals: [A=1]}]
secretGenerator: [{name: example-redis, literals: [password=1]}]
patches:
  - target: {kind: RayService}
    patch: |
      - op: add
        path: /spec/rayClusterConfig/workerGroupSpecs/0/template/spec/containers/0/envFrom
        value: [{configMapRef: {name: settings}}]
"""
OVERLAYS = {
    "prefix": "namePrefix: staging-",
    "suffix-and-generators": WITH_SETTINGS,
    "namespace": "namespace: overlay-namespace",
    "common-labels": "commonLabels: {team: search}\ncommonAnnotations: {owner: search}",
    "selector-labels": "labels: [{pairs: {team: search}, includeSelectors: true}]",
    "template-labels": "labels: [{pairs: {team: search}, includeTemplates: true}]",
    "guide": "namePrefix: staging-\n" + GUIDE.partition("\n")[2],
}


def overlay(folder, name, text):
    """Write an overlay on `folder / "cluster"`."""
    (folder / name).mkdir()
    (folder / name / "account.yaml").write_text(yaml.safe_dump(ACCOUNT))
    (folder / name / "kustomization.yaml").write_text(f"resources: [../cluster, account.yaml]\n{text}\n")
    return folder / name


def values_of(key, data):
    """Yield the values of a key at any depth."""
    if isinstance(data, dict) and key in data:
        yield data[key]
    for inner in data.values() if isinstance(data, dict) else data if isinstance(data, list) else ():
        yield from values_of(key, inner)


def selected(selector, pods):
    return [pod["metadata"]["name"] for pod in pods if selector.items() <= pod["metadata"]["labels"].items()]


@pytest.mark.parametrize("name", OVERLAYS)
def test_an_overlay_leaves_every_reference_and_selector_intact(kubectl, tmp_path, name):
    namespace = f"overlay-{name}"
    write(tmp_path / "cluster", scaling=Scaling(), setup=replace(SETUP, redis="redis:6379"), **EVERYTHING)
    service = apply(kubectl, namespace, overlay(tmp_path, name, OVERLAYS[name]))
    pods = pods_of(service)
    kubectl.create(namespace, pods)

    secrets = kubectl.get(namespace, "secrets").keys()
    assert {*values_of("secretName", pods)} <= secrets
    assert {*values_of("claimName", pods)} == kubectl.get(namespace, "pvc").keys()
    assert {entry["name"] for entry in values_of("configMapRef", pods)} == kubectl.get(namespace, "configmaps").keys()
    assert {*values_of("serviceAccountName", pods)} <= kubectl.get(namespace, "serviceaccounts").keys()
    if "redis" in OVERLAYS[name]:
        assert {entry["name"] for entry in values_of("secretKeyRef", service["spec"])} < secrets

    head, *workers = names = [pod["metadata"]["name"] for pod in pods]
    budgets = kubectl.get(namespace, "pdb")
    assert [selected(budget["spec"]["selector"]["matchLabels"], pods) for budget in budgets.values()] == [
        workers,
        [head],
    ]
    (mesh,) = kubectl.get(namespace, "services").values()
    assert selected(mesh["spec"]["selector"], pods) == names

    (controller,) = kubectl.get(namespace, "deployments").values()
    pod = controller["spec"]["template"]["spec"]
    (budget,) = pod["containers"][0]["args"]
    account = f"--as=system:serviceaccount:{namespace}:{pod['serviceAccountName']}"
    assert budget == next(iter(budgets))
    kubectl("auth", "can-i", "-n", namespace, "patch", f"poddisruptionbudgets/{budget}", account)
    assert [selected(selector, pods) for selector in values_of("matchLabels", pod)] == [[head]]

    if "team" in OVERLAYS[name] and name != "guide":
        assert selected({"team": "search"}, pods) == names
    if name == "guide":
        assert {*values_of("image", [pods, pod])} == {f"registry.example.com/team/coe-example:{SETUP.content}"}
        assert [*values_of("serviceAccountName", pods)] == ["staging-models"] * len(pods)


def test_two_overlays_in_one_namespace_do_not_share_a_budget(kubectl, tmp_path):
    write(tmp_path / "cluster")
    kubectl.create_restricted_namespace("shared")
    for color in ("blue", "green"):
        kubectl("apply", "-n", "shared", "-k", overlay(tmp_path, color, f"namePrefix: {color}-"))

    pods = {name: pods_of(service) for name, service in kubectl.get("shared", "rayservices").items()}
    for name, budget in kubectl.get("shared", "pdb").items():
        covered = selected(budget["spec"]["selector"]["matchLabels"], [pod for own in pods.values() for pod in own])
        assert covered == [pod["metadata"]["name"] for pod in pods[name]]


def test_the_yaml_parser_of_kubernetes_reads_what_was_written(kubectl, tmp_path):
    """KubeRay parses `serveConfigV2` with the same library as kubectl."""
    rng = random.Random(0)
    texts = sorted({"".join(rng.choices("yYnN00189eExXoObB_.+-:~", k=rng.randint(1, 5))) for _ in range(20_000)})
    plan = aws_plan()
    spec = {"texts": texts, "keys": dict.fromkeys(texts, 1), "plan": plan.model_dump(mode="json", exclude_none=True)}
    path = tmp_path / "sample.yaml"
    path.write_text(to_yaml({"apiVersion": "coe.dev/v1", "kind": "Sample", "metadata": {"name": "a"}, "spec": spec}))

    parsed = json.loads(kubectl("label", "--local", "-f", path, "read=yes", "-o", "json").stdout)["spec"]

    assert [text for text, read in zip(texts, parsed["texts"], strict=True) if read != text] == []
    assert sorted(parsed["keys"]) == texts
    assert Plan.model_validate(parsed["plan"]).fingerprint() == plan.fingerprint()

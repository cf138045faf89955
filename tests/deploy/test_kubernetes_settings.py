"""The effects of `service.kubernetes` that need no API server; `on_kubernetes.py` tests the others."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace

import pytest
import yaml
from pydantic import ValidationError

from coe.deploy import hub_weights
from coe.deploy.build import serve_config
from coe.deploy.hub_weights import HUB_MODELS, REQUIRE_ENV
from coe.deploy.manifests.cluster_files import cluster_files
from coe.deploy.manifests.kuberay import check_ray_service
from coe.deploy.manifests.node_selection import NODE_GROUP_LABEL
from coe.errors import InvalidInput, Unavailable
from coe.members.servers.ports import REPLICA_PORTS_ENV, listed_ports
from coe.types import Access, LedgerLimits, Member
from coe.types.kubernetes import KubernetesSettings
from tests.deploy.manifests_case import NEW_CLUSTER, NOTHING, reaction
from tests.deploy.test_kustomization import templates
from tests.members.hub_case import REVISIONS, downloaded
from tests.support.fleet_case import SETUP, aws_plan, small_plan, snapshot

pytestmark = pytest.mark.slow

PLAN = aws_plan()
MINILM = "sentence-transformers/all-MiniLM-L6-v2"


def generate(plan=PLAN, *, setup=SETUP, kubernetes=None, written=None, project=None, **settings):
    config = serve_config(plan, ledger_dir="~/.coe/example/ledger", access=Access(anyone=True), **settings)
    setup = replace(setup, kubernetes=KubernetesSettings(**kubernetes or {}))
    files = cluster_files(plan, config, setup, project, written)
    check_ray_service(files.service)
    return files


def containers(files):
    return [template["spec"]["containers"][0] for template in templates(files.service)]


def changed(model, **fields):
    return model.model_copy(update=fields)


# --- The ledger ---


@pytest.mark.parametrize(
    ("settings", "is_written"),
    [
        ({}, False),
        ({"ledger": LedgerLimits(parquet="/mnt/ledgers")}, False),
        ({"ledger": LedgerLimits(parquet="s3://ledgers/shop")}, True),
    ],
    ids=["nothing", "a folder in the pod", "a bucket"],
)
def test_a_ledger_that_would_go_with_its_pod_gets_no_manifest(settings, is_written):
    config = serve_config(PLAN, ledger_dir="~/.coe/example/ledger", access=Access(anyone=True), **settings)

    files = cluster_files(PLAN, config, replace(SETUP, needs_lasting_state=True))

    assert ("rayservice.yaml" in files.texts) == is_written
    assert any("deletes the bill" in note for note in files.notes) != is_written


def test_an_existing_claim_is_mounted_only_where_routers_run():
    files = generate(kubernetes={"ledger_volume": {"claim": "ledgers"}})

    assert "ledger-volume.yaml" not in files.texts
    assert ["ledgers" in str(template["spec"].get("volumes")) for template in templates(files.service)] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize("volume", [{}, {"claim": "a", "storage_class": "b"}, {"claim": "My Claim"}])
def test_an_unclear_volume_is_rejected(volume):
    with pytest.raises(ValidationError, match="claim"):
        KubernetesSettings(ledger_volume=volume)


# --- Platforms ---


def test_only_managed_node_groups_need_their_label():
    default = generate()
    auto_mode = generate(kubernetes={"eks_auto_mode": True})

    assert NODE_GROUP_LABEL in default.texts["rayservice.yaml"]
    assert any("eks_auto_mode: true" in note for note in default.notes)
    assert NODE_GROUP_LABEL not in auto_mode.texts["rayservice.yaml"]
    assert not any("Auto Mode" in note for note in auto_mode.notes)


def fits_node(pod, labels):
    """Return whether a pod's selector and affinity accept a node with these labels, and the kubelet's own."""
    labels = labels | {"kubernetes.io/os": "linux"}

    def holds(rule):
        return (labels.get(rule["key"]) in rule["values"]) == (rule["operator"] == "In")

    required = pod.get("affinity", {}).get("nodeAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution")
    has_affinity = not required or any(
        all(map(holds, term["matchExpressions"])) for term in required["nodeSelectorTerms"]
    )
    return has_affinity and pod.get("nodeSelector", {}).items() <= labels.items()


@pytest.mark.parametrize("instance_type", ["NC4as T4 v3", "Standard_NC4as_T4_v3", "NC4as-T4-v3", None])
def test_azure_spot_pods_tolerate_the_taint_and_drain_within_the_notice(instance_type):
    spot = changed(snapshot("NC4as-T4-v3-spot"), instance_type=instance_type)
    pod = templates(generate(small_plan(snapshot("NC4as-T4-v3"), spot, snapshot("NC24ads-A100-v4"))).service)[1]["spec"]

    size = {"node.kubernetes.io/instance-type": "Standard_NC4as_T4_v3"}
    market = {"kubernetes.azure.com/scalesetpriority": "spot"}

    assert fits_node(pod, {"coe.dev/node-type": spot.node_type})
    assert fits_node(pod, size | market) == bool(instance_type)
    assert not any(fits_node(pod, labels) for labels in (size, market, {"coe.dev/node-type": "NC4as-T4-v3"}))
    assert "kubernetes.azure.com/scalesetpriority" in {entry["key"] for entry in pod["tolerations"]}
    assert pod["terminationGracePeriodSeconds"] < 30


@pytest.mark.parametrize("node_type", ["g4dn.xlarge", "g2-standard-4", "NC4as-T4-v3"])
def test_every_pod_has_a_node_selector_to_which_an_overlay_can_add_labels(node_type):
    offer = snapshot(node_type)
    others = [changed(offer, node_type=name) for name in ("second", "third")]

    assert all(pod["spec"]["nodeSelector"] for pod in templates(generate(small_plan(offer, *others)).service))


@pytest.mark.parametrize("setup", [SETUP, replace(SETUP, built_image="mine")])
@pytest.mark.parametrize("restricted", [False, True])
def test_an_image_keeps_its_user_and_capabilities_unless_pods_are_restricted(setup, restricted):
    files = generate(setup=setup, kubernetes={"restricted": restricted})

    assert ("securityContext" in files.texts["rayservice.yaml"]) is restricted


def test_the_port_of_the_service_must_not_be_one_of_the_fixed_ports():
    with pytest.raises(InvalidInput, match=r"service\.port.*fixed_ports"):
        generate(kubernetes={"fixed_ports": True}, port=8080)


def test_pods_get_no_service_links_and_the_router_ports_that_the_mesh_lists():
    texts = generate(kubernetes={"fixed_ports": True}).texts
    pod = yaml.safe_load(texts["rayservice.yaml"])["spec"]["rayClusterConfig"]["headGroupSpec"]["template"]["spec"]
    variables = {entry["name"]: entry.get("value") for entry in pod["containers"][0]["env"]}
    listed = {entry["port"] for entry in yaml.safe_load(texts["mesh-service.yaml"])["spec"]["ports"]}

    assert pod["enableServiceLinks"] is False
    for protocol in ("HTTP", "GRPC"):
        first, last = (int(variables[f"RAY_SERVE_DIRECT_INGRESS_{end}_{protocol}_PORT"]) for end in ("MIN", "MAX"))
        assert first in listed
        assert first < last


@pytest.mark.parametrize("text", ["31001", "9-1", "0-5", "1-70000", "a-b"])
def test_a_wrong_range_of_ports_is_rejected(monkeypatch, text):
    monkeypatch.setenv(REPLICA_PORTS_ENV, text)

    with pytest.raises(InvalidInput, match=REPLICA_PORTS_ENV):
        listed_ports()


# --- Changes that start an upgrade ---


def with_last_placement(**fields):
    return changed(PLAN, placements=(*PLAN.placements[:-1], changed(PLAN.placements[-1], **fields)))


CHANGES = {
    "date of the prices": (changed(PLAN, offers=tuple(changed(o, date="2031-01-01") for o in PLAN.offers)), NOTHING),
    "explanations": (changed(PLAN, rejected=("a larger type",), inputs={"prices": "0"}), NOTHING),
    "noise in a timing": (with_last_placement(expected_busy_s=0.0021), NOTHING),
    "a wrong timing": (with_last_placement(expected_busy_s=0.003), NEW_CLUSTER),
    "batch size": (with_last_placement(batch_size=9), NEW_CLUSTER),
    "share": (with_last_placement(share=0.875), NEW_CLUSTER),
    "a cent": (
        changed(PLAN, offers=tuple(changed(o, usd_per_hour=o.usd_per_hour + 0.01) for o in PLAN.offers)),
        NEW_CLUSTER,
    ),
    "load": (changed(PLAN, workload=changed(PLAN.workload, rate_per_s=1.01 * PLAN.workload.rate_per_s)), NEW_CLUSTER),
}


@pytest.mark.parametrize(("plan", "expected"), CHANGES.values(), ids=CHANGES)
def test_only_a_change_that_matters_starts_an_upgrade(plan, expected):
    running = generate().service

    assert reaction(running, generate(plan, written=running).service) == expected


def test_an_upgrade_for_another_reason_takes_the_newest_plan():
    plan, _ = CHANGES["noise in a timing"]

    assert generate(plan, written=generate().service, logs="json").service == generate(plan, logs="json").service


def test_unused_instance_types_start_no_upgrade():
    assert reaction(generate().service, generate(machines=[snapshot("g6.xlarge")]).service) == NOTHING


# --- Hugging Face models ---


def plan_with(**fields):
    large = Member(name="large", **fields)
    return aws_plan(pool=changed(PLAN.pool, members=(*PLAN.pool.members[:-1], large)))


HUB_PLAN = plan_with(runner="transformers", model=MINILM, options={"revision": REVISIONS[MINILM], "engine": "torch"})


def test_an_adapter_needs_the_hub_for_its_base_model_and_a_folder_does_not(tmp_path):
    (tmp_path / "net").mkdir()
    plan = plan_with(runner="transformers", weights="net")
    assert hub_weights.hub_members(plan, tmp_path) == []

    (tmp_path / "net/adapter_config.json").write_text(f'{{"base_model_name_or_path": "{MINILM}"}}')
    assert [member.name for member in hub_weights.hub_members(plan, tmp_path)] == ["large"]


@pytest.mark.parametrize(("required", "exit_code"), [("0", 0), ("1", 1)])
def test_a_failed_download_fails_the_build_only_on_request(tmp_path, monkeypatch, capsys, required, exit_code):
    def refuse(uri):
        raise Unavailable(f"{uri} is private")

    monkeypatch.setattr(hub_weights, "fetched", refuse)
    monkeypatch.setenv(REQUIRE_ENV, required)
    (tmp_path / HUB_MODELS).write_text("- {name: large, runner: onnx, weights: 'hf://owner/model/model.onnx'}")

    assert hub_weights.main([str(tmp_path / HUB_MODELS), str(tmp_path)]) == exit_code
    assert "--secret id=HF_TOKEN" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.network
def test_after_the_dockerfiles_download_a_model_loads_without_the_hub(tmp_path):
    downloaded(MINILM)
    files = generate(HUB_PLAN)
    (tmp_path / HUB_MODELS).write_text(files.texts[HUB_MODELS])
    assert all(container["env"][-1]["valueFrom"]["secretKeyRef"]["optional"] for container in containers(files))

    step = files.texts["Dockerfile"].splitlines()[-1]
    command = step.partition(" python ")[2].replace("/home/ray/deploy", str(tmp_path))
    empty_home = {
        "HOME": str(tmp_path),
        "HF_HUB_CACHE": str(tmp_path / "hub"),
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
    }
    building = empty_home | {REQUIRE_ENV: "1", "HF_TOKEN_PATH": str(tmp_path / "no-secret")}
    subprocess.run([sys.executable, *command.split()], env=os.environ | building, check=True)

    (member,) = yaml.safe_load(files.texts[HUB_MODELS])
    load = (
        "import pathlib, transformers; from coe.members.hub.source import Source; from coe.types import Member;"
        f"source = Source(Member(**{member!r}), pathlib.Path()); source.fetch_weights();"
        "transformers.AutoModel.from_pretrained(source.folder);"
        "transformers.AutoTokenizer.from_pretrained(source.folder)"
    )
    subprocess.run([sys.executable, "-c", load], env=os.environ | empty_home | {"HF_HUB_OFFLINE": "1"}, check=True)

"""`coe plan --write FOLDER`: what is written, that Ray's own code reads it as meant, and that the examples are up to date."""

from __future__ import annotations

import difflib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from ray._private.resource_and_label_spec import ResourceAndLabelSpec
from ray.autoscaler._private.kuberay.autoscaling_config import _derive_autoscaling_config_from_ray_cr
from ray.autoscaler._private.util import prepare_config, validate_config
from ray.serve.schema import ServeDeploySchema

from coe import __version__
from coe.deploy.build import check_launcher, gate_paths, serve_config, setup_here, write_folder
from coe.deploy.manifests.budgets import BUDGET
from coe.deploy.manifests.cloud_access import AWS_ACCESS, GCP_ACCESS
from coe.deploy.manifests.cluster_files import NAMES
from coe.deploy.manifests.kuberay import ray_service
from coe.deploy.manifests.kustomization import KUSTOMIZATION, KUSTOMIZE_CONFIG
from coe.deploy.manifests.launcher import launcher
from coe.deploy.manifests.systemd import HEAD_UNIT, WORKER_UNIT
from coe.errors import InvalidInput, Stale
from coe.methods.gates import Gate, save
from coe.serving.cluster.labels import NODE_TYPE_LABEL, node_labels
from coe.serving.cluster.node_groups import FOLDER, MARK, TOKENS
from coe.types import Access, Cascade, Plan, Tier
from tests.support.fleet_case import ROOT, SETUP, aws_plan, gcp_plan, small_plan, snapshot

pytestmark = pytest.mark.slow

ACCESS = Access(tokens=f"{FOLDER}/tokens.yaml")
OF_THIS_MACHINE = {"Dockerfile", "requirements.txt", "coe", "wheels", HEAD_UNIT, WORKER_UNIT}
"""Files that name versions, folders and users of the machine that writes them."""
EXAMPLES = {"aws": aws_plan, "gcp": gcp_plan}


def build(plan: Plan, folder: Path) -> tuple[str, ...]:
    return write_folder(plan, serve_config(plan, ledger_dir="/home/ray/ledger", access=ACCESS), folder, SETUP)


@pytest.mark.parametrize("name", EXAMPLES)
def test_the_examples_are_what_build_writes(name: str, tmp_path: Path, golden: Callable[[str, str], None]) -> None:
    build(EXAMPLES[name](), tmp_path / name)
    access = {"aws": AWS_ACCESS, "gcp": GCP_ACCESS}[name]
    written = sorted(["serve.yaml", f"{name}.yaml", access, "rayservice.yaml", KUSTOMIZATION, KUSTOMIZE_CONFIG, BUDGET])
    assert {p.name for p in (tmp_path / name).iterdir()} == {*written, *OF_THIS_MACHINE}
    for file in written:
        text = (tmp_path / name / file).read_text(encoding="utf-8")
        golden(f"cluster_configs/{name}/{file}", text.replace(f"coe-{__version__}-", "coe-VERSION-"))
    assert sorted(p.name for p in (ROOT / "tests/golden/cluster_configs" / name).iterdir()) == written


@pytest.mark.parametrize("name", EXAMPLES)
def test_rays_launcher_takes_the_file_with_its_defaults(name: str) -> None:
    data = yaml.safe_load((ROOT / f"tests/golden/cluster_configs/{name}/{name}.yaml").read_text())
    check_launcher(data)
    prepared = prepare_config(data)
    validate_config(prepared)
    ours = launcher(EXAMPLES[name](), SETUP)
    assert prepared["available_node_types"].keys() == ours["available_node_types"].keys()
    assert prepared["provider"] == ours["provider"]  # no default zone slips in


@pytest.mark.parametrize("name", EXAMPLES)
def test_a_node_that_the_launcher_starts_has_the_labels_and_resources_of_its_offer(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = EXAMPLES[name]()
    data = launcher(plan, SETUP)
    for kind in data["available_node_types"].values():
        monkeypatch.setenv("RAY_OVERRIDE_LABELS", json.dumps(kind["labels"]))  # as Ray's updater passes them on
        monkeypatch.setenv("RAY_OVERRIDE_RESOURCES", json.dumps(kind["resources"]))
        spec = ResourceAndLabelSpec(num_gpus=kind["resources"].get("GPU"))
        spec.resolve(is_head=False, node_ip_address="127.0.0.1")
        offer = plan.offer(kind["labels"][NODE_TYPE_LABEL])
        assert node_labels(offer).items() <= spec.labels.items()
        assert spec.num_cpus == offer.vcpus
        assert (spec.num_gpus or 0) == offer.accelerators_per_node


@pytest.mark.parametrize("name", EXAMPLES)
def test_rays_reader_of_kuberay_clusters_finds_the_nodes_of_the_plan(name: str) -> None:
    plan = EXAMPLES[name]()
    service = yaml.safe_load((ROOT / f"tests/golden/cluster_configs/{name}/rayservice.yaml").read_text())
    cluster = {"metadata": {"name": "example", "namespace": "default"}, "spec": service["spec"]["rayClusterConfig"]}
    read = _derive_autoscaling_config_from_ray_cr(cluster)
    found = {}
    for kind, entry in read["available_node_types"].items():
        offer = plan.offer(entry["labels"][NODE_TYPE_LABEL])
        assert node_labels(offer).items() <= entry["labels"].items()
        assert entry["resources"]["CPU"] == offer.vcpus
        assert entry["resources"].get("GPU", 0) == offer.accelerators_per_node
        found[offer.node_type] = entry["min_workers"] + (kind == read["head_node_type"])
    assert found == {n.node_type: n.count for n in plan.nodes}


@pytest.mark.parametrize("name", EXAMPLES)
def test_both_service_configs_are_serves_and_carry_the_plan(name: str) -> None:
    folder = ROOT / "tests/golden/cluster_configs" / name
    service = yaml.safe_load((folder / "rayservice.yaml").read_text())
    for text in ((folder / "serve.yaml").read_text(), service["spec"]["serveConfigV2"]):
        config = yaml.safe_load(text)
        ServeDeploySchema.model_validate(config)
        assert Plan.model_validate(config["applications"][0]["args"]["plan"]) == EXAMPLES[name]()


@pytest.mark.parametrize(
    ("spoil", "message"),
    [
        (lambda d: d.update(min_workers=1), "'min_workers' was unexpected"),
        (lambda d: d.pop("cluster_name"), "'cluster_name' is a required property"),
        (
            lambda d: d["available_node_types"]["m7i-xlarge"]["resources"].update(CPU=0.5),
            "0.5 is not of type 'integer'",
        ),
        (lambda d: d["docker"].update(imaeg="x"), "docker: does not match Ray's cluster config schema"),
    ],
)
def test_rays_schema_is_asked(spoil: Callable[[dict[str, Any]], object], message: str) -> None:
    data = launcher(aws_plan(), SETUP)
    check_launcher(data)
    spoil(data)
    with pytest.raises(InvalidInput, match=message):
        check_launcher(data)


# --- gRPC ---------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", EXAMPLES)
def test_a_second_port_changes_every_file_that_lists_ports(
    name: str, tmp_path: Path, golden: Callable[[str, str], None]
) -> None:
    plan = EXAMPLES[name]()
    build(plan, tmp_path / "http")
    config = serve_config(plan, ledger_dir="/home/ray/ledger", access=ACCESS, port=8080, grpc_port=9000)
    notes = write_folder(plan, config, tmp_path / "both", SETUP)
    changes = []
    for file in sorted(path.name for path in (tmp_path / "http").glob("*.yaml")):
        before, after = ((tmp_path / side / file).read_text().splitlines() for side in ("http", "both"))
        diff = difflib.unified_diff(before, after, file, file, lineterm="", n=0)
        changes += ["@@" if line.startswith("@@") else line for line in diff]  # where a change stands is not its point
    golden(f"fleet_grpc_{name}.diff", "\n".join(changes) + "\n")
    assert any("serve-grpc" in note for note in notes)


def test_every_pod_lists_both_ports_by_names_that_kuberay_looks_for() -> None:
    plan = aws_plan()
    data = ray_service(plan, serve_config(plan, ledger_dir=None, access=ACCESS, grpc_port=9000), SETUP)
    config = data["spec"]["rayClusterConfig"]
    for group in (config["headGroupSpec"], *config["workerGroupSpecs"]):
        ports = {p["name"]: p["containerPort"] for p in group["template"]["spec"]["containers"][0]["ports"]}
        assert ports["serve"] == 8000
        assert ports["serve-grpc"] == 9000
        assert len(set(ports.values())) == len(ports)
    embedded = yaml.safe_load(data["spec"]["serveConfigV2"])
    assert embedded["grpc_options"]["port"] == 9000


@pytest.mark.parametrize("taken", [6379, 8265, 10001])
def test_a_port_that_ray_takes_on_the_head_is_refused(taken: int) -> None:
    plan = aws_plan()
    for option, ports in (("service.port", {"port": taken}), ("service.grpc_port", {"grpc_port": taken})):
        with pytest.raises(InvalidInput, match=f"{option}: is used by Ray on the head node"):
            ray_service(plan, serve_config(plan, ledger_dir=None, access=ACCESS, **ports), SETUP)


# --- Folders ----------------------------------------------------------------------------------------------------------


def test_a_file_of_another_plan_goes_and_one_of_yours_stays(tmp_path: Path) -> None:
    build(aws_plan(), tmp_path)
    (tmp_path / "notes.txt").write_text("mine")
    notes = build(gcp_plan(), tmp_path)
    assert any(note == f"removed {tmp_path / 'aws.yaml'}, which belonged to another plan" for note in notes)
    assert not (tmp_path / "aws.yaml").exists()
    (tmp_path / "aws.yaml").write_text("# my own cluster\n")
    build(gcp_plan(), tmp_path)
    assert (tmp_path / "aws.yaml").read_text() == "# my own cluster\n"
    assert not (tmp_path / AWS_ACCESS).exists()
    assert all(
        (tmp_path / n).read_text().startswith(MARK)
        for n in NAMES
        if n not in ("aws.yaml", "load-balancer.yaml", "servers.txt", "report.yaml", AWS_ACCESS, TOKENS)
        and n not in ("ledger-volume.yaml", "mesh-service.yaml", "hub-models.yaml")
    )


@pytest.mark.parametrize("name", ["Dockerfile", "requirements.txt", "serve.yaml", "coe/notes.txt"])
def test_nothing_of_yours_is_overwritten(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text("mine")
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(InvalidInput, match=f"{name.partition('/')[0]}: would be overwritten.*; choose a new folder"):
        build(aws_plan(), tmp_path)
    assert sorted(tmp_path.rglob("*")) == before
    assert (tmp_path / name).read_text() == "mine"


def test_nothing_is_written_for_a_plan_that_is_refused(tmp_path: Path) -> None:
    serverless = small_plan(snapshot("m7i.xlarge"), snapshot("modal-1xT4"), snapshot("g5.xlarge"))
    with pytest.raises(InvalidInput, match="is serverless"):
        build(serverless, tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_hosted_models_without_a_price_are_refused_for_one_file_too() -> None:
    plan = aws_plan()
    hosted = plan.placements[0].model_copy(update={"api": "gpt-9"})
    with pytest.raises(InvalidInput, match="no hosted model is named 'gpt-9'"):
        serve_config(plan.model_copy(update={"placements": (hosted, *plan.placements[1:])}), ledger_dir=None)


# --- Gates ------------------------------------------------------------------------------------------------------------


def gated(rule: str, **changes: Any) -> Plan:
    tiers = (Tier(members=("middle", "other", "small"), rule=rule, threshold=0.5), Tier(members=("large",)))
    return aws_plan(cascade=Cascade(tiers=tiers), **changes)


def saved_gate(folder: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """The rule of a gate file in `folder`, named relative to it."""
    pytest.importorskip("safetensors", reason="needs torch and safetensors")
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    monkeypatch.chdir(folder)
    return save(name, Gate(("max_prob",), np.zeros(1), np.ones(1), ((np.ones((1, 1)), np.zeros(1)),)))


def test_gates_are_copied_where_the_service_looks_for_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("torch", reason="needs torch's version")
    plan = gated(saved_gate(tmp_path, "gates/one.safetensors", monkeypatch))
    notes = build(plan, tmp_path / "out")
    copied = tmp_path / "out/gates/one.safetensors"
    assert copied.read_bytes() == (tmp_path / "gates/one.safetensors").read_bytes()
    assert "gate files, which every node needs on its import path: gates/one.safetensors" in notes
    data = yaml.safe_load((tmp_path / "out/aws.yaml").read_text())
    assert "safetensors==" in (tmp_path / "out/requirements.txt").read_text()
    assert "PYTHONPATH=/home/ray/deploy" in data["worker_start_ray_commands"][-1]
    build(plan, tmp_path)  # onto itself
    assert copied.read_bytes() == (tmp_path / "gates/one.safetensors").read_bytes()


def test_a_gate_beside_the_pool_is_found_from_anywhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    rule = saved_gate(tmp_path / "project", "one.safetensors", monkeypatch)
    monkeypatch.chdir(tmp_path)
    plan = gated(rule, python_path=str(tmp_path / "project"))
    assert gate_paths(plan) == {"one.safetensors": tmp_path / "project/one.safetensors"}
    with pytest.raises(InvalidInput, match="gate 'one.safetensors': is neither in the working directory"):
        gate_paths(gated(rule))


def test_a_gate_that_has_changed_or_cannot_travel_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("torch", reason="needs torch's version")
    rule = saved_gate(tmp_path, "one.safetensors", monkeypatch)
    with pytest.raises(Stale, match="must be the file whose SHA-256 starts with 0000"):
        build(gated("gate:one.safetensors#0000"), tmp_path / "out")
    with pytest.raises(InvalidInput, match="must be referenced with its digest"):
        build(gated("gate:one.safetensors"), tmp_path / "out")
    for name in (str(tmp_path / "one.safetensors"), "../one.safetensors", "~/one.safetensors"):
        with pytest.raises(InvalidInput, match="must be a relative path inside the working directory"):
            build(gated(f"gate:{name}#{rule.rpartition('#')[2]}"), tmp_path / "out")
    assert not (tmp_path / "out").exists()


# --- As it is on this machine -------------------------------------------------------------------------------------------


def test_images_are_named(tmp_path: Path) -> None:
    config = serve_config(aws_plan(), ledger_dir=None)
    notes = write_folder(aws_plan(), config, tmp_path, setup_here())
    assert any(
        "skipped rayservice.yaml: access: the pods are reachable from the whole Kubernetes cluster" in n for n in notes
    )
    write_folder(aws_plan(), config, tmp_path, setup_here(machine_image="ami-1"))
    kinds = yaml.safe_load((tmp_path / "aws.yaml").read_text())["available_node_types"].values()
    assert {k["node_config"]["ImageId"] for k in kinds} == {"ami-1"}

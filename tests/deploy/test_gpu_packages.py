"""The written files for GPU nodes: images with the right driver, and packages that can be installed together."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path
from typing import Any

import pytest
import yaml
from ray.util import accelerators as in_ray

from coe.deploy.manifests.cloud_access import AWS_ACCESS, AWS_IMAGE
from coe.deploy.manifests.cluster_files import DRIVER, cluster_files
from coe.errors import InvalidInput
from coe.gateway.hosting.plan import server_plan
from coe.gateway.hosting.serve_config import serve_file
from coe.members.devices.assignment import LEAST_DRIVER
from coe.members.servers.command import SERVERS_FOLDER
from coe.serving.cluster.labels import ACCELERATOR_LABEL
from coe.types import Member, Plan
from tests.support import server_plan_case
from tests.support.fleet_case import MEMBERS, SETUP, aws_plan, gcp_plan, small_plan, snapshot
from tests.support.server_plan_case import QWEN_4B, vllm

SERVE = {"http_options": {"port": 8000}, "applications": []}
RAY_LLM = {"ray_llm": {"model_loading_config": {"model_id": "b", "model_source": "Qwen/Qwen3-4B"}}, "parameters": "4B"}


def with_networks(plan: Plan) -> Plan:
    """The plan with an ONNX graph and torch modules."""
    members = [Member(name=name, runner="torch", model="nets:net") for name in MEMBERS[1:]]
    graph = Member(name=MEMBERS[0], runner="onnx", weights="net.onnx")
    return plan.model_copy(update={"pool": plan.pool.model_copy(update={"members": (graph, *members)})})


def of_servers(folder: Path, own: str, models: dict[str, Any] | None = None, **keys: Any) -> tuple[dict[str, str], Any]:
    """The texts of a project with servers and this requirements.txt, and its serve.yaml."""
    (folder / "requirements.txt").write_text(own)
    project = server_plan_case.project(folder, models, **keys)
    serve = serve_file(project, plan := server_plan(project), code="s3://bucket/code.zip", folder="/var/tmp/coe")
    return cluster_files(plan, serve, SETUP, folder).texts, serve


def test_every_image_has_the_driver_for_cuda_13() -> None:
    assert f"nvidia-{DRIVER}" in cluster_files(gcp_plan(), SERVE, SETUP).texts["gcp.yaml"]
    texts = cluster_files(aws_plan(), SERVE, SETUP).texts
    access = yaml.safe_load(texts[AWS_ACCESS])
    assert access["Parameters"]["Image"]["Default"] == AWS_IMAGE
    for machine in ("Head", "Worker"):
        assert access["Resources"][machine]["Properties"]["LaunchTemplateData"]["ImageId"] == {"Ref": "Image"}
    assert f"driver {DRIVER} or newer" in texts["rayservice.yaml"]


def test_virtual_gpus_get_a_note_on_their_driver() -> None:
    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g6f.large"), snapshot("g6f.4xlarge"))

    assert sum("GRID driver" in note for note in cluster_files(plan, SERVE, SETUP).notes) == 2
    assert not any("GRID driver" in note for note in cluster_files(aws_plan(), SERVE, SETUP).notes)


def test_a_t4_is_attached_to_its_n1() -> None:
    plan = small_plan(snapshot("e2-standard-4"), snapshot("n1-standard-4-t4"), snapshot("a2-highgpu-1g"))
    node = cluster_files(plan, SERVE, SETUP).launcher["available_node_types"]["n1-standard-4-t4"]["node_config"]

    assert node["machineType"] == "n1-standard-4"
    assert node["guestAccelerators"] == [{"acceleratorType": "nvidia-tesla-t4", "acceleratorCount": 1}]


@pytest.mark.slow
def test_the_image_is_a_key_of_the_project(tmp_path: Path) -> None:
    from coe.opening import kind_of

    project = server_plan_case.project(tmp_path, name="shop", service={"machine_image": "ami-0123"})
    kind_of(project).write_cluster_files(tmp_path / "cluster")
    kinds = yaml.safe_load((tmp_path / "cluster/aws.yaml").read_text())["available_node_types"]
    assert {kind["node_config"]["ImageId"] for kind in kinds.values()} == {"ami-0123"}


@pytest.mark.slow
def test_gpu_nodes_get_the_builds_for_their_gpus_whichever_is_installed_here(monkeypatch: pytest.MonkeyPatch) -> None:
    def lines(first: str) -> list[str]:
        plan = small_plan(snapshot("m7i.xlarge"), snapshot(first), snapshot("g6.xlarge"))
        return cluster_files(with_networks(plan), SERVE, SETUP).texts["requirements.txt"].splitlines()

    here, real = {"onnxruntime": None, "onnxruntime-gpu": "1.30.0", "torch": "2.13.0+cpu"}, metadata.version
    monkeypatch.setattr(
        metadata, "version", lambda name: real(name) if name not in here else here[name] or real("none")
    )
    assert [line for line in lines("g4dn.xlarge") if "onnx" in line] == ["onnxruntime-gpu[cuda,cudnn]==1.30.0"]
    assert "onnxruntime==1.30.0" in lines("c7i.xlarge")
    assert "torch==2.13.0" in lines("g4dn.xlarge")
    assert "torch==2.13.0+cu126" in lines("p3.2xlarge"), "CUDA 13 has no code for a V100"

    here["torch"] = "2.15.0"
    assert "torch==2.15.0" in lines("g4dn.xlarge")
    with pytest.raises(InvalidInput, match=r"no build for a V100, got 2\.15\.0; pip install 'torch<2\.15'"):
        lines("p3.2xlarge")


def files_for(graph_gpu: str, module_gpu: str, monkeypatch: pytest.MonkeyPatch, **versions: str) -> Any:
    """Return the files of a plan that has an ONNX graph on the first GPU, and torch modules on both."""
    installed = {"torch": "2.13.0", "onnxruntime": "1.32.0"} | versions
    monkeypatch.setattr(metadata, "version", lambda name: installed.get(name, "2.60.0"))

    offers = [
        snapshot(node_type).model_copy(update={"accelerator": gpu, "accelerator_memory_gib": 0.0})
        for node_type, gpu in (("g4dn.xlarge", graph_gpu), ("g6.xlarge", module_gpu))
    ]
    return cluster_files(with_networks(small_plan(snapshot("m7i.xlarge"), *offers)), SERVE, SETUP)


@pytest.mark.parametrize(
    ("gpus", "warning", "remedied"),
    [
        (("B200", "L4"), "onnxruntime 1.32.0 for CUDA 13 cannot run on the B200.*<1.27'", {"onnxruntime": "1.26.0"}),
        (("V100-16GB", "L4"), "onnxruntime .* on the V100-16GB.*<1.27'", {"onnxruntime": "1.26.0"}),
        (("V100-16GB", "RTX-5090"), "CUDA 12.6 cannot run on the RTX-5090.*>=2.8,<2.11'", {"torch": "2.10.0"}),
        (("B200-MIG-1g.23gb", "L4"), "cannot run on the B200", {}),
        (("T4", "MI300X"), "cannot run on the MI300X.*ROCm", {}),
        (("T4", "GH200-96GB"), "arm64 host", {}),
    ],
)
def test_a_build_that_cannot_run_gets_a_warning_with_a_remedy(gpus, warning, remedied, monkeypatch) -> None:
    assert re.search(warning, "\n".join(files_for(*gpus, monkeypatch).notes))

    for package in remedied:
        assert package not in "\n".join(files_for(*gpus, monkeypatch, **remedied).notes)


def test_a_package_is_judged_only_on_the_gpus_of_its_models(monkeypatch) -> None:
    assert "cannot run" not in "\n".join(files_for("T4", "B300", monkeypatch).notes)


def test_an_unlisted_nvidia_gpu_gets_a_rayservice(monkeypatch) -> None:
    assert "nvidia.com/gpu" in files_for("RTX-4000-Ada", "L20", monkeypatch).texts["rayservice.yaml"]


@pytest.mark.slow
def test_vllm_gets_an_environment_of_its_own(tmp_path: Path) -> None:
    texts, _ = of_servers(tmp_path, "vllm==0.29.0\n")
    assert ("vllm==" in texts["servers.txt"], "vllm==" in texts["requirements.txt"]) == (True, False)
    for file in ("Dockerfile", "aws.yaml"):
        assert f"{SERVERS_FOLDER}/bin/pip install" in texts[file]


@pytest.mark.slow
def test_ray_serve_llm_and_its_nodes_use_rays_name_of_the_gpu(tmp_path: Path) -> None:
    texts, serve = of_servers(tmp_path, "", {"b": RAY_LLM}, machines=["gcp/a2-highgpu-1g"])
    assert serve["applications"][1]["args"]["llm_configs"][0]["accelerator_type"] == in_ray.NVIDIA_A100
    node = next(
        n for n in yaml.safe_load(texts["gcp.yaml"])["available_node_types"].values() if "GPU" in n["resources"]
    )
    assert (node["resources"]["accelerator_type:A100"], node["labels"][ACCELERATOR_LABEL]) == (1, "A100")


@pytest.mark.slow
def test_vllm_is_not_planned_in_a_precision_that_the_gpu_lacks(tmp_path: Path) -> None:
    def machines(entry: dict[str, Any], *offered: str) -> set[str]:
        keys = {"machines": list(offered), "promise": {"load": "0.1/s", "p99": "60 s"}}
        plan = server_plan(server_plan_case.project(tmp_path, {"a": entry, "b": vllm("4b")}, **keys))
        return {each.node_type for each in plan.of("a")}

    (tmp_path / "tuned").mkdir()
    (tmp_path / "tuned/config.json").write_text(json.dumps(QWEN_4B | {"model_type": "gemma3_text"}))
    assert machines(vllm("4b"), "aws/g4dn.xlarge") == {"g4dn.xlarge"}
    assert machines(vllm("tuned"), "aws/g4dn.xlarge", "aws/g6.xlarge") == {"g6.xlarge"}
    for why, entry in {
        "vLLM rejects float16": vllm("google/gemma-2-2b-it", parameters="2B"),
        "T4 does not support bfloat16": vllm("4b", "--max-model-len 4096 --dtype bfloat16"),
        "with 15.0 GiB of weights": vllm("tuned", "--max-model-len 4096 --dtype float32"),
    }.items():
        with pytest.raises(InvalidInput, match=why):
            machines(entry, "aws/g4dn.xlarge")


def resolved(text: str) -> dict[str, str]:
    """Package -> version, as uv resolves these requirements for a node."""
    config = subprocess.run(
        [sys.executable, "-m", "pip", "config", "get", "global.index-url"], capture_output=True, text=True
    )
    index = os.environ.get("PIP_INDEX_URL") or config.stdout.strip()
    command = [
        sys.executable,
        "-m",
        "uv",
        "pip",
        "compile",
        "-",
        "--quiet",
        "--system-certs",
        "--no-annotate",
        "--no-header",
    ]
    command += ["--python-platform", "x86_64-manylinux_2_35", *(["--default-index", index] if index else [])]
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stderr
    return dict(line.split("==") for line in done.stdout.splitlines())


@pytest.mark.network
def test_the_written_requirements_resolve_with_one_cuda_that_the_driver_runs(tmp_path: Path) -> None:
    found = resolved(cluster_files(with_networks(aws_plan()), SERVE, SETUP).texts["requirements.txt"])
    assert ("onnxruntime-gpu" in found, "onnxruntime" in found) == (True, False)
    (runtime,) = (version for name, version in found.items() if name.startswith("nvidia-cuda-runtime"))
    assert LEAST_DRIVER[int(runtime.partition(".")[0])] <= DRIVER
    texts, _ = of_servers(tmp_path, "vllm==0.29.0\n")
    assert "vllm" in resolved(texts["servers.txt"]).keys() - resolved(texts["requirements.txt"]).keys()
    assert "vllm" in resolved(of_servers(tmp_path, "", {"b": RAY_LLM})[0]["requirements.txt"])

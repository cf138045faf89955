"""What the cluster files install on a node, and which of their changes need a new cluster."""

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from pydantic import ValidationError

import coe
from coe.deploy.build import serve_config, write_folder
from coe.deploy.manifests.cluster_files import cluster_files, to_blocks
from coe.deploy.manifests.launcher import launcher
from coe.deploy.wheel import WHEEL, write_wheel
from coe.io.storage.files import to_yaml
from coe.project.file import ServiceSettings
from coe.types import Member
from tests.support.fleet_case import MEMBERS, SETUP, aws_plan, gcp_plan, small_plan, snapshot

SERVE = {"http_options": {"port": 8000}, "applications": []}

# Shell functions in place of a host's programs. Files record what has been installed, and `changes` logs it.
HOST = """
command() { test -e docker; }
id() { if test -e group; then echo ubuntu docker; else echo ubuntu; fi; }
sleep() { :; }
timeout() { case "$*" in *nvidia-smi*) ;; *) eval "${@: -1}" ;; esac; }
sudo() {
  case "$*" in
    "apt-get update") test -e unlocked || { touch unlocked; return 100; } ;;
    *"install -y docker.io") touch docker; echo install >> changes ;;
    "usermod -aG docker ubuntu") test -e docker && touch group && echo group >> changes ;;
    "docker info"*) test -e runtime && echo nvidia-container-runtime ;;
    "nvidia-ctk runtime configure"*) touch runtime ;;
    "systemctl restart docker") test -e docker && echo restart >> changes ;;
    *) exit 1 ;;
  esac
}
"""


def with_runner(plan, **fields):
    members = tuple(Member(name=name, **fields) for name in MEMBERS)
    return plan.model_copy(update={"pool": plan.pool.model_copy(update={"members": members})})


def test_a_gpu_host_gets_docker_once_although_apt_is_locked_at_first(tmp_path):
    node_types = launcher(gcp_plan(), SETUP)["available_node_types"].values()
    commands = next(node["initialization_commands"] for node in node_types if "GPU" in node["resources"])

    for command in 2 * commands:
        subprocess.run(["bash", "-c", HOST + command], cwd=tmp_path, check=True, timeout=60)

    assert (tmp_path / "changes").read_text().split() == ["install", "group", "restart"]


def test_cuda_comes_from_either_the_packages_or_the_image():
    graphs = cluster_files(with_runner(aws_plan(), runner="onnx", weights="net.onnx"), SERVE, SETUP)
    functions = cluster_files(with_runner(aws_plan(), runner="callable", model="nets:net"), SERVE, SETUP)

    assert "[cuda,cudnn]" in graphs.texts["requirements.txt"]
    assert "--env NVIDIA_VISIBLE_DEVICES=all" in graphs.launcher["docker"]["run_options"]
    for name in ("aws.yaml", "Dockerfile"):
        assert SETUP.gpu_image not in graphs.texts[name]
        assert SETUP.gpu_image in functions.texts[name]


@pytest.mark.parametrize(
    ("name", "suffix"), [("example.com:5000/shop", ":0123"), ("team/shop:v1", ""), (f"shop@sha256:{'0' * 64}", "")]
)
def test_every_node_runs_the_prebuilt_image(name, suffix):
    setup = replace(SETUP, built_image=ServiceSettings(image=name).image, content="0123")

    texts = cluster_files(aws_plan(), SERVE, setup).texts

    for file in ("aws.yaml", "rayservice.yaml"):
        assert {line.split()[-1] for line in texts[file].splitlines() if "image: " in line} == {name + suffix}
    assert "-t shop@" not in texts["Dockerfile"], "Docker cannot tag an image with a digest"


@pytest.mark.parametrize("name", ["", "my shop", "shop; ls", "shop\n", "https://example.com/shop"])
def test_an_invalid_image_name_is_rejected(name):
    with pytest.raises(ValidationError, match="name of a container image"):
        ServiceSettings(image=name)


@pytest.mark.parametrize("dump", [to_yaml, to_blocks])
def test_strings_that_go_reads_as_other_types_are_quoted(dump):
    for text in ["y", "N", "08", "1e3", "12e45", "0o17", "0X1F", "-.5", "1_0e1"]:
        scalars = [token for token in yaml.scan(dump({text: [text]})) if isinstance(token, yaml.ScalarToken)]
        assert [(token.value, token.plain) for token in scalars] == 2 * [(text, False)]


@pytest.mark.slow
def test_pip_installs_the_command_and_the_metadata(tmp_path):
    wheel = tmp_path / Path(WHEEL).name
    with wheel.open("wb") as file:
        write_wheel(file, str(tmp_path / "deploy"))
    (tmp_path / "deploy/coe/cli").mkdir(parents=True)
    (tmp_path / "deploy/coe/cli/main.py").write_text(
        "from importlib.metadata import requires, version\ndef main(): print(version('coe'), requires('coe'))"
    )

    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    subprocess.run([tmp_path / "venv/bin/pip", "--isolated", "install", "--no-index", "--no-deps", wheel], check=True)
    output = subprocess.check_output([tmp_path / "venv/bin/coe"], env={}, text=True)

    assert output.startswith(coe.__version__)
    assert "ray[serve]" in output


@pytest.mark.slow
def test_a_change_that_running_nodes_would_miss_is_named(tmp_path):
    def warnings(plan):
        notes = write_folder(plan, serve_config(plan, ledger_dir=None), tmp_path, SETUP)
        return "".join(note for note in notes if "cannot be updated" in note)

    plan = small_plan(snapshot("m7i.xlarge"), snapshot("g4dn.xlarge"), snapshot("g6.xlarge"))
    assert warnings(plan) == warnings(plan) == ""

    (tmp_path / "requirements.txt").write_text((tmp_path / "requirements.txt").read_text().replace("numpy==", "numpy<"))
    (tmp_path / "coe/removed.py").touch()
    assert "the packages and the release of coe changed" in warnings(plan)

    other_head = small_plan(snapshot("c7i.xlarge"), snapshot("g4dn.xlarge"), snapshot("g6.xlarge"))
    assert "because the node types changed" in warnings(other_head)

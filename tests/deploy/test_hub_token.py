"""Nodes of `ray up` get the user's Hugging Face token if a model needs it, and no written file contains it."""

import os
import subprocess
import sys
from types import SimpleNamespace

import huggingface_hub
import pytest
import yaml

from coe.serving.cluster.hub_token import TOKEN_THERE, HubToken, needed_token
from tests.support import server_plan_case

TOKEN = "hf_not_a_real_token"


@pytest.fixture
def token_file(tmp_path, monkeypatch):
    """Return the path of a missing token file, with a Hub on which every model but one is gated."""

    def model_info(_self, name, *, token, **_options):
        assert token is False
        return SimpleNamespace(gated=name != "org/public" and "manual")

    monkeypatch.setattr(huggingface_hub.HfApi, "model_info", model_info)
    monkeypatch.setattr(huggingface_hub.constants, "HF_TOKEN_PATH", str(tmp_path / "home/token"))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("HF_TOKEN", raising=False)
    (tmp_path / "home").mkdir()
    return tmp_path / "home/token"


def test_the_token_leaves_this_machine_only_for_a_model_that_needs_it(tmp_path, token_file):
    assert needed_token(["org/gated"], tmp_path) is None

    token_file.write_text(TOKEN)
    (tmp_path / "models/own").mkdir(parents=True)
    assert needed_token(["org/public", "models/own"], tmp_path) is None
    assert needed_token(["org/public", "org/gated"], tmp_path) == HubToken(("org/gated",), "~/token")


def test_a_token_that_is_only_in_the_environment_mounts_no_missing_file(tmp_path, token_file, monkeypatch):
    monkeypatch.setenv("HF_TOKEN", TOKEN)
    assert needed_token(["org/gated"], tmp_path) is None

    token_file.write_text(TOKEN)
    assert needed_token(["org/gated"], tmp_path).path == "~/token"


@pytest.mark.slow
def test_the_launcher_mounts_the_file_where_the_nodes_read_it(tmp_path, token_file):
    from coe.opening import kind_of

    token_file.write_text(TOKEN)
    folder = tmp_path / "project"
    folder.mkdir()
    models = {"large": {"serve": "vllm serve org/gated --port {port} --max-model-len 4096", "parameters": "4B"}}
    kind_of(server_plan_case.project(folder, models, name="shop")).write_cluster_files(folder / "cluster")

    launcher = yaml.safe_load((folder / "cluster/aws.yaml").read_text())
    assert launcher["file_mounts"][TOKEN_THERE] == "~/token"
    assert not any(TOKEN.encode() in path.read_bytes() for path in folder.rglob("*") if path.is_file())

    node_home = tmp_path / "node"
    node_home.mkdir()
    (node_home / TOKEN_THERE.removeprefix("~/")).write_text(TOKEN)
    for commands in ("head_start_ray_commands", "worker_start_ray_commands"):
        exports = launcher[commands][-1].split("; ")[1]
        script = f"{exports}; {sys.executable} -c 'import huggingface_hub as hub; print(hub.get_token())'"
        node = {"HOME": str(node_home), "PATH": os.environ["PATH"]}
        assert subprocess.check_output(["bash", "-c", script], env=node, text=True).strip() == TOKEN

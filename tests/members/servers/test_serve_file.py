"""The `serve.yaml` of a project with servers, as Ray reads it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.errors import InvalidInput
from coe.gateway.hosting.plan import server_plan
from coe.gateway.hosting.serve_config import serve_file
from coe.project.folder import ProjectFolder
from coe.serving.cluster.applications import built
from coe.serving.cluster.service import _reason

LLM_CONFIG = {"model_loading_config": {"model_id": "llama", "model_source": "meta-llama/Llama-3.1-8B-Instruct"}}


def written(folder: Path, replicas: int = 1, **service: Any) -> dict[str, Any]:
    size = {"gpus": 1, "parameters": "4B", "replicas": replicas}
    content = {
        "name": "shop",
        "models": {
            "qwen": {"serve": "vllm serve Qwen/Qwen3-4B --port {port}", **size},
            "llama": {"ray_llm": LLM_CONFIG, **size},
            "dear": {"openai": "gpt-5.5"},
        },
        "machines": ["aws/g6e.xlarge"],
        "routes": {"gpt-5.5": {"ask": ["qwen", "llama"], "else": "dear"}},
        "service": service,
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(content))
    project = ProjectFolder(folder)
    return serve_file(project, server_plan(project), code="s3://bucket/code.zip", folder="/var/tmp/coe")


def test_a_server_claims_its_card_and_more_replicas_restart_nothing(tmp_path: Path) -> None:
    files = [written(tmp_path, replicas) for replicas in (1, 3)]
    one, three = ({d.name: d for d in built(f | {"applications": f["applications"][:1]}).deployments} for f in files)
    qwen = three["qwen@g6e.xlarge"]
    assert (qwen.num_replicas, qwen.ray_actor_options["num_gpus"]) == (3, 1)
    assert qwen.ray_actor_options["label_selector"] == {"coe.dev/node-type": "g6e.xlarge"}
    assert [d._version for d in one.values()] == [d._version for d in three.values()]


def test_ray_serve_llm_gets_an_application_that_only_this_machine_reaches(tmp_path: Path) -> None:
    gateway, llama = written(tmp_path, 2)["applications"]
    placed = {"accelerator_type": "L40S", "deployment_config": {"num_replicas": 2}}
    assert llama["args"] == {"llm_configs": [LLM_CONFIG | placed]}
    asked = {each["endpoint"]["url"] for each in gateway["deployments"][0]["user_config"]["rental"]["fixed"]}
    assert asked == {f"http://127.0.0.1:8000{llama['route_prefix']}/v1"}
    with pytest.raises(InvalidInput, match="would accept unauthenticated requests at 0.0.0.0"):
        written(tmp_path, host="0.0.0.0", access={"tokens": "tokens.yaml"})


def test_the_last_lines_of_a_server_survive_serves_message() -> None:
    ours = "m failed to start. Last output:\n  | OSError: no weights\n  | bye"
    assert _reason(f"RuntimeError: Traceback\n    raise Unavailable(detail)\ncoe.errors.Unavailable: {ours}\n") == ours

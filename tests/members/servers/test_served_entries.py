"""Commands as people write them, their mistakes, and the question before they run."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.errors import InvalidInput
from coe.gateway.project.config import gateway_config, standalone_config
from coe.members.servers.command import Command, command_problems
from coe.opening import kind_of
from coe.project.consent import agree, new_actions
from coe.project.folder import ProjectFolder

VLLM = "vllm serve Qwen/Qwen3-4B --port {port}"


def project(folder: Path, **entry: Any) -> ProjectFolder:
    models = {"qwen": entry, "dear": {"openai": "gpt-5.5"}}
    content = {"models": models, "routes": {"r": {"ask": ["qwen"], "else": "dear"}}}
    (folder / "coe.yaml").write_text(yaml.safe_dump(content))
    return ProjectFolder(folder)


@pytest.mark.parametrize(
    ("text", "name"),
    [
        (f"VLLM_USE_V1=1 {VLLM} \\\r\n  # it's for the app\n  --served-model-name=chat", "chat"),
        (f"""{VLLM} \\ --hf-overrides '{{"rope": {{"factor": 4}}}}'""", "Qwen/Qwen3-4B"),
        ("python -m vllm.entrypoints.openai.api_server --model a/b --served_model_name c --port {port}", "c"),
        ("python3 -m sglang.launch_server --model-path a/b --port {port} --api-key {key}", "a/b"),
        ("llama-server -m 'my model.gguf' --port {port}", None),
        ("OLLAMA_HOST={host}:{port} ollama serve", None),
    ],
)
def test_usual_commands_are_read(text: str, name: str | None) -> None:
    assert not list(command_problems("serve", text, {}))
    command = Command.read(text)
    assert command.served_as == name
    assert all(word == word.strip() != "" for word in command.words)


def test_a_variable_stays_one_word() -> None:
    command = Command.read("A=$B/x run ${A} $UNSET --port={port}").filled({"port": 1}, {"B": "a b; c"})
    assert command.words == ("run", "a b; c/x", "$UNSET", "--port=1")


def test_any_text_is_a_command_or_has_problems() -> None:
    rng, parts = random.Random(0), [*" \n\\'\"#$~{}=-a", "{port}", "serve", "--model"]
    for _ in range(3000):
        text = "".join(rng.choices(parts, k=rng.randrange(12)))
        if not list(command_problems("serve", text, {})):
            command = Command.read(text).filled({"port": 31999}, {})
            assert "31999" in str(command)
            assert command.served_as != ""


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"serve": "vllm serve m --port 8000"}, "write --port {port}"),
        ({"serve": f"{VLLM} -tp {{gpu}}"}, "unknown placeholder, got {gpu}"),
        ({"serve": f"{VLLM} > log &"}, "without a shell, got >"),
        ({"serve": f"{VLLM} 'x"}, "no closing quotation"),
        ({"serve": "docker run -p {port}:8000 vllm/vllm-openai"}, "starts a Docker container"),
        ({"serve": f"{VLLM} --api-key secret"}, "^(?!.*secret).*write --api-key {key}"),
        ({"serve": f"CUDA_VISIBLE_DEVICES=1 {VLLM}"}, "must let Ray assign the GPUs"),
        ({"serve": VLLM, "gpu": 1}, "did you mean 'gpus'"),
        ({"server": VLLM}, "did you mean 'serve'"),
        ({"ray_llm": {"model_id": "x"}}, "write model_loading_config"),
    ],
)
def test_mistakes_are_refused_with_a_remedy(tmp_path: Path, entry: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        gateway_config(project(tmp_path, **entry))


def test_a_gateway_without_ray_starts_no_server(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="models.qwen: .*coe up --local"):
        standalone_config(project(tmp_path, serve=VLLM))


def test_proofs_and_consent_hold_for_a_command_with_its_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / ".config"))

    def identity_and_question(**more: Any) -> tuple[str, str]:
        found = project(tmp_path, serve="sh run.sh {port} \x1b[2K", **more)
        agree(new := new_actions(tmp_path, kind_of(found).actions))
        return gateway_config(found).read_routes()["r"].models["qwen"], str(new)

    (tmp_path / "run.sh").write_text("one")
    first, question = identity_and_question()
    assert question == r"runs 'sh run.sh {port} \x1b[2K'"
    assert identity_and_question(replicas=3, gpus=1) == (first, "")
    assert "LD_PRELOAD" in identity_and_question(env={"LD_PRELOAD": "x.so"})[1]
    (tmp_path / "run.sh").write_text("two")
    second, again = identity_and_question()
    assert (second != first, again) == (True, question)

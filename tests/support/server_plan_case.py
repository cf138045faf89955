"""Projects with language-model servers, whose models are folders with nothing but a `config.json`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import yaml

from coe.project.consent import agree_to_folder
from coe.project.folder import ProjectFolder

LLAMA_8B = {
    "hidden_size": 4096,
    "intermediate_size": 14336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "vocab_size": 128256,
    "max_position_embeddings": 131072,
    "tie_word_embeddings": False,
}
LLAMA_70B = LLAMA_8B | {
    "hidden_size": 8192,
    "intermediate_size": 28672,
    "num_hidden_layers": 80,
    "num_attention_heads": 64,
}
QWEN_4B = {
    "hidden_size": 2560,
    "intermediate_size": 9728,
    "num_hidden_layers": 36,
    "num_attention_heads": 32,
    "head_dim": 128,
    "num_key_value_heads": 8,
    "vocab_size": 151936,
    "max_position_embeddings": 40960,
    "tie_word_embeddings": True,
}
HOSTED = {
    "openai": "big",
    "at": "http://big.invalid/v1",
    "usd_per_million_prompt_tokens": 2,
    "usd_per_million_completion_tokens": 10,
}


def vllm(model: str, flags: str = "--max-model-len 4096", **keys: Any) -> dict[str, Any]:
    """The entry of a server."""
    return {"serve": f"vllm serve {model} --port {{port}} {flags}", **keys}


def project(folder: Path, models: dict[str, Any] | None = None, **keys: Any) -> ProjectFolder:
    """Two small servers, a and b, before the hosted dear; with these changes."""
    for name, config in {"4b": QWEN_4B, "8b": LLAMA_8B, "70b": LLAMA_70B}.items():
        (folder / name).mkdir(exist_ok=True)
        (folder / name / "config.json").write_text(json.dumps(config))
    content = {
        "models": {"a": vllm("4b"), "b": vllm("8b"), "dear": HOSTED} | (models or {}),
        "machines": ["aws/g6e.xlarge", "aws/p5.4xlarge"],
        "routes": {"gpt-4o": {"ask": ["a", "b"], "else": "dear", "worse": "at most 10%"}},
        "promise": {"load": "20/s", "p99": "20 s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(content | keys))
    agree_to_folder(folder)
    return ProjectFolder(folder)

"""The settings in a server's command that matter to a plan, as vLLM, SGLang, TensorRT-LLM, TGI and llama.cpp spell them."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from coe.cost.weight_bits import bits_in
from coe.placement.servers.speed import SLOTS

_MODEL = ("--model", "--model-path", "--model-id", "--force-model", "--hf-repo", "-hf", "serve", "trtllm-serve")
_PARALLEL = (
    ("--tensor-parallel-size", "-tp", "--tp", "--tp-size", "--num-shard"),
    ("--pipeline-parallel-size", "-pp", "--pp-size"),
    ("--data-parallel-size", "-dp"),
)
_MEMORY = ("--gpu-memory-utilization", "--mem-fraction-static", "--cuda-memory-fraction")
_CONTEXT = ("--max-model-len", "--context-length", "--max-seq-len", "--max-total-tokens")
_NO_PREFIX_CACHE = re.compile(r"--no[-_]enable[-_]prefix[-_]caching|--disable-radix-cache")
_SLOTS = ("--max-num-seqs", "--max-running-requests", "--max-batch-size", "--parallel", "-np")


@dataclass(frozen=True)
class ServerCommand:
    """The settings of a command; None for those that it leaves to the server, or to the plan."""

    engine: str | None
    """vllm, sglang or trtllm: the servers on which the estimate of speed was tested."""
    model: str | None
    """A name on the hub, or a path."""
    revision: str | None
    cards: int | None
    accelerator: str | None
    memory_share: float | None
    context_tokens: int | None
    slots: int
    bits: int | None
    has_fp8_cache: bool
    reserves_context: bool
    """True where the server does not start unless its cache holds one request of the whole context."""
    takes_cards: bool
    """True where it has `{gpus}`."""
    takes_share: bool
    """True where it has `{memory_share}`."""
    dtype: str | None = None
    caches_prefix: bool = False
    """True where the server computes a beginning that its prompts share only once."""


def read_command(words: Sequence[str], variables: Iterable[str] = ()) -> ServerCommand:
    """The settings in the words of a command. variables: the values of its environment, which may have placeholders, too."""
    words = [part for word in words for part in (word.split() if " -" in word else [word])]  # sh -c "..."
    words = [part for word in words for part in (word.split("=", 1) if word.startswith("-") else [word])]
    after = {key.replace("_", "-"): value for key, value in pairwise(words) if not re.match(r"-\D", value)}

    def text(*keys: str) -> str | None:
        return next((after[key] for key in keys if key in after), None)

    def number(*keys: str) -> float:
        found = re.fullmatch(r"(\d{0,9}\.?\d{1,9})([kK]?)", text(*keys) or "")
        return float(found[1]) * {"": 1, "k": 1000, "K": 1024}[found[2]] if found else 0.0

    whole = " ".join([*words, *variables])
    without_folders = " ".join(word.rpartition("/")[2] for word in words)
    engine = next((name for name in ("vllm", "sglang", "trtllm") if name in without_folders), None)
    parallel = [int(number(*keys)) for keys in _PARALLEL if number(*keys) >= 1]
    is_sequential = "transformers serve" in whole and "--continuous" not in whole
    usual_slots = 1 if is_sequential else 4 if "llama-server" in whole else SLOTS
    return ServerCommand(
        engine=engine,
        model=text(*_MODEL) or next((word for word in words if word.endswith(".gguf")), None),
        revision=text("--revision"),
        cards=math.prod(parallel) if parallel else None,
        accelerator=text("--accelerator-type"),
        memory_share=number(*_MEMORY) or None,
        context_tokens=int(number(*_CONTEXT)) or None,
        slots=int(number(*_SLOTS)) or usual_slots,
        bits=bits_in(text("--quantization", "-q", "--quantize") or ""),
        has_fp8_cache="fp8" in (text("--kv-cache-dtype") or ""),
        reserves_context=engine == "vllm" and text(*_CONTEXT) not in ("auto", "-1"),
        takes_cards="{gpus}" in whole,
        takes_share="{memory_share}" in whole,
        dtype=text("--dtype"),
        caches_prefix=engine in ("vllm", "sglang") and not _NO_PREFIX_CACHE.search(whole),
    )


def ray_llm_words(config: Mapping[str, Any]) -> list[str]:
    """An `LLMConfig` of Ray as the command of vLLM that it stands for."""
    loading, engine = (
        part if isinstance(part := config.get(key), Mapping) else {}
        for key in ("model_loading_config", "engine_kwargs")
    )
    source = loading.get("model_source") or loading.get("model_id")
    settings = {"model": source, "accelerator_type": config.get("accelerator_type"), **engine}
    return ["vllm", *(f"--{key}={value}" for key, value in settings.items() if isinstance(value, str | int | float))]

"""Quantized checkpoints: their size in memory, and the further packages that torch needs for them."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from coe.cost.weight_bits import BYTES_OF_BITS, stored_bits
from coe.errors import InvalidInput
from coe.members.hub.source import CONFIG, Source

_PACKAGES = {
    "awq": ("gptqmodel", "autoawq"),
    "gptq": ("gptqmodel", "auto-gptq"),
    "mxfp4": ("kernels", "accelerate"),
    "fp8": ("kernels", "accelerate"),
    "quanto": ("optimum-quanto",),
}
"""The packages that load a method, if they have another name than it."""
_STAY_PACKED = ("awq", "gptq", "bitsandbytes")
"""The methods whose weights keep their stored size. transformers expands others, such as FP8 on older GPUs."""
USE_VLLM = 'run it in vLLM: replace `transformers` with `serve: "vllm serve {name} --port {{port}}"`'


def quantization_method(source: Source) -> str:
    """Return the method in a checkpoint's configuration, or an empty string if it is not quantized."""
    settings = _settings(source)
    if not settings:
        return ""
    return str(settings.get("quant_method") or "bitsandbytes")  # its early checkpoints name no method


def _settings(source: Source) -> dict[str, Any]:
    config = (source.base or source).settings(CONFIG)
    return config.get("quantization_config") or (config.get("text_config") or {}).get("quantization_config") or {}


def saved_bytes(source: Source, model: Any, bytes_per_weight: int) -> int:
    """Return the memory that quantization saves in the linear layers of a model's body."""
    if quantization_method(source) not in _STAY_PACKED:
        return 0

    settings = _settings(source)
    skipped = settings.get("modules_to_not_convert") or settings.get("llm_int8_skip_modules") or ()
    body = set(model.base_model.modules()) - {model.get_output_embeddings()}
    n_weights = sum(
        layer.weight.numel()
        for name, layer in model.named_modules()
        if layer in body and hasattr(layer, "in_features") and not any(part in name for part in skipped)
    )
    return int(n_weights * (bytes_per_weight - BYTES_OF_BITS[stored_bits(settings)]))


def _nodes_can_load(source: Source) -> bool:
    """Return whether a model is not quantized, or the project's `requirements.txt` brings the package to the nodes."""
    if not (method := quantization_method(source)):
        return True

    with suppress(OSError):
        text = (source.base_dir / "requirements.txt").read_text(encoding="utf-8-sig", errors="replace")
        listed = {name.lower().replace("_", "-") for name in re.findall(r"^\s*(\w[\w.-]*)", text, re.MULTILINE)}
        return not listed.isdisjoint(_packages(method))
    return False


def missing_package_warning(source: Source) -> str:
    """Return a warning if `requirements.txt` lacks the package that loads a model, or else an empty string."""
    if _nodes_can_load(source):
        return ""

    method = quantization_method(source)
    return (
        f"the nodes cannot load {source.member.name} without {_packages(method)[0]}, because it is quantized with"
        f" {method}: add that package to requirements.txt, unless your image has it"
    )


def quantized_error(source: Source, rule: str) -> InvalidInput:
    """Return the error for a quantized checkpoint. `rule` continues the sentence that says so."""
    found = f"quant_method: {quantization_method(source)}"
    remedy = f"use the unquantized model, or {USE_VLLM.format(name=source.member.model or source.member.weights)}"
    return source.invalid(f"{source.name} is quantized, {rule}", found, remedy)


def quantization_warning(source: Source) -> str:
    """Return the warning for a quantized checkpoint, or an empty string for other models."""
    if not (method := quantization_method(source)):
        return ""

    warning = f"{source.member.name} is quantized with {method}, but its time on GPUs is estimated as if it were not."
    if not _nodes_can_load(source):
        warning += f" Its nodes need {_packages(method)[0]}: add that to requirements.txt."
    return warning


def _packages(method: str) -> tuple[str, ...]:
    return _PACKAGES.get(method, (method.replace("_", "-"),))

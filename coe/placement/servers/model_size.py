"""The size of a language model: its weights, the part of them that a token uses, and its cache of keys and values."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from coe.cost.weight_bits import BYTES_OF_BITS, stored_bits

GIB = 2**30
WORKSPACE_BYTES = 1.5 * GIB
"""A server's memory on each card beside weights and cache: activations, graphs, the driver's context."""


@dataclass(frozen=True)
class ModelSize:
    """The figures of a model that decide its memory and its speed."""

    parameters: float
    active_parameters: float
    """Those that one token passes through; fewer than all in a mixture of experts."""
    weight_bytes: float
    cache_bytes_per_token: float
    expert_share: float = 1.0
    """The share of the experts that a token uses."""
    context_tokens: int | None = None
    heads: int | None = None
    """Attention heads, which tensor parallelism must divide."""
    model_type: str = ""

    def cache_tokens(self, cards: int, usable_gib: float) -> float:
        """The tokens that fit beside the weights, with so much memory on each card; below 0 where the weights do not fit."""
        return (cards * (usable_gib * GIB - WORKSPACE_BYTES) - self.weight_bytes) / self.cache_bytes_per_token


def from_config(config: Mapping[str, Any], bits: int | None = None, stored_bytes: float | None = None) -> ModelSize:
    """The size that a `config.json` of Hugging Face describes. `ValueError` where it describes no transformer.

    bits: of a weight, where the server quantises it.    stored_bytes: of the weights' files, where known.
    """
    text = {**config, **(config.get("text_config") or {})}

    def count(*keys: str, default: int | None = None) -> int:
        found = next((text[key] for key in keys if isinstance(text.get(key), int) and text[key] > 0), default)
        if found is None:
            raise ValueError(f"it has no {keys[0]}")
        return int(found)

    width, layers = count("hidden_size", "n_embd", "d_model"), count("num_hidden_layers", "n_layer", "num_layers")
    heads = count("num_attention_heads", "n_head", "num_heads")
    head, cached_heads = count("head_dim", default=max(1, width // heads)), count("num_key_value_heads", default=heads)
    experts = count("num_local_experts", "num_experts", "n_routed_experts", default=1)
    used = min(experts, count("num_experts_per_tok", default=experts))
    expert = 3 * width * layers * count("moe_intermediate_size", "intermediate_size", default=8 * width // 3)
    embeddings = width * count("vocab_size") * (1 if text.get("tie_word_embeddings", True) else 2)
    common = embeddings + 2 * layers * width * head * (heads + cached_heads)

    quantised = text.get("quantization_config")
    is_single_precision = "float32" in (text.get("torch_dtype"), text.get("dtype"))
    if stored_bytes is None or (not quantised and (bits or is_single_precision)):
        bits = stored_bits(quantised) if quantised else bits or 16
        stored_bytes = 2 * embeddings + (common - embeddings + experts * expert) * BYTES_OF_BITS[bits]

    # latent attention caches one short vector; layers with a sliding window or linear attention hardly grow
    latent = count("kv_lora_rank", default=0)
    per_layer = latent + count("qk_rope_head_dim", default=0) if latent else 2 * cached_heads * head
    growing = list(text.get("layer_types") or ()).count("full_attention") or layers
    return ModelSize(
        parameters=common + experts * expert,
        active_parameters=common + used * expert,
        weight_bytes=stored_bytes,
        cache_bytes_per_token=2 * growing * per_layer,
        expert_share=used / experts,
        context_tokens=count("max_position_embeddings", "n_positions", default=0) or None,
        heads=heads,
        model_type=str(text.get("model_type") or ""),
    )


def from_parameters(parameters: float, bits: int | None = None) -> ModelSize:
    """A dense model of that size with grouped attention. Its cache follows Llama 3: 128 KiB a token at 8B, 320 at 70B."""
    return ModelSize(parameters, parameters, parameters * BYTES_OF_BITS[bits or 16], 2**17 * (parameters / 8e9) ** 0.42)

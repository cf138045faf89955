"""Counts the operations of the benchmarks' networks, as `coe check` does for a user's model. The weights are random."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

import torch
import transformers

from benchmarks.planning.hardware import COUNTED
from coe.cost.gpu_time import Work
from coe.members.devices.torch_work import counted

_BERT_LARGE = {"hidden_size": 1024, "num_hidden_layers": 24, "num_attention_heads": 16, "intermediate_size": 4096}
_FROM_TRANSFORMERS: dict[str, tuple[str, dict[str, Any]]] = {
    "bert-base": ("bert", {}),
    "bert-large": ("bert", _BERT_LARGE),
    "vit-base": ("vit", {}),
    "beit-base": ("beit", {"use_relative_position_bias": True}),
    "convnext-large": ("convnext", {"depths": [3, 3, 27, 3], "hidden_sizes": [192, 384, 768, 1536]}),
}
"""The model type and the settings of each architecture that is not timm's."""


def write_counts(networks: Iterable[str]) -> None:
    """Count these networks, and replace `counted_networks.json`."""
    lines = []
    for network in sorted(networks):
        counts = {key: round(value) for key, value in count(network).model_dump(exclude={"unknown_operators"}).items()}
        lines.append(f"{json.dumps(network)}: {json.dumps(counts)}")
    COUNTED.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def count(network: str) -> Work:
    """Return the operations for one item of a network such as `resnet50@224` or `bert-base@128/eager`."""
    name, _, rest = network.partition("@")
    size, _, attention = rest.partition("/")

    module = _from_transformers(name, attention or "sdpa") if name in _FROM_TRANSFORMERS else _from_timm(name)
    module.eval()
    is_text = name.startswith("bert")
    item = torch.ones(1, int(size), dtype=torch.long) if is_text else torch.rand(1, 3, int(size), int(size))

    with torch.inference_mode():
        return counted(module, lambda: module(item), 1)


def _from_transformers(name: str, attention: str) -> Any:
    model_type, settings = _FROM_TRANSFORMERS[name]
    config = transformers.AutoConfig.for_model(model_type, **settings)
    return transformers.AutoModel.from_config(config, attn_implementation=attention)


def _from_timm(name: str) -> Any:
    # torchvision's build for CUDA lacks its operators beside a CPU build of torch.
    for operator in ("nms", "qnms"):
        if "+cpu" in torch.__version__ and not hasattr(torch.ops.torchvision, operator):
            torch.library.define(
                f"torchvision::{operator}", "(Tensor dets, Tensor scores, float iou_threshold) -> Tensor"
            )
    import timm

    return timm.create_model(name)

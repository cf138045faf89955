"""Variants: the precisions and engines in which one network can run."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import product
from typing import Any, Literal, NamedTuple, get_args

Precision = Literal["float32", "float16", "bfloat16"]
HalfPrecision = Literal["float16", "bfloat16"]
Engine = Literal["torch", "compile", "onnxruntime", "tensorrt"]
"""`torch` is eager mode, `compile` is `torch.compile`, and `tensorrt` is ONNX Runtime with its TensorRT provider."""
WrittenEngine = Literal["torch", "cuda_graphs", "compile", "onnxruntime", "tensorrt"]
"""The values of the key `engine`. `cuda_graphs` is no variant: it replays the kernels of `torch`."""

GRAPHS_BY_DEFAULT = False
"""Whether every network in torch uses CUDA graphs. That needs a pass of `make test-gpu` on a real GPU."""
PACKING_BY_DEFAULT = False
"""Whether encoders with CUDA graphs join their texts unless `engine` is written. That needs the same pass."""

_KEYS = ("precision", "engine")


class Variant(NamedTuple):
    """The precision and the engine of a network on a GPU."""

    precision: Precision = "float32"
    engine: Engine = "torch"

    def __str__(self) -> str:
        return self.precision if self.engine == "torch" else f"{self.precision} with {self.engine}"


def with_variants(models: Mapping[str, Any]) -> dict[str, Any]:
    """The entries under `models`, with a model of its own for each combination of listed precisions and engines.

    The first combination keeps the name. Each is certified and timed like any other model, so a certificate is always about the
    variant that is served. Raises `ValueError` for an empty list, and for a name that is taken.

    >>> list(with_variants({"net": {"torch": "nets:net", "precision": ["float32", "float16"]}}))
    ['net', 'net.float16']
    """
    found: dict[str, Any] = {}
    for name, entry in models.items():
        lists = {key: entry[key] for key in _KEYS if isinstance(entry, dict) and isinstance(entry.get(key), list)}
        if not lists:
            found[name] = entry
            continue
        if not all(lists.values()):
            raise ValueError(f"{name} has an empty list; write precision: [float32, float16]")
        first, *others = product(*lists.values())
        found[name] = entry | dict(zip(lists, first, strict=True))
        for values in others:
            own = ".".join([name, *(str(value) for value, usual in zip(values, first, strict=True) if value != usual)])
            if own in models or own in found:
                raise ValueError(
                    f"'{own}' is the name of a variant of {name}; list each value once, or rename the model"
                )
            found[own] = entry | dict(zip(lists, values, strict=True))
    return found


def is_variant_of(name: str, model: str) -> bool:
    """True for the model's own name, and for those that `with_variants` makes of it."""
    words = name.removeprefix(f"{model}.").split(".")
    return name == model or (
        name.startswith(f"{model}.") and set(words) <= {*get_args(Precision), *get_args(WrittenEngine)}
    )

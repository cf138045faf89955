"""The calling convention of torch modules: how a batch becomes their input, and their output becomes logits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch

from coe.data.images import decode
from coe.data.records import as_dicts
from coe.members.interface import Batch
from coe.types import Pool


def logits_of(module: Callable[..., Any], inputs: Any) -> Any:
    """Call a module with a tensor, or with a mapping of keyword arguments, and return its logits.

    These are its output, the output's `logits`, or the first element of a tuple.

    Raises:
        TypeError: The output has none of these forms.
    """
    output = module(**inputs) if isinstance(inputs, Mapping) else module(inputs)

    logits = output.get("logits") if isinstance(output, Mapping) else getattr(output, "logits", output)
    if isinstance(logits, tuple | list) and logits:
        logits = logits[0]

    if not isinstance(logits, torch.Tensor):
        found = f"the keys {', '.join(map(str, output))}" if isinstance(output, Mapping) else type(output).__name__
        raise TypeError(
            f"it must return logits, a tuple that starts with them, or an output with `logits`; got {found}"
        )
    return logits


def map_tensors(function: Callable[[Any], Any], inputs: Any) -> Any:
    """Apply a function to a module's input, or to each of its keyword arguments. Arrays become tensors first."""
    if isinstance(inputs, Mapping):
        return {name: function(torch.as_tensor(value)) for name, value in inputs.items()}
    return function(torch.as_tensor(inputs))


def to_device(inputs: Any, device: Any, dtype: Any) -> Any:
    """Move a module's input to a device, and cast its floating-point tensors."""
    return map_tensors(lambda tensor: tensor.to(device, dtype if tensor.is_floating_point() else None), inputs)


def preprocess_batch(preprocess: Callable[[Any], Any], batch: Batch, pool: Pool) -> Any:
    """Call the user's `preprocess` with a CPU tensor, or with a list of texts, Pillow images or table rows."""
    if pool.is_text:
        return preprocess(batch[:, 0].tolist())
    if pool.is_record:
        return preprocess(as_dicts(batch))
    if not pool.is_picture:
        return preprocess(torch.tensor(batch))

    # One image at a time, because a batch of decoded photos can take gigabytes.
    parts = [map_tensors(torch.as_tensor, preprocess([decode(content, None).image])) for content in np.ravel(batch)]
    if isinstance(parts[0], Mapping):
        return {name: torch.cat([part[name] for part in parts]) for name in parts[0]}
    return torch.cat(parts)

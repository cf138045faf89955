"""The calling convention of torch modules: how a batch becomes their input, and their output becomes logits."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter, Signature
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils._pytree import tree_leaves, tree_map

from coe.io.data.images import decode
from coe.io.data.input_tensors import Tensors, split_tensors
from coe.io.data.records import as_dicts
from coe.members.interface import Batch
from coe.types import Pool

map_leaves = tree_map
"""Applies a function to the values in nested tuples, lists and dicts."""


class Arguments(NamedTuple):
    """The arguments of a module that takes several tensors."""

    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def logits_of(module: Callable[..., Any], inputs: Any) -> Any:
    """Call a module with a tensor, a mapping of keyword arguments or `Arguments`, and return its logits.

    These are its output, the output's `logits`, or the first element of a tuple.

    Raises:
        TypeError: The output has none of these forms.
    """
    if isinstance(inputs, Arguments):
        output = module(*inputs.args, **inputs.kwargs)
    else:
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


def batch_logits(module: Callable[..., Any], inputs: Any, items: int) -> Any:
    """Return `logits_of` for a number of items, also if the module's `squeeze()` removes a batch axis of size one."""
    if items != 1:
        return logits_of(module, inputs)

    try:
        logits = logits_of(module, inputs)
    except IndexError, ValueError, RuntimeError:  # a later operation misses the axis
        if all(tensor.shape[:1] == (1,) for tensor in tree_leaves(inputs)):
            with suppress(Exception):  # the first error is the one to report
                return logits_of(module, map_tensors(lambda tensor: torch.cat([tensor, tensor]), inputs))[:1]
        raise
    return logits if logits.shape[:1] == (1,) else logits.unsqueeze(0)


def map_tensors(function: Callable[[Any], Any], inputs: Any) -> Any:
    """Apply a function to a module's input, or to each of its arguments. Arrays become tensors first."""
    if isinstance(inputs, Arguments):
        return map_leaves(lambda value: function(torch.as_tensor(value)), inputs)
    if isinstance(inputs, Mapping):
        return {name: function(torch.as_tensor(value)) for name, value in inputs.items()}
    return function(torch.as_tensor(inputs))


def to_device(inputs: Any, device: Any, dtype: Any) -> Any:
    """Move a module's input to a device, and cast its floating-point tensors."""
    return map_tensors(lambda tensor: tensor.to(device, dtype if tensor.is_floating_point() else None), inputs)


def call_preprocess(preprocess: Callable[[Any], Any], items: Any) -> Any:
    """Return the result of the user's `preprocess` as a module's input. A tuple of tensors is its arguments."""
    result = preprocess(items)
    is_several = isinstance(result, tuple) and all(isinstance(part, torch.Tensor) and part.ndim for part in result)
    return Arguments(tuple(result), {}) if is_several else result


def preprocess_batch(preprocess: Callable[[Any], Any], batch: Batch, pool: Pool) -> Any:
    """Call the user's `preprocess` with CPU tensors, or with a list of texts, Pillow images or table rows."""
    if pool.is_text:
        return call_preprocess(preprocess, batch[:, 0].tolist())
    if pool.is_record:
        return call_preprocess(preprocess, as_dicts(batch))
    if pool.tensors:
        return call_preprocess(preprocess, map_leaves(torch.from_numpy, split_tensors(batch, pool.tensors)))
    if not pool.is_picture:
        return call_preprocess(preprocess, torch.tensor(batch))

    # One image at a time, because a batch of decoded photos can take gigabytes.
    images = (decode(content, None).image for content in np.ravel(batch))
    parts = [map_tensors(torch.as_tensor, call_preprocess(preprocess, [image])) for image in images]
    return map_leaves(lambda *tensors: torch.cat(tensors), *parts)


# --- Several inputs ---------------------------------------------------------------------------------------------------


def is_exported(module: Any) -> bool:
    """Return whether a module comes from `ExportedProgram.module`."""
    return any(base.__name__ == "_StatefulGraphModule" for base in type(module).__mro__)


def exported_arguments(module: Any, values: Sequence[Any]) -> Arguments:
    """Arrange the inputs of an exported module's graph as the arguments that it was exported with."""
    return Arguments(*module._in_spec.unflatten(values))


def forward_signature(module: Any) -> Signature:
    """Return the parameters of a module. An exported one must get each in the way that it was exported with."""
    if isinstance(module, torch.jit.ScriptModule):
        return Signature(
            [
                Parameter(argument.name, Parameter.POSITIONAL_OR_KEYWORD, default=_default_of(argument))
                for argument in module.forward.schema.arguments[1:]
            ]
        )

    signature = inspect.signature(module.forward, annotation_format=Format.FORWARDREF)
    if not is_exported(module):
        return signature

    args, kwargs = exported_arguments(module, [None] * len(module.graph.find_nodes(op="placeholder")))
    by_position = [Parameter(name, Parameter.POSITIONAL_ONLY) for name in list(signature.parameters)[: len(args)]]
    return Signature([*by_position, *(Parameter(name, Parameter.KEYWORD_ONLY) for name in kwargs)])


def _default_of(argument: Any) -> Any:
    return argument.default_value if argument.has_default_value() else Parameter.empty


def as_arguments(tensors: Tensors, signature: Signature) -> Arguments:
    """Return the arguments with which a module gets several tensors.

    It gets named tensors for the parameters of these names. Otherwise, a module with one parameter gets the whole dict
    or tuple.
    """
    kinds = {parameter.kind for parameter in signature.parameters.values()}
    parameters = [p for p in signature.parameters.values() if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    whole = Arguments((tensors,), {})

    if isinstance(tensors, tuple):
        if len(parameters) == 1 and Parameter.VAR_POSITIONAL not in kinds:
            return whole
        by_keyword = {p.name: value for p, value in zip(parameters, tensors, strict=False) if p.kind is p.KEYWORD_ONLY}
        return Arguments(tensors[: len(tensors) - len(by_keyword)], by_keyword)

    named = [parameter for parameter in parameters if parameter.name in tensors]
    if not named and parameters:
        return whole

    by_position = [parameter.name for parameter in named if parameter.kind is parameter.POSITIONAL_ONLY]
    keywords = tensors if Parameter.VAR_KEYWORD in kinds else [parameter.name for parameter in named]
    kwargs = {name: tensors[name] for name in keywords if name not in by_position}
    return Arguments(tuple(tensors[name] for name in by_position), kwargs)

"""The files that torch and Lightning write, and the one output of a binary network.

A checkpoint is read with ``weights_only``, which runs no code. A whole module (`torch.export`, TorchScript, `torch.save`) may run
code, and is loaded like any pickle (`coe.members.pickles`).
"""

from __future__ import annotations

import re
import sys
import warnings
import zipfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
from torch.fx.operator_schemas import normalize_function
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from coe.errors import InvalidInput, Problem, model_location
from coe.members import pickles
from coe.members.runners.torch_calls import Arguments, batch_logits, map_tensors
from coe.types import Member

WRAPPERS = ("state_dict", "model_state_dict", "model", "net")
"""Keys under which checkpoints hold the weights, beside the optimizer's state."""
_UNLIMITED_ROWS = 2**15
"""torch derives larger bounds by itself, which no batch reaches."""
_OF_TRAINING = re.compile(r"loss|criterion|metric|(class|pos)_weight", re.IGNORECASE)


class _Skipped:
    """A stand-in for an object of a checkpoint that is no weight, such as a `Namespace` of hyperparameters."""

    def __init__(self, *_arguments: object) -> None:
        pass

    def __setstate__(self, _state: object) -> None:
        pass


def checkpoint_weights(path: Path, where: str) -> dict[str, Any]:
    """The tensors of a ``.ckpt``, ``.pt`` or ``.pth`` file by name. No class that the file names is imported."""
    remedy = (
        f'save_file(model.state_dict(), "{path.stem}.safetensors"); for a whole module write {{pickle: {path.name}}}'
    )
    try:
        others = torch.serialization.get_unsafe_globals_in_checkpoint(path) if zipfile.is_zipfile(path) else []
        stand_ins = [(type("Skipped", (_Skipped,), {}), name) for name in others]
        with torch.serialization.safe_globals(stand_ins), warnings.catch_warnings(action="ignore"):
            found = torch.load(path, map_location="cpu", weights_only=True, mmap=zipfile.is_zipfile(path))
    except FileNotFoundError:
        raise
    except Exception as error:  # torch raises many kinds
        rule = f"{path} cannot be read without running code"
        raise InvalidInput(Problem(where, rule, type(error).__name__, f"use {remedy}")) from error
    if isinstance(found, Mapping):
        found = next((found[key] for key in WRAPPERS if isinstance(found.get(key), Mapping)), found)
    if not isinstance(found, Mapping) or not all(isinstance(one, torch.Tensor) for one in found.values()):
        raise InvalidInput(Problem(where, f"{path} must contain a state dict", remedy=f"use {remedy}"))
    return dict(found)


def without_training_state(weights: dict[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """The weights without buffers of losses and metrics that the module lacks, such as Lightning's ``loss_fn.weight``."""
    return {name: w for name, w in weights.items() if name in own or not _OF_TRAINING.search(name.partition(".")[0])}


def whole_module(member: Member, base_dir: Path, device: str) -> Any:
    """The module in a member's file."""
    name, where = str(member.weights), model_location(member.name)
    if not pickles.pickled_files(member):
        raise InvalidInput(
            Problem(where, "needs `model`, or the option pickle if `weights` contains a whole module", name)
        )
    hint = f"was it saved with the installed torch version, {torch.__version__}?"
    with (
        pickles.open_verified(name, member.options, base_dir, where) as file,
        pickles.loading(name, member, base_dir, hint),
        warnings.catch_warnings(action="ignore"),
    ):
        parts = zipfile.ZipFile(file).namelist() if zipfile.is_zipfile(file) else []
        file.seek(0)
        if name.endswith(".pt2") or any(part.endswith("archive_format") for part in parts):
            from torch.export.passes import move_to_device_pass

            module = move_to_device_pass(torch.export.load(file), device).module()
        elif any(part.endswith("constants.pkl") for part in parts):
            from torch.jit._serialization import load  # torch has no public loader for TorchScript

            module = load(file, map_location=device)
        else:
            module = torch.load(file, map_location=device, weights_only=False)
    if not isinstance(module, torch.nn.Module):
        remedy = f'add the code that builds the module: {{torch: "module:function", weights: {name}}}'
        raise InvalidInput(Problem(where, f"{name} must contain a whole module", type(module).__name__, remedy))

    _register_outputs(module)
    return module


def _register_outputs(module: Any) -> None:
    """Let unpickled transformers return hidden states. Only their constructor tells the library where these are."""
    registry = getattr(sys.modules.get("transformers.modeling_utils"), "_CAN_RECORD_REGISTRY", None)
    if registry is None:
        return

    for part in module.modules():
        if outputs := getattr(part, "_can_record_outputs", None):
            registry[part if type(registry) is not dict else str(type(part))] = outputs


def for_inference(module: Any, where: str) -> Any:
    """A module in evaluation mode, for batches of any size. An exported program keeps the mode and shapes of its export."""
    with suppress(NotImplementedError):
        return module.eval()

    if layer := next(filter(_is_in_training_mode, module.graph.nodes), None):
        rule = "was exported in training mode, so its answers are random or depend on the batch"
        remedy = "call model.eval() before torch.export.export or mlflow.pytorch.save_model, and save it again"
        raise InvalidInput(Problem(where, rule, str(layer.target), remedy))

    inputs = [node.meta.get("val") for node in module.graph.nodes if node.op == "placeholder"]
    size = inputs[0].shape[0] if inputs and isinstance(inputs[0], torch.Tensor) else None
    if type(size) is int and size > 1:
        remedy = 'export it with dynamic_shapes=({0: torch.export.Dim("batch")},)'
        raise InvalidInput(
            Problem(where, "must have a dynamic batch size, or a batch size of 1", f"a fixed size of {size}", remedy)
        )
    max_rows = _upper_bound(size, module) if isinstance(size, torch.SymInt) else size
    return module if max_rows is None else _InParts(module, max_rows)


def _upper_bound(size: Any, module: Any) -> int | None:
    """Return the `max` of an exported module's dynamic dimension, if it has one."""
    bounds = getattr(module, "range_constraints", {}).get(size.node.expr)
    return int(bounds.upper) if bounds is not None and bounds.upper < _UNLIMITED_ROWS else None


def _is_in_training_mode(node: Any) -> bool:
    """Return whether a graph node applies dropout, or normalizes by the batch instead of its running statistics."""
    if node.op != "call_function" or not str(node.target).startswith("aten."):
        return False

    normalized = normalize_function(node.target, node.args, node.kwargs, normalize_to_only_use_kwargs=True)
    arguments = {} if normalized is None else normalized.kwargs
    if arguments.get("dropout_p"):  # attention has no flag for the mode
        return True
    if not (arguments.get("train") or arguments.get("training")):
        return False
    return bool(arguments.get("p") or arguments.get("dropout")) or arguments.get("running_mean") is not None


class _InParts(torch.nn.Module):  # type: ignore[misc]
    """Divides a batch among calls of at most `max_rows`."""

    def __init__(self, inner: Any, max_rows: int) -> None:
        super().__init__()
        self.inner = inner
        self.max_rows = max_rows

    def forward(self, *args: Any, **kwargs: Any) -> Any:
        batch = Arguments(args, kwargs)
        rows = len(tree_leaves(batch)[0])
        if rows <= self.max_rows:
            return batch_logits(self.inner, batch, rows)

        starts = range(0, rows, self.max_rows)
        return torch.cat([self._run_part(batch, start) for start in starts])

    def _run_part(self, batch: Arguments, start: int) -> Any:
        part = map_tensors(lambda tensor: tensor[start : start + self.max_rows], batch)
        return batch_logits(self.inner, part, len(tree_leaves(part)[0]))


def ends_with_sigmoid(module: Any, inputs: Any) -> bool:
    """True where a module's output is the result of a sigmoid. The values of a small batch could not tell it from logits."""
    return _ends_with(module, inputs, ("sigmoid", "special_expit"))


def ends_with_softmax(module: Any, inputs: Any) -> bool:
    """Return whether a module's output is the result of a softmax or of its logarithm."""
    return _ends_with(module, inputs, ("softmax", "_softmax", "log_softmax", "_log_softmax"))


def _ends_with(module: Any, inputs: Any, operations: tuple[str, ...]) -> bool:
    results = []

    class Recorder(TorchDispatchMode):  # type: ignore[misc]
        def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
            result = operation(*args, **(kwargs or {}))
            if operation.__name__.startswith(operations):
                results.append(result)
            return result

    with torch.jit.optimized_execution(False), Recorder():
        output = module(inputs)

    # `batch_logits` may have run a single item twice.
    size = output.numel()
    return any(torch.equal(r.flatten()[:size], output.flatten()) for r in results if r.numel() in (size, 2 * size))

"""Writes a `torch.export` program, or the module of one, without the rows and source files that it was traced with."""

from __future__ import annotations

import io
import warnings
from pathlib import Path
from typing import Any

import torch
from torch.export.passes import move_to_device_pass

from coe.members import code_pickles
from coe.members.runners.torch_calls import exported_arguments, map_leaves
from coe.project.objects.torch_copies import compact

_PLACES_IN_SOURCE = ("stack_trace", "from_node", "torch_fn", "source_fn_stack")
"""The metadata of a graph's nodes that holds paths and lines of the user's files, or IDs of this process."""


def write_program(model: Any, path: Path, x: Any) -> None:
    """Write an exported program or its module as a `.pt2` file. `x` is the project's inputs."""
    with warnings.catch_warnings(action="ignore"):
        program = model if isinstance(model, torch.export.ExportedProgram) else _exported_again(model)
        program = move_to_device_pass(_copy(program), "cpu")

        program.example_inputs = map_leaves(_zeros_like, program.example_inputs)
        for tensors in (program.state_dict, program.constants):
            tensors.update({name: compact(tensor) for name, tensor in tensors.items()})
        _remove_places_in_source(program)

        header = code_pickles.prepare({**program.state_dict, **program.constants}, x).header
        path.write_bytes(_serialized(program, {"coe.json": header}))


def _serialized(program: Any, extra_files: dict[str, str]) -> bytes:
    file = io.BytesIO()
    torch.export.save(program, file, extra_files=extra_files)
    return file.getvalue()


def _copy(program: Any) -> Any:
    return torch.export.load(io.BytesIO(_serialized(program, {})))


def _zeros_like(value: Any) -> Any:
    return torch.zeros(value.shape, dtype=value.dtype) if isinstance(value, torch.Tensor) else value


def _remove_places_in_source(program: Any) -> None:
    for module in program.graph_module.modules():
        for node in module.graph.nodes if isinstance(module, torch.fx.GraphModule) else ():
            for key in _PLACES_IN_SOURCE:
                node.meta.pop(key, None)


def _exported_again(module: Any) -> Any:
    """Return the program of a module from `ExportedProgram.module`, with the same dynamic dimensions."""
    dynamic_shapes = torch.export.ShapesCollection()

    values = []
    for node in module.graph.find_nodes(op="placeholder"):
        value = node.meta["val"]
        if isinstance(value, torch.Tensor):
            sizes = [size if isinstance(size, int) else size.node.hint for size in value.shape]
            dynamic = [axis for axis, size in enumerate(value.shape) if not isinstance(size, int)]
            value = torch.zeros(sizes, dtype=value.dtype, device=value.device)
            dynamic_shapes[value] = dict.fromkeys(dynamic, torch.export.Dim.AUTO)
        values.append(value)

    args, kwargs = exported_arguments(module, values)
    return torch.export.export(module, args, kwargs, dynamic_shapes=dynamic_shapes)

"""The operations of an ONNX graph, from the shapes in ONNX Runtime's profile of a run on a CPU."""

from __future__ import annotations

import json
import math
import re
import tempfile
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from coe.cost.gpu_time import Work
from coe.members.devices.onnx_session import profiling_session
from coe.members.devices.tally import Tally, tally_work
from coe.utils.protobuf_classes import Field, message_classes

Shape = list[int]

LIVE_OPERATIONS = 1.5
"""Live activations as a multiple of those of the largest operation: residual connections keep some more."""

_KERNEL_EVENT = "_kernel_time"
_WITHOUT_KERNEL = ("Reshape", "Flatten", "Squeeze", "Unsqueeze", "Shape", "Identity", "If", "Loop", "Scan")
"""The profile lists the nodes inside control flow separately."""
_RECURRENT = ("LSTM", "GRU", "RNN")
_LOOKUPS = ("Gather", "EmbedLayerNormalization")
_MEMORY_BOUND = re.compile(
    r"Abs|Add|And|Ceil|Clip|Cos|Div|Equal|Erf|Exp|Floor|Log|Max|Mean|Min|Mod|Mul|Neg|Not|Or|Pow|Reciprocal|Round|Sign"
    r"|Sin|Sqrt|Sub|Sum|Tanh|Where|Xor|Mish|Softplus|Softsign|CumSum|Dropout|RotaryEmbedding"
    r"|Concat|DepthToSpace|Expand|OneHot|Pad|Range|Resize|Slice|SpaceToDepth|Split|Tile|Transpose|Trilu|Upsample"
    r"|(Arg|Cast|Constant|Gather|Greater|Is|Less|Reduce|Scatter)\w*"
    r"|\w*([Ee]lu|Normalization|Pool|[Qq]uantizeLinear|Sigmoid|Softmax|Swish)"
)
"""The operators whose time on a GPU is that of reading and writing their tensors."""

_MESSAGES = {
    "Model": (Field("graph", 7, "Graph"),),
    "Graph": (Field("nodes", 1, "Node", "many"), Field("weights", 5, "bytes", "many")),
    "Node": (Field("name", 3, "bytes"), Field("attributes", 5, "Attribute", "many")),
    "Attribute": (Field("name", 1, "bytes"), Field("text", 4, "bytes")),
}
"""The fields of onnx.proto that lead to an Einsum's equation."""


def counted(graph: Path, run: Callable[[Any], object], items: int) -> Work:
    """Return the work of a graph. `run` passes so many items through a session."""
    return tally_work(lambda: _count(graph, run), items)


def _count(graph: Path, run: Callable[[Any], object]) -> Tally:
    with tempfile.TemporaryDirectory() as folder:
        session = profiling_session(graph, Path(folder))
        run(session)
        events = json.loads(Path(session.end_profiling()).read_bytes())

    kernels = list(filter(_is_kernel, events))
    equations = _read_equations(graph) if any(event["args"]["op_name"] == "Einsum" for event in kernels) else {}

    tally = Tally(passes=max(1, sum(event["name"] == "model_run" for event in events)))
    activations: dict[str, float] = defaultdict(float)
    for event in kernels:
        node = event["args"]
        activations[node["node_index"]] += _add_traffic(tally, node)
        _add_arithmetic(tally, node, event["dur"] / 1e6, equations.get(event["name"].removesuffix(_KERNEL_EVENT)))

    tally.peak_activations = LIVE_OPERATIONS * max(activations.values(), default=0.0)
    return tally


def _is_kernel(event: dict[str, Any]) -> bool:
    has_output = event["name"].endswith(_KERNEL_EVENT) and event["args"].get("output_type_shape")
    return bool(has_output) and event["args"]["op_name"] not in _WITHOUT_KERNEL


def _shapes(node: dict[str, Any]) -> tuple[list[Shape], Shape]:
    """Return the shapes of a node's inputs and of its first output."""
    read = [shape for tensor in node["input_type_shape"] for shape in tensor.values()]
    (written,) = node["output_type_shape"][0].values()
    return read, written


def _add_traffic(tally: Tally, node: dict[str, Any]) -> float:
    """Add a node's launch and what it reads and writes, and return its activations."""
    read, written = _shapes(node)
    if node["op_name"] in _LOOKUPS:
        read_size = math.prod(written)
        weight_share = 0.0
    else:
        read_size = sum(map(math.prod, read))
        weight_share = int(node["parameter_size"]) / max(1, int(node["parameter_size"]) + int(node["activation_size"]))

    activations = (1 - weight_share) * read_size + math.prod(written)
    tally.calls += 1
    tally.weights += weight_share * read_size
    tally.activations += activations
    if node["op_name"] in _RECURRENT:
        tally.add_recurrence(steps=read[0][0], layers=read[2][0], recurrent_weights=math.prod(read[2]))
    return activations


def _add_arithmetic(tally: Tally, node: dict[str, Any], seconds: float, equation: str | None) -> None:
    operator = node["op_name"]
    read, written = _shapes(node)
    flops = _flops(operator, read, written) if equation is None else _einsum_flops(equation, read)
    if flops is None:
        tally.unknown_s[operator] += seconds
        return

    tally.known_s += seconds
    if operator in ("Conv", "FusedConv") and read[1][1] == 1 < read[0][1]:
        tally.depthwise_flops += flops
    else:
        tally.flops += flops


def _flops(operator: str, read: list[Shape], written: Shape) -> int | None:
    """Return the arithmetic of a node, or None if its operator is unknown."""
    if operator in ("Conv", "ConvInteger", "ConvTranspose", "FusedConv"):
        return 2 * math.prod(read[0] if operator == "ConvTranspose" else written) * math.prod(read[1][1:])
    if operator in ("Gemm", "FusedGemm"):
        return 2 * written[0] * math.prod(read[1])
    if "MatMul" in operator:
        return 2 * math.prod(written) * read[0][-1]
    if operator in _RECURRENT:
        return 2 * math.prod(read[0][:2]) * (math.prod(read[1]) + math.prod(read[2]))
    if operator == "Attention" and len(read[1]) == 2:  # ONNX Runtime's own, which includes the projections
        return 2 * math.prod(read[0]) * read[1][1] + 4 * math.prod(written) * read[0][1]
    if operator in ("Attention", "MultiHeadAttention") and len(read) > 2 and len(read[1]) in (3, 4):
        return 2 * (math.prod(read[0]) + math.prod(written)) * read[1][-2]
    return 0 if _MEMORY_BOUND.fullmatch(operator) else None


def _einsum_flops(equation: str, read: list[Shape]) -> int | None:
    """Return the arithmetic of an Einsum, or None if it depends on the order of several products."""
    if len(read) != 2:
        return 0 if len(read) == 1 else None

    sizes: dict[object, int] = defaultdict(int)
    for term, shape in zip(equation.replace(" ", "").partition("->")[0].split(","), read, strict=True):
        before, _, after = term.partition("...")
        unnamed = range(len(before) + len(after) - len(shape), 0)
        for axis, size in zip([*before, *unnamed, *after], shape, strict=True):
            sizes[axis] = max(sizes[axis], size)
    return 2 * math.prod(sizes.values())


def _read_equations(graph: Path) -> dict[str, str]:
    """Return the equation of each Einsum in the main graph, by the name of its node."""
    try:
        model = message_classes("onnx", _MESSAGES)["Model"].FromString(graph.read_bytes())
    except DecodeError:  # ONNX Runtime also has a format of its own
        return {}

    return {
        node.name.decode(errors="replace"): attribute.text.decode()
        for node in model.graph.nodes
        for attribute in node.attributes
        if attribute.name == b"equation"
    }

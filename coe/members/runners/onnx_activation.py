"""The end of an ONNX graph: the activation that makes an output probabilities, and the names of the classes.

ONNX Runtime does not list a graph's nodes, and the `onnx` package is optional. This module parses the file with the few
fields of onnx.proto that connect the nodes.
"""

from __future__ import annotations

import mmap
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]
from numpy.typing import NDArray

from coe.utils.protobuf_classes import Field, message_classes

Activation = Literal["softmax", "quantized softmax", "sigmoid", "log sigmoid"]

# Names are bytes, because ONNX does not require valid UTF-8. Weights and attributes are listed although they are not
# used: some versions of protobuf collect unlisted fields in a buffer that doubles as it grows.
_MESSAGES = {
    "Model": (Field("graph", 7, "Graph"),),
    "Graph": (Field("nodes", 1, "Node", "many"), Field("weights", 5, "bytes", "many")),
    "Node": (
        Field("inputs", 1, "bytes", "many"),
        Field("outputs", 2, "bytes", "many"),
        Field("op_type", 4, "bytes"),
        Field("attributes", 5, "bytes", "many"),
    ),
    "Attribute": (Field("ints", 8, "int64", "many"), Field("strings", 9, "bytes", "many")),
}
_CLASSES = message_classes("onnx", _MESSAGES)

_VALUE_PRESERVING = {
    "Cast",
    "CastLike",
    "DequantizeLinear",
    "Dropout",
    "Flatten",
    "Gather",
    "Identity",
    "QuantizeLinear",
    "Reshape",
    "Slice",
    "Squeeze",
    "Transpose",
    "Unsqueeze",
}
"""Operators that pass on the values of their first input, at most rounded."""


class Node(NamedTuple):
    """An operator in a graph, and the name of its first input."""

    op_type: str
    first_input: str


def read_nodes(graph: Path) -> dict[str, Node]:
    """Return the nodes of the main graph by the name of their first output, or none if the file cannot be parsed.

    The parser holds a copy of the weights until this function returns. Call it before ONNX Runtime loads the file, so
    that the two copies are never in memory together.
    """
    nodes = {}
    for node in _parse_nodes(graph):
        nodes[_first_name(node.outputs)] = Node(node.op_type.decode(errors="replace"), _first_name(node.inputs))
    nodes.pop("", None)  # the name of an omitted input or output
    return nodes


def mapped_classes(graph: Path) -> tuple[str, ...]:
    """Return the classes of a graph's ZipMap in the order of its output, or none if it has no single one."""
    maps = [node for node in _parse_nodes(graph) if node.op_type == b"ZipMap"]
    if len(maps) != 1:
        return ()

    attributes = [_CLASSES["Attribute"].FromString(attribute) for attribute in maps[0].attributes]
    numbers = [number for attribute in attributes for number in attribute.ints]
    names = [name.decode(errors="replace") for attribute in attributes for name in attribute.strings]
    return tuple(map(str, sorted(names or numbers)))


def _parse_nodes(graph: Path) -> Sequence[Any]:
    try:
        with graph.open("rb") as file:
            content = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        return list(_CLASSES["Model"].FromString(memoryview(content)).graph.nodes)
    except OSError, ValueError, DecodeError:  # ONNX Runtime also has a format of its own
        return ()


def _first_name(names: Sequence[bytes]) -> str:
    return names[0].decode(errors="surrogateescape") if names else ""


def final_activation(nodes: Mapping[str, Node], output: str) -> Activation | None:
    """Return the activation that produces an output, or None if there is none.

    A LogSoftmax counts as none, since log-probabilities are logits.
    """
    unvisited = dict(nodes)  # a malformed graph may have a cycle
    operators = []
    while (node := unvisited.pop(output, None)) is not None:
        operators.append(node.op_type)
        output = node.first_input

    steps = [operator for operator in operators if operator not in _VALUE_PRESERVING]
    if steps[:2] == ["Log", "Sigmoid"]:
        return "log sigmoid"
    if steps[:1] in (["Sigmoid"], ["QLinearSigmoid"]):
        return "sigmoid"
    if steps[:1] in (["Softmax"], ["QLinearSoftmax"]):
        is_quantized = "DequantizeLinear" in operators[: operators.index(steps[0])]
        return "quantized softmax" if is_quantized else "softmax"
    return None


def to_probabilities(values: NDArray[np.float32], activation: Activation) -> NDArray[np.float32]:
    """Convert an activation's output to one probability per row, or to a distribution over its columns."""
    if activation == "log sigmoid":
        values = np.exp(values)
    if activation == "softmax" or values.ndim != 2 or values.shape[1] == 1:
        return values

    # Independent sigmoids and quantized probabilities do not add up to 1.
    positive = np.maximum(values, np.finfo(np.float32).tiny)
    return np.asarray(positive / positive.sum(axis=1, keepdims=True))

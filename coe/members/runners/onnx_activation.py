"""The activation function at the end of an ONNX graph, which says whether an output holds probabilities.

ONNX Runtime does not list a graph's nodes, and the `onnx` package is optional. This module reads them from the file's
Protocol Buffers encoding, and skips the weights.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

Activation = Literal["softmax", "quantized softmax", "sigmoid", "log sigmoid"]

# Field numbers in onnx.proto.
_MODEL_GRAPH = 7
_GRAPH_NODE = 1
_NODE_INPUT = 1
_NODE_OUTPUT = 2
_NODE_OP_TYPE = 4

# Wire types of Protocol Buffers.
_VARINT = 0
_LENGTH_DELIMITED = 2
_FIXED_BYTES = {1: 8, 5: 4}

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


class _Node(NamedTuple):
    op_type: str
    first_input: str


def final_activation(graph: Path, output: str) -> Activation | None:
    """Return the activation that produces an output, or None if there is none or the nodes cannot be read.

    A LogSoftmax counts as none, since log-probabilities are logits.
    """
    try:
        producers = _read_producers(graph)
    except (OSError, ValueError, IndexError):  # ONNX Runtime also has a format of its own
        return None

    operators = []
    while (node := producers.pop(output, None)) is not None:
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


def _read_producers(graph: Path) -> dict[str, _Node]:
    """Return the nodes of the main graph by the name of their first output."""
    producers = {}
    with graph.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        for main_graph in _fields(data, slice(0, len(data)), _MODEL_GRAPH):
            for node in _fields(data, main_graph, _GRAPH_NODE):
                output = _first_text(data, node, _NODE_OUTPUT)
                producers[output] = _Node(_first_text(data, node, _NODE_OP_TYPE), _first_text(data, node, _NODE_INPUT))
    producers.pop("", None)  # the name of an omitted input or output
    return producers


def _first_text(data: mmap.mmap, message: slice, number: int) -> str:
    return data[next(_fields(data, message, number), slice(0))].decode()


def _fields(data: mmap.mmap, message: slice, number: int) -> Iterator[slice]:
    """Yield the position of each string or nested message that has this field number."""
    position = message.start
    while position < message.stop:
        tag, position = _read_varint(data, position)
        field_number, wire_type = divmod(tag, 8)

        if wire_type == _VARINT:
            _, position = _read_varint(data, position)
        elif wire_type == _LENGTH_DELIMITED:
            length, position = _read_varint(data, position)
            if field_number == number:
                yield slice(position, position + length)
            position += length
        elif wire_type in _FIXED_BYTES:
            position += _FIXED_BYTES[wire_type]
        else:
            raise ValueError(f"unknown wire type {wire_type}")


def _read_varint(data: mmap.mmap, position: int) -> tuple[int, int]:
    """Return a variable-length integer, and the position after it."""
    value = 0
    for index in range(10):
        byte = data[position + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value, position + index + 1
    raise ValueError("a varint has more than 10 bytes")

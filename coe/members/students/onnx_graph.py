"""A builder of small ONNX graphs, whose linear modules can be in int8.

ONNX Runtime's own dynamic quantization uses one scale for a whole tensor, so a text's output would depend on the other
texts of its batch. These graphs use one scale per token instead. They also need no padding.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import ArrayLike
from onnx import TensorProto, helper, numpy_helper

from coe.members.students.bert_weights import ACTIVATIONS, Affine

_OPSETS = {"": 20, "com.microsoft": 1}
_IR_VERSION = 9
_MAX_WEIGHT = 63
"""Weights have 7 bits, because CPUs without VNNI add pairs of products in 16 bits."""
_MAX_ACTIVATION = 127
_ZERO_POINT = np.uint8(128)
_TINY = np.float32(1e-12)


class Graph:
    """A graph under construction. Its methods add nodes, and return the name of the result."""

    def __init__(self, prefix: str = "", *, is_int8: bool = False) -> None:
        self._names = (f"{prefix}value{number}" for number in itertools.count())
        self._is_int8 = is_int8
        self._nodes: list[Any] = []
        self._constants: list[Any] = []
        self._quantized: dict[str, tuple[str, str]] = {}

    def add(self, operator: str, *inputs: str | ArrayLike, **attributes: Any) -> str:
        """Add an operator. Inputs other than names become constants."""
        names = [value if isinstance(value, str) else self._add_constant(value) for value in inputs]
        output = next(self._names)
        self._nodes.append(helper.make_node(operator, names, [output], **attributes))
        return output

    def add_activation(self, name: str, x: str) -> str:
        """Add an activation function, by its name in transformers."""
        operator, attributes = ACTIVATIONS[name]
        return self.add(operator, x, **attributes)

    def add_norm(self, x: str, norm: Affine, epsilon: float) -> str:
        """Add a layer normalization."""
        return self.add("LayerNormalization", x, norm.weight, norm.bias, epsilon=epsilon)

    def add_float_linear(self, x: str, linear: Affine) -> str:
        """Add a linear module in float32."""
        return self.add("Gemm", x, linear.weight, linear.bias, transB=1)

    def add_linear(self, x: str, linear: Affine) -> str:
        """Add a linear module in the graph's precision. In int8, each output and each token has its own scale."""
        if not self._is_int8:
            return self.add_float_linear(x, linear)

        weight_scales = np.maximum(np.abs(linear.weight).max(axis=1), _TINY) / np.float32(_MAX_WEIGHT)
        weight = np.rint(linear.weight.T / weight_scales).astype(np.int8)
        tokens, token_scales = self._add_quantization(x)

        inputs = (tokens, weight, np.float32(1), weight_scales, _ZERO_POINT)
        product = self.add("MatMulIntegerToFloat", *inputs, domain="com.microsoft")
        return self.add("Add", self.add("Mul", product, token_scales), linear.bias)

    def add_per_text(self, body: Graph, output: str, inputs: dict[str, tuple[str, str]]) -> str:
        """Run another graph on each text separately, and concatenate the results.

        Args:
            body: The graph for one text.
            output: The name of its result.
            inputs: For each of its inputs, the matrix to split and the number of rows per text.
        """
        sequences = [self.add("SplitToSequence", matrix, lengths) for matrix, lengths in inputs.values()]
        results = self.add("SequenceMap", *sequences, body=body.build([float_matrix(name) for name in inputs], output))
        return self.add("ConcatFromSequence", results, axis=0)

    def add_heads(self, x: str, heads: int, width: int, order: list[int]) -> str:
        """Split a matrix of shape (tokens, width) into (tokens, heads, rest), and reorder these axes."""
        return self.add("Transpose", self.add("Reshape", x, [-1, heads, width // heads]), perm=order)

    def add_mean_per_text(self, x: str) -> str:
        """Add the mean of each text's rows."""
        body = Graph("pooling_")
        return self.add_per_text(body, body.add("ReduceMean", "text", [0]), {"text": (x, "lengths")})

    def build(self, inputs: Sequence[Any], output: str) -> Any:
        """Return the graph, for use inside another one."""
        return helper.make_graph(self._nodes, "layer", inputs, [float_matrix(output)], self._constants)

    def serialize(self, inputs: Sequence[Any], output: str) -> bytes:
        """Return the graph as the contents of an ONNX file."""
        opsets = [helper.make_opsetid(domain, version) for domain, version in _OPSETS.items()]
        model = helper.make_model(self.build(inputs, output), opset_imports=opsets, ir_version=_IR_VERSION)
        return bytes(model.SerializeToString())

    def _add_constant(self, value: ArrayLike) -> str:
        name = next(self._names)
        self._constants.append(numpy_helper.from_array(np.asarray(value), name))
        return name

    def _add_quantization(self, x: str) -> tuple[str, str]:
        """Return a matrix in 8 bits and the scale of each row. Query, key and value share one quantization."""
        if x not in self._quantized:
            largest = self.add("Max", self.add("ReduceMax", self.add("Abs", x), [1]), _TINY)
            scaled = self.add("Mul", x, self.add("Div", np.float32(_MAX_ACTIVATION), largest))
            quantized = self.add("QuantizeLinear", scaled, np.float32(1), _ZERO_POINT)
            self._quantized[x] = (quantized, self.add("Div", largest, np.float32(_MAX_ACTIVATION)))
        return self._quantized[x]


def float_matrix(name: str) -> Any:
    """Declare an input or output of two dimensions."""
    return helper.make_tensor_value_info(name, TensorProto.FLOAT, [None, None])


def integer_vector(name: str) -> Any:
    """Declare an input of one dimension."""
    return helper.make_tensor_value_info(name, TensorProto.INT64, [None])

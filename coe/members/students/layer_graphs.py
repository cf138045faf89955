"""ONNX graphs for the layers of a BERT-like transformer, in the format of `coe.members.runners.encoder_layers`."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from coe.members.students.bert_weights import BertWeights, Layer
from coe.members.students.onnx_graph import Graph, float_matrix, integer_vector


@dataclass(frozen=True)
class Pooling:
    """The reduction of the last layer's hidden states to one vector per text.

    Attributes:
        is_mean: Whether all tokens are averaged. Otherwise the last layer is computed for the first token only.
        normalizes: Whether the vector is scaled to unit length.
    """

    is_mean: bool = False
    normalizes: bool = False


def layer_graphs(weights: BertWeights, pooling: Pooling, *, is_int8: bool) -> Iterator[bytes]:
    """Yield the serialized graph of the embeddings, and then that of each layer."""
    yield _embedding_graph(weights, Graph(is_int8=is_int8))

    for layer in weights.layers:
        graph = Graph(is_int8=is_int8)
        is_last = layer is weights.layers[-1]
        output = _add_layer(graph, weights, layer, is_first_token_only=is_last and not pooling.is_mean)
        if is_last:
            output = _add_head(graph, weights, pooling, output)
        yield graph.serialize([float_matrix("hidden"), integer_vector("lengths")], output)


def _embedding_graph(weights: BertWeights, graph: Graph) -> bytes:
    tokens = graph.add("Gather", weights.tokens, "ids")
    positions = graph.add("Gather", weights.positions, "positions")
    output = graph.add_norm(graph.add("Add", tokens, positions), weights.embedding_norm, weights.epsilon)

    if weights.projection is not None:
        output = graph.add_linear(output, weights.projection)

    return graph.serialize([integer_vector("ids"), integer_vector("positions")], output)


def _add_layer(graph: Graph, weights: BertWeights, layer: Layer, *, is_first_token_only: bool) -> str:
    residual = "hidden"
    query_lengths = "lengths"
    if is_first_token_only:
        residual = graph.add("Gather", "hidden", graph.add("CumSum", "lengths", 0, exclusive=1))
        query_lengths = graph.add("Sign", "lengths")

    inputs = {
        "query": (graph.add_linear(residual, layer.query), query_lengths),
        "key": (graph.add_linear("hidden", layer.key), "lengths"),
        "value": (graph.add_linear("hidden", layer.value), "lengths"),
    }
    body = Graph("attention_")
    context = graph.add_per_text(body, _add_attention(body, weights.heads, len(layer.query.bias)), inputs)
    attended = graph.add("Add", graph.add_linear(context, layer.attention_output), residual)
    attended = graph.add_norm(attended, layer.attention_norm, weights.epsilon)

    expanded = graph.add_activation(weights.activation, graph.add_linear(attended, layer.expand))
    output = graph.add("Add", graph.add_linear(expanded, layer.contract), attended)
    return graph.add_norm(output, layer.output_norm, weights.epsilon)


def _add_attention(graph: Graph, heads: int, width: int) -> str:
    """Add the attention within one text, from the matrices `query`, `key` and `value` of shape (tokens, width)."""
    query = graph.add_heads("query", heads, width, [1, 0, 2])
    key = graph.add_heads("key", heads, width, [1, 2, 0])
    scores = graph.add("MatMul", query, key)

    attention = graph.add("Softmax", graph.add("Mul", scores, np.float32((width // heads) ** -0.5)))
    context = graph.add("MatMul", attention, graph.add_heads("value", heads, width, [1, 0, 2]))
    return graph.add("Reshape", graph.add("Transpose", context, perm=[1, 0, 2]), [-1, width])


def _add_head(graph: Graph, weights: BertWeights, pooling: Pooling, output: str) -> str:
    if pooling.is_mean:
        output = graph.add_mean_per_text(output)
    if pooling.normalizes:
        output = graph.add("LpNormalization", output)

    if weights.classifier is not None:
        hidden = graph.add_float_linear(output, weights.classifier.hidden)
        hidden = graph.add_activation(weights.classifier.activation, hidden)
        output = graph.add_float_linear(hidden, weights.classifier.output)
    return output

"""T5's encoder as a student's network: ONNX graphs for CPUs, and weights that fit float16 for GPUs.

The graphs have the format of `coe.members.runners.encoder_layers`, and return the mean of the last hidden states.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from onnx import TensorProto

from coe.members.students.bert_weights import Affine
from coe.members.students.onnx_graph import Graph, float_matrix, integer_vector

FLOAT16_DIVISOR = 32
"""Sentence-T5's hidden states reach 240,000 on ordinary sentences, and float16 ends at 65,504."""


def shrink_hidden_states(model: Any) -> None:
    """Divide the hidden states of a `T5EncoderModel` by `FLOAT16_DIVISOR`, through the weights that add to them.

    Every layer normalizes what it reads, so the outputs stay the same.
    """
    writers = [model.encoder.embed_tokens]
    for block in model.encoder.block:
        attention, feed_forward = block.layer
        writers += [attention.SelfAttention.o, feed_forward.DenseReluDense.wo]

    with torch.no_grad():
        for module in writers:
            module.weight /= FLOAT16_DIVISOR


def t5_graphs(model: Any, max_tokens: int, *, is_int8: bool) -> Iterator[bytes]:
    """Yield the serialized graph of the embeddings of a `T5EncoderModel`, and then that of each layer."""
    encoder = model.encoder
    yield _embedding_graph(encoder.embed_tokens)

    for block in encoder.block:
        attention, feed_forward = block.layer
        graph = Graph(is_int8=is_int8)

        output = _add_attention(graph, attention, encoder, max_tokens)
        output = _add_feed_forward(graph, feed_forward, output)
        if block is encoder.block[-1]:
            output = graph.add_mean_per_text(_add_rms_norm(graph, output, encoder.final_layer_norm))
        yield graph.serialize([float_matrix("hidden"), integer_vector("lengths")], output)


def _embedding_graph(embedding: Any) -> bytes:
    """Look up the tokens. The table is published in float16, and T5 has no embeddings of positions."""
    graph = Graph()
    tokens = graph.add("Gather", _weight(embedding).astype(np.float16), "ids")
    output = graph.add("Cast", tokens, to=TensorProto.FLOAT)
    return graph.serialize([integer_vector("ids"), integer_vector("positions")], output)


def _add_attention(graph: Graph, layer: Any, encoder: Any, max_tokens: int) -> str:
    attention = layer.SelfAttention
    normalized = _add_rms_norm(graph, "hidden", layer.layer_norm)
    projections = {"query": attention.q, "key": attention.k, "value": attention.v}
    inputs = {name: (_add_linear(graph, normalized, module), "lengths") for name, module in projections.items()}

    # All layers share the first one's bias for the distance between two tokens.
    body = Graph("attention_")
    of_text = _add_attention_of_text(body, encoder.block[0].layer[0].SelfAttention, max_tokens)
    context = graph.add_per_text(body, of_text, inputs)
    return graph.add("Add", "hidden", _add_linear(graph, context, attention.o))


def _add_attention_of_text(graph: Graph, attention: Any, max_tokens: int) -> str:
    """Add the attention within one text, from the matrices `query`, `key` and `value` of shape (tokens, width)."""
    heads = attention.n_heads
    width = attention.inner_dim

    query = graph.add_heads("query", heads, width, [1, 0, 2])
    key = graph.add_heads("key", heads, width, [1, 2, 0])
    scores = graph.add("MatMul", query, key)

    with torch.no_grad():
        bias_by_distance = _bias_by_distance(attention.compute_bias(max_tokens, max_tokens)[0].numpy())
    positions = graph.add("Range", 0, graph.add("Gather", graph.add("Shape", "query"), 0), 1)
    distances = graph.add("Sub", positions, graph.add("Unsqueeze", positions, [1]))
    bias = graph.add("Gather", bias_by_distance, distances, axis=1)

    weights = graph.add("Softmax", graph.add("Add", scores, bias))
    context = graph.add("MatMul", weights, graph.add_heads("value", heads, width, [1, 0, 2]))
    return graph.add("Reshape", graph.add("Transpose", context, perm=[1, 0, 2]), [-1, width])


def _bias_by_distance(bias: NDArray[np.float32]) -> NDArray[np.float32]:
    """Convert (heads, queries, keys) to (heads, key minus query). Negative distances index from the end."""
    return np.concatenate([bias[:, 0, :], bias[:, -1, :-1]], axis=1)


def _add_feed_forward(graph: Graph, layer: Any, hidden: str) -> str:
    normalized = _add_rms_norm(graph, hidden, layer.layer_norm)
    expanded = graph.add_activation("relu", _add_linear(graph, normalized, layer.DenseReluDense.wi))
    return graph.add("Add", hidden, _add_linear(graph, expanded, layer.DenseReluDense.wo))


def _add_rms_norm(graph: Graph, x: str, norm: Any) -> str:
    mean_square = graph.add("ReduceMean", graph.add("Mul", x, x), [1])
    root = graph.add("Sqrt", graph.add("Add", mean_square, np.float32(norm.variance_epsilon)))
    return graph.add("Mul", graph.add("Div", x, root), _weight(norm))


def _add_linear(graph: Graph, x: str, module: Any) -> str:
    return graph.add_linear(x, Affine(_weight(module), np.zeros(module.out_features, dtype=np.float32)))


def _weight(module: Any) -> NDArray[np.float32]:
    return np.asarray(module.weight.detach().numpy())

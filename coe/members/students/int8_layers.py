"""The conversion of a text transformer to int8 layers, after a check that the conversion computes the same network."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import transformers

from coe.members.engines.base import are_equal
from coe.members.engines.in_torch import in_torch
from coe.members.runners.encoder_layers import LayerStack, layer_file
from coe.members.students.bert_weights import BertWeights, read_bert_weights
from coe.members.students.layer_graphs import Pooling, layer_graphs
from coe.members.students.recipe import UnsuitableModel

COMPARED_TEXTS = 3
TOLERANCE = 1e-3
SENTENCE_POOLINGS = (
    Pooling(is_mean=True, normalizes=True),
    Pooling(is_mean=True, normalizes=False),
    Pooling(is_mean=False, normalizes=True),
    Pooling(is_mean=False, normalizes=False),
)


def write_int8_layers(network: Any, tokenizer: Any, texts: Sequence[str], folder: Path) -> None:
    """Write one graph per layer of a classifier or a sentence encoder.

    Raises:
        UnsuitableModel: The architecture is not supported. Nothing is written then.
    """
    model = next(module for module in network.modules() if isinstance(module, transformers.PreTrainedModel))
    weights = read_bert_weights(model)
    pooling = _matching_pooling(weights, network, tokenizer, texts[:COMPARED_TEXTS])
    for number, graph in enumerate(layer_graphs(weights, pooling, is_int8=True)):
        (folder / layer_file(number)).write_bytes(graph)


def _matching_pooling(weights: BertWeights, network: Any, tokenizer: Any, texts: Sequence[str]) -> Pooling:
    """Return the pooling with which the graphs, in float32, reproduce the network's outputs."""
    limit = min(len(weights.positions), tokenizer.model_max_length)
    inputs = [dict(tokenizer([text], truncation=True, max_length=limit, return_tensors="np")) for text in texts]
    expected = np.concatenate([in_torch(network).run(arrays) for arrays in inputs])
    ids = [arrays["input_ids"][0].tolist() for arrays in inputs]

    for pooling in SENTENCE_POOLINGS if weights.classifier is None else [Pooling()]:
        layers = LayerStack(list(layer_graphs(weights, pooling, is_int8=False)))
        if are_equal(layers.encode(ids), expected, TOLERANCE):
            return pooling
    raise UnsuitableModel("its attention, pooling or head differs from that of a plain BERT encoder")

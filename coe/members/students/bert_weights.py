"""The weights of a transformer of the BERT family, as arrays in one layout for all of its variants."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.recipe import UnsuitableModel

_BERT_LAYER = {
    "query": "attention.self.query",
    "key": "attention.self.key",
    "value": "attention.self.value",
    "attention_output": "attention.output.dense",
    "attention_norm": "attention.output.LayerNorm",
    "expand": "intermediate.dense",
    "contract": "output.dense",
    "output_norm": "output.LayerNorm",
}
_DISTILBERT_LAYER = {
    "query": "attention.q_lin",
    "key": "attention.k_lin",
    "value": "attention.v_lin",
    "attention_output": "attention.out_lin",
    "attention_norm": "sa_layer_norm",
    "expand": "ffn.lin1",
    "contract": "ffn.lin2",
    "output_norm": "output_layer_norm",
}
ACTIVATIONS: dict[str, tuple[str, dict[str, str]]] = {
    "gelu": ("Gelu", {}),
    "gelu_new": ("Gelu", {"approximate": "tanh"}),
    "gelu_pytorch_tanh": ("Gelu", {"approximate": "tanh"}),
    "relu": ("Relu", {}),
    "tanh": ("Tanh", {}),
}
"""The ONNX operator and its attributes for each activation function."""


@dataclass(frozen=True)
class _Family:
    """The paths of an architecture's modules.

    Attributes:
        layers: The path of the list of layers in the base model.
        layer_parts: The path of each field of `Layer` within a layer.
        head: The classifier's hidden module, activation function and output module.
        skips_positions: Whether positions start after the id of the padding token.
    """

    layers: str
    layer_parts: dict[str, str]
    head: tuple[str, str, str]
    skips_positions: bool = False


_ROBERTA = _Family("encoder.layer", _BERT_LAYER, ("classifier.dense", "tanh", "classifier.out_proj"), True)
_FAMILIES = {
    "bert": _Family("encoder.layer", _BERT_LAYER, ("bert.pooler.dense", "tanh", "classifier")),
    "camembert": _ROBERTA,
    "distilbert": _Family("transformer.layer", _DISTILBERT_LAYER, ("pre_classifier", "relu", "classifier")),
    "electra": _Family("encoder.layer", _BERT_LAYER, ("classifier.dense", "gelu", "classifier.out_proj")),
    "roberta": _ROBERTA,
    "xlm-roberta": _ROBERTA,
}


@dataclass(frozen=True)
class Affine:
    """The weight and bias of a linear module, of shapes (outputs, inputs) and (outputs,), or of a normalization."""

    weight: NDArray[np.float32]
    bias: NDArray[np.float32]


@dataclass(frozen=True)
class Layer:
    """Self-attention and a feed-forward network, each followed by a residual sum and a layer normalization."""

    query: Affine
    key: Affine
    value: Affine
    attention_output: Affine
    attention_norm: Affine
    expand: Affine
    contract: Affine
    output_norm: Affine


@dataclass(frozen=True)
class Classifier:
    """Two linear modules that read the first token."""

    hidden: Affine
    activation: str
    output: Affine


@dataclass(frozen=True)
class BertWeights:
    """A whole network.

    Attributes:
        tokens: The embedding of each token id.
        positions: The embedding of each position, plus that of the first token type.
        embedding_norm: The normalization of their sum.
        projection: A linear module after the embeddings, if they are narrower than the layers.
        layers: The transformer's layers.
        heads: The number of attention heads.
        activation: The feed-forward networks' activation function, a key of `ACTIVATIONS`.
        epsilon: The constant that layer normalizations add to the variance.
        classifier: The classification head, or None for a sentence encoder.
    """

    tokens: NDArray[np.float32]
    positions: NDArray[np.float32]
    embedding_norm: Affine
    projection: Affine | None
    layers: tuple[Layer, ...]
    heads: int
    activation: str
    epsilon: float
    classifier: Classifier | None


def read_bert_weights(model: Any) -> BertWeights:
    """Read the weights of a model of `transformers`, with or without a head for sequence classification.

    Raises:
        UnsuitableModel: The architecture is not supported.
    """
    config = model.config
    family = _FAMILIES.get(config.model_type)
    if family is None:
        raise UnsuitableModel(f"its architecture is {config.model_type}, not one of {', '.join(_FAMILIES)}")

    activation = config.activation if config.model_type == "distilbert" else config.hidden_act
    if activation not in ACTIVATIONS:
        raise UnsuitableModel(f"its activation function is {activation}, not one of {', '.join(ACTIVATIONS)}")

    base = model.base_model
    embeddings = base.embeddings
    positions = _array(embeddings.position_embeddings.weight)
    if family.skips_positions:
        positions = positions[config.pad_token_id + 1 :]
    if hasattr(embeddings, "token_type_embeddings"):
        positions = positions + _array(embeddings.token_type_embeddings.weight)[0]

    classifier = None
    if model is not base:
        hidden, head_activation, output = family.head
        classifier = Classifier(_affine(model, hidden), head_activation, _affine(model, output))

    return BertWeights(
        tokens=_array(embeddings.word_embeddings.weight),
        positions=positions,
        embedding_norm=_affine(embeddings, "LayerNorm"),
        projection=_affine(base, "embeddings_project") if hasattr(base, "embeddings_project") else None,
        layers=tuple(
            Layer(**{name: _affine(layer, path) for name, path in family.layer_parts.items()})
            for layer in base.get_submodule(family.layers)
        ),
        heads=config.num_attention_heads,
        activation=activation,
        epsilon=embeddings.LayerNorm.eps,
        classifier=classifier,
    )


def _affine(parent: Any, path: str) -> Affine:
    module = parent.get_submodule(path)
    return Affine(_array(module.weight), _array(module.bias))


def _array(parameter: Any) -> NDArray[np.float32]:
    return np.asarray(parameter.detach().numpy(), dtype=np.float32)

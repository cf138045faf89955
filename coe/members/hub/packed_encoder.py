"""Runs an encoder of transformers on joined texts, with the library's own code for every layer.

A copy of the model's modules shares its weights. The copy gets another attention function, and hooks that reduce the
joined sequence to one state for each text. Its head then sees a batch of texts with one token each.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import numpy as np
import torch
import transformers

from coe.members.engines.base import Inputs, Network
from coe.members.engines.packed_attention import HEAD_ALIGNMENT, Layout
from coe.types import IntArray

_ATTENTION = "coe_packed"
_COLUMNS = ("input_ids", "position_ids", "token_type_ids")
_SPECIAL_SETTINGS = ("is_decoder", "chunk_size_feed_forward", "quantization_config")
_layout: ContextVar[Layout] = ContextVar("layout")
"""The layout of the pass that this thread is running."""


class PackedEncoder(Network):
    """A copy of a model that takes the inputs of `PackedEngine.joined`."""

    def __init__(self, model: Any, call: Callable[[Any, dict[str, Any]], Any]) -> None:
        shared = {id(tensor): tensor for tensor in (*model.parameters(), *model.buffers())}
        super().__init__(copy.deepcopy(model, shared), call)
        self.model.config._attn_implementation = _ATTENTION

    def columns(self, inputs: Inputs) -> list[IntArray]:
        """Return the values of each token of a padded pass, in arrays of shape (texts, tokens)."""
        ids = inputs["input_ids"]
        embeddings = self.model.base_model.embeddings

        if hasattr(embeddings, "create_position_ids_from_input_ids"):  # RoBERTa counts from behind the padding token
            positions = embeddings.create_position_ids_from_input_ids(torch.from_numpy(ids), embeddings.padding_idx)
        else:
            positions = np.broadcast_to(np.arange(ids.shape[1]), ids.shape)

        columns = {**inputs, "position_ids": np.asarray(positions)}
        return [columns[name] for name in _COLUMNS if name in columns]

    def forward(self, inputs: dict[str, Any]) -> Any:
        """Return the outputs for each entry of `starts`."""
        tokens = inputs["tokens"].flatten(0, -2)
        previous = _layout.set(Layout(len(tokens), inputs["starts"], inputs["tiles"]))
        try:
            return super().forward(dict(zip(_COLUMNS, tokens.T[:, None].contiguous(), strict=False)))
        finally:
            _layout.reset(previous)


def is_packable(model: Any) -> bool:
    """Return whether a model is a plain encoder of a family that can be packed."""
    if not isinstance(model, transformers.PreTrainedModel) or model.config.model_type not in _FAMILIES:
        return False

    config = model.config
    is_aligned = config.hidden_size % (config.num_attention_heads * HEAD_ALIGNMENT) == 0
    is_special = any(getattr(config, name, None) for name in _SPECIAL_SETTINGS)
    return is_aligned and not is_special


def packed_classifier(model: Any) -> PackedEncoder:
    """Return the network for a sequence classifier's logits."""
    network = PackedEncoder(model, lambda model, inputs: model(**inputs, return_dict=True).logits)
    _FAMILIES[model.config.model_type](network.model.base_model)
    return network


def packed_embedder(model: Any) -> PackedEncoder:
    """Return the network for the mean of an encoder's last hidden states."""

    def embed(model: Any, inputs: dict[str, Any]) -> Any:
        hidden = model(**inputs, return_dict=True).last_hidden_state
        return _layout.get().means(hidden.float())[:, 0]

    return PackedEncoder(model, embed)


def _attend(
    _module: Any,
    query: Any,
    key: Any,
    value: Any,
    _mask: None,
    scaling: float | None = None,
    sliding_window: int | None = None,
    **_: Any,
) -> tuple[Any, None]:
    reach = None if sliding_window is None else sliding_window - 1  # the window counts the token itself
    query, key, value = (tensor.transpose(1, 2) for tensor in (query, key, value))
    return _layout.get().attend(query, key, value, scaling, reach), None


transformers.AttentionInterface.register(_ATTENTION, _attend)


# --- One state for each text ------------------------------------------------------------------------------------------
# No token reads another after the last attention. So from there on, a head that reads the first token needs no other.


def _keep_first_tokens(_module: Any, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(map(_layout.get().first_tokens, inputs))


def _reduce_bert(encoder: Any) -> None:
    encoder.encoder.layer[-1].attention.output.register_forward_pre_hook(_keep_first_tokens)


def _reduce_distilbert(encoder: Any) -> None:
    encoder.transformer.layer[-1].sa_layer_norm.register_forward_pre_hook(_keep_first_tokens)


def _reduce_modernbert(encoder: Any) -> None:
    if encoder.config.classifier_pooling == "mean":
        encoder.final_norm.register_forward_hook(lambda _module, _inputs, hidden: _layout.get().means(hidden))
        return

    # The layer adds the output of its feed-forward part to the whole sequence.
    last = encoder.layers[-1]
    last.mlp_norm.register_forward_pre_hook(_keep_first_tokens)
    last.mlp.register_forward_hook(lambda _module, _inputs, states: _layout.get().spread(states))
    encoder.final_norm.register_forward_pre_hook(_keep_first_tokens)


_FAMILIES: dict[str, Callable[[Any], None]] = {
    **dict.fromkeys(("bert", "camembert", "electra", "roberta", "xlm-roberta"), _reduce_bert),
    "distilbert": _reduce_distilbert,
    "modernbert": _reduce_modernbert,
}
"""By model type, the function that makes a classifier's encoder return one state for each text."""

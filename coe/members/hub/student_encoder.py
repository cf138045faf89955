"""An encoder student in torch, so that it can run on a GPU. Its head runs on the host, as in the runner `encoder`."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from functools import cached_property
from typing import Any

import numpy as np
import torch
import transformers
from numpy.typing import NDArray

from coe.members.embedding_store import EncoderId, current_store
from coe.members.engines.base import Network
from coe.members.engines.in_torch import in_torch
from coe.members.hub import checkpoint
from coe.members.hub.classes import ClassMap
from coe.members.hub.packed_encoder import PackedEncoder, packed_embedder
from coe.members.hub.texts import Texts
from coe.members.hub.tokenizing import Sequences
from coe.members.interface import BatchReply
from coe.members.runners.encoder_runner import Head
from coe.types import Probabilities

ENCODER_FILES = ("config.json", "*.safetensors", "tokenizer*.json", "vocab.txt")


def encoder_class(config: Any) -> Any:
    """Return the class that loads an encoder. For T5, `AutoModel` would add a decoder."""
    return transformers.T5EncoderModel if config.model_type == "t5" else transformers.AutoModel


def mean_pooled(model: Any) -> Network:
    """Return the network whose output is the mean of an encoder's last hidden states, without the padding."""

    def embed(model: Any, inputs: dict[str, Any]) -> Any:
        hidden = model(**inputs, return_dict=True).last_hidden_state.float()
        mask = inputs["attention_mask"].unsqueeze(-1)
        return (hidden * mask).sum(dim=1) / mask.sum(dim=1)

    return Network(model, embed)


class StudentEncoder(Texts):
    """A folder with an encoder, its tokenizer and a student's head."""

    reference = "its unbatched encoder in float32"
    is_built_from_config = False

    def _inspect(self) -> None:
        self._head = Head(self.source.folder, self.source.member, self.pool)
        self._prompt = self.source.options.prompt or ""
        self.classes = ClassMap(np.arange(len(self.pool.classes)), self.pool.classes, is_confirmed=True)

    def _model(self, dtype: Any, device: str = "cpu") -> Any:
        source = self.source
        model, lacking, unused = checkpoint.read_weights(
            source, encoder_class(self.config), copy.deepcopy(self.config), dtype, device
        )
        checkpoint.refuse_lacking(source, model, lacking.values(), unused, f"delete {source.folder} to train it again")

        # transformers keeps a third of T5 in float32, for fear of overflow. A student's weights are scaled instead.
        return model.to(dtype)

    def _network(self, device: str = "cpu") -> Network:
        return mean_pooled(self._model(self.dtype, device))

    def _packed_network(self, model: Any) -> PackedEncoder:
        return packed_embedder(model)

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        return self._head.predict(outputs)

    def classify_texts(self, texts: Sequence[str], inputs: Sequence[Sequences]) -> BatchReply:
        """Return `classify_preprocessed`, from the current store of embeddings if there is one."""
        store = current_store()
        if store is None:
            return self.classify_preprocessed(inputs)

        overflowed: list[int] = []

        def embed(positions: list[int]) -> NDArray[np.float32]:
            outputs = self._all_outputs([inputs[position][0] for position in positions])
            overflowed.extend(positions[row] for row in outputs.overflowed)
            return outputs.values

        probs = self._probabilities(store.embed(self._id, texts, embed))
        return BatchReply(probs, overflowed=sorted(overflowed))

    @cached_property
    def _id(self) -> EncoderId:
        paths = [path for pattern in ENCODER_FILES for path in self.source.folder.glob(pattern)]
        return EncoderId.of(paths, self._prompt, self.token_limit, self.dtype, self.device, self.engine.name)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        """Return the probabilities for one text at a time, in float32."""
        engine = in_torch(mean_pooled(self._model(torch.float32)))
        rows = [row for (row,) in self._encoder.encode_with_library(items)]
        return self._probabilities(np.concatenate([engine.run(self._padded([row])) for row in rows]))

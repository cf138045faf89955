"""A member that is a tokenizer, a text encoder and a head in one folder. Students of text models are stored so.

    tokenizer.json     of the library tokenizers
    encoder.onnx       from token ids to a vector, or to one for each token; or instead:
    table.npy          a vector for each token id; or instead:
    layer-*.onnx       the layers of a transformer, optionally with exits.npz (see `encoder_layers`)
    head.npz           weight (classes, features), bias, is_normalised; or instead:
    gated.npz          a head with a learned deferral score (see `encoder_gated`)

It is served on one CPU thread, without torch.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import Command, InvalidInput, Problem, Unavailable, model_location
from coe.io.data.labels import softmax
from coe.io.storage.files import read_npz
from coe.members.base import Batch, BatchReply, Runner
from coe.members.devices.assignment import spare_threads
from coe.members.embedding_store import EncoderId, current_store
from coe.members.label_scores import sigmoid_scores
from coe.members.remote import resolved
from coe.members.runners.encoder_gated import GATED_HEAD, EncodedTexts, GatedHead
from coe.members.runners.encoder_layers import EXITS, Exit, LayerStack, TokenIds, layer_file, open_session, unit_length
from coe.types import Member, Pool, Probabilities

try:
    from tokenizers import Tokenizer, normalizers
except ImportError as error:
    raise Unavailable(f"runner 'encoder' needs tokenizers ({error}): pip install tokenizers") from error

TOKENIZER, GRAPH, TABLE, HEAD = "tokenizer.json", "encoder.onnx", "table.npy", "head.npz"
THREAD_TEXTS = 16
"""The texts that a thread takes at a time, where all cores may be used."""


def save_tokenizer(tokenizer: Any, max_tokens: int, folder: Path, prompt: str = "") -> None:
    """Write a tokenizer that puts a prompt before texts, cuts them after `max_tokens`, and does not pad them."""
    own = Tokenizer.from_str(tokenizer.to_str())
    if prompt:
        own.normalizer = normalizers.Sequence([normalizers.Prepend(prompt), own.normalizer])
    own.no_padding()
    own.enable_truncation(max_tokens)
    own.save(str(folder / TOKENIZER))


def _truncated_rows(encodings: Sequence[Any]) -> list[int]:
    return [row for row, encoding in enumerate(encodings) if encoding.overflowing]


class Encoder:
    """The tokenizer and the encoder of a folder.

    A text's vector does not depend on its batch. `encoder.onnx` gets one text at a time for that reason: it is
    quantized by the range of its whole input.

    Attributes:
        layers: The transformer's layers, if the folder stores them separately.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._tokenizer = Tokenizer.from_file(str(folder / TOKENIZER))
        self._table = np.load(folder / TABLE) if (folder / TABLE).exists() else None
        self.layers = LayerStack.from_folder(folder) if (folder / layer_file(0)).exists() else None
        if self.layers is not None and current_store() is None:  # a store may have all the embeddings
            self.layers.load()
        if self._table is None and self.layers is None:
            self._session = open_session(folder / GRAPH)
            self._inputs = [declared.name for declared in self._session.get_inputs()]

    def tokenize(self, texts: Sequence[str]) -> TokenIds:
        """Return the token ids of each text. There is at least one."""
        return self.tokenize_with_truncation(texts)[0]

    def tokenize_with_truncation(self, texts: Sequence[str]) -> tuple[TokenIds, list[int]]:
        """Return the result of `tokenize`, and the positions of the texts that were truncated."""
        encodings = [self._tokenizer.encode(text) for text in texts]
        return [encoding.ids or [0] for encoding in encodings], _truncated_rows(encodings)

    def encode(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(texts, features): the mean over each text's tokens, or the graph's own vector."""
        return self.encode_tokenized(texts, self.tokenize(texts))

    def encode_with_ids(self, texts: Sequence[str]) -> EncodedTexts:
        """Return the input of a gated head."""
        ids = self.tokenize(texts)
        return EncodedTexts(ids, unit_length(self.encode_tokenized(texts, ids)))

    def encode_tokenized(self, texts: Sequence[str], ids: TokenIds) -> NDArray[np.float32]:
        """Return the result of `encode`, from the current store of embeddings if there is one."""
        store = current_store()
        if store is None or self._table is not None:  # a table is as fast as the store
            return self.encode_ids(ids)
        return store.embed(self._id, texts, lambda rows: self._encode_in_threads([ids[row] for row in rows]))

    @cached_property
    def _id(self) -> EncoderId:
        return EncoderId.of([self._folder / TOKENIZER, *self._folder.glob("*.onnx")])

    def _encode_in_threads(self, texts: TokenIds) -> NDArray[np.float32]:
        if self.layers is not None:
            self.layers.load()

        parts = [texts[start : start + THREAD_TEXTS] for start in range(0, len(texts), THREAD_TEXTS)]
        with ThreadPoolExecutor(spare_threads()) as executor:
            return np.concatenate(list(executor.map(self.encode_ids, parts)))

    def encode_ids(self, texts: TokenIds) -> NDArray[np.float32]:
        """Return the result of `encode` for tokenized texts."""
        if self.layers is not None:
            return self.layers.encode(texts)
        return np.stack([self._vectors(np.array(ids, dtype=np.int64)).mean(axis=0, dtype=np.float32) for ids in texts])

    def _vectors(self, ids: NDArray[np.int64]) -> NDArray[Any]:
        if self._table is not None:
            return np.asarray(self._table[ids])
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        outputs = self._session.run(None, {name: inputs[name][None] for name in self._inputs})
        return np.array(outputs[0][0], copy=None, ndmin=2)


class Head:
    """The linear or gated head in a student's folder. Its outputs are the pool's classes, in their order.

    Raises:
        InvalidInput: It was trained for another pool.
    """

    def __init__(self, folder: Path, member: Member, pool: Pool) -> None:
        self._member = member
        self._is_multi_label = bool(pool.labels)
        self._gated = GatedHead(read_npz(folder / GATED_HEAD)) if (folder / GATED_HEAD).exists() else None
        self._linear = read_npz(folder / HEAD) if self._gated is None else {}

        classes = len(self._linear["bias"]) if self._gated is None else self._gated.classes
        if not pool.is_text or classes != len(pool.classes):
            rule = "was trained on different inputs or classes"
            remedy = f"delete {folder}, and run: {Command('check')}"
            raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))

    def as_exit(self) -> Exit:
        """Return a linear head as the exit after the last layer, which answers every text."""
        return Exit(self._linear["weight"], self._linear["bias"], min_lead=-np.inf)

    def predict(self, features: NDArray[np.float32], ids: TokenIds = ()) -> Probabilities:
        """Return the probabilities for an encoder's outputs. Only a head with n-grams needs the token ids."""
        if self._gated is not None:
            return self._gated.predict(EncodedTexts(ids, unit_length(features)))

        features = unit_length(features) if self._linear["is_normalised"] else features
        logits = features @ self._linear["weight"].T + self._linear["bias"]
        return sigmoid_scores(logits, self._member) if self._is_multi_label else softmax(logits)


class EncoderRunner(Runner):
    """A runner for the folder in `weights`."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._pool = pool
        self._member = member
        self._folder = resolved(member.weights or "", base_dir)
        self._encoder: Encoder | None = None
        self._exits: dict[int, Exit] = {}

    def load(self) -> None:
        self._head = Head(self._folder, self._member, self._pool)
        self._encoder = Encoder(self._folder)
        if self._encoder.layers is not None and (self._folder / EXITS).exists():
            self._exits = self._read_exits(self._encoder.layers.depth)

    def _read_exits(self, depth: int) -> dict[int, Exit]:
        stored = read_npz(self._folder / EXITS)
        exits = {
            int(layer): Exit(stored["weight"][index], stored["bias"][index], float(stored["min_lead"][index]))
            for index, layer in enumerate(stored["layers"])
        }
        return exits | {depth: self._head.as_exit()}

    def predict(self, batch: Batch) -> Probabilities:
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """Predict a batch, and report the texts that exceed the token limit."""
        assert self._encoder is not None, "call load() first"
        texts = batch[:, 0].tolist()
        ids, truncated = self._encoder.tokenize_with_truncation(texts)
        return BatchReply(self._probabilities(self._encoder, texts, ids), truncated=truncated)

    def count_long_texts(self, batch: Batch) -> tuple[int, int]:
        """Count the texts that the stored tokenizer truncates."""
        tokenizer = Tokenizer.from_file(str(self._folder / TOKENIZER))
        encodings = [tokenizer.encode(text) for text in batch[:, 0].tolist()]
        return len(_truncated_rows(encodings)), (tokenizer.truncation or {}).get("max_length", 0)

    def _probabilities(self, encoder: Encoder, texts: Sequence[str], ids: TokenIds) -> Probabilities:
        if encoder.layers is not None and self._exits:
            return softmax(encoder.layers.classify(ids, self._exits))
        return self._head.predict(encoder.encode_tokenized(texts, ids), ids)

    def close(self) -> None:
        self._encoder = None

    def memory_gib(self) -> float:
        """The size of its files."""
        return sum(path.stat().st_size for path in self._folder.iterdir()) / 2**30

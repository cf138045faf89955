"""A member that is a tokenizer, a text encoder and a linear head in one folder. Students of text models are stored so.

    tokenizer.json     of the library tokenizers
    encoder.onnx       from token ids to a vector, or to one for each token; or instead:
    table.npy          a vector for each token id
    head.npz           weight (classes, features), bias, is_normalised

It runs on one CPU thread, without torch.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.data.labels import softmax
from coe.errors import InvalidInput, Problem, Unavailable
from coe.members.base import Batch, Runner
from coe.members.remote import resolved
from coe.storage.files import read_npz
from coe.types import Member, Pool, Probabilities

try:
    from tokenizers import Tokenizer
except ImportError as error:
    raise Unavailable(f"runner 'encoder' needs tokenizers ({error}): pip install tokenizers") from error

TOKENIZER, GRAPH, TABLE, HEAD = "tokenizer.json", "encoder.onnx", "table.npy", "head.npz"


def save_tokenizer(tokenizer: Any, max_tokens: int, folder: Path) -> None:
    """Write a tokenizer that cuts texts after `max_tokens`, and does not pad them."""
    own = Tokenizer.from_str(tokenizer.to_str())
    own.no_padding()
    own.enable_truncation(max_tokens)
    own.save(str(folder / TOKENIZER))


def unit_length(features: NDArray[np.float32]) -> NDArray[np.float32]:
    """The rows scaled to length 1."""
    return np.asarray(features / np.maximum(np.linalg.norm(features, axis=1, keepdims=True), 1e-12))


class Encoder:
    """The tokenizer and the encoder of a folder.

    Texts are encoded one at a time: int8 graphs scale by the range of a batch, so an answer would depend on its neighbours.
    """

    def __init__(self, folder: Path) -> None:
        self._tokenizer = Tokenizer.from_file(str(folder / TOKENIZER))
        self._table = np.load(folder / TABLE) if (folder / TABLE).exists() else None
        if self._table is None:
            import onnxruntime  # type: ignore[import-untyped,unused-ignore]

            options = onnxruntime.SessionOptions()
            options.intra_op_num_threads = options.inter_op_num_threads = 1
            options.log_severity_level = 3
            self._session = onnxruntime.InferenceSession(folder / GRAPH, options, providers=["CPUExecutionProvider"])
            self._inputs = [each.name for each in self._session.get_inputs()]

    def encode(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """(texts, features): the mean over each text's tokens, or the graph's own vector."""
        return np.stack([self._vectors(self._tokenizer.encode(text)).mean(axis=0, dtype=np.float32) for text in texts])

    def _vectors(self, tokens: Any) -> NDArray[Any]:
        ids = np.array(tokens.ids or [0], dtype=np.int64)
        if self._table is not None:
            return np.asarray(self._table[ids])
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        return np.atleast_2d(self._session.run(None, {name: inputs[name][None] for name in self._inputs})[0][0])


class EncoderRunner(Runner):
    """A runner for the folder in `weights`. The head's rows are the pool's classes, in their order."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._where, self._pool = f"model '{member.name}'", pool
        self._folder = resolved(member.weights or "", base_dir)
        self._encoder: Encoder | None = None

    def load(self) -> None:
        self._head = read_npz(self._folder / HEAD)
        if not self._pool.is_text or len(self._head["bias"]) != len(self._pool.classes):
            rule, remedy = "was trained on different inputs or classes", f"delete {self._folder}, and run: coe check"
            raise InvalidInput(Problem(self._where, rule, remedy=remedy))
        self._encoder = Encoder(self._folder)

    def predict(self, batch: Batch) -> Probabilities:
        assert self._encoder is not None, "call load() first"
        features = self._encoder.encode(batch[:, 0].tolist())
        features = unit_length(features) if self._head["is_normalised"] else features
        return softmax(features @ self._head["weight"].T + self._head["bias"])

    def close(self) -> None:
        self._encoder = None

    def memory_gib(self) -> float:
        """The size of its files."""
        return sum(path.stat().st_size for path in self._folder.iterdir()) / 2**30

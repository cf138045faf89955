"""A transformer stored as one ONNX graph per layer, which runs batches without padding and can exit early.

    layer-000.onnx     from token ids and positions to hidden states (tokens, width)
    layer-001.onnx ... from hidden states to hidden states; the last one returns one vector per text
    exits.npz          optional: layers (exits,), weight (exits, classes, 2 * width), bias, min_lead (exits,)

The tokens of all texts are concatenated. Activations are quantized per token and attention runs per text, so a text's
hidden states do not depend on the other texts of its batch.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.types import BoolArray, IntArray

EXITS = "exits.npz"
MAX_CALL_TOKENS = 512
"""Larger calls are no faster, since their activations leave the CPU's cache."""

Vectors = NDArray[np.float32]
TokenIds = Sequence[Sequence[int]]


def layer_file(number: int) -> str:
    """Return the name of a layer's graph. Layer 0 holds the embeddings."""
    return f"layer-{number:03}.onnx"


def open_session(graph: Path | bytes) -> Any:
    """Open an ONNX Runtime session on one CPU thread."""
    import onnxruntime  # type: ignore[import-untyped,unused-ignore]

    from coe.members.devices.onnx_session import session_options

    return onnxruntime.InferenceSession(graph, session_options(), providers=["CPUExecutionProvider"])


def unit_length(features: Vectors) -> Vectors:
    """Return the rows scaled to length 1."""
    return np.asarray(features / np.maximum(np.linalg.norm(features, axis=1, keepdims=True), 1e-12))


def lead(scores: NDArray[Any], answers: IntArray | None = None) -> NDArray[Any]:
    """Return how far each row's answer scores above its best rival. The answer defaults to the highest score."""
    answers = scores.argmax(axis=1) if answers is None else answers
    is_answer = np.arange(scores.shape[1]) == answers[:, None]
    return np.asarray(scores[is_answer] - np.where(is_answer, -np.inf, scores).max(axis=1))


def split_into_calls(texts: TokenIds) -> Iterator[TokenIds]:
    """Yield consecutive groups of at most `MAX_CALL_TOKENS` tokens. A longer text is a group of its own."""
    start = 0
    tokens = 0
    for end, ids in enumerate(texts):
        if tokens and tokens + len(ids) > MAX_CALL_TOKENS:
            yield texts[start:end]
            start = end
            tokens = 0
        tokens += len(ids)
    yield texts[start:]


@dataclass(frozen=True)
class HiddenStates:
    """The output of a layer for several texts.

    Attributes:
        vectors: One vector per token, of shape (tokens, width).
        lengths: The number of tokens of each text.
    """

    vectors: Vectors
    lengths: IntArray

    def summary(self) -> Vectors:
        """Return the input of an exit: each text's first vector and its mean vector, side by side."""
        starts = np.cumsum(self.lengths) - self.lengths
        means = [part.mean(axis=0) for part in np.split(self.vectors, starts[1:])]
        return np.concatenate([self.vectors[starts], np.stack(means)], axis=1)

    def select(self, texts: BoolArray) -> HiddenStates:
        """Return the states of the texts in a mask."""
        return HiddenStates(self.vectors[np.repeat(texts, self.lengths)], self.lengths[texts])


@dataclass(frozen=True)
class Exit:
    """A linear head after a layer, which answers if its highest logit leads by more than `min_lead`."""

    weight: Vectors
    bias: Vectors
    min_lead: float


class LayerStack:
    """The layers of a transformer."""

    def __init__(self, graphs: Sequence[Path | bytes]) -> None:
        self._graphs = graphs
        self._sessions: list[Any] = []
        self.depth = len(graphs) - 1

    def load(self) -> None:
        """Open the graphs, which takes up to a second. Otherwise, the first text does."""
        if not self._sessions:
            self._sessions = [open_session(graph) for graph in self._graphs]

    @classmethod
    def from_folder(cls, folder: Path) -> LayerStack:
        """Return the layers in a student's folder."""
        count = len(list(folder.glob("layer-*.onnx")))
        return cls([folder / layer_file(number) for number in range(count)])

    def embed(self, texts: TokenIds) -> HiddenStates:
        """Return the input of the first layer."""
        self.load()

        lengths = np.array([len(ids) for ids in texts], dtype=np.int64)
        inputs = {
            "ids": np.concatenate(texts, dtype=np.int64),
            "positions": np.concatenate([np.arange(length, dtype=np.int64) for length in lengths]),
        }
        return HiddenStates(self._sessions[0].run(None, inputs)[0], lengths)

    def run_layer(self, number: int, states: HiddenStates) -> HiddenStates:
        """Run one layer, counted from 1. The vectors of the last layer are one per text."""
        inputs = {"hidden": states.vectors, "lengths": states.lengths}
        return HiddenStates(self._sessions[number].run(None, inputs)[0], states.lengths)

    def encode(self, texts: TokenIds) -> Vectors:
        """Run all layers, and return the network's output for each text."""
        outputs = []
        for call in split_into_calls(texts):
            states = self.embed(call)
            for number in range(1, self.depth + 1):
                states = self.run_layer(number, states)
            outputs.append(states.vectors)
        return np.concatenate(outputs)

    def classify(self, texts: TokenIds, exits: dict[int, Exit]) -> Vectors:
        """Return each text's logits from the first exit that answers it.

        Args:
            texts: The token ids of each text.
            exits: The exit after each layer that has one. That of the last layer reads the network's output, and
                answers all remaining texts.
        """
        return np.concatenate([self._classify_call(call, exits) for call in split_into_calls(texts)])

    def _classify_call(self, texts: TokenIds, exits: dict[int, Exit]) -> Vectors:
        head = exits[self.depth]
        logits = np.empty((len(texts), len(head.bias)), dtype=np.float32)
        running = np.arange(len(texts))
        states = self.embed(texts)

        for number in range(1, self.depth):
            states = self.run_layer(number, states)
            if number not in exits:
                continue

            logits[running] = states.summary() @ exits[number].weight.T + exits[number].bias
            continues = lead(logits[running]) <= exits[number].min_lead
            if not continues.any():
                return logits
            running = running[continues]
            states = states.select(continues)

        logits[running] = self.run_layer(self.depth, states).vectors @ head.weight.T + head.bias
        return logits

"""Heads with a learned deferral score, which estimates whether an answer equals that of the reference model.

A head computes a score for each class, and predicts its own squared error. A logistic regression, the gate, turns these
into the probability of agreement. The head's output probabilities are built so that their margin rises with it. The
rule `margin` thus defers by the gate, in the search, the certificate and the service alike.

    gated.npz    weight (features, classes + 1), gate_weight, gate_bias; and idf, or examples and class_names;
                 optionally center, which is subtracted from every embedding
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import sparse
from scipy.special import expit, softmax

from coe.members.runners.encoder_layers import TokenIds, Vectors, lead, unit_length
from coe.types import FloatArray, Probabilities

GATED_HEAD = "gated.npz"
NGRAM_BUCKETS = 2**15
"""The number of hash buckets for single tokens, and again for pairs of tokens."""
MAX_CLASSES_IN_GATE = 4
"""Up to this many classes, the gate learns a separate slope and offset for each answer."""
_MIN_MARGIN = 1e-4
"""Keeps the answer the most probable class in float32."""


@dataclass(frozen=True)
class EncodedTexts:
    """Texts as token ids, and as embeddings of unit length."""

    ids: TokenIds
    embeddings: Vectors

    def centered(self, center: Vectors) -> EncodedTexts:
        """Return the texts with the directions of their embeddings from a center."""
        return EncodedTexts(self.ids, unit_length(self.embeddings - center))


def ngram_buckets(ids: Any) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the hash buckets of a text's tokens and pairs of tokens, and the count of each."""
    ids = np.asarray(ids, dtype=np.int64)
    pairs = (ids[:-1] * 1_000_003 + ids[1:]) % NGRAM_BUCKETS
    return np.unique(np.concatenate([ids % NGRAM_BUCKETS, NGRAM_BUCKETS + pairs]), return_counts=True)


class Features(ABC):
    """The inputs of a gated head and of its gate."""

    @abstractmethod
    def scores(self, texts: EncodedTexts, weight: Vectors) -> NDArray[Any]:
        """Multiply the features of the texts by a weight matrix of shape (features, outputs)."""

    @abstractmethod
    def gate_inputs(self, texts: EncodedTexts, scores: NDArray[Any], error: NDArray[Any]) -> FloatArray:
        """Return the gate's inputs, given the class scores and the predicted squared error of each text."""


@dataclass(frozen=True)
class JointFeatures(Features):
    """The embedding, the TF-IDF of tokens and pairs of tokens, and a constant.

    Attributes:
        idf: The inverse document frequency of each hash bucket.
    """

    idf: Vectors

    def ngram_weights(self, ids: Any) -> tuple[NDArray[np.int64], NDArray[Any]]:
        """Return a text's hash buckets, and their TF-IDF values with unit length."""
        buckets, counts = ngram_buckets(ids)
        values = (1 + np.log(counts)) * self.idf[buckets]
        return buckets, values / np.linalg.norm(values)

    def ngram_matrix(self, texts: TokenIds) -> sparse.csr_array:
        """Return the TF-IDF values of many texts as a sparse matrix."""
        buckets, values = zip(*map(self.ngram_weights, texts), strict=True)
        offsets = np.cumsum([0, *map(len, buckets)])
        return sparse.csr_array((np.concatenate(values), np.concatenate(buckets), offsets), (len(texts), len(self.idf)))

    def scores(self, texts: EncodedTexts, weight: Vectors) -> NDArray[Any]:
        """Read the rows of `weight` in this order: hash buckets, embedding, constant."""
        of_ngrams = np.stack([values @ weight[buckets] for buckets, values in map(self.ngram_weights, texts.ids)])
        return np.asarray(of_ngrams + texts.embeddings @ weight[len(self.idf) : -1] + weight[-1])

    def gate_inputs(self, texts: EncodedTexts, scores: NDArray[Any], error: NDArray[Any]) -> FloatArray:
        """Return the lead of the answer, the predicted error, the length and, with few classes, the answer."""
        leads = lead(scores)
        columns = [leads, error, leads * error, np.log([len(ids) for ids in texts.ids])]

        classes = scores.shape[1]
        if classes <= MAX_CLASSES_IN_GATE:
            is_answer = scores.argmax(axis=1)[:, None] == np.arange(1, classes)
            columns += [is_answer, is_answer * leads[:, None]]
        return np.column_stack(columns)


@dataclass(frozen=True)
class KernelFeatures(Features):
    """The similarity of an embedding to each training example, by a Gaussian kernel.

    Attributes:
        examples: The embeddings of the training examples.
        class_names: The embedding of each class's name.
    """

    examples: Vectors
    class_names: Vectors

    def kernel(self, embeddings: Vectors) -> Vectors:
        """Return the similarities, of shape (texts, examples)."""
        return np.asarray(np.exp(embeddings @ self.examples.T - 1))

    def scores(self, texts: EncodedTexts, weight: Vectors) -> NDArray[Any]:
        """Read one row of `weight` for each example."""
        return self.kernel(texts.embeddings) @ weight

    def gate_inputs(self, texts: EncodedTexts, scores: NDArray[Any], error: NDArray[Any]) -> FloatArray:
        """Return the lead of the answer, the predicted error, and the answer's lead in similarity to the names."""
        name_leads = lead(texts.embeddings @ self.class_names.T, scores.argmax(axis=1))
        return np.column_stack([lead(scores), error, name_leads])


class GatedHead:
    """A head and its gate, from the arrays of `gated.npz`."""

    def __init__(self, arrays: Mapping[str, NDArray[Any]]) -> None:
        self._weight = arrays["weight"]
        self._gate_weight = arrays["gate_weight"]
        self._gate_bias = arrays["gate_bias"]
        self._center = arrays.get("center")
        self.classes = self._weight.shape[1] - 1

        self._features: Features
        if "idf" in arrays:
            self._features = JointFeatures(arrays["idf"])
        else:
            self._features = KernelFeatures(arrays["examples"], arrays["class_names"])

    def predict(self, texts: EncodedTexts) -> Probabilities:
        """Return probabilities whose margin is the square of the gate's probability of agreement.

        With two classes, the probability of a confident answer is then close to that of agreement.
        """
        if self._center is not None:
            texts = texts.centered(self._center)

        outputs = self._features.scores(texts, self._weight)
        scores = outputs[:, :-1]
        gate_inputs = self._features.gate_inputs(texts, scores, error=outputs[:, -1])
        agreement = expit(gate_inputs @ self._gate_weight + self._gate_bias)
        return probabilities_with_margin(scores, np.maximum(agreement**2, _MIN_MARGIN))


def probabilities_with_margin(scores: NDArray[Any], margins: FloatArray) -> Probabilities:
    """Return probabilities that rank the classes like `scores`, with the given gap between the top two."""
    is_answer = np.arange(scores.shape[1]) == scores.argmax(axis=1)[:, None]
    rival_shares = softmax(np.where(is_answer, -np.inf, scores), axis=1)
    best_share = rival_shares.max(axis=1)

    # Solves top - (1 - top) * best_share = margin.
    top = ((margins + best_share) / (1 + best_share))[:, None]
    return np.asarray(np.where(is_answer, top, (1 - top) * rival_shares), dtype=np.float32)

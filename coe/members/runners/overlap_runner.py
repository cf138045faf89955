"""A student for pairs of texts: a linear model of how many of their words the two texts share.

runner: overlap
weights: coe-students/overlap      # a folder with model.json
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import pairwise
from pathlib import Path

import numpy as np

from coe.io.data.labels import softmax
from coe.io.data.records import as_dicts
from coe.io.storage import files
from coe.members.base import Batch, Runner
from coe.members.cell_digests import cell_digest, is_digest
from coe.members.remote import resolved
from coe.types import FloatArray, FrozenModel, Member, Pool, Probabilities

MODEL = "model.json"
_WORD = re.compile(r"\w+")

TextPair = tuple[str, str]


class OverlapModel(FrozenModel):
    """The stored student.

    Attributes:
        word_weights: The inverse document frequency of the training rows' words, by their digests or by the words.
        unseen_weight: That of any other word.
        coefficients: The weight of each of `overlap_features` in the log-odds of the second class.
        intercept: The log-odds if all features are 0.
    """

    word_weights: dict[str, float]
    unseen_weight: float
    coefficients: tuple[float, ...]
    intercept: float


class OverlapRunner(Runner):
    """Runs an `OverlapModel` on records with two text columns."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        del pool
        self._path = resolved(member.weights or "", base_dir) / MODEL
        self._model: OverlapModel | None = None

    def load(self) -> None:
        """Read the model."""
        self._model = OverlapModel.model_validate_json(files.read_text(self._path))

    def predict(self, batch: Batch) -> Probabilities:
        """Return the probabilities of the two classes."""
        model = self._model
        assert model is not None, "call load() first"

        features = overlap_features(text_pairs(batch), model.word_weights, model.unseen_weight)
        log_odds = features @ np.array(model.coefficients) + model.intercept
        return softmax(np.stack([np.zeros_like(log_odds), log_odds], axis=1))

    def close(self) -> None:
        """Release the model."""
        self._model = None

    def memory_gib(self) -> float:
        """Return the size of the file."""
        return self._path.stat().st_size / 2**30


def text_pairs(batch: Batch) -> list[TextPair]:
    """Return the two texts of each record. A missing one is empty."""
    return [(first or "", second or "") for first, second in (row.values() for row in as_dicts(batch))]


def words_of(text: str) -> list[str]:
    """Split a text into lowercase words."""
    return _WORD.findall(text.casefold())


def overlap_features(pairs: Sequence[TextPair], word_weights: Mapping[str, float], unseen_weight: float) -> FloatArray:
    """Return a row for each pair: the shares of words, word pairs and character trigrams in common, and the lengths."""
    key_of = cell_digest if is_digest(next(iter(word_weights), None)) else str

    def weight(words: Iterable[str]) -> float:
        return sum(word_weights.get(key_of(word), unseen_weight) for word in sorted(words))

    rows = []
    for pair in pairs:
        first, second = map(words_of, pair)
        common_weight = weight(set(first) & set(second))
        rows.append(
            [
                common_weight / (weight(set(first)) or 1.0),
                common_weight / (weight(set(second)) or 1.0),
                np.log1p(common_weight),
                _share_in(set(pairwise(first)), set(pairwise(second))),
                _share_in(_trigrams(first), _trigrams(second)),
                np.log1p(len(first)),
                np.log1p(len(second)),
            ]
        )
    return np.array(rows, dtype=np.float64)


def _trigrams(words: Sequence[str]) -> set[str]:
    text = f" {' '.join(words)} "
    return {text[start : start + 3] for start in range(len(text) - 2)}


def _share_in(items: Set[object], others: Set[object]) -> float:
    return len(items & others) / max(1, len(items))

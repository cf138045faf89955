"""The cheapest student of a cross-encoder: logistic regression on the words that the two texts share."""

from __future__ import annotations

import math
from collections import Counter
from pathlib import Path
from typing import Any

from coe.io.data.records import only_columns
from coe.io.storage import files
from coe.members.base import own_columns
from coe.members.cell_digests import cell_digest
from coe.members.runners.overlap_runner import MODEL, OverlapModel, overlap_features, text_pairs, words_of
from coe.members.students.int8_pairs import is_cross_encoder
from coe.members.students.logistic import logistic_regression
from coe.members.students.recipe import Recipe, TrainingSet
from coe.types import Member, Pool

INVERSE_PENALTY = 10.0


class WordOverlap(Recipe):
    """A student that settles the pairs whose texts have nearly all or nearly none of their words in common."""

    name = "overlap"

    def applies(self, reference: Member, pool: Pool) -> bool:
        """Whether the reference is a transformer that scores pairs of texts."""
        return is_cross_encoder(reference, pool)

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Fit the word weights and the coefficients, and write them."""
        columns = own_columns(data.reference, data.pool)
        pairs = text_pairs(only_columns(data.x, columns) if columns else data.x)

        texts = {text for pair in pairs for text in pair}
        frequencies = Counter(digest for text in texts for digest in set(map(cell_digest, words_of(text))))
        unseen_weight = math.log(1 + len(texts))
        word_weights = {
            digest: unseen_weight - math.log(count) for digest, count in sorted(frequencies.items()) if count > 1
        }

        features = overlap_features(pairs, word_weights, unseen_weight)
        regression = logistic_regression(INVERSE_PENALTY, max_iter=1000).fit(features, data.answers)
        model = OverlapModel(
            word_weights=word_weights,
            unseen_weight=unseen_weight,
            coefficients=tuple(regression.coef_[0].tolist()),
            intercept=float(regression.intercept_[0]),
        )
        files.write_text(folder / MODEL, model.model_dump_json())

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the student's entry, which reads the reference's columns."""
        del pool
        return {"runner": "overlap", "weights": folder, "columns": reference.columns}

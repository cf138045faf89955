"""The division of a project's rows among the students' training, the search and the certificate.

With a calibration split, the search gets rows of its own. With cross-validation, it reads training rows, each with the
outputs of students that were trained without its fold. Either way, only the certificate's test reads its rows.

Like the splits, both are drawn by content or by group, so they do not depend on the order of the file.

Whatever runs a student again and compares its outputs must use only the held-out rows.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from coe.io.data.dataset import DataSet, content_hashes, uniform_draws
from coe.types import BoolArray, FloatArray, IntArray

TRAINING_SHARES = {"calibration": 0.5, "certification": 0.3, "test": 1.0}
"""The share of each split that trains students. In total, 50% of the rows train, 15% are searched and 35% certify."""
MAX_TRAINING_ROWS = 20_000
"""With a calibration split, more training rows of a file are sampled down to this number."""

CROSS_VALIDATED_SHARES = {"calibration": 1.0, "certification": 0.2, "test": 1.0}
"""The same for cross-validation: 60% train, and 40% certify. These include all that `TRAINING_SHARES` would certify."""
FOLDS = 5
MAX_SEARCHED_ROWS = 5000
"""More would hardly improve the choice of a cascade, and each further fold trains the students again."""
NO_FOLD = -1

USUAL_CERTIFICATION_ROWS = 10_000
_ALLOWED_LOSSES = 200
"""A test whose limit amounts to this many rows passes at 87% of that limit."""
_ROWS_OF_RAREST_CLASS = 1000

_TRAINING_SEED = 1
_FOLD_SEED = 2


@dataclass(frozen=True)
class RowDivision:
    """The role of each row.

    Attributes:
        is_training: Whether it is reserved for training students.
        folds: The fold of a training row that the search reads too, and otherwise `NO_FOLD`.
        max_training_rows: The most rows that students learn from, or None for all.
        max_certification_rows: The most rows, or groups, that a longer file would hold out.
    """

    is_training: BoolArray
    folds: IntArray
    max_training_rows: int | None = None
    max_certification_rows: float = math.inf

    @classmethod
    def without_training(cls, data: DataSet) -> RowDivision:
        """Leave every row in its split."""
        return cls(np.zeros(len(data), dtype=np.bool_), np.full(len(data), NO_FOLD))

    @classmethod
    def with_calibration_split(cls, data: DataSet) -> RowDivision:
        """Take the training rows from each split."""
        return cls(training_mask(data), np.full(len(data), NO_FOLD), MAX_TRAINING_ROWS)

    @classmethod
    def cross_validated(cls, data: DataSet, max_certification_rows: int = USUAL_CERTIFICATION_ROWS) -> RowDivision:
        """Train on all rows that the certificate does not need. With groups, `max_certification_rows` counts those."""
        content = content_hashes(data.x)
        draws = uniform_draws(content, _TRAINING_SEED, groups=data.groups)
        is_training = draws < _shares_by_row(data, CROSS_VALIDATED_SHARES)

        # The rows of a group have the same draw.
        is_certifying = (data.splits == "certification") & ~is_training
        kept_draws = np.unique(draws[is_certifying])[-max_certification_rows:]
        is_training |= is_certifying & (draws < kept_draws.min(initial=1.0))

        # Duplicates share a fold. Otherwise, a student would be searched on texts that it knows.
        fold_draws = uniform_draws(content, _FOLD_SEED, groups=content if data.groups is None else data.groups)
        last_draw = np.sort(fold_draws[is_training])[:MAX_SEARCHED_ROWS].max(initial=0.0)
        folds = np.where(is_training & (fold_draws <= last_draw), FOLDS * fold_draws, NO_FOLD).astype(np.int64)

        return cls(is_training, folds, max_certification_rows=max_certification_rows)

    @property
    def is_cross_validated(self) -> bool:
        """Whether the search reads training rows."""
        return bool((self.folds != NO_FOLD).any())

    @property
    def is_predicted(self) -> BoolArray:
        """The mask of the rows for search and certification."""
        is_searched: BoolArray = self.folds != NO_FOLD
        return ~self.is_training | is_searched

    def grown(self, training_rows: int, certification_rows: int, factor: int) -> tuple[float, float]:
        """Return the numbers of training and certification rows in a file that is `factor` times as long."""
        certification = min(factor * certification_rows, max(certification_rows, self.max_certification_rows))
        training = factor * (training_rows + certification_rows) - certification
        return min(training, self.max_training_rows or math.inf), certification


def training_mask(data: DataSet, seed: int = _TRAINING_SEED) -> BoolArray:
    """Return the mask of the rows that train students, beside a calibration split."""
    draws = uniform_draws(content_hashes(data.x), seed, groups=data.groups)
    is_training = draws < _shares_by_row(data, TRAINING_SHARES)

    # In time order, students must not see the period that certifies them.
    if data.blocks is not None:
        is_training &= data.splits != "certification"
    return is_training


def certification_rows_needed(max_loss: float, labels_of_limited_classes: IntArray | None = None) -> int:
    """Return the number of rows beyond which a guarantee gains more from training than from its test.

    Args:
        max_loss: The limit on the loss or the disagreement; negative for a required gain.
        labels_of_limited_classes: A sample of class indices, if the recall of classes is limited too.
    """
    needed = _ALLOWED_LOSSES / abs(max_loss) if max_loss else 0.0

    if labels_of_limited_classes is not None and len(labels_of_limited_classes):
        counts = np.unique(labels_of_limited_classes, return_counts=True)[1]
        needed = max(needed, _ROWS_OF_RAREST_CLASS * counts.sum() / counts.min())
    return max(USUAL_CERTIFICATION_ROWS, math.ceil(needed))


def _shares_by_row(data: DataSet, shares: dict[str, float]) -> FloatArray:
    return np.select([data.splits == split for split in shares], list(shares.values()), default=0.0)

"""Whether a sample of live inputs is too small to replace a project's data.

The data often oversamples a rare class, and a uniform sample does not. Recertifying on it would then leave only the
reference model, although nothing is wrong with the served cascade.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.rare_classes import rows_for_limit
from coe.cascade.recall import includes
from coe.project.classifiers.stages.pipeline import Stages
from coe.types.cascades import points

_SPARE_FACTOR = 1.25
"""The advised size exceeds the estimate, because the next sample has other counts."""


class Shortfall(NamedTuple):
    """The rows that a sample needs, and the part of the guarantee that needs them."""

    rows: float
    purpose: str

    @property
    def advised_rows(self) -> int:
        """The size to ask for, with two significant digits."""
        return int(float(f"{_SPARE_FACTOR * self.rows:.2g}"))


def expected_shortfall(stages: Stages, sample_rows: int, labels: Sequence[str] | None) -> Shortfall | None:
    """Return what a sample lacks for a limit, if the current data has more of it. No model runs on the sample.

    Args:
        stages: The project with its current data.
        sample_rows: The size of the sample.
        labels: Its classes or sets. Without them, each class is expected to be as frequent as the project says.
    """
    workload = stages.requirements.workload()
    certified = stages.predictions.table().split(CERTIFICATION_SPLIT)
    certified_share = len(certified) / len(stages.inputs.rows)

    def required_rows(limit: float, current_rows: int, share: float) -> float:
        return min(rows_for_limit(limit, workload.delta), current_rows) / certified_share / share

    needs = []
    if workload.limits_loss and (limit := workload.max_accuracy_loss) > 0:
        needs.append(Shortfall(required_rows(limit, len(certified), 1.0), f"a limit of {points(limit)}"))

    counts = Counter(
        name for label in labels or () for name in (json.loads(label) if stages.inputs.pool.labels else [label])
    )
    for name, limit in (workload.max_class_loss or {}).items():
        has_class = includes(certified, certified.labels, name)
        class_rows = sample_rows * certified.mean(has_class) if labels is None else counts[name]
        rows = required_rows(limit, int(has_class.sum()), max(1, class_rows) / sample_rows)
        needs.append(Shortfall(rows, f"the recall of '{name}' within {points(limit)}"))

    return max((need for need in needs if math.floor(need.rows) > sample_rows), default=None)


def observed_shortfall(stages: Stages, sample_rows: int) -> Shortfall | None:
    """Return what a sample lacks, if it certifies only the reference model and more rows would help."""
    cascade, *others = stages.cascades.certified()
    if others or cascade.compared is None or cascade.certificate is None:
        return None

    if cascade.compared.scarce:
        rarest = cascade.compared.scarce[0]
        return Shortfall(sample_rows * rarest.enough / max(1, rarest.rows), f"the recall of '{rarest.name}'")
    if cascade.compared.new_labels:
        return Shortfall(sample_rows * (1 + cascade.compared.new_labels / cascade.certificate.items), "a cascade")
    return None

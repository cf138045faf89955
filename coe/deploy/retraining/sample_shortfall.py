"""Whether a sample of live inputs is too small to replace a project's data.

The data often oversamples a rare class, and a uniform sample does not. Recertifying on it would then leave only the
reference model, although nothing is wrong with the served cascade.
"""

from __future__ import annotations

import itertools
import json
import math
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from coe.cascade.certify import CERTIFICATION_SPLIT, FIRST_CANDIDATE_SHARE, certify_all
from coe.cascade.counts import PairedCounts, rows_enough
from coe.cascade.rare_classes import rows_for_limit
from coe.cascade.recall import includes
from coe.project.stages.not_certified import NotCertified
from coe.project.stages.pipeline import Stages
from coe.types import Cascade
from coe.types.cascades import points
from coe.types.seen import part_of_delta

_SPARE_FACTOR = 1.25
"""The advised size exceeds the estimate, because the next sample has other counts."""
_TOLERATED_LOSSES = 4
"""A threshold that loses none of the calibration rows loses over k of as many new rows with probability 2^-(k+1)."""


class Shortfall(NamedTuple):
    """The rows that a sample needs, and the part of the guarantee that needs them."""

    rows: float
    purpose: str

    @property
    def advised_rows(self) -> int:
        """The size to ask for, with two significant digits."""
        return int(float(f"{_SPARE_FACTOR * self.rows:.2g}"))


class _Limit(NamedTuple):
    """A limit on a loss, with the certification rows that test it: how many there are, and their share of a sample."""

    epsilon: float
    current_rows: int
    share: float
    purpose: str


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

    limits = []
    if workload.limits_loss and (limit := workload.max_accuracy_loss) > 0:
        limits.append(_Limit(limit, len(certified), certified_share, f"a limit of {points(limit)}"))

    counts = Counter(
        name for label in labels or () for name in (json.loads(label) if stages.inputs.pool.labels else [label])
    )
    for name, limit in (workload.max_class_loss or {}).items():
        has_class = includes(certified, certified.labels, name)
        class_rows = sample_rows * certified.mean(has_class) if labels is None else counts[name]
        share = certified_share * max(1, class_rows) / sample_rows
        limits.append(_Limit(limit, int(has_class.sum()), share, f"the recall of '{name}' within {points(limit)}"))

    # A sample is tried as soon as it has a fair chance, but the advice is for a size that rarely fails.
    minimums = (min(rows_for_limit(need.epsilon, workload.delta), need.current_rows) / need.share for need in limits)
    if math.floor(max(minimums, default=0)) <= sample_rows:
        return None
    return max(
        Shortfall(_rows_likely_enough(need.epsilon, workload.delta) / need.share, need.purpose) for need in limits
    )


def observed_shortfall(stages: Stages, sample_rows: int) -> Shortfall | None:
    """Return what a sample lacks, if it certifies only the reference model and more rows would help."""
    passed = _passed_cascades(stages)
    if len(passed) != 1:
        return None

    (cascade,) = passed
    if cascade.compared is None or cascade.certificate is None:
        return None

    if cascade.compared.scarce:
        rarest = cascade.compared.scarce[0]
        class_rows = _rows_likely_enough(rarest.epsilon, stages.requirements.workload().delta)
        return Shortfall(sample_rows * class_rows / max(1, rarest.rows), f"the recall of '{rarest.name}'")
    if cascade.compared.new_labels:
        return Shortfall(sample_rows * (1 + cascade.compared.new_labels / cascade.certificate.items), "a cascade")
    return None


def _passed_cascades(stages: Stages) -> tuple[Cascade, ...]:
    """Return the cascades that pass the test. If none does, the reference model alone carries the reason."""
    try:
        return stages.cascades.certified()
    except NotCertified:
        # The error lacks the counts. This repetition only explains it, so it needs none of the error budget.
        front = stages.cascades.candidate_front()
        return () if front.is_for_budget else certify_all(front, stages.predictions.table())


def _rows_likely_enough(epsilon: float, delta: float) -> int:
    """Return the certification rows on which the safest candidate passes despite `_TOLERATED_LOSSES`."""
    level = FIRST_CANDIDATE_SHARE * part_of_delta(1) * delta
    lossless_rows = max(rows_enough(epsilon, level), _TOLERATED_LOSSES)

    sizes = itertools.count(lossless_rows, math.ceil(lossless_rows / 20))
    return next(size for size in sizes if PairedCounts("excess", _TOLERATED_LOSSES, 0, size).passes(epsilon, level))

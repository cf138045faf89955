"""Split rows into training, calibration and certification sets, and check that they suffice for a certificate."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.counts import PairedCounts, required_labels
from coe.estimator.validation import Groups, as_groups
from coe.io.data.dataset import content_hashes, count_duplicates, drawn_splits
from coe.io.data.groups import names_entity, repeated_id
from coe.io.data.time_order import (
    first_times_of_groups,
    row_times,
    sorted_time_column,
    splits_by_time,
    time_blocks,
)
from coe.types import FloatArray, IntArray
from coe.types.tables import CountedOnce, Sample, group_caps

SHARES = {"train": 0.5, "calibration": 0.15, "certification": 0.35}
FROZEN_SHARES = {"calibration": 0.3, "certification": 0.7}
"""The shares if every estimator is frozen, so that no rows are needed for training."""
FREQUENT_COPIES = 5
"""The number of copies from which a row is frequent. A split row by row would almost surely train on one of them."""
MAX_FREQUENT_SHARE = 0.05
"""The share of frequent rows from which it matters how copies are counted."""
SAMPLE_REMEDY = "pass sample='traffic' if X is a sample of your traffic, or sample='distinct' if it is oversampled"


@dataclass(frozen=True)
class DataSplit:
    """The assignment of rows to splits.

    Attributes:
        shares: The expected fraction of the rows in each split.
        row_count: The number of rows, including duplicates.
        training_rows: The indices of the training rows, including duplicates.
        distinct: The rows that count as evidence, with their labels and splits.
        groups: The group of every row, or None.
        caps: The limits on the rows of one group, as in a `PredictionTable`. Empty without groups.
        blocks: The block in time of every row, or None.
        frequent_rows: The number of rows with many copies, if copies share a split and count once.
        duplicates: The number of dropped duplicates, by the index of the row that counts.
    """

    shares: dict[str, float]
    row_count: int
    training_rows: IntArray
    distinct: CountedOnce
    groups: Groups
    caps: tuple[int, ...]
    blocks: IntArray | None = None
    frequent_rows: int = 0
    duplicates: Mapping[str, int] | None = None

    @property
    def held_out(self) -> CountedOnce:
        """The calibration and certification rows that count as evidence."""
        rows = self.distinct
        is_held_out = rows.splits != "train"
        return CountedOnce(rows.rows[is_held_out], rows.labels[is_held_out], rows.splits[is_held_out], rows.disputed)

    @property
    def held_out_share(self) -> float:
        return 1 - self.shares.get("train", 0.0)

    @property
    def repetition_problem(self) -> str:
        """An error message if many rows are frequent ones, which this split treats like rare ones; otherwise empty."""
        if self.frequent_rows <= MAX_FREQUENT_SHARE * self.row_count:
            return ""
        return (
            f"X has only {len(self.distinct.rows):,} distinct rows among {self.row_count:,}, so the certificate "
            f"depends on whether duplicates count: {SAMPLE_REMEDY}."
        )

    def why_too_small(self, max_loss: float, delta: float) -> str:
        """Explain why even a cascade without errors could not be certified; empty if the rows may suffice."""
        if max_loss < 0:
            return self._why_too_small_for_gain(delta)

        required = required_labels(PairedCounts("excess", 0, 0, 1), max_loss, delta)
        max_group_rows = max((1, *self.caps))
        certification_rows = (self.distinct.splits == "certification").sum()
        if required is not None and certification_rows >= required * max_group_rows:
            return ""

        distinct_count = len(self.distinct.rows)
        if self.groups is None:
            count = distinct_count
            unit = "rows" if distinct_count == self.row_count else "distinct rows"
            imbalance = 1.0
        else:
            count = len(np.unique(self.groups))
            unit = "groups"
            imbalance = max(1.0, max_group_rows * count / distinct_count)  # the largest group relative to the mean

        if required is None:
            needed = "more than a million"
        else:
            needed = f"at least {max(required * imbalance / self.shares['certification'], count + 1):,.0f}"

        reason = f", since the largest has {imbalance:.1f} times the mean number of rows" if imbalance >= 2 else ""
        text = f"{count:,} {unit} are too few to certify a loss of at most {max_loss:.2%}: {needed} are needed{reason}."
        return f"{text} If X is a sample of your traffic, pass sample='traffic'." if self.repetition_problem else text

    def _why_too_small_for_gain(self, delta: float) -> str:
        """No gain is significant on fewer rows than a fair coin needs to be that unlikely to always win."""
        rows = min(int((self.distinct.splits == split).sum()) for split in ("calibration", "certification"))
        return "" if 0.5**rows < delta else f"{len(self.distinct.rows):,} rows are too few to certify a gain."


def split_rows(
    x: Any,
    labels: IntArray,
    class_count: int,
    groups: Groups,
    shares: dict[str, float],
    seed: int,
    times: FloatArray | None = None,
    sample: Sample = "distinct",
) -> DataSplit:
    """Assign rows to splits at random, or by their times. A group stays in one split.

    Duplicates count once, in one split, unless the rows are a sample of traffic.
    """
    hashes = content_hashes(x)
    is_traffic = sample == "traffic"
    joins_copies = not is_traffic and groups is None and times is None

    if times is None:
        splits = drawn_splits(hashes, seed, shares, groups=hashes if joins_copies else groups)
        blocks = None
    else:
        times = first_times_of_groups(times, groups)
        splits = splits_by_time(times, shares)
        blocks = time_blocks(times, splits, "time")

    if is_traffic:
        distinct = CountedOnce(np.arange(len(labels)), labels, splits, disputed=0)
    else:
        distinct = CountedOnce.of(hashes, labels, splits, groups)

    caps: tuple[int, ...] = ()
    if groups is not None:
        # The caps must not depend on the rows that are tested.
        is_untested = distinct.splits != "certification"
        caps = group_caps(groups[distinct.rows][is_untested], distinct.labels[is_untested], class_count)

    training_rows = np.flatnonzero(splits == "train")
    frequent_rows = _count_frequent(hashes) if joins_copies else 0
    duplicates = count_duplicates(hashes, np.arange(len(labels)).astype(np.str_), distinct.rows)
    return DataSplit(shares, len(labels), training_rows, distinct, groups, caps, blocks, frequent_rows, duplicates)


def _count_frequent(hashes: NDArray[np.str_]) -> int:
    _, copies = np.unique(hashes, return_counts=True)
    return int(copies[copies >= FREQUENT_COPIES].sum())


def read_groups(x: Any, labels: IntArray, groups: Any) -> Groups:
    """Return the groups that `fit` was given. Without any, raise `ValueError` if a column such as `user_id` repeats."""
    if groups is not None:
        return None if groups is False else as_groups(groups, len(labels))

    for name, cells in _columns(x).items():
        if names_entity(name) and (repeated := repeated_id(name, cells, np.arange(len(labels)), labels)):
            raise ValueError(
                f"{name!r} has {repeated.values:,} values in {repeated.rows:,} rows, but a certificate assumes "
                f"independent rows. Pass groups=X[{name!r}] to `fit`; if they are independent, pass groups=False."
            )
    return None


def read_times(x: Any, column: str | None) -> FloatArray | None:
    """Return the times in a DataFrame's column, if one is named."""
    if column is None:
        return None

    columns = _columns(x)
    if column not in columns:
        raise ValueError(f"time must name a column of the DataFrame X, got {column!r}")
    return row_times(columns[column], lambda row: f"X[{column!r}], row {row}")


def check_unsorted(x: Any) -> None:
    """Raise `ValueError` if the rows are sorted by a date, so that a random split may overstate accuracy."""
    if column := sorted_time_column(_columns(x)):
        raise ValueError(
            f"The rows are sorted by {column!r}, and rows from one period may be alike. To certify on the latest rows, "
            f"pass time={column!r}; if they are independent, pass time=False."
        )


def _columns(x: Any) -> dict[str, NDArray[Any]]:
    return {str(name): x.iloc[:, index].to_numpy() for index, name in enumerate(getattr(x, "columns", ()))}

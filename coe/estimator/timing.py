"""Measure the CPU time of fitted estimators and of their cascades, on one thread."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from itertools import pairwise
from time import process_time
from typing import Any

import joblib
import numpy as np
from sklearn.utils import _safe_indexing
from threadpoolctl import threadpool_limits

from coe.members.profiling.measure import measure
from coe.members.runners.sklearn_runner import scores_and_answers
from coe.types import Cascade, Costs, FloatArray
from coe.utils.timing import time_in_turns

BATCH_SIZES = (64, 256, 1024, 4096, 16384)
"""Rows per timed call. An estimator gets the largest size that it predicts within `MAX_CALL_S`."""
MAX_CALL_S = 0.25
MAX_BATCH_CELLS = 2**24
MIN_CASCADE_ROWS = 256
"""A smaller batch would not show how many rows a cascade escalates."""
COMPARISON_ROUNDS = 5
MAX_CACHED_TIMINGS = 1_000

Predict = Callable[[Any], object]

_cached_seconds: dict[tuple[str, ...], float] = {}
"""Seconds per row, keyed by the estimators' parameters and outputs, so that the same `fit` gives the same cascade."""


class Timer:
    """Times fitted estimators on random rows of `x`. All results are in seconds per row."""

    def __init__(self, estimators: Mapping[str, Any], x: Any) -> None:
        self._estimators = estimators
        self._x = x
        self._row_order = np.random.default_rng(0).permutation(len(x))
        max_rows = MAX_BATCH_CELLS // max(1, math.prod(x.shape[1:]))
        self._sizes = [size for size in BATCH_SIZES if size <= max_rows] or [BATCH_SIZES[0]]

        batch = self._batch(BATCH_SIZES[0])
        self._keys = {name: _cache_key(estimator, batch) for name, estimator in estimators.items()}

    def costs(self) -> Costs:
        """Return each estimator's time for its scores and answers, which a tier of a cascade needs."""
        seconds = {name: self._time_scores(name) for name in self._estimators}
        return Costs(unit="s", source="timed on this machine", per_call=seconds)

    def time_estimator(self, name: str) -> float:
        """Return the time of an estimator's own `predict`."""
        predict = self._estimators[name].predict
        rows = self._rows_to_compare(name)
        return _cached(("predict", self._keys[name]), partial(self._time_per_row, predict, rows))

    def time_cascades(
        self, cascades: Sequence[Cascade], predict_with: Callable[[Cascade, Any], object], reference: str
    ) -> tuple[float, list[float]]:
        """Return the time of the reference model's own `predict`, and that of each cascade's in the same calls."""
        rows = self._rows_to_compare(reference)
        rivals = [self._estimators[reference].predict, *(partial(predict_with, cascade) for cascade in cascades)]

        @cache
        def seconds() -> FloatArray:
            return _time_rivals(rivals, self._batch(rows)) / rows

        reference_s = _cached(("predict", self._keys[reference]), lambda: float(np.median(seconds()[:, 0])))

        def time_cascade(column: int, cascade: Cascade) -> float:
            key = (cascade.tiers_fingerprint(), *(self._keys[name] for name in (*cascade.members, reference)))
            return _cached(key, lambda: float(np.median(seconds()[:, column] / seconds()[:, 0])) * reference_s)

        return reference_s, [time_cascade(column, cascade) for column, cascade in enumerate(cascades, start=1)]

    def _time_scores(self, name: str) -> float:
        predict = partial(scores_and_answers, self._estimators[name])
        key = ("scores", self._keys[name])
        return _cached(key, lambda: self._time_per_row(predict, self._largest_batch_size(predict)))

    def _rows_to_compare(self, reference: str) -> int:
        affordable_rows = int(MAX_CALL_S / self._time_scores(reference))
        return max(MIN_CASCADE_ROWS, min(affordable_rows, self._sizes[-1]))

    def _time_per_row(self, predict: Predict, rows: int) -> float:
        # The estimator has predicted before, and the median ignores one cold call.
        (timing,) = measure(predict, self._batch, [rows], clock=process_time, min_runs=10, max_s=0.2, warm_up_runs=0)
        return timing.latency_p50_s / rows

    def _largest_batch_size(self, predict: Predict) -> int:
        for size, next_size in pairwise(self._sizes):
            call_s = time_in_turns([partial(predict, self._batch(size))], 1, process_time).item()
            if call_s * next_size / size > MAX_CALL_S:
                return size
        return self._sizes[-1]

    def _batch(self, size: int) -> Any:
        return _safe_indexing(self._x, np.resize(self._row_order, size))


def _cache_key(estimator: Any, batch: Any) -> str:
    outputs = scores_and_answers(estimator, batch)
    return f"{type(estimator)} {estimator.get_params()} {joblib.hash((batch, outputs))}"


def _cached(key: tuple[str, ...], measure_seconds: Callable[[], float]) -> float:
    if key not in _cached_seconds:
        with threadpool_limits(1):
            seconds = measure_seconds()
        if len(_cached_seconds) >= MAX_CACHED_TIMINGS:
            _cached_seconds.clear()
        _cached_seconds[key] = seconds
    return _cached_seconds[key]


def _time_rivals(rivals: Sequence[Predict], batch: Any) -> FloatArray:
    """Return the times of some functions, with a row for each round, until one is the fastest in most rounds."""

    def has_winner(seconds: FloatArray) -> bool:
        return bool(np.bincount(seconds.argmin(axis=1)).max() > COMPARISON_ROUNDS // 2)

    calls = [partial(predict, batch) for predict in rivals]
    return time_in_turns(calls, COMPARISON_ROUNDS, process_time, until=has_winner)

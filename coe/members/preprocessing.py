"""Preprocessing as a chain of keyed steps, so that several models can share the steps that they have in common.

Models share a step if their chains have the same keys up to and including it. Three image models, for example, decode
a file once, and resize it once per distinct geometry::

    decode ─┬─ resize 256, crop 224 ─┬─ mobilenet
            │                        └─ resnet
            └─ stretch to 224 ────────── vit
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Any


@dataclass(frozen=True)
class Step:
    """One step of a model's preprocessing, which runs on a CPU.

    Attributes:
        key: Identifies the computation with all its parameters, in every process. Steps with equal keys must return
            equal results for equal inputs.
        apply: Transforms one item. The first step receives a row of the batch, and each later step the result of the
            previous one. It must be thread-safe, and must not modify its input.
        is_large: For a first step, returns whether a row needs too much memory to be processed beside others like it.
        apply_batch: Transforms all items of a batch at once, for a step whose work per item is too small to be spread
            over threads.
    """

    key: str
    apply: Callable[[Any], Any]
    is_large: Callable[[Any], bool] | None = None
    apply_batch: Callable[[Any], Sequence[Any]] | None = None

    @classmethod
    def of_batches(cls, key: str, apply_batch: Callable[[Any], Sequence[Any]]) -> Step:
        """Return a step from a function of a sequence of items."""
        return cls(key, lambda item: apply_batch([item])[0], apply_batch=apply_batch)


class PreprocessingPool:
    """Threads that preprocess rows in parallel, except that all large rows go through one extra thread.

    A lock would not bound the memory of large rows, because `malloc` keeps freed blocks for the thread that used them.

    Args:
        chains: Each model's steps.
        threads: The number of rows that are processed at once.
    """

    def __init__(self, chains: Iterable[Sequence[Step]], threads: int) -> None:
        self._size_checks = {steps[0].key: steps[0].is_large for steps in chains if steps and steps[0].is_large}
        self._threads = ThreadPoolExecutor(threads, thread_name_prefix="preprocess")
        self._large_row_thread = ThreadPoolExecutor(1, thread_name_prefix="preprocess-large")

    def map(self, preprocess: Callable[[Any], Any], rows: Iterable[Any]) -> Iterator[Any]:
        """Start to preprocess all rows, and return an iterator over their results."""

        def run(row: Any) -> Any:
            if any(is_large(row) for is_large in self._size_checks.values()):
                return self._large_row_thread.submit(preprocess, row).result()
            return preprocess(row)

        return self._threads.map(run, rows)


def apply_steps(steps: Sequence[Step], row: Any) -> Any:
    """Return one row of a batch after all steps."""
    for step in steps:
        row = step.apply(row)
    return row


def with_path_keys(steps: Sequence[Step]) -> tuple[Step, ...]:
    """Return the steps with short keys that also identify all steps before them."""
    path = hashlib.sha256()

    keyed = []
    for step in steps:
        path.update(step.key.encode() + b"\0")
        keyed.append(replace(step, key=path.hexdigest()[:16]))
    return tuple(keyed)


def apply_chains(chains: Sequence[Sequence[Step]], row: Any) -> list[Any]:
    """Preprocess one row for several models, running each distinct step once.

    Args:
        chains: Each model's steps, from `with_path_keys`.
        row: A row of a batch.

    Returns:
        For each model, the result of its last step, or the exception that one of its steps raised.
    """
    results: dict[str, Any] = {}

    outputs = []
    for steps in chains:
        value = row
        for step in steps:
            if step.key not in results:
                results[step.key] = _result_or_error(step, value)
            value = results[step.key]
        outputs.append(value)
    return outputs


def takes_batches(chains: Iterable[Sequence[Step]]) -> bool:
    """Return whether all steps can transform whole batches."""
    return all(step.apply_batch is not None for steps in chains for step in steps)


def apply_chains_to_batch(chains: Sequence[Sequence[Step]], batch: Any) -> list[Sequence[Any]]:
    """Return `apply_chains` for each row of a batch, with one call of each distinct step. See `takes_batches`."""
    batch_chains = [[Step(step.key, step.apply_batch) for step in steps if step.apply_batch] for steps in chains]
    by_model = apply_chains(batch_chains, batch)

    # An item that a step refuses must not fail the others.
    if any(isinstance(result, Exception) for result in by_model):
        return [apply_chains(chains, row) for row in batch]
    return list(zip(*by_model, strict=True))


def _result_or_error(step: Step, value: Any) -> Any:
    if isinstance(value, Exception):
        return value

    try:
        return step.apply(value)
    except Exception as error:
        # The frames of both errors would keep a decoded image in memory.
        error.__context__ = None
        return error.with_traceback(None)

"""Preprocessing as a chain of keyed steps, so that several models can share the steps that they have in common.

Models share a step if their chains have the same keys up to and including it. Three image models, for example, decode
a file once, and resize it once per distinct geometry::

    decode ─┬─ resize 256, crop 224 ─┬─ mobilenet
            │                        └─ resnet
            └─ stretch to 224 ────────── vit
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Step:
    """One step of a model's preprocessing, which runs on a CPU.

    Attributes:
        key: Identifies the computation with all its parameters, in every process. Steps with equal keys must return
            equal results for equal inputs.
        apply: Transforms one item. The first step receives a row of the batch, and each later step the result of the
            previous one. It must be thread-safe, and must not modify its input.
    """

    key: str
    apply: Callable[[Any], Any]


def apply_steps(steps: Sequence[Step], row: Any) -> Any:
    """Return one row of a batch after all steps."""
    for step in steps:
        row = step.apply(row)
    return row

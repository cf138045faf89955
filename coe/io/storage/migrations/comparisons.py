"""The cached comparisons of models with their pipelines."""

from __future__ import annotations


def tolerated_mismatch(record: str) -> str:
    """Return the file in which releases up to 0.11.0 stored a failed comparison, given that of a passed one.

    They only warned, and kept the model's outputs.
    """
    return record.replace("compared/", "mismatched/", 1)

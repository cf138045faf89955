"""DataFrames for notebooks. pandas is optional."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from coe.errors import Unavailable


def to_frame(rows: Iterable[Mapping[str, Any]]) -> Any:
    """Return a pandas DataFrame with these rows, or raise `Unavailable` if pandas is not installed."""
    try:
        import pandas
    except ImportError as error:
        raise Unavailable(f"to_frame needs pandas ({error}): pip install pandas") from error
    return pandas.DataFrame(list(rows))

"""Column lookup for the readers of recorded data sets."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from coe.errors import InvalidInput, Problem


def column_of(path: Path, header: Sequence[str], *names: str) -> int:
    """Return the position of the first of `names` in the header, or raise `InvalidInput` if it has none of them."""
    for name in names:
        if name in header:
            return header.index(name)

    raise InvalidInput(Problem(str(path), f"needs a column {' or '.join(names)}", ", ".join(header)))

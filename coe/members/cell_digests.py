"""The short digests that students store instead of the categories and words of their training rows.

A digest has 20 bits. That tells a student's few categories apart, but countless texts share each one, so it cannot be
turned back into an address or an account number. It can only confirm a guess, as a query to the student would.
"""

from __future__ import annotations

import hashlib
from collections.abc import Container, Iterable
from typing import Any

PREFIX = "coe-digest:"
HEX_DIGITS = 5


def cell_digest(text: str) -> str:
    """Return the digest of a text. Stored students depend on this function."""
    return PREFIX + hashlib.blake2s(text.encode(errors="replace")).hexdigest()[:HEX_DIGITS]


def is_digest(value: object) -> bool:
    """Return whether a stored category or word is a digest."""
    return isinstance(value, str) and value.startswith(PREFIX)


def hide_categories(categories: Iterable[Any], used: Container[int]) -> list[Any]:
    """Replace the texts among a feature's categories, which keep their positions and stay distinct.

    Args:
        categories: The categories, in the order of their codes.
        used: The codes that the model treats differently from an unknown category. The others need no digest.
    """
    hidden: dict[Any, None] = {}
    for code, category in enumerate(categories):
        if not isinstance(category, str):
            hidden[category] = None
        elif code in used and (digest := cell_digest(category)) not in hidden:
            hidden[digest] = None
        else:
            hidden[f"{PREFIX}unused-{code}"] = None
    return list(hidden)

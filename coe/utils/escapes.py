"""Keeps names from data and from clients as text, in a terminal and in a spreadsheet."""

from __future__ import annotations

import re

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r", "'")
"""A spreadsheet may run a cell that starts with one of these, unless an apostrophe comes first."""

_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_ESCAPED = re.compile(r"\\x(0[0-8b-f]|[189][0-9a-f]|7f)")


def escape_controls(text: str) -> str:
    r"""Return a text with its control characters spelled out, as in ``\x1b``. Tabs and newlines stay."""
    return _CONTROL.sub(lambda match: f"\\x{ord(match[0]):02x}", text)


def escape_cell(text: str) -> str:
    """Return a text as a CSV cell that is neither a formula nor a command to a terminal."""
    return escape_controls(f"'{text}" if text.startswith(FORMULA_STARTS) else text)


def unescape_cell(cell: str) -> str:
    """Return the text of which `escape_cell` makes this cell, or the cell itself if there is none."""
    text = _ESCAPED.sub(lambda match: chr(int(match[1], 16)), cell.removeprefix("'"))
    return text if escape_cell(text) == cell else cell

"""The categories that a model has learnt, and the one that a cell stands for.

A file does not say how it was read for training: 01234 may have been a text or a number, 2024-03-01 a text or a date, NA a gap or
Namibia. A model's own categories do. Most models would take another spelling for an unknown category, and say nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from datetime import date, datetime
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import spelled
from coe.io.data.records import TRUTHS, is_gap, number
from coe.members.cell_digests import cell_digest, is_digest
from coe.types.pool import Column


class Categories:
    """The categories of one feature, in the model's order; a gap may be among them."""

    def __init__(self, known: Sequence[Any], column: Column | None, where: str) -> None:
        """column: None where items are rows of float32. Raises `InvalidInput` where its gaps hide some of the categories."""
        self.known = known
        named = {category: place for place, category in enumerate(known) if not is_gap(category)}
        self.are_texts = all(isinstance(category, str) for category in named)
        self._are_digests = any(map(is_digest, named))
        self._is_rounded = column is None
        meanings = {category: self._meaning(category) for category in named}
        often = Counter(meanings.values())
        self._by_meaning = {meant: named[category] for category, meant in meanings.items() if often[meant] == 1}
        self._exact: dict[Any, int] = {spelled(name): at for name, at in named.items() if isinstance(name, str)} | named
        if gaps := [place for place, category in enumerate(known) if is_gap(category)]:
            self._exact[None] = gaps[0]
        if column is not None and (hidden := [text for text in column.gaps if text in named]):
            if len(column.gaps) > 1:
                rule = (
                    f"treats '{hidden[0]}' as a category of '{column.name}', but in the data file it is one of "
                    "several missing-value markers"
                )
                remedy = "save the table as Parquet, exactly as the model receives it: to_parquet(...)"
                raise InvalidInput(Problem(where, rule, ", ".join(map(repr, column.gaps)), remedy))
            self._exact[None] = named[hidden[0]]

    def place(self, cell: Any) -> int | None:
        """The number of a cell's category; None where the model has none for it."""
        found = self._exact.get(cell)
        if found is not None or cell is None:
            return found
        if self._are_digests:
            found = self._exact.get(cell_digest(str(cell)))
            return self._exact.get(cell_digest(spelled(cell))) if found is None else found
        if isinstance(cell, str) and self.are_texts:  # among texts, 250.0 and 250 are two codes
            return self._exact.get(spelled(cell))
        return self._by_meaning.get(self._meaning(cell))

    def _meaning(self, value: Any) -> Any:
        """The number, truth value or moment that a value stands for, in whichever type; else its text."""
        if isinstance(value, np.datetime64):
            value = value.astype("datetime64[us]").item()
        text = value.isoformat() if isinstance(value, date) else spelled(value)
        if text in TRUTHS:
            return TRUTHS[text]
        if (found := number(text)) is not None:
            if self._is_rounded:
                with np.errstate(over="ignore"):
                    return float(np.float32(found))
            return int(text) if text.removeprefix("-").isdecimal() else found
        with suppress(ValueError):
            return datetime.fromisoformat(text)
        return text

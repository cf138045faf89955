"""Items and labels used before a certificate: those that a choice was made on, and every test of certification labels."""

from __future__ import annotations

import base64
import binascii
import zlib
from typing import Literal, Self

import numpy as np
from numpy.typing import NDArray
from pydantic import model_validator

from coe.types.base import BoolArray, FrozenModel, PositiveCount

Hashes = NDArray[np.uint64]
HashedBy = Literal["content", "row", "id", "group"]

SPARE_BITS = 32
"""A hash keeps this many bits beyond those that number the items: about one unseen item in four billion looks seen."""


class ItemHashes(FrozenModel):
    """A set of items, kept small: about six characters for each.

    An item that is in the set is always found.
    """

    by: HashedBy
    """The hashed part of an item: `content`, its input; `row`, its input and its position, for a sample of traffic, where copies
    count; `id`, its id alone, where inputs are unknown; `group`, its group, where rows come in groups."""
    items: PositiveCount
    packed: str
    """Base64 of the compressed steps between the sorted hashes."""

    @classmethod
    def of(cls, hashes: Hashes, by: HashedBy) -> ItemHashes:
        """The set of these items; hashes: (items,) evenly spread over 64 bits."""
        kept = np.unique(hashes >> _cut(len(hashes)))
        steps = np.diff(kept, prepend=np.uint64(0)).astype("<u8")
        by_significance = (
            steps.view(np.uint8).reshape(-1, 8).T
        )  # the high bytes are nearly all zero, and shrink to nothing
        packed = base64.b64encode(zlib.compress(by_significance.tobytes(), 9)).decode()
        return cls(by=by, items=len(hashes), packed=packed)

    def holds(self, hashes: Hashes) -> BoolArray:
        """(items,): True for those that are in the set."""
        result: BoolArray = np.isin(hashes >> _cut(self.items), self._kept())
        return result

    def count_in(self, other: ItemHashes) -> int:
        """Return the number of distinct items that another set has too."""
        cut = max(_cut(self.items), _cut(other.items))
        own, others = (each._kept() >> (cut - _cut(each.items)) for each in (self, other))
        return len(np.intersect1d(own, others))

    def _kept(self) -> Hashes:
        by_significance = np.frombuffer(zlib.decompress(base64.b64decode(self.packed, validate=True)), np.uint8)
        steps = np.ascontiguousarray(by_significance.reshape(8, -1).T).view("<u8").ravel()
        return np.cumsum(steps, dtype=np.uint64)

    @model_validator(mode="after")
    def _can_be_read(self) -> Self:
        try:
            kept = len(self._kept())
        except binascii.Error, zlib.error, ValueError:
            kept = 0
        if not 0 < kept <= self.items:
            raise ValueError("packed: is damaged; regenerate this file")
        return self


def _cut(items: int) -> np.uint64:
    """Bits of a 64-bit hash that are dropped."""
    return np.uint64(max(0, 64 - SPARE_BITS - items.bit_length()))


FIRST_LOOK = 0.7
LATER_LOOKS = 0.2
"""Parts of delta for the first test and for all later ones. A tenth is left over: the number of labels added after a refusal may
depend on the losses seen, which makes a later test wrong a little more often than its own part."""


class Looks(FrozenModel):
    """Every question that certification labels have answered, in order, so that repeated tests share one delta.

    Keep it with the project and give it to the next `certify`. Asking the same question about the same data again costs nothing.
    """

    kind: Literal["looks"] = "looks"
    version: Literal[1] = 1
    questions: tuple[str, ...] = ()
    """Fingerprints of cascades, data and claim."""

    def asking(self, question: str) -> Looks:
        """These looks, with `question` added if it is new."""
        return self if question in self.questions else Looks(questions=(*self.questions, question))

    def beside(self, others: Looks) -> Looks:
        """These looks, followed by those of `others` that are not among them."""
        return Looks(questions=tuple(dict.fromkeys((*self.questions, *others.questions))))

    def part(self, question: str) -> float:
        """The part of delta that this question may use; all parts together stay below 1."""
        number = 1 + (self.questions.index(question) if question in self.questions else len(self.questions))
        return part_of_delta(number)

    def part_after(self, question: str) -> float:
        """Return the part of delta that follows a question's own, or the next free one if it has not been asked."""
        asked = self.questions.index(question) + 1 if question in self.questions else len(self.questions)
        return part_of_delta(asked + 1)


class RowIdentity(FrozenModel):
    """Hashes of the data that a certification sample was drawn from. They do not depend on the names of columns.

    Attributes:
        digest: A hash of all rows with their copies, in any order of rows and columns.
        all_rows: The rows of all splits.
        tested_rows: The certification rows among them.
    """

    digest: str
    all_rows: ItemHashes
    tested_rows: ItemHashes


class UsedSample(FrozenModel):
    """A certification sample, with the entries of `Looks.questions` that were tested on it."""

    rows: ItemHashes
    groups: ItemHashes | None = None
    input_format: str
    attempts: tuple[str, ...]
    identity: RowIdentity | None = None

    def has_same_data(self, other: UsedSample) -> bool:
        """Return whether two samples were drawn from exactly the same rows."""
        if self.identity is None or other.identity is None:
            return self.rows == other.rows
        return self.identity.digest == other.identity.digest

    def is_mostly_from(self, other: UsedSample) -> bool:
        """Return whether another sample's data has more than half of these rows. A repeated row counts once there."""
        pairs = [(self.rows, other.rows)]
        if self.identity is not None and other.identity is not None:
            pairs.append((self.identity.tested_rows, other.identity.all_rows))
        return any(2 * rows.count_in(known) > rows.items for rows, known in pairs)


class UsedSamples(FrozenModel):
    """A project's certification samples, with the most recently tested one last."""

    kind: Literal["used_samples"] = "used_samples"
    version: Literal[1] = 1
    samples: tuple[UsedSample, ...]


def part_of_delta(number: int) -> float:
    """The part of delta for look number 1, 2, ...: 70%, then 10%, 3.3%, 1.7%, ..."""
    return FIRST_LOOK if number == 1 else LATER_LOOKS / (number * (number - 1))

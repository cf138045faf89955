"""The leakage check: a cascade must not be tested on items that were used to select it.

A cascade looks better on those items than it is. So every selection stores the hashes of its items, and a later test
compares them with its own sample.
"""

from __future__ import annotations

import hashlib

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.types import ItemHashes
from coe.types.seen import HashedBy, Hashes
from coe.types.tables import PredictionTable


def item_hashes(table: PredictionTable) -> ItemHashes:
    """Return the hashes of a table's items, compact enough to be stored with a cascade that was selected on them."""
    return ItemHashes.of(_hash_items(table), _identity_kind(table))


def check_no_leakage(
    selection_items: ItemHashes,
    sample: PredictionTable,
    remedy: str = "certify on other labeled items, or search again on the calibration split of these predictions",
) -> None:
    """Check that a test sample contains none of the items that were used for selection.

    Raises:
        InvalidInput: If it contains such an item, or the two sets identify their items differently.
    """
    identity_kind = _identity_kind(sample)
    if selection_items.by != identity_kind:
        rule = (
            f"these items are identified by {identity_kind}, but the items used in the search are identified by "
            f"{selection_items.by}"
        )
        raise InvalidInput(Problem("predictions", rule, remedy=remedy))

    is_leaked = selection_items.holds(_hash_items(sample))
    if is_leaked.any():
        rule = f"the {sample.splits[0]} split must not contain items that were used to select the cascades"
        value = f"{int(is_leaked.sum())} of {len(sample)} items, such as '{sample.items[is_leaked][0]}'"
        raise InvalidInput(Problem("predictions", rule, value, remedy))


def _identity_kind(table: PredictionTable) -> HashedBy:
    """Return what identifies an item of this table: its group, its content, its ID, or ID and content (``row``)."""
    if table.groups is not None:
        return "group"
    if table.sample == "traffic":  # repeated requests are separate items, so their position counts too
        return "row"
    return "id" if table.content is None else "content"


def _hash_items(table: PredictionTable) -> Hashes:
    """Return a uniformly distributed 64-bit hash of each item's identity, of shape (items,)."""
    identity_kind = _identity_kind(table)
    identities = {"id": table.items, "content": table.content, "row": table.items, "group": table.groups}[identity_kind]
    assert identities is not None
    if identity_kind == "row" and table.content is not None:
        identities = np.char.add(np.char.add(identities, "\0"), table.content)
    return hash_texts(identities)


def hash_texts(texts: NDArray[np.str_]) -> Hashes:
    """Return a uniformly distributed 64-bit hash of each text."""
    digests = [hashlib.blake2b(text.encode(), digest_size=8).digest() for text in texts.tolist()]
    return np.frombuffer(b"".join(digests), dtype="<u8").astype(np.uint64)

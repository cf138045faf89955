"""The leakage check: items that were used for selection are always recognized, and never used for certification."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.certify import certify
from coe.cascade.leakage import item_hashes
from coe.cascade.search import search
from coe.errors import InvalidInput
from coe.types import ItemHashes
from coe.types.tables import PredictionTable
from tests.support import factories

COST = {"small": 0.0001, "middle": 0.00016, "other": 0.00012, "large": 0.002}


@given(st.sets(st.integers(0, 2**64 - 1), min_size=1, max_size=50), st.sets(st.integers(0, 2**64 - 1), max_size=50))
def test_item_hashes_have_no_false_negatives(seen: set[int], others: set[int]) -> None:
    hashes = ItemHashes.of(np.array(sorted(seen), dtype=np.uint64), "content")
    again = ItemHashes.model_validate_json(hashes.model_dump_json())
    assert again.holds(np.array(sorted(seen), dtype=np.uint64)).all()
    found = again.holds(np.array(sorted(others), dtype=np.uint64))
    near = {s >> 31 for s in seen}
    assert all(known <= (other >> 31 in near) for known, other in zip(found, sorted(others), strict=True))


def test_item_hashes_are_compact_without_false_positives() -> None:
    drawn = np.random.default_rng(0).integers(0, 2**64 - 1, (2, 100_000), dtype=np.uint64)
    hashes = ItemHashes.of(drawn[0], "content")
    assert len(hashes.packed) < 6 * 100_000
    assert hashes.holds(drawn[0]).all()
    assert not hashes.holds(drawn[1]).any()


def test_damaged_hashes_are_rejected() -> None:
    good = ItemHashes.of(np.random.default_rng(0).integers(0, 2**64 - 1, 100, dtype=np.uint64), "id")
    with pytest.raises(ValueError, match="damaged"):
        ItemHashes.model_validate(good.model_dump() | {"packed": good.packed[:40]})


def swapped(table: PredictionTable) -> PredictionTable:
    """The table with the names of two splits exchanged."""
    names = {"calibration": "certification", "certification": "calibration"}
    return replace(table, splits=np.array([names.get(s, s) for s in table.splits.tolist()]))


def with_content(table: PredictionTable) -> PredictionTable:
    return replace(table, content=np.array([f"{i:016x}" for i in range(len(table))]))


@pytest.mark.slow
@pytest.mark.parametrize("known", [True, False], ids=["by content", "by id"])
def test_a_front_is_not_certified_on_the_items_it_was_searched_on(known: bool) -> None:
    table = factories.table(n=2000)
    table = with_content(table) if known else table
    front = search(table, COST, "large", max_loss=0.05)
    certify(front, table)
    with pytest.raises(InvalidInput, match="500 of 500 items.*search again"):
        certify(front, swapped(table))


def test_a_cascade_does_not_compete_on_items_that_it_was_chosen_on() -> None:
    table = factories.table(n=2000)
    known = factories.cascade().model_copy(update={"chosen_on": (item_hashes(table.split("calibration")),)})
    with pytest.raises(
        InvalidInput, match="the calibration split must not contain items.*got 500 of 500.*retrain the gates"
    ):
        search(table, COST, "large", max_loss=0.05, extra=[known])


def test_single_leaked_item_is_rejected() -> None:
    table = with_content(factories.table(n=2000))
    front = search(table, COST, "large", max_loss=0.05)
    assert table.content is not None
    labelled = table.split("certification")
    content = np.where(
        labelled.items == "item-01400", table.content[600], labelled.content
    )  # searched under another id
    with pytest.raises(InvalidInput, match="1 of 500 items, such as 'item-01400'"):
        certify(front, replace(labelled, content=content))


@pytest.mark.slow
def test_copies_of_a_request_are_new_items_in_a_sample_of_traffic() -> None:
    table = replace(with_content(factories.table(n=2000)), sample="traffic")
    assert table.content is not None
    table = replace(table, content=np.array([c[:-1] + "0" for c in table.content.tolist()]))
    front = search(table, COST, "large", max_loss=0.05)
    certify(front, table)
    with pytest.raises(InvalidInput, match="500 of 500 items"):
        certify(front, swapped(table))

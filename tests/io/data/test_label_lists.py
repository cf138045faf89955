"""Cells with any number of labels."""

from __future__ import annotations

import json
import random

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.data.label_lists import labels_in


@pytest.mark.parametrize(
    "write", [json.dumps, repr, lambda names: str(np.array(names)), lambda names: str(tuple(names))]
)
@pytest.mark.parametrize("names", [[], ["toxic"], ["hate, speech", "it's", "top 10 20", "été"], [3, 12]])
def test_printed_lists_are_read_back(write, names):
    assert labels_in(write(names), "row") == set(map(str, names))


def test_any_cell_is_read_or_rejected():
    rng = random.Random(0)
    pieces = [*"[](){}'\",;|: \\\n\0-", "a", "1", "1e999", "None", "True", "b'x'", "[" * 300, "-" * 5000, "..."]

    rejected = 0
    for _ in range(5000):
        cell = rng.choice(["[%s]", "(%s)", "{%s}", "%s"]) % "".join(rng.choices(pieces, k=rng.randrange(8)))
        try:
            assert all(isinstance(name, str) and name for name in labels_in(cell, "row"))
        except InvalidInput:
            rejected += 1
    assert 0 < rejected < 5000

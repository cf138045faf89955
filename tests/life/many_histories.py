"""The histories of `make test-life`. They run in parts, so that an interrupted `make test-release` can resume."""

import math
import os

import pytest

from tests.life.machine import explore

pytestmark = pytest.mark.slow

HISTORIES = int(os.environ.get("HISTORIES", "1000"))
PART_HISTORIES = min(10, HISTORIES)


@pytest.mark.parametrize("part", range(math.ceil(HISTORIES / PART_HISTORIES)))
def test_histories(world, part):
    explore(world, histories=PART_HISTORIES, steps=12, first_seed=100 + part)
    print(dict(sorted(world.outcomes.items())))

"""The histories of `make test-life`. They run in parts, so that an interrupted `make test-release` can resume."""

import math
import os

import pytest

from tests.life.machine import Life, explore
from tests.life.team import Team

pytestmark = pytest.mark.slow

HISTORIES = int(os.environ.get("HISTORIES", "1000"))
PART_HISTORIES = min(10, HISTORIES)


@pytest.mark.parametrize("part", range(math.ceil(HISTORIES / PART_HISTORIES)))
@pytest.mark.parametrize("machine", [Life, Team])
def test_histories(world, machine, part):
    explore(world, histories=PART_HISTORIES, steps=12, first_seed=100 + part, machine=machine)
    print(dict(sorted(world.outcomes.items())))

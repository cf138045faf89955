"""Keeps the results of the planner's simulations in `.coe`, so that the next command need not repeat them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

from coe.placement.simulator.memo import SIMULATIONS
from coe.project.cache import ProjectCache

SIMULATIONS_FILE = "simulations.json"


@contextmanager
def reusing_simulations(cache: ProjectCache) -> Iterator[None]:
    """Give the enclosed searches the stored results, and store their new ones."""
    cache = cache.lasting
    if cache.is_fresh(SIMULATIONS_FILE, {}):
        SIMULATIONS.add({key: tuple(figures) for key, figures in cache.read_json(SIMULATIONS_FILE).items()})

    known = SIMULATIONS.results().keys()
    yield

    results = SIMULATIONS.results()
    if not results.keys() <= known:
        cache.store_text(SIMULATIONS_FILE, {}, json.dumps(results))

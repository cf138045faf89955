"""The plan of a job's passes is the cheapest one that meets the deadline."""

from __future__ import annotations

import itertools

import numpy as np
import pytest

from coe.scoring.pass_planning import (
    RESERVE,
    cheapest_in_one_region,
    cheapest_passes,
    node_options,
    required_deadline_s,
)
from tests.support.factories import offer


def test_passes_match_a_manual_calculation() -> None:
    """A million rows at 100 a second are 10,000 s on one node. Within an hour and its reserve that takes four nodes."""
    options = [node_options("large", 10**6, offer(usd_per_hour=0.36), range(1, 9), 0.01, 100.0, 0.0)]
    (slow,), (fast,) = cheapest_passes(options), cheapest_passes(options, 3600)
    assert (slow.nodes, slow.usd) == (1, pytest.approx(1.01))
    assert (fast.nodes, fast.seconds, fast.usd) == (4, 2600, pytest.approx(1.04))
    assert cheapest_passes(options, RESERVE * 1349) is None


def test_pass_is_no_faster_than_reading_the_table() -> None:
    assert [option.seconds for option in node_options("small", 1000, offer(), [1, 100], 0.1, 0.0, 20.0)] == [100, 20]


def test_all_passes_run_in_one_region() -> None:
    east, west = (offer(name, provider="AWS", region=name, usd_per_hour=1.0) for name in ("east", "west"))
    seconds = {"small": {east: 1, west: 2}, "large": {east: 9, west: 3}}
    options = [
        [p for o, s in by_offer.items() for p in node_options(m, 1, o, [1], s, 0, 0)] for m, by_offer in seconds.items()
    ]
    assert [option.node_type for option in cheapest_passes(options)] == ["east", "west"]
    assert [option.node_type for option in cheapest_in_one_region(options, [east, west], 3600)] == ["west", "west"]


@pytest.mark.parametrize("seed", range(20))
def test_cheapest_passes_match_brute_force(seed: int) -> None:
    rng = np.random.default_rng(seed)
    offers = [offer(f"node-{number}", usd_per_hour=rng.uniform(0.1, 3)) for number in range(2)]
    options = [
        [
            p
            for option in offers
            for p in node_options(name, 10**5, option, range(1, 5), rng.uniform(0.005, 0.05), 200.0, 0.0)
        ]
        for name in "abc"
    ]
    deadline_s = rng.uniform(2000, 8000)
    in_time = [
        sum(p.usd for p in plan) for plan in itertools.product(*options) if required_deadline_s(plan) <= deadline_s
    ]
    plan = cheapest_passes(options, deadline_s)
    assert (plan and sum(option.usd for option in plan)) == (pytest.approx(min(in_time)) if in_time else None)

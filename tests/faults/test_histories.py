"""A few seeded histories of the real routers keep the guide's promises. See `tests.faults.histories`."""

import pytest

from tests.faults.histories.draws import draw_setting
from tests.faults.histories.promises import broken_promises
from tests.faults.histories.world import run_history

FAST_SEEDS = 8
STUCK_SEEDS = [pytest.param(seed, marks=pytest.mark.slow) for seed in (27, 50, 54)]
"""Histories in which calls that wait behind a hung one hold all slots of their router."""


def seeds(count):
    """Return the first seeds. One with a peak takes over a second."""
    for seed in range(count):
        is_slow = seed >= FAST_SEEDS or draw_setting(seed).has_peak
        yield pytest.param(seed, marks=[pytest.mark.slow] * is_slow)


@pytest.mark.parametrize("seed", [*seeds(20), *STUCK_SEEDS])
def test_a_history_keeps_every_promise(seed):
    assert broken_promises(run_history(draw_setting(seed))) == []

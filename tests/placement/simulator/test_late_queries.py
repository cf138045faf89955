"""The late shares of a fleet are close to those of simulating every utilization, with fewer runs."""

import pytest

from coe.placement.headroom import late_shares

CURVES = {
    "never late": ([0.0] * 10, 1),
    "late near the capacity": ([0.0] * 7 + [0.002, 0.03, 0.25], 4),
    "a slow last tier": ([0.0215, 0.022, 0.0216, 0.022, 0.0223, 0.0217, 0.022, 0.0216, 0.0219, 0.022], 3),
    "a step below a level part": ([0.0, 0.0, 0.001, 0.3, 0.9, 1.0, 1.0, 1.0, 1.0, 1.0], 7),
}


@pytest.mark.parametrize(("shares", "max_runs"), CURVES.values(), ids=list(CURVES))
def test_skipped_utilizations_get_about_their_own_share(shares, max_runs):
    runs = []

    def late_at(index):
        runs.append(index)
        return shares[index]

    assert late_shares(late_at) == pytest.approx(shares, rel=0.1)
    assert len(set(runs)) == len(runs) <= max_runs

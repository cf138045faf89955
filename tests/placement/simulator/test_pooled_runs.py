"""Pooled runs, on exponential latencies whose p99 is known."""

import math
from unittest.mock import Mock

import numpy as np
import pytest

from coe.placement.simulator.pooling import MAX_RUNS, PILOT_SHARE, pilot_latency_s, pooled_latency_s
from tests.support import factories

P99_S = math.log(100)


def estimate(slo_s, seed=0):
    """Return the pooled p99, and the number of runs that it took."""
    rng = np.random.default_rng(seed)
    run = Mock(side_effect=lambda _: rng.exponential(size=2000).repeat(10))  # as in a queue, neighbors are alike
    return pooled_latency_s(map(run, range(100)), factories.workload(latency_s=slo_s)), run.call_count


@pytest.mark.parametrize("factor", [0.5, 2.0])
def test_a_clear_result_takes_one_run(factor):
    assert estimate(factor * P99_S)[1] == 1


def test_a_close_result_takes_more_runs_up_to_a_limit():
    latency_s, runs = estimate(P99_S)

    assert runs == MAX_RUNS
    assert latency_s == pytest.approx(P99_S, rel=0.03)


@pytest.mark.parametrize("factor", [0.94, 1.06])
def test_chance_does_not_decide_a_few_percent_from_the_slo(factor):
    slo_s = factor * P99_S

    assert {estimate(slo_s, seed)[0] <= slo_s for seed in range(20)} == {factor > 1}


@pytest.mark.parametrize(("every", "expected_s"), [(50, math.inf), (500, 0.1)])
def test_queries_without_an_answer_are_late(every, expected_s):
    latencies_s = np.full(5000, 0.1)
    latencies_s[::every] = math.inf

    assert pooled_latency_s([latencies_s], factories.workload()) == expected_s


@pytest.mark.parametrize(("factor", "accepts"), [(0.5, False), (1.1, False), (3.0, True)])
def test_a_pilot_run_accepts_only_far_from_the_slo(factor, accepts):
    latencies_s = np.random.default_rng(0).exponential(size=20_000)

    assert (pilot_latency_s(latencies_s, factories.workload(latency_s=factor * P99_S)) is not None) is accepts


@pytest.mark.parametrize("noise_s", [0.0, 0.02])
def test_a_pilot_run_does_not_accept_a_queue_that_would_outgrow_the_slo_in_a_full_run(noise_s):
    latencies_s = np.linspace(0, 1, 80_000) + noise_s * np.random.default_rng(0).exponential(size=80_000)
    pilot_s = latencies_s[: round(PILOT_SHARE * len(latencies_s))]
    workload = factories.workload(latency_s=0.98 * float(np.quantile(latencies_s, 0.99)))

    assert pilot_s.max() < workload.latency_s / 2
    assert pilot_latency_s(pilot_s[len(pilot_s) // 10 :], workload) is None

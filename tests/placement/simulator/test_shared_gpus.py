"""Busy processes divide a GPU equally, in both simulators."""

import numpy as np
import pytest

from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.router_run import run_routers
from coe.placement.solver.pins import Pin
from coe.types import BatchTiming, Cascade, Profiles, Tier
from coe.types.records import Answer
from tests.support import factories
from tests.support.plan_case import planned

pytestmark = pytest.mark.slow

TABLE = factories.table(n=400)
SHARES = {"small": 0.125, "middle": 0.125, "large": 0.5}


def on_one_gpu(tiers, seconds):
    """Return a plan with one replica of each model, and profiles without jitter or overhead."""
    profiles = []
    for member, item_s in seconds.items():
        timings = (BatchTiming(batch_size=1, latency_p50_s=item_s, latency_p99_s=item_s),)
        profiles.append(factories.profile(member, "T4", 1.0, hop_p99_s=0.0).model_copy(update={"timings": timings}))

    profiles = Profiles(profiles=tuple(profiles))
    pins = tuple(Pin(member, frozenset(["t4-node"]), 1, SHARES[member]) for member in seconds)
    workload = {"rate_per_s": 0.1, "latency_s": 100.0, "router_s_per_query": 0.0}
    return planned(Cascade(tiers=tiers), table=TABLE, profiles=profiles, pins=pins, **workload), profiles


def latencies_s(plan, profiles, arrival_s):
    """Return each query's latency in the compiled engine, and on the router's own code."""
    routed = run_routers(plan, profiles, TABLE, arrival_s)
    answers = sorted((r for r in routed.records if isinstance(r, Answer)), key=lambda answer: answer.arrival_s)
    compiled = run_compiled(plan, profiles, TABLE, arrival_s, item=routed.item)
    return compiled.outcome.done_s - arrival_s, np.array([answer.done_s for answer in answers]) - arrival_s


@pytest.mark.parametrize(
    ("seconds", "expected_s"),
    [
        pytest.param({"large": 0.3}, 0.3, id="a half alone runs at full speed"),
        pytest.param({"small": 0.3, "middle": 0.3, "large": 0.3}, 0.9, id="beside two busy eighths it gets a third"),
        pytest.param({"large": 0.3, "small": 0.1}, 0.4, id="it speeds up when its neighbor ends"),
    ],
)
def test_a_batch_takes_the_time_that_its_busy_neighbors_leave(seconds, expected_s):
    plan, profiles = on_one_gpu((Tier(members=tuple(seconds)),), seconds)

    for latency_s in latencies_s(plan, profiles, np.array([1.0, 9.0])):
        assert latency_s == pytest.approx(expected_s, abs=1e-4)


@pytest.mark.parametrize("dispatch", ["parallel", "staged"])
def test_both_simulators_agree_on_every_query_of_a_busy_gpu(dispatch):
    tiers = (Tier(members=("small", "middle"), quorum=2, dispatch=dispatch), Tier(members=("large",)))
    plan, profiles = on_one_gpu(tiers, {"small": 0.0113, "middle": 0.0171, "large": 0.0837})

    compiled_s, routed_s = latencies_s(plan, profiles, poisson(stream(0, "arrivals"), 10, 30))

    assert compiled_s.max() > 0.3, "queries must have met on the GPU"
    assert compiled_s == pytest.approx(routed_s, abs=1e-3)

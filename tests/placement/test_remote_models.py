"""Applications, APIs and links take the same path as `coe`'s own replicas."""

from dataclasses import replace

import pytest

from coe.placement.month_search import cheapest_plan
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.network import external_capacity_per_s
from coe.placement.simulator.router_run import run_routers
from coe.types import Link, Prices, Sites
from tests.support.planning.hard_projects import timed_project
from tests.support.planning.mixed_projects import MixedProject, with_either_owner


def project_of(latency_s=2.0, **fields):
    """Return a model of 80 ms at 29 queries per second, which needs four replicas."""
    project = timed_project({"large": {"L4": {1: 0.08}}}, ["aws/g6.xlarge", "aws/c7i.xlarge"], 29, latency_s)
    return MixedProject(**vars(project), **fields)


def behind_a_link():
    project = project_of()
    gpu, cpu = project.prices.offers
    link = Link(to_site="cloud", round_trip_s=0.02, bits_per_s=4e7)
    sites = Sites(ingress="edge", links=(link,), bytes_per_item=100_000)

    prices = Prices(offers=(gpu.model_copy(update={"site": "cloud"}), cpu))
    return replace(project, prices=prices, workload=project.workload.model_copy(update={"sites": sites}))


@pytest.mark.slow
@pytest.mark.parametrize(
    "project",
    [project_of(owner="application"), project_of(owner="API", max_concurrency=4), behind_a_link()],
    ids=["application", "API", "link"],
)
def test_both_engines_queue_alike(project):
    request = project.request
    plan = cheapest_plan(request)
    arrival_s = poisson(stream(0, "arrivals"), 35, 20)
    compiled, routed = (
        run(plan, request.profiles, request.sample, arrival_s).figures for run in (run_compiled, run_routers)
    )

    assert external_capacity_per_s(plan, request.profiles) == pytest.approx(50)
    assert compiled.latency_p99_s > 1.5 * compiled.latency_p50_s
    assert compiled.latency_mean_s == pytest.approx(routed.latency_mean_s, rel=0.05)
    assert compiled.latency_p99_s == pytest.approx(routed.latency_p99_s, rel=0.1)


def test_a_tight_slo_gives_an_application_as_many_spare_replicas_as_an_own_model():
    own, theirs = (cheapest_plan(project.request) for project in with_either_owner(project_of(latency_s=0.13)))

    assert theirs.placements[0].servers == own.placements[0].replicas > 4
    assert sum(line.usd for line in theirs.allocation_lines) == pytest.approx(theirs.cost.usd_per_hour_allocation)


def test_an_api_with_too_few_connections_has_no_plan():
    assert cheapest_plan(project_of(owner="API", max_concurrency=2).request) is None

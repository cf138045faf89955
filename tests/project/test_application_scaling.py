"""An application is priced as it scales in Ray Serve: in the check, the report, the statement and the dashboard."""

from __future__ import annotations

import json
import math

import numpy as np
import pytest

import coe
from coe.cost.applications import Application, planned_applications
from coe.cost.replay import SteppedLoad
from coe.cost.savings import saving_breakdown
from coe.deploy.services.statement import statement
from coe.ledger.report.live.view import live_view
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.members.deployment_entry import ReplicaSettings
from coe.opening import kind_of
from coe.project.stages import deployments as stage
from coe.router.scaling import ScalingDelay
from coe.types import Plan, Scaling
from coe.types.hardware import RunningServers, ServerScaling
from coe.types.loads import LoadCurve
from coe.types.records import Answer, NodeSpan
from tests.project.test_serve_deployments import TIMINGS, write_project
from tests.support.ledger_case import START_S, write

ROUTER_USD_PER_HOUR = 0.1785
REPLICA = RunningServers(usd_per_hour=0.8, rate_per_s=0.15)
DAY = LoadCurve.daily(1, 3)


def open_project(folder, monkeypatch, scaling, load=None):
    """Open a project whose peak needs 20 replicas of the application alone."""
    settings = None if scaling is None else ReplicaSettings(num_gpus=1, scaling=scaling)
    monkeypatch.setattr(stage, "_read_from_cluster", lambda _: settings)

    promise = {"accuracy": "within 3% of large", "p99": "60 s", "load": load or {"mean": "1/s", "peak": "3/s"}}
    timings = TIMINGS | {"large": {"replica": {1: "4 s"}}}
    return coe.open(write_project(folder, promise=promise, timings=timings, cascade=["small", "large"]))


def mean_replicas_in_serve(load, scaling):
    """Take Serve's decisions one by one."""
    delay = ScalingDelay(Scaling(upscale_delay_s=scaling.upscale_delay_s, downscale_delay_s=scaling.downscale_delay_s))
    replicas = [scaling.min_replicas]
    for now_s in range(0, int(load.duration_s), 10):
        needed = math.ceil(load.rate_per_s[int(now_s / load.bin_s)] / REPLICA.rate_per_s)
        replicas.append(delay.apply(now_s, replicas[-1], max(needed, scaling.min_replicas)))
    return np.mean(replicas)


def serve(project, queries_by_minute, start_s=START_S):
    """Write a ledger in which the application has two replicas, and return the dashboard's figures."""
    plan = project.plan()
    totals = RunningTotals(plan, start_s)

    records = []
    for minute, queries in enumerate(queries_by_minute):
        at_s = start_s + 60 * minute
        batch = [Answer("q", at_s + 1, at_s + 2, 0, 0, 1.0, False)] * queries
        batch.append(NodeSpan("c7i.xlarge", 1, ROUTER_USD_PER_HOUR, at_s, at_s + 60))
        batch.append(NodeSpan("serve:large", 2, 0.8, at_s, at_s + 60))
        for record in batch:
            totals.add(record, at_s + 59)
        records += batch

    write(project.cache.path("ledger"), records, cluster="one", plan=plan)
    return live_view(totals, start_s + 60 * len(queries_by_minute)).window("all")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scaling", "like", "replica_minutes", "note"),
    [
        pytest.param("fixed", ServerScaling(min_replicas=20), 20 * 40, "does not autoscale", marks=pytest.mark.long),
        (None, ServerScaling(), 10 * 20 + 1 * 20, "assumed to autoscale"),
        (ServerScaling(min_replicas=6, max_replicas=50, downscale_delay_s=120), None, 10 * 12 + 6 * 28, "replicas=6"),
    ],
    ids=["fixed", "unknown", "autoscaled"],
)
def test_every_view_scales_the_baseline_like_the_application(
    tmp_path, monkeypatch, scaling, like, replica_minutes, note
):
    project = open_project(tmp_path, monkeypatch, scaling)
    check = project.check()

    usd_per_hour = ROUTER_USD_PER_HOUR + 0.8 * mean_replicas_in_serve(DAY, like or scaling)
    assert coe.monthly(check.plan).single_usd == pytest.approx(730 * usd_per_hour, rel=0.01)
    assert min(line.usd for line in saving_breakdown(check.plan).lines) > 0

    stored = check.plan.model_dump_json(by_alias=True)
    assert json.loads(stored)["version"] == (1 if scaling is None else 2)
    assert Plan.model_validate_json(stored) == check.plan

    # The load needs ten replicas for ten minutes, and then one.
    dashboard = serve(project, [88] * 10 + [5] * 30)
    report = project.report()
    charges = statement(kind_of(project))

    saved_usd = pytest.approx(0.8 * (replica_minutes - 2 * 40) / 60)
    assert report.baseline.saved_usd == saved_usd
    assert dashboard.baseline.saved_usd == saved_usd
    assert sum(charge.saved_usd or 0.0 for charge in charges.charges) == saved_usd
    for notes in (str(check).split(), report.notes, dashboard.baseline_notes, charges.notes):
        assert note in " ".join(notes)


@pytest.mark.slow
def test_a_quiet_day_saves_less_even_if_the_load_was_planned_as_constant(tmp_path, monkeypatch):
    project = open_project(tmp_path, monkeypatch, ServerScaling(max_replicas=50), load="3/s")
    dashboard = serve(project, [134] * 5 + [26] * 5, start_s=START_S + 2 * 3600 - 300)

    savings = [charge.saved_usd for charge in statement(kind_of(project)).charges if charge.saved_usd]

    assert savings == pytest.approx([0.8 * (15 - 2) / 12, 0.8 * (3 - 2) / 12])
    assert dashboard.baseline.saved_usd == pytest.approx(sum(savings))


def test_a_voter_with_unknown_scaling_keeps_its_replicas():
    voter = Application("voter", REPLICA, planned=20, per_replica_per_s=0.15, is_relieved=False)

    assert set(voter.replay_replicas(SteppedLoad.of(DAY))) == {20}


def test_replicas_stay_within_their_bounds_and_ignore_a_short_burst():
    scaling = ServerScaling(min_replicas=0, max_replicas=30, upscale_delay_s=60, downscale_delay_s=30)
    application = Application("large", REPLICA.model_copy(update={"scaling": scaling}), 20, 0.15, is_relieved=True)
    load = SteppedLoad(np.array([0.0, 9, 0, 9, 9, 9, 0, 0]), step_s=30)

    assert application.replay_replicas(load).tolist() == [0, 0, 0, 0, 0, 30, 30, 0]


@pytest.mark.slow
def test_an_application_that_answers_alone_is_assumed_to_autoscale_although_it_is_audited(tmp_path, monkeypatch):
    plan = open_project(tmp_path, monkeypatch, None).plan()
    audited = {
        "cascade": coe.Cascade(tiers=(coe.Tier(members=("large",)),)).audited_by("small"),
        "workload": plan.workload.model_copy(update={"reference": "small"}),
    }

    (application,) = planned_applications(plan.model_copy(update=audited))

    assert application.scaling == ServerScaling()

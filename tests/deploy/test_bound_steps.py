"""The steps that a cascade inside the user's application takes before Ray Serve gets the new version."""

from __future__ import annotations

from dataclasses import replace

import pytest
from ray import serve

from coe.deploy import bound_updates, rolling_update
from coe.deploy.blueprint import Blueprint
from coe.errors import Unavailable
from coe.router.balancing import ROUTER
from coe.serving.app import CascadeArgs
from coe.serving.cluster.nodes import AnyNode, Node
from coe.serving.cluster.private_api import build_app
from tests.support.fleet_case import aws_plan
from tests.support.service.rollout_model import RayModel

PLAN = aws_plan()
NAMES = [placement.deployment for placement in PLAN.placements]


@serve.deployment
class Api:
    def __init__(self, cascade):
        self.cascade = cascade


def version(*changed):
    code = {name: f"file:///{name in changed}.zip" for name in (ROUTER, *NAMES)}
    cascade = Blueprint(CascadeArgs(plan=PLAN, code=code), AnyNode()).application(is_bound=True)
    return build_app(Api.bind(cascade), name="mine")


class Cluster:
    """Runs the first version with room for one more voter, and records the deployments that each step changes."""

    def __init__(self, monkeypatch):
        self.ray = RayModel([Node("only", "", {}, {"CPU": 1, "GPU": 3})]).start(version())
        self.running = version().deployments
        self.statuses = {deployment.name: "HEALTHY" for deployment in self.running}
        self.steps = []
        self.notes = []

        monkeypatch.setattr(bound_updates.applications, "submitted_deployments", lambda _: self.running)
        monkeypatch.setattr(bound_updates.service, "wait_until_ready", lambda *_, **__: self.ray.wait())
        monkeypatch.setattr(bound_updates, "deployment_statuses", lambda _: self.statuses)
        monkeypatch.setattr(bound_updates, "submit_beside", self.submit)
        monkeypatch.setattr(rolling_update, "LiveCluster", lambda *_: self.ray)
        monkeypatch.setattr(bound_updates, "replica_counts", lambda _: dict.fromkeys(self.statuses, 1))

    def submit(self, application, deployments, kept):
        assert (application, kept) == ("mine", ["Api"])
        assert {deployment.name for deployment in deployments} == {ROUTER, *NAMES}

        before = {deployment.name: deployment._version for deployment in self.running}
        self.steps.append({d.name for d in deployments if d._version != before[d.name]})
        self.running = deployments

        previous = self.ray.steps[-1]
        self.ray.submit(replace(previous, deployments=[*deployments, previous.deployments[-1]]))

    def run(self, application):
        bound_updates._prepare_run(application, self.notes.append)
        return [step for step in self.steps if step]


@pytest.fixture
def cluster(monkeypatch):
    return Cluster(monkeypatch)


def test_changed_models_restart_one_at_a_time_and_the_router_last(cluster):
    *models, last = cluster.run(version(ROUTER, NAMES[0], NAMES[-1]))

    assert sorted(models, key=sorted) == sorted([{NAMES[0]}, {NAMES[-1]}], key=sorted)
    assert last == {ROUTER}


def test_an_unchanged_cascade_and_an_application_without_one_take_no_step(cluster):
    cluster.run(version())
    cluster.run(replace(version(), deployments=[Api]))

    assert cluster.steps == []


def test_a_first_deployment_takes_no_step(cluster):
    cluster.running = []

    assert cluster.run(version(*NAMES)) == []


@pytest.mark.parametrize("broken", ["Api", NAMES[-1]])
def test_the_repair_of_a_broken_deployment_waits_for_no_step(cluster, broken):
    cluster.statuses[broken] = "DEPLOY_FAILED"

    assert cluster.run(version(*NAMES)) == [set(NAMES)]
    assert f"{broken} is DEPLOY_FAILED" in cluster.notes[0]


def test_a_failed_step_ends_the_update_with_the_error_of_serve_run(cluster, monkeypatch):
    def fail(*_, **__):
        raise Unavailable("the weights are broken")

    monkeypatch.setattr(bound_updates.service, "wait_until_ready", fail)

    with pytest.raises(RuntimeError, match="the weights are broken"):
        cluster.run(version(*NAMES))
    assert len(cluster.steps) == 1

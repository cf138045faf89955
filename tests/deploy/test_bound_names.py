"""The names of several cascades in one application, and what each of them sees of the others."""

import pytest
from ray import serve

import coe
from coe.deploy import bound_updates
from coe.deploy.blueprint import Blueprint
from coe.serving import cluster_reader
from coe.serving.app import CascadeArgs
from coe.serving.cluster import applications
from coe.serving.cluster.nodes import AnyNode
from coe.serving.cluster.private_api import build_app
from coe.serving.occupancy import reserved_cpus
from tests.support.fleet_case import aws_plan

PLAN = aws_plan()
NAMES = {"router", *(placement.deployment for placement in PLAN.placements)}


@serve.deployment
class Api:
    def __init__(self, *cascades):
        self.cascades = cascades


@pytest.fixture
def bind(monkeypatch):
    monkeypatch.setattr(bound_updates, "call_around_serve_run", lambda *_: None)

    def bind(name, prefix=""):
        blueprint = Blueprint(CascadeArgs(plan=PLAN.model_copy(update={"name": name})), AnyNode())
        return bound_updates.bound_application(blueprint, prefix, print, steps=None)

    return bind


def built(*cascades):
    return build_app(Api.bind(*cascades), name="mine")


def names_in(*cascades):
    return {deployment.name for deployment in built(*cascades).deployments} - {"Api"}


def test_a_prefix_keeps_two_projects_apart(bind):
    assert names_in(bind("shop"), bind("spam", "spam~")) == NAMES | {f"spam~{name}" for name in NAMES}


def test_projects_in_separate_applications_keep_the_planned_names(bind):
    cascades = [bind("shop"), bind("spam")]

    assert [names_in(cascade) for cascade in cascades] == [NAMES, NAMES]


def test_two_projects_without_a_prefix_are_rejected_before_anything_is_updated(bind):
    with pytest.raises(coe.InvalidInput, match=r"another deployment named router.*bind\(prefix_names=True\)"):
        bound_updates._prepare_run(built(bind("shop"), bind("spam")), print)


def entry(node, project=None):
    config = {"user_config": {"plan": {"name": project}, "is_bound": True}} if project else {}
    return {"deployment_config": config, "replicas": [{"replica_id": node, "node_id": node, "state": "RUNNING"}]}


DETAILS = {
    "deployments": {
        "large@box": entry("a"),
        "router": entry("a", "shop"),
        "spam~large@box": entry("b"),
        "spam~router": entry("b", "spam"),
    }
}


def test_each_project_finds_its_own_plan_and_replaces_only_its_own_replicas():
    served = applications._served(DETAILS)

    assert [served.for_project(name).plan["name"] for name in ("shop", "spam", "other")] == ["shop", "spam", "shop"]
    assert reserved_cpus({"mine": DETAILS}, "spam") == {"a": 2}
    assert reserved_cpus({"mine": DETAILS}, "shop") == {"b": 2}


@pytest.mark.parametrize(("prefix", "own", "foreign"), [("", "a", "b"), ("spam~", "b", "a")])
def test_a_cascade_is_not_billed_for_the_nodes_of_the_other(monkeypatch, prefix, own, foreign):
    monkeypatch.setattr(cluster_reader, "application_details", lambda: {"mine": DETAILS})
    monkeypatch.setattr(cluster_reader.ClusterReader, "_read_free_resources", lambda _: {})
    monkeypatch.setattr(cluster_reader, "read_autoscaler", lambda: None)
    snapshot = cluster_reader.ClusterReader("mine", prefix)._read_usage(())

    assert {name: state.nodes for name, state in snapshot.deployments.items()} == {"large@box": {own}, "router": {own}}
    assert (snapshot.foreign_nodes, snapshot.is_shared) == ({foreign}, True)

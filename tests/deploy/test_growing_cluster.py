"""Matching a plan to a cluster whose autoscaler has not started all of its nodes."""

from __future__ import annotations

import pytest
from ray.core.generated.autoscaler_pb2 import GetClusterStatusReply

from coe.serving.cluster import node_notes, pending_replicas, service
from coe.serving.cluster.autoscaler import AutoscalerState, parse_cluster_status
from coe.serving.cluster.labels import ACCELERATOR_LABEL, NODE_TYPE_LABEL, node_labels
from coe.serving.cluster.nodes import HEAD, Matching, Node
from coe.types import Scaling
from tests.support.fleet_case import aws_plan

PLAN = aws_plan()
ROUTER, SMALL, LARGE = (nodes.node_type for nodes in PLAN.nodes)


def head(labels):
    return Node("head", "10.0.0.1", labels, {"CPU": 4, HEAD: 1})


LABELED_HEAD = head(node_labels(PLAN.offer(ROUTER)))


@pytest.mark.parametrize(
    ("node", "label"), [(LABELED_HEAD, f"{NODE_TYPE_LABEL}={LARGE}"), (head({}), f"{ACCELERATOR_LABEL}=A10G")]
)
def test_types_without_a_node_are_not_missing_and_their_labels_are_named(node, label):
    matching = Matching(PLAN, [node], scaling=Scaling(), has_autoscaler=True)

    assert not matching.missing()
    assert f"1 to 2 x {LARGE} (0 running; label {label})" in " ".join(node_notes.assumptions(matching))


def test_without_an_autoscaler_the_peak_fleet_is_needed_and_the_error_says_why():
    matching = Matching(PLAN, [LABELED_HEAD], scaling=Scaling())

    assert matching.missing() == {SMALL: 1, LARGE: 2}
    assert "cannot grow" in node_notes.shortage(matching)
    assert "saves no rent" in " ".join(node_notes.assumptions(matching))


def test_a_fixed_fleet_needs_its_nodes_on_an_autoscaling_cluster_too():
    assert Matching(PLAN, [LABELED_HEAD], has_autoscaler=True).missing() == {SMALL: 1, LARGE: 2}


def test_a_type_whose_nodes_are_selected_by_id_cannot_grow():
    unlabeled = Node("gpu", "10.0.0.2", {}, {"CPU": 4, "GPU": 1, "accelerator_type:A10G": 1})
    matching = Matching(PLAN, [LABELED_HEAD, unlabeled], scaling=Scaling(), has_autoscaler=True)

    assert matching.missing() == {LARGE: 1}


@pytest.mark.parametrize(("group", "version", "can_grow"), [("head", 3, True), ("", 3, False), ("head", 0, False)])
def test_only_a_running_autoscaler_with_node_groups_can_grow_a_cluster(group, version, can_grow):
    status = GetClusterStatusReply()
    status.cluster_resource_state.node_states.add(ray_node_type_name=group)
    status.autoscaling_state.last_seen_cluster_resource_state_version = version

    assert (parse_cluster_status(status) is not None) == can_grow


def test_the_types_of_an_autoscaling_cluster_include_named_and_released_ones_without_a_quota(monkeypatch):
    def entry(node_type, is_alive):
        labels = {NODE_TYPE_LABEL: node_type}
        return {"NodeID": node_type, "NodeManagerAddress": "", "Labels": labels, "Resources": {}, "Alive": is_alive}

    monkeypatch.setattr(service.ray, "is_initialized", lambda: True)
    monkeypatch.setattr(service.ray, "nodes", lambda: [entry(ROUTER, True), entry(SMALL, False)])
    monkeypatch.setattr(service, "read_autoscaler", object)

    def quotas(autoscales):
        offers = service.offers_of_cluster("auto", [PLAN.offer(LARGE)], autoscales=autoscales).offers
        return {offer.node_type: offer.quota for offer in offers}

    assert quotas(True) == {ROUTER: None, SMALL: None, LARGE: None}
    assert quotas(False) == {ROUTER: 1}


@pytest.mark.parametrize(("nodes", "gives_up"), [((), True), (("gpu",), False)], ids=["no replica", "one replica"])
def test_coe_up_gives_up_on_a_model_for_which_no_group_has_a_node(nodes, gives_up, monkeypatch):
    replicas = [{"replica_id": "new", "state": "STARTING"}]
    replicas += [{"replica_id": "old", "state": "RUNNING", "node_id": node} for node in nodes]
    config = {"ray_actor_options": {"label_selector": {NODE_TYPE_LABEL: LARGE}}}
    application = {"deployments": {f"large@{LARGE}": {"deployment_config": config, "replicas": replicas}}}
    autoscaler = AutoscalerState(infeasible=({NODE_TYPE_LABEL: frozenset([LARGE])},))

    monkeypatch.setattr(pending_replicas, "CHECK_INTERVAL_S", 0.0)
    monkeypatch.setattr(pending_replicas.ray, "is_initialized", lambda: True)
    monkeypatch.setattr(pending_replicas, "application_details", lambda: {"shop": application})
    monkeypatch.setattr(pending_replicas, "read_autoscaler", lambda: autoscaler)
    notes = []
    pending = pending_replicas.PendingReplicas("shop", notes.append)

    assert not pending.check()
    assert bool(pending.check()) == gives_up
    (note,) = notes
    assert f"(label {NODE_TYPE_LABEL}={LARGE}): the cluster cannot grow" in note


def test_a_head_without_workers_is_planned_as_a_whole_machine_with_a_warning(monkeypatch, caplog):
    entry = {"NodeID": "head", "NodeManagerAddress": "", "Resources": {HEAD: 1}, "Alive": True}
    monkeypatch.setattr(service.ray, "is_initialized", lambda: True)
    monkeypatch.setattr(service.ray, "nodes", lambda: [entry | {"Labels": {NODE_TYPE_LABEL: "c7i.xlarge"}}])

    (offer,) = service.offers_of_cluster("auto").offers

    assert (offer.node_type, offer.declared_cpus, offer.quota) == ("c7i.xlarge", 4, 1)
    assert "no node declares CPUs or GPUs" in caplog.text

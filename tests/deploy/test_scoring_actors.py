"""The nodes that a scoring pass requests, and what it says while it waits for them."""

from __future__ import annotations

import pytest
import ray

from coe.errors import Unavailable
from coe.scoring import actors as scoring_actors
from coe.serving.cluster.labels import ACCELERATOR_LABEL, NODE_TYPE_LABEL
from coe.serving.cluster.nodes import NODE_ID_LABEL
from tests.support.fleet_case import snapshot

T4 = snapshot("g4dn.xlarge")


def node(name, labels, **resources):
    return {"NodeID": name, "NodeManagerAddress": "10.0.0.1", "Alive": True, "Labels": labels, "Resources": resources}


def actors_on(nodes, monkeypatch, messages):
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    return scoring_actors.ScoringActors(None, T4, [T4], None, messages.append)


def test_waiting_for_the_first_node_names_the_label_that_an_autoscaler_needs(monkeypatch):
    messages = []
    actors = actors_on([node("head", {}, CPU=2)], monkeypatch, messages)
    hint = f"its node group declares the label {NODE_TYPE_LABEL}=g4dn.xlarge"
    assert actors._selector() == {NODE_TYPE_LABEL: "g4dn.xlarge"}

    monkeypatch.setattr(scoring_actors, "NOTIFY_AFTER_S", -1)
    actors._check_wait_time()
    assert hint in messages[0]

    monkeypatch.setattr(scoring_actors, "NODE_TIMEOUT_S", -1)
    with pytest.raises(Unavailable, match=hint):
        actors._check_wait_time()


def test_a_node_that_joins_without_the_label_is_used(monkeypatch):
    nodes = [node("head", {}, CPU=2)]
    actors = actors_on(nodes, monkeypatch, [])

    nodes.append(node("gpu", {ACCELERATOR_LABEL: "T4"}, CPU=4, GPU=1))

    assert actors._selector() == {NODE_ID_LABEL: "in(gpu)"}
    assert "all present nodes of this type have the label" in actors._autoscaler_hint()

"""The wait for the additional nodes of an update, on a virtual clock."""

from types import SimpleNamespace

import pytest

from coe.cluster.autoscaler import AutoscalerState
from coe.deploy import surge

LARGE = "large@g6.xlarge"
RUNNING = {"state": "RUNNING", "node_id": "first"}
LOADING = {"state": "STARTING", "node_id": "second"}
PENDING = {"state": "STARTING"}


@pytest.mark.parametrize(
    ("replicas", "infeasible", "done_s", "refused", "waited_s"),
    [
        pytest.param([RUNNING, PENDING], 0, 600, set(), 600, id="a node starts slowly"),
        pytest.param([RUNNING, PENDING], 1, 600, {LARGE}, surge.CONFIRM_S, id="the group is full"),
        pytest.param([RUNNING, PENDING], 1, 6, set(), 6, id="a leaving node fills the group briefly"),
        pytest.param([RUNNING, PENDING, PENDING], 1, 600, set(), 600, id="one of two nodes starts"),
        pytest.param([RUNNING, LOADING, PENDING], 1, 600, set(), 600, id="another replica will free a node"),
        pytest.param([RUNNING, PENDING], 0, 9999, {LARGE}, surge.TIMEOUT_S, id="the type is sold out"),
    ],
)
def test_an_update_waits_as_long_as_a_node_may_come(monkeypatch, replicas, infeasible, done_s, refused, waited_s):
    sleeps_s = []

    def serve_details():
        current = replicas if sum(sleeps_s) < done_s else [RUNNING]
        deployment = {
            "deployment_config": {"ray_actor_options": {"label_selector": {"gpu": "L4"}}},
            "replicas": [replica | {"replica_id": number} for number, replica in enumerate(current)],
        }
        return {"applications": {"shop": {"status": "RUNNING", "deployments": {LARGE: deployment}}}}

    monkeypatch.setattr(surge, "time", SimpleNamespace(sleep=sleeps_s.append, monotonic=lambda: sum(sleeps_s)))
    monkeypatch.setattr(surge, "serve_details", serve_details)
    monkeypatch.setattr(surge, "read_autoscaler", lambda: AutoscalerState(({"gpu": frozenset(["L4"])},) * infeasible))

    assert surge.wait_for_nodes("shop", [LARGE], print) == refused
    assert sum(sleeps_s) == pytest.approx(waited_s, abs=surge.POLL_S)

"""Which failed launches end a trial, and what it does if no autoscaler reports."""

from unittest import mock

import pytest

import coe
from coe.serving.cluster import trial_node
from coe.serving.cluster.autoscaler import AutoscalerState, GroupState
from coe.serving.cluster.trial_node import failed_group

pytestmark = pytest.mark.slow

L4 = {"type": "g6.xlarge"}


def failing(name, labels=None, at_s=100.0, *, booting=0, starting=()):
    group = GroupState(name, labels or {}, booting, at_s)
    return AutoscalerState(starting=starting, failures=((name, ""),), groups=(group,))


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        pytest.param(AutoscalerState(), failing("gpus", starting=("gpus",)), "gpus", id="first failure and retry"),
        pytest.param(failing("g6-xlarge", at_s=90), failing("g6-xlarge"), "g6-xlarge", id="again, by name"),
        pytest.param(failing("gpus", L4, 90), failing("gpus", L4), "gpus", id="again, by label"),
        pytest.param(failing("gpus", L4), failing("gpus", L4), None, id="failure before the trial"),
        pytest.param(failing("gpus", at_s=90), failing("gpus"), None, id="another job's failures"),
        pytest.param(AutoscalerState(), failing("gpus", {"type": "g5.xlarge"}), None, id="another type"),
        pytest.param(AutoscalerState(), failing("gpus", L4, booting=1), None, id="the retry succeeded"),
        pytest.param(AutoscalerState(), failing("a", L4, starting=("b",)), None, id="another zone is tried"),
    ],
)
def test_only_a_failure_of_its_own_request_ends_a_trial(before, now, expected):
    assert failed_group("g6.xlarge", L4, before, now) == expected


@pytest.fixture
def clock(monkeypatch):
    """The clock of a trial on a cluster without a free node, whose autoscaler never reports."""
    clock = mock.Mock()
    clock.monotonic = lambda: sum(call.args[0] for call in clock.sleep.call_args_list)

    monkeypatch.setattr(trial_node, "time", clock)
    monkeypatch.setattr(trial_node, "read_autoscaler", lambda: None)
    monkeypatch.setattr(trial_node, "_has_free_node", lambda *_: False)
    return clock


def test_a_trial_waits_for_a_first_report_and_then_rents_nothing(clock):
    with pytest.raises(coe.Unavailable, match="Nothing was rented"):
        trial_node._state_before_request(coe.machines(["aws/g6.xlarge"]).offer("g6.xlarge"), L4)

    assert clock.monotonic() >= trial_node.FIRST_REPORT_S

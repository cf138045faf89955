"""Which failed launches end a trial."""

import pytest

from coe.cluster.autoscaler import AutoscalerState, GroupState
from coe.deploy.trial_node import failed_group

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

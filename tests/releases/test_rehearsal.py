"""`coe rehearse` of release 0.1.0."""

import pytest

import coe
from coe.deploy.rehearsal import check_placement
from coe.serving.scaling_policy import ROUTER

pytestmark = pytest.mark.slow  # imports Ray

NODE_TYPES = {"head": "small-cpu", "worker": "slow-box"}


@pytest.mark.usefixtures("command")
def test_misplaced_and_missing_replicas_fail_their_checks():
    plan = coe.read("plan.yaml")
    first, second = (placement.deployment for placement in plan.placements)
    as_planned = {first: ["worker"], second: ["worker"], ROUTER: ["head"]}

    def failures(replica_nodes):
        return {check.subject for check in check_placement(plan, NODE_TYPES, replica_nodes) if not check.passed}

    assert failures(as_planned) == set()
    assert failures(as_planned | {first: []}) == {f"replicas {first}"}
    assert failures(as_planned | {first: ["head"]}) == {f"replicas {first}", "devices of one small-cpu"}


@pytest.mark.long
@pytest.mark.serving
def test_the_stored_plan_is_rehearsed_on_real_nodes(command):
    # On the second cluster, this process has the same job ID, by which Ray Serve caches its client.
    for _ in range(2):
        table = command("rehearse plan.yaml --time-limit 300")

        assert "MISSING" not in table
        assert "4 by tier 1, 4 by tier 2" in table


def test_a_plan_with_too_many_processes_is_refused(command):
    assert "pass --max-processes 5" in command("rehearse plan.yaml --max-processes 4", exit_code=2)

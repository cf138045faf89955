"""What `coe check` and the deploying commands say about `service.scaling`."""

from coe.project.check.scaling_notes import ceiling_line, ceiling_notes, cold_start_notes
from coe.types import Profiles, Scaling
from tests.support import factories
from tests.support.fleet_case import aws_plan, shared_router_plan, snapshot

PROFILES = Profiles(profiles=(factories.profile("large", "A10G", 0.01).model_copy(update={"load_s": 50.0}),))
ZERO = Scaling(min_replicas={"large": 0})


def test_only_a_maximum_below_the_plan_is_reported():
    plan = aws_plan()
    assert list(ceiling_notes(plan, None)) == []
    assert list(ceiling_notes(plan, Scaling())) == []

    assert "100 x large@" in ceiling_line(plan, Scaling(max_replicas=100))
    assert f"{plan.placements[-1].replicas} x large@" in ceiling_line(plan, Scaling())

    (note,) = ceiling_notes(plan, Scaling(max_replicas=1))
    assert "limits large@g5.xlarge to 1 of its 2 planned replicas" in note


def test_the_cold_start_includes_the_node_and_the_loading_time():
    cold_start, slo, audits = cold_start_notes(aws_plan(), ZERO, PROFILES, has_audits=True)
    assert "large from zero replicas: about 11 min (estimated), of which 10 min to start a g5.xlarge" in cold_start
    assert "SLO does not cover" in slo
    assert "Audits are skipped" in audits

    assert list(cold_start_notes(aws_plan(), Scaling(), PROFILES, has_audits=True)) == []


def test_a_model_on_the_routers_node_starts_without_a_new_node():
    plan = shared_router_plan(snapshot("g5.xlarge"))
    cold_start, _ = cold_start_notes(plan, ZERO, PROFILES, has_audits=False)
    assert "about 1 min (estimated), on a g5.xlarge that stays rented" in cold_start

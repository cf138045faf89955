"""When a router may ask the reference model about its sample of inputs."""

from __future__ import annotations

from types import SimpleNamespace

from coe.router.sample_answers import has_free_idle_time
from tests.support import report_case

PLAN = report_case.plan()
FIXED_FLEET = SimpleNamespace(demand=None)


def test_only_idle_time_that_is_paid_anyway_is_used() -> None:
    *cheap, large = PLAN.placements
    hosted = PLAN.model_copy(update={"placements": (*cheap, large.model_copy(update={"api": "gpt-4o"}))})
    counting_calls = SimpleNamespace(demand=SimpleNamespace(scales_with_audits=True))

    assert has_free_idle_time(PLAN, FIXED_FLEET)
    assert not has_free_idle_time(hosted, FIXED_FLEET)
    assert not has_free_idle_time(PLAN, counting_calls)


def test_another_last_tier_is_not_taken_for_the_reference_model() -> None:
    workload = PLAN.workload.model_copy(update={"reference": "small"})

    assert not has_free_idle_time(PLAN.model_copy(update={"workload": workload}), FIXED_FLEET)

"""A missed promise names its likely cause and the next command."""

from __future__ import annotations

import pytest

from coe.ledger.report.findings.causes import CallsSeen, TierSeen, likely_cause


def calls(*, lost: float = 0, item_s: float = 0.03) -> list[CallsSeen]:
    quick = CallsSeen("small", "t4-node", calls=100, lost=0, item_s=0.001, item_planned_s=0.001)
    return [quick, CallsSeen("large", "l4-node", calls=100, lost=lost, item_s=item_s, item_planned_s=0.03)]


@pytest.mark.parametrize(
    ("arriving", "seen", "cause", "command"),
    [
        (180.2, calls(lost=50), "the load is 180 queries/s (planned for 125)", "coe plan --what-if load=181/s"),
        (125, calls(lost=12), "12% of the calls to large on l4-node failed or were late", "coe doctor"),
        (
            125,
            calls(item_s=0.06),
            "large on l4-node takes 60.0 ms per item (planned: 30.0 ms)",
            "coe check",
        ),
        (125, calls(), "bursty traffic or an overloaded node", "coe simulate"),
        (0, [], "bursty traffic or an overloaded node", "coe simulate"),
    ],
    ids=["load", "lost calls", "slow model", "bursts", "nothing seen"],
)
def test_the_likeliest_cause_comes_first(arriving: float, seen: list[CallsSeen], cause: str, command: str) -> None:
    told = likely_cause(arriving, 125, seen)
    assert told.startswith(f"Likely cause: {cause}")
    assert f"Next: {command}" in told


def test_an_exception_of_a_model_is_the_cause_whatever_the_load() -> None:
    broken = CallsSeen("small", "t4-node", 100, lost=10, item_s=0.001, item_planned_s=0.001, raised="KeyError: 'age'")
    told = likely_cause(500, 125, [broken, *calls(lost=50)])
    assert told == "Likely cause: small on t4-node raised KeyError: 'age'. Next: fix the model, then run coe up"


def test_an_idle_model_is_not_blamed_for_escalations_that_saturate_another() -> None:
    small = CallsSeen("small", "t4", 400, 0, item_s=0.02, item_planned_s=0.005, queries=400, busy_replicas=0.1)
    large = CallsSeen("large", "l4", 200, 0, item_s=0.4, item_planned_s=0.4, tier=1, queries=200, busy_replicas=1.0)
    tiers = [TierSeen(accepted=100, planned_reach=1.0), TierSeen(accepted=200, planned_reach=0.25)]

    assert "75% of the queries escalate to large on l4 (planned: 25%)" in likely_cause(
        5, 5, [small, large], tiers=tiers
    )


def test_late_calls_of_a_slow_model_name_its_speed() -> None:
    assert "takes 90.0 ms per item" in likely_cause(125, 125, calls(lost=56, item_s=0.09))


def test_a_new_plan_is_not_promised_from_timings_that_replanning_ignores() -> None:
    advice = likely_cause(125, 125, calls(item_s=0.09))

    assert "once they have served" in advice
    assert "coe up" not in advice


def test_a_model_that_is_slower_than_the_load_is_higher_comes_first() -> None:
    assert "takes 90.0 ms per item" in likely_cause(150, 125, calls(item_s=0.09))


def test_a_failing_voter_explains_the_escalations() -> None:
    small = CallsSeen("small", "t4", 400, 200, item_s=0.02, item_planned_s=0.005, queries=400, failed=200)
    large = CallsSeen("large", "l4", 200, 0, item_s=0.4, item_planned_s=0.4, tier=1, queries=200)
    tiers = [TierSeen(accepted=100, planned_reach=1.0), TierSeen(accepted=200, planned_reach=0.25)]

    assert "calls to small on t4 failed" in likely_cause(5, 5, [small, large], tiers=tiers)


def test_pending_replicas_explain_lost_calls() -> None:
    assert "waiting for a node (2 x large@l4)" in likely_cause(125, 125, calls(lost=100), pending={"large@l4": 2})

"""The readiness of the router."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import numpy as np
import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import MemberReply, NoReplica, Unanswered
from coe.serving.active_plan import ActivePlan
from coe.serving.readiness import FAILURES, MEMORY_S, Readiness, Starting
from coe.serving.surroundings import ModelAccess
from coe.types import Placement
from coe.types.outages import VoterOutage
from tests.serving.active_plan_case import quick
from tests.support import factories, report_case


class Case:
    def __init__(self, quorum: int) -> None:
        self.now_s = 100.0
        cascade = factories.cascade(rule="vote", quorum=quorum)
        pairs = [(m, f"{m}@t4") for m in cascade.members] + [("large", "large@a100")]
        self.readiness = Readiness(cascade, pairs, lambda: self.now_s)

    def break_down(self, *deployments: str) -> None:
        for deployment in deployments:
            for _ in range(FAILURES):
                self.readiness.failed(deployment)


def test_ready_until_a_member_fails_several_times_in_a_row() -> None:
    case = Case(quorum=3)
    assert case.readiness.missing() == []
    for _ in range(FAILURES - 1):
        case.readiness.failed("other@t4")
    assert case.readiness.missing() == []
    case.readiness.failed("other@t4")
    assert case.readiness.missing() == ["tier 1 needs 3 of 3 models; down: other"]


def test_a_success_or_a_while_without_failures_brings_a_member_back() -> None:
    case = Case(quorum=3)
    case.break_down("other@t4")
    case.readiness.answered("other@t4")
    assert case.readiness.missing() == []
    case.break_down("other@t4")
    case.now_s += MEMORY_S
    assert case.readiness.missing() == []


def test_a_quorum_that_can_be_formed_without_the_member_is_ready() -> None:
    case = Case(quorum=2)
    case.break_down("other@t4")
    assert case.readiness.missing() == []


def test_a_member_is_down_when_all_its_deployments_are() -> None:
    case = Case(quorum=2)
    case.break_down("large@t4")
    assert case.readiness.missing() == []
    case.break_down("large@a100")
    assert case.readiness.missing() == ["tier 2 needs 1 of 1 models; down: large"]


def test_a_member_that_has_not_started_cannot_answer_unless_another_deployment_of_it_has() -> None:
    case = Case(quorum=2)
    assert case.readiness.missing({"other@t4"}) == []
    assert case.readiness.missing({"other@t4", "small@t4"}) == ["tier 1 needs 2 of 3 models; down: other, small"]
    assert case.readiness.missing({"large@t4"}) == []


def test_serve_is_asked_for_what_has_started_until_everything_has(caplog: pytest.LogCaptureFixture) -> None:
    asked: list[int] = []
    counts: list[Mapping[str, int] | Exception] = [{}, RuntimeError("restarts"), {"a": 1, "b": 0}, {"a": 0, "b": 2}]

    def running() -> Mapping[str, int]:
        said = counts[len(asked)]
        asked.append(1)
        if isinstance(said, Exception):
            raise said
        return said

    starting = Starting(["a", "b"], running)
    assert [set(starting.look()) for _ in range(6)] == [{"a", "b"}, {"a", "b"}, {"b"}, set(), set(), set()]
    assert len(asked) == 4, "nobody is asked any more once all have run, also if they stop"
    assert "restarts" in caplog.text


def test_a_later_tier_blocks_traffic_only_until_it_has_started() -> None:
    readiness = Case(quorum=3).readiness
    large = {"large@t4", "large@a100"}
    assert readiness.blocking(starting=large, absent=large)

    assert not readiness.blocking(starting={"large@a100"}, absent=())
    assert not readiness.blocking(starting={"large@a100"}, absent=large)
    assert readiness.blocking(starting=(), absent={"small@t4"})


def test_a_later_tier_that_goes_down_blocks_traffic_only_with_all_tiers() -> None:
    case = Case(quorum=3)
    assert not case.readiness.blocking((), (), "all_tiers")

    case.break_down("large@t4", "large@a100")
    assert not case.readiness.blocking((), ())
    assert case.readiness.blocking((), (), "all_tiers") == ["tier 2 needs 1 of 1 models; down: large"]


def test_every_model_must_load_once_even_if_a_quorum_does_not_need_it() -> None:
    readiness = Case(quorum=2).readiness
    assert readiness.blocking(starting={"other@t4"}, absent=()) == ["still loading: other"]

    readiness.answered("other@t4")
    assert not readiness.blocking(starting={"other@t4"}, absent=())


@pytest.mark.parametrize(("first", "left"), [("large@t4", set()), ("large@a100", {"large@t4"})])
def test_a_standby_counts_only_once_it_runs_and_is_not_waited_for(first: str, left: set[str]) -> None:
    readiness = Case(quorum=2).readiness
    running: dict[str, list[str]] = {}
    starting = Starting(["large@t4"], lambda: running, standbys=["large@a100"])
    assert readiness.loading(starting.look()) == ["large"]

    running[first] = ["replica"]
    assert readiness.loading(starting.look()) == []
    assert starting.deployments == left


def test_startup_ends_without_any_probe() -> None:
    listings = [{"a": ["replica"]}, {"a": []}]
    starting = Starting(["a"], dict)

    asyncio.run(starting.watch(listings.pop, every_s=0))

    assert not listings
    assert not starting.deployments


def test_a_guess_is_withheld_only_until_every_model_has_loaded() -> None:
    plan = quick(report_case.plan())
    starting = {placement.deployment for placement in plan.placements if placement.member == "large"}
    items = {"easy": np.array([0]), "hard": np.array([1])}

    async def call(where: Placement, batch: np.ndarray) -> MemberReply:
        if where.member == "large":
            raise NoReplica("no replica is running")
        answers = batch[:, 0] * plan.cascade.members.index(where.member)
        return MemberReply(np.eye(3, dtype=np.float32)[answers], 0.0001)

    class LoadingModels(ModelAccess):
        def starting(self) -> set[str]:
            return starting

    async def run() -> None:
        active = ActivePlan(plan, LoadingModels(call))
        answers = await active.predict(items, 20.0)
        assert [isinstance(answer, Unanswered) for answer in answers] == [False, True]
        assert answers.retry_after_s
        assert active.readiness.blocking(starting, ())

        starting.clear()
        assert [answer.status for answer in await active.predict(items, 20.0)] == ["ok", "fallback"]
        assert not active.readiness.blocking(starting, ())
        await active.close()

    run_virtually(run())


@pytest.mark.parametrize(
    ("is_certified", "allows_degraded", "is_ready"), [(True, False, True), (False, True, True), (False, False, False)]
)
def test_a_router_without_a_voter_is_ready_if_it_can_answer(is_certified, allows_degraded, is_ready):
    cascade = factories.cascade(rule="vote")
    reduced = factories.cascade(("middle", "small"), rule="vote") if is_certified else None
    outage = VoterOutage(without=("other",), cascade=reduced, escalated=0.3)
    pairs = [(member, member) for member in cascade.members]
    readiness = Readiness(cascade, pairs, lambda: 0.0, [outage], allows_degraded=allows_degraded)

    assert (readiness.blocking((), absent=["other"]) == []) == is_ready
    assert readiness.blocking((), absent=["other"], rule="all_tiers")
    assert readiness.blocking((), absent=cascade.tiers[0].members)
    assert readiness.blocking(starting=["other"], absent=())


def test_a_model_that_was_lost_before_the_router_started_is_not_waited_for():
    running = {"large": ["replica"], "voter": []}
    starting = Starting(running, lambda: running, unhealthy=lambda: ["voter"])

    async def restart_during_outage():
        watching = asyncio.ensure_future(starting.watch(lambda: running, every_s=0.001))
        while starting.deployments:
            await asyncio.sleep(0.001)
        assert starting.lost == {"voter"}

        running["voter"] = ["replacement"]
        await watching

    asyncio.run(asyncio.wait_for(restart_during_outage(), 30))
    assert not starting.lost

"""What a route spends on proofs: the advance, stopped tasks, dropped models, loans, and the report on them."""

from __future__ import annotations

import json
import random
from collections import Counter

import numpy as np
import pytest

from coe.gateway.routes.decision import Observation
from coe.gateway.routes.investment import ADVANCE_REQUESTS, BUDGET_SHARE, LOAN_REQUESTS, PROBE_SHARE
from coe.gateway.routes.judging import Question
from coe.gateway.routes.page import as_page
from coe.gateway.routes.progress import ProofProgress, proof_progress
from coe.gateway.routes.proof import CHECKED
from coe.gateway.routes.report import routes_report, sections
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from coe.ledger.report.views.text import in_text
from coe.types import MISSING_VOTE
from tests.gateway.routes.route_case import NUMBER, only, route, with_system
from tests.support.gateway.simulated_route import route_saves_after

pytestmark = pytest.mark.slow

THREE = ["mini", "llama", "flash"]


def right(_number):
    return {"mini": 0, "llama": 0, "flash": 0}


def disagreeing(_number):
    return {"mini": 1, "llama": 2, "flash": 3}


def flash_disagrees(_number):
    return {"mini": 0, "llama": 0, "flash": 3}


def worse_every(n_requests):
    return lambda number: dict.fromkeys(THREE, int(number % n_requests == n_requests - 1))


class Traffic:
    """Requests that cost $1 at the expensive model, whose answer is 0, with a bill that is kept independently."""

    def __init__(self, cheap_usd=0.1, step_s=1.0, **form):
        self.state = RouteState(route(**form))
        self.cheap_usd = cheap_usd
        self.step_s = step_s
        self.n_sent = 0
        self.extra_usd = 0.0
        self.max_extra_usd = 0.0
        self.calls = Counter()
        self.changes = []
        self._rng = random.Random(0)

    def send(self, n_requests, answers, client="", request=NUMBER):
        for _ in range(n_requests):
            self._send(answers(self.n_sent), client, request)
            self.n_sent += 1
            self.max_extra_usd = max(self.max_extra_usd, self.extra_usd)

    def _send(self, answers, client, request):
        now_s = self.n_sent * self.step_s
        routing = self.state.routing_for(request, now_s, self._rng.random(), client=client)
        if routing.action == "forward":
            self.state.pay_forwarded(1.0, now_s, client=client)
            return

        groups = [answers[name] for name in routing.ask]
        is_early = routing.action == "ask_first" and routing.vote(np.array(groups)).reply is not None
        expensive_group, expensive_usd = (MISSING_VOTE, 0.0) if is_early and not routing.check else (0, 1.0)
        usd = (*[self.cheap_usd] * len(groups), expensive_usd)
        self.extra_usd += sum(usd) - 1
        self.calls.update(routing.ask)

        observation = Observation(str(self.n_sent), (*groups, expensive_group), usd, client=client)
        for event in self.state.observe(routing, observation, now_s):
            if isinstance(event, Question):
                self.changes += self.state.judge(event.request_id, event.member, "same", now_s, usd=0.5)
                self.extra_usd += 0.5
            elif isinstance(event, Change):
                self.changes.append(event)

    @property
    def statuses(self):
        return [change.status for change in self.changes]

    @property
    def progress(self):
        (task,) = self.state.proofs
        return proof_progress(self.state, task)


# --- Stopping ---


@pytest.mark.parametrize(
    ("answers", "reason"), [(disagreeing, "would save nothing"), (worse_every(4), "would have received a worse reply")]
)
def test_hopeless_task_stops_after_tens_of_comparisons(answers, reason):
    traffic = Traffic(cheap_usd=0.01)
    traffic.send(100, answers)

    (change,) = traffic.changes
    assert change.status == "stopped"
    assert change.at_s < 60
    assert reason in change.why


def test_stopped_task_resumes_when_its_models_begin_to_agree():
    traffic = Traffic()
    traffic.send(1_000, disagreeing)
    assert traffic.statuses == ["stopped"]
    assert traffic.extra_usd < 20

    traffic.send(900, right)
    assert traffic.statuses == ["stopped", "watching", "saving"]


def test_task_stopped_by_bad_luck_keeps_its_evidence():
    traffic = Traffic(worse="5%")
    traffic.send(20, worse_every(5))
    assert traffic.statuses == ["stopped"]

    traffic.send(900, right)
    assert traffic.statuses == ["stopped", "watching", "saving"]
    assert (only(traffic.state).attempt, only(traffic.state).tallies[0].worse) == (1, 4)


def test_long_evidence_without_agreement_does_not_vouch_for_changed_traffic():
    """Models that never agree give no worse reply, so the earlier requests alone would prove the guarantee."""
    traffic = Traffic(cheap_usd=0.001)
    traffic.send(100, disagreeing)
    proof = only(traffic.state)
    proof.seen = 3_000
    proof.usd = {"mini": 3.0, "llama": 3.0, "dear": 3_000.0}
    proof.tallies[0].early = 150
    proof.tallies[0].early_usd = 150.0

    traffic.send(1_000, worse_every(2))
    assert traffic.statuses == ["stopped"]


def test_many_hopeless_tasks_cost_no_more_than_the_advance():
    traffic = Traffic(cheap_usd=0.2)
    for number in range(1_000):
        traffic.send(1, disagreeing, client=f"team{number % 30}")

    assert ADVANCE_REQUESTS / 2 < traffic.max_extra_usd <= ADVANCE_REQUESTS + 0.4


# --- Dropping models ---


def test_dropped_model_is_rarely_called_and_its_ensembles_count_only_complete_comparisons():
    """Two models that agree would settle a majority of three, and two that differ a unanimous vote."""

    def flash_is_wrong(number):
        return {"mini": 0, "llama": int(number % 5 == 0), "flash": 3}

    traffic = Traffic(ask=THREE, worse="1%", cheap_usd=0.3)
    traffic.send(500, flash_is_wrong)
    proof = only(traffic.state)

    assert proof.dropped_models == ("flash",)
    assert traffic.calls["mini"] == 500
    assert traffic.calls["flash"] < 150 + 2 * PROBE_SHARE * 350
    for index, tier in enumerate(traffic.state.route.ask):
        assert proof.known(index) == traffic.calls["flash" if "flash" in tier.members else "mini"]

        early_share = proof.tallies[index].early / proof.known(index)
        expected_cost = 1 + 0.3 * len(tier.members) - (1 - CHECKED) * early_share
        assert proof.share_of_bill(index, tier.members, "dear", CHECKED) == pytest.approx(expected_cost)


def test_dropped_model_returns_when_it_begins_to_agree():
    traffic = Traffic(ask=[["mini", "llama"], ["mini", "flash"]], worse="0.5%", cheap_usd=0.05)
    traffic.send(100, flash_disagrees)
    assert only(traffic.state).dropped_models == ("flash",)

    traffic.send(200, right)
    assert only(traffic.state).dropped_models == ()


# --- Loans ---


def test_task_with_a_proof_in_sight_compares_every_request_and_repays_its_loan():
    traffic = Traffic(cheap_usd=0.2)
    traffic.send(200, right)
    assert traffic.calls["mini"] == 200
    assert traffic.progress.loan_usd == pytest.approx(0.4 * 180)

    traffic.send(400, right)
    assert traffic.statuses == ["saving"]
    assert traffic.progress.loan_usd == 0


def test_loan_is_capped_and_leaves_the_advance_to_other_tasks():
    """The rate of worse replies creeps up, so that the proof stays in sight and never arrives."""
    traffic = Traffic(cheap_usd=0.3)

    def receding(_number):
        proof = only(traffic.state) if traffic.state.proofs else None
        is_close = proof is not None and proof.seen > 0 and (proof.still_needed(0) or 0) < 100
        return dict.fromkeys(THREE, int(is_close and proof.still_needed(0) is not None))

    traffic.send(500, receding)
    traffic.send(30, right, client="newcomer")
    assert [proof.seen for proof in traffic.state.proofs.values()] == [500, 30]

    traffic = Traffic(cheap_usd=0.3)
    traffic.send(3_000, receding)
    assert traffic.statuses == []
    assert LOAN_REQUESTS < traffic.max_extra_usd <= LOAN_REQUESTS + BUDGET_SHARE * 3_000 + 1.2


def test_daily_budget_replaces_the_loan():
    traffic = Traffic(usd_per_day=10)
    traffic.send(200, right)

    assert traffic.extra_usd == pytest.approx(10, abs=0.21)
    assert (traffic.progress.loan_usd, traffic.progress.held_up_by) == (0, "usd_per_day")


def test_proof_from_an_earlier_release_gets_a_loan_although_the_advance_is_spent():
    traffic = Traffic(cheap_usd=0.3, usd_per_day=1_000)
    traffic.send(200, right)
    stored = json.loads(traffic.state.dump())
    del stored["bill"]["by_task"]
    for proof in stored["proofs"].values():
        del proof["plan"]

    traffic.state = RouteState.load(json.dumps(stored), route(), 200.0)
    assert traffic.progress.cost_text == "at least $120.00"
    traffic.send(150, right)
    assert traffic.statuses == ["saving"]


def test_route_rarely_proves_an_ensemble_that_breaks_the_guarantee():
    rng = np.random.default_rng(0)
    assert route_saves_after(0.01, 1_000, rng, allowed=0.1) is not None

    n_wrong = sum(route_saves_after(0.105, 300, rng, allowed=0.1) is not None for _ in range(40))
    assert n_wrong <= 2


# --- The report ---


def test_forecasts_match_what_happens():
    traffic = Traffic(step_s=600.0)
    traffic.send(100, right)
    forecast = traffic.progress
    assert forecast.cost_usd == pytest.approx(20)
    assert forecast.break_even_days == pytest.approx(forecast.break_even_requests / 144, rel=0.1)

    while traffic.extra_usd > 0:
        traffic.send(1, right)
    assert traffic.changes[0].at_s / 600 - 100 == pytest.approx(forecast.requests_needed, rel=0.1)
    assert traffic.n_sent - 100 == pytest.approx(forecast.break_even_requests, rel=0.1)
    assert traffic.progress.break_even_text == "reached"


def test_account_includes_judges_and_audits():
    traffic = Traffic(judge="person")
    traffic.send(900, worse_every(10))

    assert traffic.statuses == ["saving"]
    assert traffic.progress.cost_usd - traffic.progress.saved_usd == pytest.approx(traffic.extra_usd)


def test_report_says_when_the_budget_holds_a_proof_up():
    traffic = Traffic(worse="0.1%", cheap_usd=0.2)
    traffic.send(600, right)
    report = routes_report([traffic.state], [])

    (task,) = json.loads(report.model_dump_json())["tasks"]["large"]
    assert task["proof"]["held_up_by"] == "budget"
    assert task["proof"]["requests_needed"] > 50_000
    text = " ".join(in_text(["routes"], sections(report)).split())
    assert f"about {task['proof']['requests_needed']:,}" in text
    assert "The route's budget slows this proof down" in text


def titles(state):
    return [task.title for task in routes_report([state], []).tasks["large"]]


def test_names_tell_clients_and_teams_apart_until_they_are_forgotten():
    traffic = Traffic()
    for client in ("shop", "shop · <b>web</b>", "key-0123abcd · lab", "clinic"):
        traffic.send(12, right, client=client, request=with_system("Count the items."))

    labels = [title.partition(" [")[2] for title in titles(traffic.state)]
    assert labels == ["shop]", "shop · <b>web</b>]", "lab]", "clinic]"]
    assert "<b>web" not in as_page(routes_report([traffic.state], []))

    traffic.state.forget("shop", 0.0)
    assert len(set(titles(traffic.state))) == 4
    assert "shop" not in traffic.state.dump() + "".join(titles(traffic.state))


@pytest.mark.parametrize(
    "secret", ["sk-proj-Zx81kQ", "AKIAIOSFODNN7EXAMPLE", "123e4567-e89b-12d3-a456-426614174000", "ghp_" + "a1B2" * 30]
)
def test_keys_in_a_prompt_are_not_part_of_the_name(secret):
    request = with_system(f"Use {secret} for orders.") | {"tools": [{"type": "function", "function": {"name": "f"}}]}
    traffic = Traffic()
    traffic.send(12, right, request=request)

    assert titles(traffic.state) == ["Use *** for orders. (tool calls)"]
    assert secret[:12] not in traffic.state.dump()


@pytest.mark.parametrize(
    ("days", "ending"), [(None, ""), (0.4, " (under a day)"), (1.2, " (1 day)"), (2.6, " (3 days)")]
)
def test_the_break_even_is_stated_in_requests_and_days(days, ending):
    progress = ProofProgress(break_even_requests=2400, break_even_days=days)

    assert progress.break_even_text == f"in about 2,400 requests{ending}"

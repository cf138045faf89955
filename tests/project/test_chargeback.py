"""The split of a service's cost among the teams."""

import pytest

from coe.io.storage import files
from coe.io.web.access import AccessPolicy
from coe.io.web.request_context import RequestContext
from coe.io.web.tokens import token_entry
from coe.ledger.report.views.statement import render_statement
from coe.router.queries import Answers, QueryCost
from coe.types import Access, BearerTokens
from tests.project.month_case import november, serve, usd

THREE_DAYS = range(72)


def quiet_weekend(hour):
    """A team works for one day, and a probe runs throughout. Every query costs the same."""
    return {"probe": (1, 0.001)} | ({"search": (97, 0.097)} if hour < 24 else {})


def test_by_queries_each_day_is_split_alone(tmp_path):
    serve(tmp_path, THREE_DAYS, traffic=quiet_weekend)

    result = november(tmp_path, billing="split: queries")

    assert usd(result, team="probe") == pytest.approx(usd(result) * (2 + 1 / 98) / 3)


def test_by_default_a_probe_pays_its_share_of_the_month(tmp_path):
    serve(tmp_path, THREE_DAYS, traffic=quiet_weekend)

    result = november(tmp_path)

    assert usd(result) == pytest.approx(usd(november(tmp_path, billing="split: queries")))
    assert usd(result, team="probe") == pytest.approx(0.03 * usd(result))
    assert usd(result, team="search") == pytest.approx(0.97 * usd(result))


def test_a_team_whose_queries_escalate_pays_more(tmp_path):
    serve(tmp_path, range(24), traffic=lambda _: {"easy": (10, 0.01), "hard": (10, 0.09)})

    by_queries = november(tmp_path, billing="split: queries")
    by_work = november(tmp_path)

    assert usd(by_queries, team="hard") == pytest.approx(usd(by_queries, team="easy"))
    assert usd(by_work, team="hard") == pytest.approx(9 * usd(by_work, team="easy"))
    assert usd(by_work, team="hard", use="calls") == pytest.approx(24 * 0.09)


def test_idle_time_can_stay_on_its_own_line(tmp_path):
    serve(tmp_path, THREE_DAYS, traffic=quiet_weekend)

    result = november(tmp_path, billing="idle: separate")

    idle_usd = 72 * (0.72 + 3.6) - 2.4
    assert usd(result, team="") == usd(result, use="idle") == pytest.approx(idle_usd)
    assert usd(result, team="probe") == pytest.approx(0.03 * (usd(result) - idle_usd))
    assert f"(idle) ${idle_usd:,.2f}" in " ".join(render_statement(result).split())


def test_queries_without_a_recorded_cost_count_as_average_ones(tmp_path):
    serve(tmp_path, range(12), traffic=lambda _: {"old": (20, None)})
    serve(tmp_path, range(12, 24), traffic=lambda _: {"easy": (10, 0.01), "hard": (10, 0.09)})

    result = november(tmp_path)

    shares = [usd(result, team=team) / usd(result) for team in ("old", "easy", "hard")]
    assert shares == pytest.approx([0.5, 0.05, 0.45])
    assert "240 of the teams' queries have no recorded cost, and count as average ones." in result.notes


def test_a_ledger_without_any_recorded_cost_is_split_whole_by_the_months_queries(tmp_path):
    def only_queries(hour):
        return {team: (queries, None) for team, (queries, _) in quiet_weekend(hour).items()}

    serve(tmp_path, THREE_DAYS, traffic=only_queries)

    result = november(tmp_path)

    assert usd(result) == pytest.approx(usd(november(tmp_path, billing="split: queries")))
    assert usd(result, team="probe") == pytest.approx(0.03 * usd(result))
    assert usd(result, team="search") == pytest.approx(0.97 * usd(result))


def test_a_requests_cost_is_counted_for_its_token(tmp_path):
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("search", "secret"),)))
    counted = []
    policy = AccessPolicy(Access(tokens=str(tmp_path / "tokens.yaml")), lambda: 0.0, lambda *row: counted.append(row))
    answers = Answers([TimeoutError(), TimeoutError()])
    answers.spent = (QueryCost(usd=0.25), QueryCost(usd=0.5))

    policy.release(RequestContext("id", "search", answers=answers))

    assert counted == [("search", 2, 0.75)]

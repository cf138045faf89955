"""The report on language models behind one address, in numbers worked out by hand."""

from __future__ import annotations

import pytest

from coe.gateway.routes.money import Bill
from coe.gateway.routes.report import routes_report, sections
from coe.gateway.routes.state import RouteState
from coe.ledger.report.views.html import page
from coe.ledger.report.views.text import in_text
from coe.types.records import BatchRun, NodeSpan
from tests.gateway.routes.route_case import ROUTE, bill


def test_every_dollar_is_somebodys_or_was_spent_to_learn() -> None:
    found = routes_report([RouteState(ROUTE, bill=bill())], [])
    (month,) = found.months
    assert {c.name: (c.requests, c.early) for c in month.clients} == {"anna": (3, 1), "anna · shop": (2, 0)}
    assert {c.name: c.usd for c in month.clients} == {"anna": pytest.approx(2.2), "anna · shop": pytest.approx(4.0)}
    assert month.learning_usd == pytest.approx(0.9)
    assert month.total.usd == pytest.approx(sum(c.usd for c in month.clients) + month.learning_usd)
    assert month.total.alone is not None
    assert month.total.alone.usd == pytest.approx(7.0)
    assert found.sentences == (
        "Nothing saved yet in January: $7.10 instead of $7.00, because comparing models adds cost.",
    )


def test_models_are_added_up_from_the_ledger() -> None:
    """A server of one's own costs its hours; a call that was cut off has no price."""
    runs = [
        BatchRun(0, "mini", "mini", 1.0, 1, 0.0, 0.0, "ok", 0.25, True, 100, 10),
        BatchRun(0, "mini", "mini", 1.0, 1, 0.0, 0.0, "late", 0.0, False, 0, 0, 1),
        BatchRun(0, "llama", "llama", 1.0, 1, 0.0, 2.0),
    ]
    found = routes_report([], [NodeSpan("llama", 1, 3.0, 0.0, 1800.0), *runs])
    llama, mini = found.models
    assert (llama.usd, llama.calls) == (1.5, 1)
    assert (mini.usd, mini.calls, mini.to_learn, mini.prompt_tokens, mini.unknown_calls) == (0.25, 2, 1, 100, 1)


def test_calls_of_unknown_price_are_no_savings() -> None:
    found, said = Bill(), {"usages": (), "at_s": 0.0, "replies": {"mini": 0}}
    for _ in range(1_000):
        found.add((0.1,), 1.0, is_first=False, is_expensive_known=True, **said)
    found.add((None,), None, is_first=True, is_expensive_known=False, **said)
    (month,) = routes_report([RouteState(ROUTE, bill=found)], []).months
    assert month.total.saved is not None, "two calls of a thousand change nothing"
    for _ in range(100):
        found.add((None,), 0.0, is_first=True, is_expensive_known=False, **said)
    report = routes_report([RouteState(ROUTE, bill=found)], [])
    assert report.months[0].total.saved is None
    (sentence,) = report.sentences
    assert sentence.endswith(" paid in January. The price of 102 calls is unknown, so savings cannot be estimated.")


def test_a_servers_rent_belongs_to_the_months_in_which_it_ran() -> None:
    """From 21 January to 6 March 1970, in one span: 11, 28 and 5 days."""
    found = routes_report([], [NodeSpan("llama", 2, 0.5, 20 * 86_400.0, 64 * 86_400.0)])
    assert found.ledger_usd == {"1970-01": 11 * 24.0, "1970-02": 28 * 24.0, "1970-03": 5 * 24.0}
    assert found.models[0].usd == 44 * 24.0


def test_the_sum_has_what_was_paid_outside_the_routes_and_no_unknown_price_is_nothing() -> None:
    calls = [
        BatchRun(1, "dear", "dear", 1.0, 1, 0.0, 0.0, "ok", 7.1),
        BatchRun(1, "gpt-5", "gpt-5", 1.0, 1, 0.0, 0.0, "ok", 2.0),
        BatchRun(1, "odd", "odd", 1.0, 1, 0.0, 0.0, "ok", unpriced=1),
    ]
    found = routes_report([RouteState(ROUTE, bill=bill())], calls)
    assert found.sentences[1:] == ("$9.10 paid in total in 1970-01, including other models and idle servers.",)
    (odd,) = [line for line in in_text(["routes"], sections(found)).splitlines() if "odd" in line]
    assert odd.split()[-1] == "unknown"
    assert len(routes_report([RouteState(ROUTE, bill=bill())], calls[:1]).sentences) == 1


def test_it_is_read_in_a_terminal_and_as_a_page() -> None:
    found = routes_report([RouteState(ROUTE, bill=bill())], [])
    text = in_text(["routes"], sections(found))
    assert "anna · shop: gpt-4o" in text
    assert "$0.900 of the cost of gpt-4o went to shadow mode" in text
    assert "anna · shop: gpt-4o" in page("Routes", "", "", sections(found), "")

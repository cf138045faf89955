"""Reports show the date of a price only if it is real."""

import pytest

from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.sections import sections
from coe.ledger.report.views.text import in_text
from coe.project.local_plan import on_this_machine
from coe.types.hardware import provenance
from tests.support import report_case as case


def plan_at_own_prices(day):
    plan = case.plan()
    origin = {"source": "your own price", "date": day}
    offers = tuple(offer.model_copy(update=origin) for offer in plan.offers)
    nodes = tuple(node.model_copy(update=origin) for node in plan.nodes)
    return plan.model_copy(update={"offers": offers, "nodes": nodes})


@pytest.mark.parametrize("day", ["2020-01-02", "2040-01-02"])
def test_the_placeholder_date_of_your_own_price_is_never_shown(day):
    report = summarise(plan_at_own_prices(day), case.records())

    text = in_text([], sections(report))

    assert "[1] your own price." in text
    assert day not in text
    assert "days old" not in text


def test_a_local_estimate_at_your_own_prices_has_no_date():
    local = on_this_machine(plan_at_own_prices("2020-01-02"))

    assert provenance(local.offers).endswith("would rent, at your own price")

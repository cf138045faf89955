"""A service that shares its nodes credits nothing of that to its cascade."""

from dataclasses import replace

import pytest

from coe.cost.model import TYPICAL_VCPU_USD_PER_HOUR
from coe.cost.shared_nodes import at_rent_share, price_fractions
from coe.ledger.report.summarise import gather, summarised
from coe.types.records import NodeSpan
from coe.types.sums import RouterFacts
from tests.support import report_case as case


def report_at(share):
    records = [
        r._replace(usd_per_hour=share * r.usd_per_hour) if isinstance(r, NodeSpan) else r for r in case.records()
    ]
    totals = gather(case.plan(), records, case.bench())
    facts = RouterFacts(tenants=("intent", "risk") if share < 1 else ())
    return summarised(case.plan(), replace(totals, facts=facts), bench=case.bench())


def test_the_baseline_pays_the_same_share_as_the_service():
    alone, shared = report_at(1.0), report_at(0.25)

    assert shared.baseline.usd == pytest.approx(alone.baseline.usd / 4)
    assert shared.month.saved == pytest.approx(alone.month.saved)


def test_the_report_names_the_other_tenants_on_its_first_screen():
    assert not any("shared with" in note for note in report_at(1.0).notes)
    assert any("shared with intent, risk, so this service paid 25.0%" in note for note in report_at(0.25).warnings)


def test_fees_are_not_shared():
    plan = case.plan()
    plan = plan.model_copy(update={"baseline": plan.baseline.model_copy(update={"fees_usd_per_hour": 1.56})})

    assert at_rent_share(plan, 0.5).baseline.cost.usd_per_hour_allocation == pytest.approx(1.56 + 6.0 / 2)


def test_the_vcpus_of_a_gpu_node_cost_as_much_as_elsewhere_but_at_most_half_of_it():
    offer = case.plan().offer("a100-node")
    cheap = offer.model_copy(update={"usd_per_hour": 0.01})

    assert offer.usd_per_hour * price_fractions(offer).vcpus == pytest.approx(TYPICAL_VCPU_USD_PER_HOUR * offer.vcpus)
    assert price_fractions(cheap) == (0.5, 0.5)
    assert price_fractions(case.plan().offer("cpu-node")) == (0.0, 1.0)

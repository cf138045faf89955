"""Each step from the baseline to the plan costs what a separate plan with only those changes costs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coe.cost.money import monthly
from coe.cost.savings import saving_breakdown
from coe.placement.request import single_model_cascade
from coe.placement.solver.pins import Pin
from coe.types import Cascade, Profiles, Tier
from tests.support import factories
from tests.support.plan_case import place

pytestmark = pytest.mark.slow

NAMES = ("student-tokens", "middle", "student-int8", "large")
SERVICE_S = {"student-tokens": 0.0005, "middle": 0.5, "student-int8": 0.01, "large": 0.02}
CASCADE = Cascade(
    tiers=(
        Tier(members=("student-tokens",), rule="margin", threshold=0.05),
        Tier(members=("student-int8",), rule="margin", threshold=0.05),
        Tier(members=("large",)),
    )
)


def table():
    """Predictions in which the int8 student answers like the reference model."""
    original = factories.table(n=1000)
    columns = [0, 1, 3, 3]
    answers = original.answers[:, columns]
    return replace(original, members=NAMES, answers=answers, probs=original.probs[:, columns], sources={})


def in_torch(slowdown):
    """The profiles with a slower `large`."""
    slower = factories.profiles({**SERVICE_S, "large": slowdown * SERVICE_S["large"]}).profiles
    return Profiles(
        profiles=tuple(p.model_copy(update={"engine": "torch"}) if p.member == "large" else p for p in slower)
    )


def plan_of(cascade, profiles=None, **options):
    profiles = profiles or factories.profiles(SERVICE_S)
    workload = factories.workload(rate_per_s=300.0, latency_s=2.0)
    inputs = (factories.pool(NAMES), [cascade], table(), profiles, factories.prices(), workload)
    return place(*inputs, inputs={}, uncertified=True, **{"reasons": False, **options})


def usd_of(*arguments, **options):
    return monthly(plan_of(*arguments, **options)).usd


@pytest.fixture(scope="module")
def plan():
    return plan_of(CASCADE, reasons=True, baseline_profiles=in_torch(1.5))


def test_the_baseline_is_the_users_model_in_their_engine(plan):
    assert plan.baseline.in_words == "large alone in torch"
    assert plan.cheapest_single.member == "student-int8"
    assert monthly(plan).single_usd == pytest.approx(usd_of(single_model_cascade("large"), in_torch(1.5)))


def test_the_steps_cost_what_separate_plans_cost(plan):
    int8_alone = plan_of(single_model_cascade("student-int8"))
    node_types = frozenset(placement.node_type for placement in int8_alone.placements)
    pins = tuple(Pin(member, node_types) for member in CASCADE.members)

    after = {line.source: line.usd for line in saving_breakdown(plan).lines}

    assert after["engine"] == pytest.approx(usd_of(single_model_cascade("large")))
    assert after["precision"] == pytest.approx(monthly(int8_alone).usd)
    assert after["cascade"] == pytest.approx(usd_of(CASCADE, pins=pins))
    assert after["placement"] == after["autoscaling"] == pytest.approx(monthly(plan).usd)


def test_the_printed_amounts_add_up(plan):
    *amounts, total = (float(label.replace("$", "").replace(",", "")) for _, label, _ in saving_breakdown(plan).rows())

    assert sum(amounts) == total == round(monthly(plan).saved_usd)


def test_the_same_model_in_a_faster_engine_is_a_saving():
    plan = plan_of(single_model_cascade("large"), reasons=True, baseline_profiles=in_torch(2))

    assert "for large alone instead of" in monthly(plan).sentence
    assert [step.source for step in plan.saving_steps] == ["engine"]


def test_a_pinned_placement_that_costs_more_has_a_negative_line():
    pins = tuple(Pin(member, frozenset({"a100-node"})) for member in CASCADE.members)
    plan = plan_of(CASCADE, reasons=True, pins=pins, baseline_profiles=in_torch(3))

    (placement,) = (line for line in saving_breakdown(plan).lines if line.source == "placement")

    assert placement.saved_usd < 0
    assert placement.change == "as in coe.yaml"
    assert "Saved a month (a negative amount reduces the saving):" in saving_breakdown(plan).text()


@pytest.mark.parametrize("last", ["large", "large.float16"])
def test_float16_and_the_cascade_are_separate_sources(last):
    service_s = {"small": 0.5, "small.float16": 0.0005, "large.float16": 0.01, "large": 0.02}
    pool = factories.pool(tuple(service_s))
    members = [m.model_copy(update={"precision": "float16"}) if "float16" in m.name else m for m in pool.members]
    cascade = Cascade(tiers=(Tier(members=("small.float16",), rule="margin", threshold=0.05), Tier(members=(last,))))
    inputs = (
        pool.model_copy(update={"members": tuple(members)}),
        [cascade],
        replace(table(), members=tuple(service_s)),
        factories.profiles(service_s),
        factories.prices(),
        factories.workload(rate_per_s=300.0, latency_s=2.0),
    )

    plan = place(*inputs, inputs={}, uncertified=True, reasons=True)

    assert plan.baseline.member == "large"
    assert [(step.source, step.models) for step in plan.saving_steps[:2]] == [
        ("precision", ("large.float16",)),
        ("cascade", cascade.members),
    ]

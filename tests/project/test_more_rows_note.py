"""The advice to collect more rows is given only if they would lower the bill."""

from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.certify import certify
from coe.cascade.evaluate import route
from coe.cascade.thresholds import cascades_with_more_rows, threshold_front
from coe.cost.calls import constant
from coe.cost.machines import offers
from coe.errors import InvalidInput, Problem
from coe.members.students.learning_curve import LearningCurve, escalated_share
from coe.placement.request import SPLIT
from coe.placement.schedule import schedule
from coe.project.check import more_rows
from coe.project.check.more_rows import Forecast, price_forecasts
from coe.types import Cascade, Profiles, Tier
from tests.support import factories
from tests.support.invoice_case import request_on


@pytest.mark.parametrize(("escalated", "by_parts"), [(0.4, 0.3), (0.4, 0.4), (0.0, 0.2), (0.0, 0.0)])
def test_a_curve_that_does_not_fall_or_has_reached_zero_promises_nothing(escalated, by_parts):
    assert LearningCurve(1000, escalated, by_parts).escalation_factor(4000) == 1


def test_the_escalated_share_leaves_the_allowed_errors_among_the_confident_rows():
    confidence = np.linspace(1, 0.51, 1000)
    probs = np.column_stack([confidence, 1 - confidence])
    answers = (np.arange(1000) >= 600).astype(int)

    assert escalated_share(probs, answers, epsilon=0.1) == pytest.approx(0.3, abs=0.001)


@pytest.mark.parametrize("limits", [None, {"class-0": 0.04}])
def test_the_estimate_for_more_rows_matches_the_certificate_of_a_table_that_has_them(limits):
    table = factories.table(n=2000, members=("small", "large"))
    table = replace(table, labels=table.answers[:, 1].astype(np.int64))
    front = threshold_front(table, constant({"small": 1, "large": 10}), "large", 0.03, 0.05, limits)

    # The same rows four times over, with distinct ids.
    copies = [replace(table, items=np.char.add(table.items, f"-{copy}")) for copy in range(4)]
    arrays = ("items", "labels", "splits", "answers", "probs")
    larger = replace(table, **{name: np.concatenate([getattr(copy, name) for copy in copies]) for name in arrays})

    now, later = (cascades_with_more_rows(front, table, times)[-1] for times in (1, 4))
    assert now.tiers == certify(front, table).tiers
    assert later.tiers == certify(front, larger).tiers
    assert route(later, table).tier.mean() < route(now, table).tier.mean()


def tips(rate_per_s, escalations):
    """Return the tips for a plan that escalates half of its queries to T4s, which serve 133 a second for $384."""
    table = factories.table(members=("small", "large")).split(SPLIT)
    margins = np.diff(np.sort(table.probs[:, 0])[:, -2:])
    first = Tier(members=("small",), rule="margin", threshold=float(np.median(margins)))
    cascade = Cascade(tiers=(first, Tier(members=("large",))))

    request = request_on(offers(["aws/g4dn.xlarge"]), rate_per_s)
    profiles = (*request.profiles.profiles, factories.profile("small", "T4", 1e-5, memory_gib=0.2))
    request = replace(request, sample=table, profiles=Profiles(profiles=profiles), cascades=(cascade,))

    forecasts = [Forecast(4000 * 2**number, (cascade,), share) for number, share in enumerate([1.0, *escalations])]
    return list(price_forecasts(forecasts, schedule(request), request))


@pytest.mark.slow
def test_the_tip_names_the_rows_that_remove_a_node_and_its_price():
    (tip,) = tips(rate_per_s=1400, escalations=(0.85, 0.6))

    assert tip.startswith("With about 8,000 rows instead of 4,000, the plan would save an estimated $384 a month more")
    assert "and $768 with 16,000" in tip
    assert tip.saved_usd == pytest.approx(768, abs=1)


@pytest.mark.slow
def test_rows_that_remove_no_node_are_not_recommended():
    assert tips(rate_per_s=1400, escalations=(0.99, 0.98)) == []


@pytest.mark.slow
def test_a_forecast_that_cannot_be_planned_does_not_fail_the_check(monkeypatch):
    def reject(_request):
        raise InvalidInput(Problem("placement", "names no model of the cascade"))

    monkeypatch.setattr(more_rows, "schedule", reject)

    assert tips(rate_per_s=1400, escalations=(0.85, 0.6)) == []

"""Plans for `at_peak` and for audits, compared with the plans that do without them."""

import pytest

from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.placement import schedule as scheduler
from coe.placement.acceptance import Judge
from coe.placement.effort import Effort
from coe.placement.monitoring import with_monitoring
from coe.placement.month import MonthSearch
from coe.placement.request import single_model_cascade
from coe.placement.schedule import schedule
from coe.placement.simulator import verify
from coe.placement.simulator.month import price_month
from coe.placement.solver.pins import Pin
from coe.types.cascades import Borderline
from coe.types.loads import LoadCurve
from tests.support import factories
from tests.support.plan_case import planned, request_for

TABLE = factories.table(n=1600)
STRICT = factories.cascade(first=("middle",), threshold=0.65)
BORDERLINE = Borderline(bar=0.5, credit=0.05, peak_epsilon=0.2, peak_upper_bound=0.1, share=0.3, accuracy=0.9)


def request_of(plan, **fields):
    return request_for(plan, TABLE, factories.profiles(), factories.prices(), has_reasons=False, **fields)


@pytest.fixture(scope="module")
def plan():
    return planned(STRICT.with_borderline(BORDERLINE), table=TABLE, rate_per_s=600)


def test_the_saving_of_two_thresholds_is_against_the_fixed_fleet_of_one(plan):
    request = request_of(plan, load=LoadCurve.daily(100, 600), effort=Effort.ROUGH)
    with_two = schedule(request)
    with_one = schedule(request.with_one_threshold())

    assert with_two.month.fixed.usd < with_one.month.fixed.usd
    assert with_two.one_threshold_usd_per_month == pytest.approx(with_one.month.fixed.usd)


def test_two_thresholds_claim_no_saving_if_one_threshold_exceeds_the_quotas(plan, monkeypatch):
    def exceed_quota(request):
        assert not request.has_reasons, "only its price is read"
        raise Infeasible(["no fleet"])

    load = LoadCurve.daily(100, 600)
    monkeypatch.setattr(scheduler, "peak_plan", exceed_quota)
    monkeypatch.setattr(MonthSearch, "best_option", lambda *_: pytest.fail("no autoscaled fleet fits"))
    without_baseline = plan.model_copy(update={"baseline": None})

    priced = scheduler._with_month_of_one_threshold(without_baseline, request_of(plan, load=load, effort=Effort.BOUND))

    assert priced.month.autoscaled == priced.month.fixed == price_month(plan, load, None)
    assert priced.one_threshold_usd_per_month is None


def test_a_peak_is_simulated_with_the_credit_that_quiet_hours_have_saved(plan):
    assert Judge(request_of(plan)).test(plan, {}) is not None


def test_an_accepted_plan_has_the_latency_of_its_simulation(plan):
    request = request_of(plan)
    simulated = verify.judged(plan, request.profiles, request.sample)

    assert Judge(request).test(plan, {}).latency_s == simulated.worst_s > 0


def test_audits_of_a_single_model_cost_what_they_add_to_its_plan():
    alone = planned(single_model_cascade("middle"), table=TABLE)
    on_a100 = planned(alone.cascade.audited_by("large"), table=TABLE, pins=(Pin("large", frozenset({"a100-node"})),))
    added_usd = monthly(on_a100).usd - monthly(alone).usd

    audited = with_monitoring(alone, request_of(alone, has_audits=True), lambda _: on_a100)

    assert added_usd > 0
    assert audited.audit_tier_usd_per_month == pytest.approx(added_usd)

"""A certificate outlives an edit of costs, and only a promising search spends more of the error budget."""

import pytest

import coe
from coe.placement.api import validate_certificates
from coe.project.keys.cascade_key import cascade_entries
from tests.support.planning.timed_starter import write_project

pytestmark = pytest.mark.slow

LOSS = {"accuracy": "within 2% of large"}


def open_project(folder, first_ms, second_ms, guarantee=LOSS, **settings):
    times_ms = {"first": first_ms, "second": second_ms, "large": 20}
    write_project(
        folder,
        {"first": 0.3, "second": 0.3, "large": 0.05},
        rows=1500,
        timings={model: {"core": {1: f"{ms} ms"}} for model, ms in times_ms.items()},
        machines=["aws/c7i.large"],
        promise={**guarantee, "p99": "1 s", "load": "100/s"},
        **settings,
    )
    return coe.open(folder)


def attempts(folder):
    return len(coe.read(folder / ".coe/looks.yaml").questions)


def levels(cascades):
    return {cascade.tiers: cascade.certificate.level for cascade in cascades}


def test_a_small_edit_keeps_the_certificates_at_the_new_costs(tmp_path):
    project = open_project(tmp_path, 1, 1.5)
    before, searched = project.cascades(), project.front()

    edited = open_project(tmp_path, 1.5, 1)
    after = edited.cascades()

    assert [point.cascade for point in edited.front().candidates] != [point.cascade for point in searched.candidates]
    assert levels(after) == levels(before)
    assert attempts(tmp_path) == 1

    calls = {point.cascade.tiers: point.stats.calls for point in (*searched.candidates, *searched.path)}
    usd = sum(share * edited.front().unit_cost[model] for model, share in calls[after[0].tiers].items())
    assert after[0].compared.cost_per_1k == pytest.approx(1000 * usd)
    assert sum(tried.is_chosen for tried in edited.plan().tried) == 1


@pytest.mark.parametrize(
    "guarantee", [LOSS, pytest.param({"budget": "500 USD/month"}, marks=pytest.mark.long)], ids=["loss", "budget"]
)
def test_a_promising_edit_adds_a_stricter_test_and_undoing_it_is_free(tmp_path, guarantee):
    before = levels(open_project(tmp_path, 1, 40, guarantee).cascades())

    edited = open_project(tmp_path, 40, 1, guarantee)
    cascades = edited.cascades()
    after = levels(cascades)

    assert cascades[0].members[0] == "second"
    assert before.items() < after.items()
    assert max(after[tiers] for tiers in after.keys() - before.keys()) <= 0.005 + 1e-12
    validate_certificates(cascades, edited.predictions(), edited.workload())

    assert levels(open_project(tmp_path, 1, 40, guarantee).cascades()) == after
    assert attempts(tmp_path) == 2


def test_a_kept_cascade_can_be_pasted_and_reduced_but_does_not_outlive_its_guarantee(tmp_path):
    kept = open_project(tmp_path, 1, 40).cascades()[0]
    edited = open_project(tmp_path, 40, 1)
    assert kept.tiers in levels(edited.cascades())
    assert edited.stages.cascades.certify_without(kept, ["first"]).members == ("large",)

    pasted = open_project(tmp_path, 40, 1, cascade=cascade_entries(kept))
    assert levels(pasted.cascades()) == levels([kept])
    assert attempts(tmp_path) == 2

    other = open_project(tmp_path, 40, 1, {"accuracy": "within 3% of large"}).cascades()
    assert {cascade.certificate.epsilon for cascade in other} == {0.03}
    assert kept.tiers not in levels(other)

"""The division of the significance level among a front's candidates and its path, and its flow, by hand."""

from types import SimpleNamespace

import pytest

import coe
from coe.cascade import certify
from coe.cascade.candidates import MAX_CANDIDATES
from coe.cascade.certify import certify_all, fallback_procedure, initial_levels
from coe.errors import InvalidInput
from coe.types.seen import part_of_delta
from tests.support import factories


@pytest.mark.parametrize(
    ("front", "expected"),
    [
        ({"candidates": "abc", "chosen": "b"}, [0.7, 0.3, 0]),
        ({"candidates": "abc"}, [1, 0, 0]),
        ({"path": "xyz"}, [1, 0, 0]),
        ({"candidates": "ab", "path": "xy", "chosen": "b"}, [0.175, 0.075, 0.75, 0]),
        ({"candidates": "abc", "path": "xy", "path_share": 0.9, "simple_candidates": 2}, [0.05, 0.05, 0, 0.9, 0]),
        ({"candidates": "abc", "path": "xy", "path_share": 0.2, "simple_candidates": 2}, [0.8, 0.1, 0, 0.1, 0]),
    ],
)
def test_the_shares_add_up_to_the_level(front, expected):
    fields = {"candidates": "", "path": "", "chosen": "none", "path_share": None, "simple_candidates": 0} | front

    assert initial_levels(SimpleNamespace(**fields), 0.04) == pytest.approx([0.04 * share for share in expected])


@pytest.mark.parametrize(
    ("passes", "expected"),
    [("+++++", [1, 1, 1, 3, 3]), ("+-+++", [1, 1, 0, 2, 2]), ("-++-+", [1, 0, 0, 2]), ("+++-+", [1, 1, 1, 3])],
)
def test_a_level_passes_on_until_a_test_fails_and_testing_ends_with_the_last_level(passes, expected):
    results = iter(passes)

    def test(_answers, _sample, level):
        return SimpleNamespace(level=level, passed=next(results) == "+" and level > 0)

    outcomes = fallback_procedure(
        5 * [factories.cascade()], factories.table(n=20), SimpleNamespace(test=test), [1, 0, 0, 2, 0]
    )

    assert [outcome.level for outcome in outcomes] == expected


def test_the_comparison_has_the_reference_models_accuracy_on_the_certification_rows():
    table = factories.table(n=400, members=("small", "large"))
    held_out = table.split("certification")

    cascade = coe.certify(coe.search(table, {"small": 1, "large": 20}, "large", max_loss=0.1), table)

    assert cascade.compared.reference_accuracy == pytest.approx((held_out.answers[:, 1] == held_out.labels).mean())


def written_front(table, thresholds):
    """A front whose candidates, from the safest to the cheapest, all pass."""
    front = coe.search(table, {"small": 1, "large": 20}, "large", max_loss=0.5)
    cascades = [factories.cascade(first=("small",), threshold=threshold) for threshold in thresholds]
    points = tuple(
        front.alone.model_copy(update={"cascade": cascade, "cost_per_1k": threshold})
        for cascade, threshold in zip(cascades, thresholds, strict=True)
    )
    changes = {"candidates": points, "path": (), "chosen": points[0], "simple_candidates": 0, "method": "written"}
    return front.model_copy(update=changes)


def proposed_thresholds(front, table):
    *cascades, alone = certify_all(front, table)
    assert alone.members == ("large",)
    return [cascade.tiers[0].threshold for cascade in cascades]


def test_fine_thresholds_and_a_long_path_are_thinned_to_a_few_that_include_both_ends():
    table = factories.table(n=400, members=("small", "large"))
    thresholds = [round(0.99 - step / 100, 2) for step in range(3 * MAX_CANDIDATES + 1)]
    written = written_front(table, thresholds)
    searched = written.model_copy(update={"method": "exhaustive"})
    on_path = searched.model_copy(update={"candidates": (), "path": written.candidates[:10]})

    assert proposed_thresholds(searched, table) == thresholds[::-1]
    assert proposed_thresholds(written, table) == thresholds[::-3]
    assert proposed_thresholds(on_path, table) == thresholds[9::-3]


def test_a_front_for_a_budget_has_no_limit_to_certify():
    table = factories.table(n=400, members=("small", "large"))

    with pytest.raises(InvalidInput, match="budget"):
        coe.certify(written_front(table, [0.9]).model_copy(update={"is_for_budget": True}), table)


@pytest.mark.parametrize(("path_share", "level"), [(None, 0.25), (0.9, 0.9)])
def test_the_missing_labels_are_those_of_the_test_with_the_best_chance(monkeypatch, path_share, level):
    table = factories.table(n=400, members=("small", "large"))
    front = written_front(table, [0.02, 0.01])
    changes = {"candidates": front.candidates[:1], "path": front.candidates[1:], "path_share": path_share}
    front = front.model_copy(update=changes | {"epsilon": 0.04})
    monkeypatch.setattr(certify, "additional_labels", lambda outcome, *_: round(1e6 * outcome.level))

    (alone,) = certify_all(front, table)

    assert alone.compared.new_labels == pytest.approx(1e6 * level * front.delta * part_of_delta(1), abs=1)

"""The division of the significance level among a front's candidates and its path, and its flow, by hand."""

from types import SimpleNamespace

import pytest

import coe
from coe.cascade.certify import fallback_procedure, initial_levels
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

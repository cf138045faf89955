"""The division of the significance level among a front's candidates and its path, by hand."""

from types import SimpleNamespace

import pytest

from coe.cascade.certify import initial_levels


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

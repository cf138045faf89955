"""The memory of recent simulations."""

import pytest

from coe.placement.simulator.memo import Memo


@pytest.mark.parametrize("result", [(0.25,), ()])
def test_a_known_result_is_not_computed_again(result):
    memo = Memo(max_results=2)

    assert memo.get("a", lambda: result) == result
    assert memo.get("a", lambda: pytest.fail("computed again")) == result
    assert memo.get("b", lambda: (1.0,)) == (1.0,)


def test_the_least_recently_used_result_is_forgotten_first():
    memo = Memo(max_results=3)

    for key in "abcad":
        memo.get(key, key.upper)

    assert list(memo.results().items()) == [("c", "C"), ("a", "A"), ("d", "D")]


@pytest.mark.parametrize(("added", "kept"), [("", ""), ("a", "a"), ("ab", "ab"), ("abc", "bc"), ("abcde", "de")])
def test_only_the_latest_added_results_are_kept(added, kept):
    memo = Memo(max_results=2)

    memo.add(dict.fromkeys(added, 1))

    assert "".join(memo.results()) == kept


def test_a_large_memo_is_filled_exactly_to_its_limit():
    memo = Memo(max_results=1000)

    memo.add({str(number): number for number in range(1001)})

    assert list(memo.results().values()) == list(range(1, 1001))

"""Tables of benchmarks are read in a terminal of 80 columns."""

from __future__ import annotations

from benchmarks.figures import WIDTH, table


def test_a_narrow_table_stands_upright() -> None:
    assert table([{"service": "a", "p99": 0.25}, {"service": "long", "p99": 1.0}]) == (
        "service   p99\na        0.25\nlong        1"
    )


def test_a_wide_table_is_turned_and_goes_on_below() -> None:
    rows = [{"service": f"s{i}", **{f"a figure {k}": 1000 * i + k for k in range(12)}} for i in range(30)]
    text = table(rows)
    assert max(map(len, text.splitlines())) <= WIDTH
    assert text.splitlines()[0].split() == ["service", *(f"s{i}" for i in range(11))]
    for row in rows:
        assert all(str(value) in text.split() for value in row.values())


def test_a_long_sentence_goes_on_in_the_next_line() -> None:
    text = table([{"set": "tools", "what happened": "saving after 600 requests, " * 5, "usd": 1.5}])
    assert max(map(len, text.splitlines())) <= WIDTH
    assert " ".join(text.split()).count("saving after 600") == 5
    assert text.splitlines()[-1].split() == ["usd", "1.5"]


def test_a_key_that_only_some_rows_have_is_empty_in_the_others() -> None:
    assert table([{"a": 1}, {"a": 2, "b": 3}]).splitlines() == ["a  b", "1   ", "2  3"]

"""JSON with long lists of numbers gives what Python's lists would have given."""

from __future__ import annotations

from typing import Any

import numpy as np
import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.serving.http import number_arrays
from coe.serving.http.predict_api import parsed_items

ROW = np.random.default_rng(0).normal(size=600).tolist()
TEXT = orjson.dumps(ROW).decode()
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=2), inner, max_size=4),
    max_leaves=12,
)


def plain(value: Any) -> Any:
    """The same with lists for arrays, and decimals for all numbers."""
    if isinstance(value, np.ndarray):
        return value.tolist()
    if isinstance(value, dict):
        return {key: plain(part) for key, part in value.items()}
    if isinstance(value, list):
        return [plain(part) for part in value]
    return float(value) if isinstance(value, int) and not isinstance(value, bool) else value


def with_spaces(text: bytes) -> bytes:
    """Long enough for the quick way, however few its numbers."""
    return text + b" " * number_arrays.LONG_BYTES * (1 + text.count(b"["))


@given(VALUES)
def test_every_value_is_as_orjson_reads_it(value: Any) -> None:
    body = with_spaces(orjson.dumps(value))
    assert plain(number_arrays.loads(body)) == plain(orjson.loads(body))


@pytest.mark.parametrize(
    "text",
    [
        b"[1, [2]]",
        b"[[1], 2]",
        b"[[1], [2, 3]]",
        b"[[], [1]]",
        b'{"a": [1], "a": [2]}',
        b'{"[": [1, 2]}',
        b"[true, 1]",
        b"[1, true]",
        b"[1, null]",
        b"[18446744073709551616]",
    ],
)
def test_lists_that_are_no_arrays_stay_what_they_are(text: bytes) -> None:
    assert plain(number_arrays.loads(with_spaces(text))) == plain(orjson.loads(text))


@pytest.mark.parametrize("text", [b"", b"[1,", b"[NaN]", b'"\\ud800"', b"\xff"])
def test_no_json_is_refused_as_by_orjson(text: bytes) -> None:
    with pytest.raises(orjson.JSONDecodeError):
        number_arrays.loads(with_spaces(text))


def test_long_lists_become_arrays_of_their_shape() -> None:
    flat, nested = number_arrays.loads(orjson.dumps([{"a": ROW}, {"a": [ROW, ROW]}]))
    assert flat["a"].tolist() == ROW
    assert nested["a"].shape == (2, 600)


@pytest.mark.parametrize(
    "items",
    [
        '{"input": ROW}, {"id": "b", "input" : ROW}',
        '{"id": "\\"input\\": [1]", "input": ROW}',
        '{"input": ROW, "input": [1]}',
        '{"\\u0069nput": ROW}, {"input": ROW}',
        '{"id": {"data": ROW}, "input": ROW}',
        '{"input": ROW, "data": ROW}',
        '{"input": [ROW]}',
        '{"input": ROW',
        *(f'{{"input": {TEXT[:-1].rpartition(",")[0]}, {last}]}}' for last in ("3.4e38", "-3.5e38", "1e60")),
        *(f'{{"input": [{first}, {TEXT.partition(",")[2]}}}' for first in ("1e39", "null", "NaN", "true", '"1"')),
    ],
)
def test_requests_mean_the_same_with_and_without_quick_readers(items: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome() -> object:
        try:
            found = parsed_items(f'{{"items": [{items}]}}'.replace("ROW", TEXT).encode(), (600,), iter("xyz"))
        except InvalidInput as error:
            return [(problem.where, problem.rule) for problem in error.problems]
        return {name: (array.dtype, array.tobytes()) for name, array in found.items()}

    as_arrays = outcome()
    monkeypatch.setattr(number_arrays, "loads", orjson.loads)
    packed = outcome()
    monkeypatch.setattr(number_arrays, "finite_floats", lambda _value: None)
    assert as_arrays == packed == outcome()

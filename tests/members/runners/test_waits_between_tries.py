"""The wait that a refused request is asked for."""

from __future__ import annotations

import time
from email.utils import formatdate

import pytest

from coe.io.llm.retry_after import retry_after_s


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({}, 0.0),
        ({"retry-after": "2"}, 2.0),
        ({"retry-after": "0.5"}, 0.5),
        ({"retry-after": "1", "retry-after-ms": "250"}, 0.25),
        ({"retry-after": "3", "retry-after-ms": "soon"}, 3.0),
        ({"retry-after": "Wed, 21 Oct 2015 07:28:00 GMT"}, 0.0),
        ({"retry-after": "tomorrow"}, 0.0),
        ({"retry-after": "-5"}, 0.0),
        ({"retry-after": "nan"}, 0.0),
    ],
)
def test_it_is_read_as_providers_write_it(headers: dict[str, str], seconds: float) -> None:
    assert retry_after_s(headers) == seconds


def test_it_may_be_a_date() -> None:
    in_an_hour = formatdate(time.time() + 3600, usegmt=True)
    assert retry_after_s({"retry-after": in_an_hour}) == pytest.approx(3600, abs=60)

"""Every client strips its key, and no error quotes one."""

from contextlib import closing
from pathlib import Path

import httpx
import numpy as np
import pytest

from coe.errors import CoeError
from coe.gateway.config import LanguageModel, key_of
from coe.members.base import make_runner
from coe.members.shorthand import member_from
from coe.types import Pool

KEY = "made-up-0123456789abcdef"
KEY_LIKE_A_NAME = "hf_" + "0123456789" * 3
ENTRIES = {
    "endpoint": {"endpoint": "http://model.test/v2/models/m"},
    "hosted": {"openai": "m", "at": "http://model.test/v1"},
}


@pytest.fixture(autouse=True)
def sent(monkeypatch):
    """The keys that reach a server, which rejects and repeats them."""
    headers = []

    def reject(_transport, request):
        headers.append(request.headers["authorization"])
        return httpx.Response(401, text=f"{headers[-1]} is not valid")

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", reject)
    return headers


def error_of(kind, variable):
    def call():
        if kind == "gateway":
            return key_of(LanguageModel(openai="m", usd_per_hour=1, key=variable), "m")

        member = member_from("m", ENTRIES[kind] | {"key": variable}, Path())
        pool = Pool(classes=("a", "b"), members=(member,), input_shape=(1,), input_dtype="text")
        with closing(make_runner(member, pool, Path())) as runner:
            runner.load()
            return runner.predict(np.array([["text"]]))

    with pytest.raises(CoeError) as raised:
        call()
    return str(raised.value)


@pytest.mark.parametrize("kind", ENTRIES)
def test_a_key_is_stripped_and_a_server_cannot_make_us_repeat_it(monkeypatch, sent, kind):
    monkeypatch.setenv("MODEL_KEY", f" {KEY}\r\n")

    assert "401 Bearer *** is not valid" in error_of(kind, "MODEL_KEY")
    assert sent == [f"Bearer {KEY}"]


@pytest.mark.parametrize("kind", [*ENTRIES, "gateway"])
@pytest.mark.parametrize("value", [f"{KEY}\nsecond line", f"\N{LEFT DOUBLE QUOTATION MARK}{KEY}"])
def test_a_key_that_fits_no_header_is_refused_without_quoting_it(monkeypatch, sent, kind, value):
    monkeypatch.setenv("MODEL_KEY", value)

    message = error_of(kind, "MODEL_KEY")

    assert "MODEL_KEY must be one line of ASCII text" in message
    assert KEY not in message
    assert sent == []


@pytest.mark.parametrize("kind", ENTRIES)
@pytest.mark.parametrize("key", [KEY, KEY_LIKE_A_NAME])
def test_a_key_in_place_of_its_variable_is_not_quoted(kind, key):
    assert "0123456789" not in error_of(kind, key)

"""Every route says that a text was truncated, and rejects a text above a token limit before any model is called."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from tokenizers import Tokenizer, models, pre_tokenizers

from coe.errors import InvalidInput
from coe.io.web.access import AccessPolicy
from coe.serving.http.handle_api import HandleApi
from coe.serving.http.protocol import Service
from coe.serving.http.text_counts import REJECTED_TEXTS, TRUNCATED_TEXTS
from coe.serving.http.v2.messages import CLASSES
from coe.serving.http.v2.rpc import V2Rpc
from coe.types import Access
from coe.types.token_limits import TokenLimit
from tests.serving.moderation_case import ModerationRouter
from tests.serving.web_case import NAME, Served, served

pytestmark = pytest.mark.slow

MAX_TOKENS = 20
FITTING = " ".join(["word"] * MAX_TOKENS)
LONG = f"{FITTING} more"


def body_for(path: str, text: str) -> dict[str, Any]:
    bodies: dict[str, dict[str, Any]] = {
        "/predict": {"items": [{"input": text}]},
        "/": {"inputs": text},
        "/v1/moderations": {"input": text},
        "/v1/chat/completions": {"model": NAME, "messages": [{"role": "user", "content": text}]},
    }
    return bodies.get(path, {"inputs": [{"name": "input", "datatype": "BYTES", "shape": [1, 1], "data": [text]}]})


PATHS = ["/predict", "/", "/v1/moderations", "/v1/chat/completions", f"/v2/models/{NAME}/infer"]


@pytest.fixture(scope="module")
def limit(tmp_path_factory: pytest.TempPathFactory) -> TokenLimit:
    """A limit at which each word is one token."""
    tokenizer = Tokenizer(models.WordLevel({"?": 0}, unk_token="?"))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    path = tmp_path_factory.mktemp("tokenizer") / "words.json"
    tokenizer.save(str(path))
    return TokenLimit(model="large", tokenizer=str(path), max_tokens=MAX_TOKENS)


@pytest.fixture(scope="module")
def rejecting(limit: TokenLimit) -> Iterator[Served]:
    with served(router=ModerationRouter(token_limits=(limit,))) as service:
        yield service


@pytest.mark.parametrize("path", PATHS)
def test_a_reply_says_that_its_text_was_truncated(path: str) -> None:
    counted = TRUNCATED_TEXTS.total()
    with served(router=ModerationRouter()) as service:
        short, long = (httpx.post(service.url + path, json=body_for(path, text)) for text in ("hi", LONG))

    assert (short.headers.get("x-coe-truncated"), long.headers["x-coe-truncated"]) == (None, "1")
    assert ("truncated" in short.text, "truncated" in long.text) == (False, path != "/")
    assert TRUNCATED_TEXTS.total() > counted


@pytest.mark.parametrize("text", [LONG, LONG * 9000], ids=["one-token-more", "a-megabyte"])
@pytest.mark.parametrize("path", PATHS)
def test_a_long_text_reaches_no_model(rejecting: Served, path: str, text: str) -> None:
    assert httpx.post(rejecting.url + path, json=body_for(path, FITTING)).status_code == 200
    queries = len(rejecting.router.ids)
    counted = REJECTED_TEXTS["large"]

    response = httpx.post(rejecting.url + path, json=body_for(path, text))

    assert response.status_code == 413
    assert "must have at most 20 tokens" in response.text
    assert (len(rejecting.router.ids), REJECTED_TEXTS["large"]) == (queries, counted + 1)


def test_in_a_partial_request_a_long_text_fails_alone(rejecting: Served) -> None:
    body = {"items": [{"id": str(number), "input": text} for number, text in enumerate(["", LONG, "hi", LONG, "hi"])]}
    whole = httpx.post(f"{rejecting.url}/predict", json={"items": body["items"][2:]})
    answers = httpx.post(f"{rejecting.url}/predict?partial=1", json=body).json()["answers"]

    assert (whole.status_code, whole.json()["errors"][0]["field"]) == (413, "text 2 of the request")
    assert [answer["id"] for answer in answers] == list("01234")
    assert ["error" in answer for answer in answers] == [True, True, False, True, False]


class GrpcContext:
    """The part of gRPC's context that a handler uses."""

    details = ""

    def __getattr__(self, name: str) -> Any:
        return lambda *_: "" if name == "peer" else ()

    def set_details(self, details: str) -> None:
        self.details = details


def test_handles_and_grpc_flag_and_reject_too(limit: TokenLimit) -> None:
    router = ModerationRouter(token_limits=(limit,))
    service = Service(router.plan, Access(), router.ask, router.is_alive, list)
    arguments = (service, AccessPolicy(Access(), time.monotonic), None, time.monotonic)
    context = GrpcContext()

    async def infer(text: str) -> Any:
        request = CLASSES["ModelInferRequest"](model_name=NAME)
        request.inputs.add(name="input", datatype="BYTES", shape=[1, 1]).contents.bytes_contents.append(text.encode())
        return await V2Rpc(*arguments).respond("ModelInfer", request.SerializeToString(), context)

    async def run() -> None:
        handle = HandleApi(*arguments)
        cut, rejected = (await handle.predict([FITTING, LONG], partial=True))["answers"]
        assert (cut["truncated"], "error" in rejected) == (True, True)
        with pytest.raises(InvalidInput, match="at most 20 tokens"):
            await handle.predict([FITTING, LONG])

        assert (await infer(FITTING)).parameters["truncated"].int64_param == 1
        await infer(LONG)
        await router.stop()

    asyncio.run(run())
    assert "at most 20 tokens" in context.details


def test_a_service_does_not_start_without_its_tokenizer(limit: TokenLimit) -> None:
    router = ModerationRouter(token_limits=(limit.model_copy(update={"tokenizer": "missing.json"}),))
    with pytest.raises(InvalidInput, match=r"needs the file missing\.json"):
        Service(router.plan, Access(), router.ask, router.is_alive, list)

"""A service below a path of its own, as Ray Serve mounts it where several answer at one port."""

from __future__ import annotations

import asyncio
import re

import httpx
import pytest

from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.types import Access
from tests.serving.live_case import watch
from tests.serving.moderation_case import ModerationRouter
from tests.serving.web_case import NAME, FakeRouter, item, planned

BELOW = "http://127.0.0.1/teams/shop"
MODEL = f"/v2/models/{NAME.replace('/', '%2F')}"
INFER = {"inputs": [{"name": "input", "shape": [1, 2, 2], "datatype": "FP32", "data": [3, 0, 0.5, -1]}]}
INFER_TEXT = {"inputs": [{"name": "input", "shape": [1, 1], "datatype": "BYTES", "data": ["idiot"]}]}
CHAT = {"model": NAME, "messages": [{"role": "user", "content": "3"}]}


@pytest.mark.parametrize("is_text", [False, True], ids=["numbers", "texts"])
def test_every_protocol_and_page_answers_below_a_prefix(is_text: bool) -> None:
    """With the same replies as at the root; the page's links are relative, so its address ends with a slash."""

    async def replies(url: str, root_path: str) -> list[tuple[int, str]]:
        router = ModerationRouter() if is_text else FakeRouter(planned())
        api = application(Service(router.plan, Access(), router.ask, router.is_alive, list, watch()))
        transport = httpx.ASGITransport(app=api, root_path=root_path)
        async with httpx.AsyncClient(transport=transport, base_url=url, headers={"x-request-id": "mine"}) as client:
            asked = [
                *[await client.get(path) for path in ("/", "/readyz", "/plan", "/v2", MODEL, "/nothing")],
                await client.post("/predict", json={"items": [{"id": "a", "input": "idiot" if is_text else item(3)}]}),
                await client.post(f"{MODEL}/infer", json={"id": "a", **(INFER_TEXT if is_text else INFER)}),
                await client.post("/v1/chat/completions", json=CHAT),
                await client.post("/v1/moderations", json={"input": "idiot"}),
                *[await client.post(path, json={"inputs": "idiot"}) for path in ("/", "/invocations")],
            ]
            if root_path:
                page = await client.get(url)
                assert (page.status_code, page.headers["location"]) == (307, f"{BELOW}/")
        await router.stop()
        return [(reply.status_code, re.sub(r'"created":\d+', "", reply.text)) for reply in asked]

    below, at_root = asyncio.run(replies(BELOW, "/teams/shop")), asyncio.run(replies("http://127.0.0.1", ""))
    assert below == at_root
    assert [status for status, _ in below] == [200] * 5 + [404, 200, 200] + [200 if is_text else 404] * 4

"""The items that a router holds stay within its budget, even if they are far larger than their bodies."""

import asyncio
import base64
import gc
import io
import json
import tracemalloc
from collections import Counter

import httpx
import pytest
from PIL import Image

from coe.serving.http import protocol, web
from coe.serving.http.large_bodies import LARGE_BYTES
from coe.types import Access
from coe.types.records import Answer
from tests.serving.web_case import planned, served

pytestmark = pytest.mark.slow

BUDGET_BYTES = 2_000_000
SIDE = 64


def text_items(count):
    return planned(is_text=True), [{"input": "a" * 12_000}] * count


def pixel_items(count):
    plan = planned()
    pool = plan.pool.model_copy(update={"input_shape": (3, SIDE, SIDE), "is_pixels": True})

    file = io.BytesIO()
    Image.new("RGB", (SIDE, SIDE)).save(file, "PNG")
    return plan.model_copy(update={"pool": pool}), [{"input": base64.b64encode(file.getvalue()).decode()}] * count


async def send_at_once(plan, items, requests):
    """Return the statuses of equal requests, the most bytes of items at once, and what the budget holds afterward."""
    held_bytes = [0]

    async def ask(parsed, _timeout_s):
        size_bytes = sum(item.nbytes for item in parsed.values())
        held_bytes.append(held_bytes[-1] + size_bytes)
        await has_all_arrived.wait()
        held_bytes.append(held_bytes[-1] - size_bytes)
        return [Answer(name, 0.0, 0.0, 0, 0, 1.0, False) for name in parsed]

    async def post():
        response = await client.post("/predict", content=json.dumps({"items": items}))
        statuses[response.status_code] += 1
        if statuses.total() + len(held_bytes) > requests:
            has_all_arrived.set()

    has_all_arrived = asyncio.Event()
    statuses = Counter()
    service = protocol.Service(plan, Access(), ask, lambda: True, list)
    transport = httpx.ASGITransport(web.application(service))
    headers = {"content-type": "application/json"}

    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers=headers) as client:
        await asyncio.wait_for(asyncio.gather(*(post() for _ in range(requests))), 20)
    return statuses, max(held_bytes), service.budget.held_bytes


@pytest.fixture
def small_budget(monkeypatch):
    monkeypatch.setattr(protocol, "budget_bytes", lambda *_: BUDGET_BYTES)


@pytest.mark.usefixtures("small_budget")
@pytest.mark.parametrize("items_of", [text_items, pixel_items])
def test_requests_whose_items_do_not_fit_beside_the_others_get_503(items_of):
    statuses, most_bytes, remaining_bytes = asyncio.run(send_at_once(*items_of(10), requests=8))

    assert statuses == {200: 3, 503: 5}
    assert most_bytes <= BUDGET_BYTES
    assert remaining_bytes == 0


@pytest.mark.usefixtures("small_budget")
@pytest.mark.parametrize("items_of", [text_items, pixel_items])
def test_a_request_whose_items_would_never_fit_gets_413(items_of):
    assert asyncio.run(send_at_once(*items_of(30), requests=1)) == ({413: 1}, 0, 0)


@pytest.fixture(scope="module")
def text_service():
    with served(is_text=True) as service:
        yield service


@pytest.mark.parametrize("size_bytes", [LARGE_BYTES // 2, LARGE_BYTES + 1])
@pytest.mark.parametrize(
    ("path", "items", "status"),
    [
        ("/predict", ["TEXT", "TEXT"], 200),
        ("/predict", ["TEXT", "TEXT", 5], 422),
        ("/predict?partial=1", ["TEXT", "TEXT", 5], 200),
        ("/predict?partial=1", [["TEXT", "TEXT", 5]], 422),
    ],
)
def test_a_request_is_freed_without_the_garbage_collector(text_service, size_bytes, path, items, status):
    body = json.dumps({"items": [{"input": item} for item in items]}).replace("TEXT", "a" * (size_bytes // 2)).encode()
    requests = 10

    with httpx.Client(
        base_url=text_service.url, headers={"content-type": "application/json"}, trust_env=False
    ) as client:
        client.post(path, content=body)
        gc.disable()
        tracemalloc.start()
        try:
            statuses = {client.post(path, content=body).status_code for _ in range(requests)}
            client.get("/readyz")
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            gc.enable()

    assert statuses == {status}
    assert held_bytes < 0.8 * requests * size_bytes

"""The items that a router holds stay within its budget, even if they are far larger than their bodies."""

import asyncio
import base64
import io
import json
from collections import Counter

import httpx
import pytest
from PIL import Image

from coe.serving.http import protocol, web
from coe.types import Access
from coe.types.records import Answer
from tests.serving.web_case import planned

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


@pytest.fixture(autouse=True)
def small_budget(monkeypatch):
    monkeypatch.setattr(protocol, "budget_bytes", lambda *_: BUDGET_BYTES)


@pytest.mark.parametrize("items_of", [text_items, pixel_items])
def test_requests_whose_items_do_not_fit_beside_the_others_get_503(items_of):
    statuses, most_bytes, remaining_bytes = asyncio.run(send_at_once(*items_of(10), requests=8))

    assert statuses == {200: 3, 503: 5}
    assert most_bytes <= BUDGET_BYTES
    assert remaining_bytes == 0


@pytest.mark.parametrize("items_of", [text_items, pixel_items])
def test_a_request_whose_items_would_never_fit_gets_413(items_of):
    assert asyncio.run(send_at_once(*items_of(30), requests=1)) == ({413: 1}, 0, 0)

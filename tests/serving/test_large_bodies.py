"""One large request holds nobody else up: bodies have limits, and large ones are parsed by a process of their own."""

from __future__ import annotations

import asyncio
import time

import numpy as np
import orjson
import pytest

from coe.errors import InvalidInput
from coe.io.web.request_context import UniqueIds
from coe.serving.http.large_bodies import LARGE_BYTES, BodyParser
from coe.serving.http.predict_api import parsed_items
from coe.serving.http.protocol import MAX_TEXT_CHARS, TooLarge, most_bytes
from tests.support import factories

NUMBERS = 100_000


def body_of(items: int, numbers: int = NUMBERS) -> bytes:
    rows = np.random.default_rng(0).random((items, numbers))
    return orjson.dumps({"items": [{"input": row.tolist()} for row in rows]})


@pytest.mark.slow
def test_the_event_loop_goes_on_while_a_large_body_is_parsed() -> None:
    async def longest_s(parser: BodyParser, body: bytes) -> tuple[float, float]:
        """Processor time of this thread between two looks of another task, and the same of parsing on the spot."""
        spent_s = [time.thread_time()]

        async def look() -> None:
            while True:
                await asyncio.sleep(0)
                spent_s.append(time.thread_time())

        looking = asyncio.ensure_future(look())
        items = await parser.parsed(parsed_items, body, (NUMBERS,), UniqueIds())
        looking.cancel()
        began_s = time.thread_time()
        expected = parsed_items(body, (NUMBERS,), UniqueIds())
        on_the_spot_s = time.thread_time() - began_s
        for found, there in zip(items.values(), expected.values(), strict=True):
            np.testing.assert_array_equal(found, there)
        return float(np.diff(spent_s).max()), on_the_spot_s

    stopped_s, on_the_spot_s = asyncio.run(longest_s(BodyParser(), body_of(10)))
    assert stopped_s < on_the_spot_s / 4


@pytest.mark.slow
def test_mistakes_in_large_bodies_are_told_as_in_small_ones() -> None:
    async def asking() -> None:
        parser = BodyParser()
        large = body_of(2, 80_000)
        assert len(large) > LARGE_BYTES
        with pytest.raises(InvalidInput, match=r"items\[0\].input: must have shape"):
            await parser.parsed(parsed_items, large, (4,), UniqueIds())
        with pytest.raises(TooLarge, match="must be at most 1 items"):
            await parser.parsed(parsed_items, large, (80_000,), UniqueIds(), 1)
        assert parser._process is not None
        parser._process.kill()
        with pytest.raises(RuntimeError, match="has exited"):
            await parser.parsed(parsed_items, large, (80_000,), UniqueIds())
        assert len(await parser.parsed(parsed_items, large, (80_000,), UniqueIds())) == 2

    asyncio.run(asking())


@pytest.mark.parametrize("shape", [(1,), (4,), (3, 8, 8)])
def test_a_body_may_be_as_large_as_its_items_however_they_are_written(shape: tuple[int, ...]) -> None:
    pool = factories.pool(input_shape=shape)
    longest = np.full(shape, -np.finfo(np.float32).tiny * 1.0000001, dtype=np.float64)
    items = [{"id": str(n).rjust(200, "x"), "input": longest.tolist()} for n in range(50)]
    body = orjson.dumps({"items": items}, option=orjson.OPT_INDENT_2)
    assert len(body) <= most_bytes(pool, 50)
    assert len(parsed_items(body, shape, UniqueIds(), 50)) == 50
    assert most_bytes(pool, 1000) < 1000 * (5000 + 64 * np.prod(shape))


def test_checking_a_long_text_takes_no_longer_than_reading_it() -> None:
    body = orjson.dumps({"items": [{"input": "ä" * MAX_TEXT_CHARS}] * 5})

    def thread_s(work: object) -> float:
        began_s = time.thread_time()
        assert callable(work)
        work()
        return time.thread_time() - began_s

    read_s = min(thread_s(lambda: orjson.loads(body)) for _ in range(3))
    assert thread_s(lambda: parsed_items(body, (1,), UniqueIds(), is_text=True)) < 20 * read_s

"""Large bodies cost bounded memory, and an answer that nobody waits for counts as lost."""

import asyncio
import json

import psutil
import pytest

from coe.router.queries import CLIENT_IS_GONE
from coe.serving.http import large_bodies
from coe.serving.http.protocol import TooLarge, check_objects
from coe.types.records import Answer
from tests.support.core_case import CASCADE, Service


def test_too_many_objects_are_refused_unparsed_but_braces_in_texts_are_not():
    check_objects(json.dumps({"items": [{"input": '\\"{' * 100}] * 10}).encode(), max_items=10)

    with pytest.raises(TooLarge, match="at most 10 items"):
        check_objects(b'{"items": [' + b'{"input": "a"},' * 100 + b"not even JSON", max_items=10)


@pytest.mark.slow
def test_the_parser_ends_once_it_is_idle_after_a_huge_body(monkeypatch):
    monkeypatch.setattr(large_bodies, "IDLE_S", 0.05)

    async def parse_twice():
        parser = large_bodies.BodyParser()
        for _ in range(2):
            assert await parser.parsed(len, bytes(2 * large_bodies.HUGE_BYTES)) == 2 * large_bodies.HUGE_BYTES
            process = psutil.Process(parser._process.pid)
            async with asyncio.timeout(20):
                while process.is_running():
                    await asyncio.sleep(0.05)

    asyncio.run(parse_twice())


def test_an_answer_for_a_client_that_has_left_is_lost_and_its_calls_are_billed():
    service = Service(CASCADE)

    async def ask_and_leave():
        CLIENT_IS_GONE.set(lambda: True)
        await service.asked([0])

    service.during(ask_and_leave())

    (answer,) = [record for record in service.records if isinstance(record, Answer)]
    assert (answer.status, answer.cause) == ("failed", "client_gone")
    assert len(service.records) > 1

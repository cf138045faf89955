"""The timing of a running language-model server, over concurrency and lengths, by streamed chat completions."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from statistics import fmean
from typing import Any, NamedTuple

import httpx
import orjson

from coe.cost.tokens import TokenUsage
from coe.errors import Unavailable
from coe.io.web.httpx_transport import connection_options
from coe.io.web.outgoing import connect_timeout_s
from coe.types.servers import SpeedRun
from coe.utils.event_loop import outside_event_loop

CONCURRENCIES = (1, 2, 4, 8, 16, 32, 64, 128, 256)
RUN_S, FEWEST_EACH = 5.0, 3
"""A run lasts at least so long, and until each client has had so many replies."""
SATURATED = 1.15
"""The gain in throughput from four times the concurrency below which no higher one is tried."""
FEWEST_TOKENS = 8
TIMEOUT_S = 600.0

_WORDS = "time year people way day man thing woman life child world school state family group country hand part place"
_TASK = "Write a very long story with these words."


class _Reply(NamedTuple):
    usage: TokenUsage
    first_token_s: float
    latency_s: float


class ServerTimer:
    """The clients of one server. Every prompt is new, so that no prompt cache helps."""

    def __init__(self, url: str, model: str, key: str | None = None) -> None:
        self._url, self._headers = f"{url}/chat/completions", {"Authorization": f"Bearer {key}"} if key else {}
        self._fields: dict[str, Any] = {"model": model, "stream": True, "stream_options": {"include_usage": True}}
        self._random = random.Random(0)
        self._connection = connection_options(url)

    def sweep(
        self, prompt_tokens: float, completion_tokens: float, within_s: float, tell: Callable[[SpeedRun], None]
    ) -> list[SpeedRun]:
        """Runs at rising concurrency, until requests take longer than `within_s` or gain nothing; then at other lengths.

        Raises `Unavailable` where a request fails.
        """
        prompt, completion = round(prompt_tokens), max(FEWEST_TOKENS, round(completion_tokens))
        words = max(4, prompt - outside_event_loop(asyncio.run)(self._warm_up()))
        runs: list[SpeedRun] = []

        def run(clients: int, words: int, tokens: int) -> None:
            runs.append(outside_event_loop(asyncio.run)(self._run(clients, words, tokens)))
            tell(runs[-1])

        for clients in CONCURRENCIES:
            run(clients, words, completion)
            is_saturated = len(runs) > 2 and runs[-1].requests_per_s < SATURATED * runs[-3].requests_per_s
            if is_saturated or runs[-1].latency_s > within_s:
                break
        run(1, 2 * words, max(FEWEST_TOKENS, completion // 2))
        run(max(1, clients // 2), max(4, words // 4), 2 * completion)
        return runs

    def _client(self) -> httpx.AsyncClient:
        """A client with a new connection for each request: a server may close a kept one just as the next is sent."""
        headers = {**self._headers, "Connection": "close"}
        timeout = httpx.Timeout(TIMEOUT_S, connect=connect_timeout_s(TIMEOUT_S))
        transport = httpx.AsyncHTTPTransport(**self._connection)
        return httpx.AsyncClient(headers=headers, timeout=timeout, transport=transport)

    async def _warm_up(self) -> int:
        """Ask for replies of full length where the server knows `ignore_eos`. Returns the tokens of a prompt without words."""
        async with self._client() as client:
            self._fields["ignore_eos"] = True
            try:
                reply = await self._ask(client, 0, FEWEST_TOKENS)
            except Unavailable:
                del self._fields["ignore_eos"]
                reply = await self._ask(client, 0, FEWEST_TOKENS)
        return reply.usage.prompt_tokens

    async def _run(self, clients: int, words: int, tokens: int) -> SpeedRun:
        """One run. Each client's first reply is cut short and left out, so that they do not move in step."""
        replies: list[list[_Reply]] = [[] for _ in range(clients)]
        ends_s = time.perf_counter() + RUN_S

        def goes_on() -> bool:
            return time.perf_counter() < ends_s or min(map(len, replies)) < FEWEST_EACH

        async def keep_asking(number: int) -> None:
            async with self._client() as client:  # one pool for hundreds of connections is slower than the server
                await self._ask(client, words, 1 + tokens * number // clients)
                while goes_on():
                    reply = await self._ask(client, words, tokens)
                    if goes_on():  # later ones had fewer neighbours
                        replies[number].append(reply)

        await asyncio.gather(*map(keep_asking, range(clients)))
        every = [reply for own in replies for reply in own]
        later_tokens = sum(max(0, reply.usage.completion_tokens - 1) for reply in every)
        if not later_tokens:
            raise Unavailable(f"{self._url} ends every reply after one token, so its speed cannot be measured")
        return SpeedRun(
            prompt_tokens=fmean(max(1, reply.usage.prompt_tokens) for reply in every),
            completion_tokens=fmean(reply.usage.completion_tokens for reply in every),
            requests_per_s=clients / fmean(reply.latency_s for reply in every),
            first_token_s=fmean(reply.first_token_s for reply in every),
            between_tokens_s=sum(reply.latency_s - reply.first_token_s for reply in every) / later_tokens,
        )

    async def _ask(self, client: httpx.AsyncClient, words: int, tokens: int) -> _Reply:
        """One timed request. Where the server counts no tokens, a word and a chunk count as one each."""
        prompt = " ".join([*self._random.choices(_WORDS.split(), k=words), _TASK])
        body = {**self._fields, "messages": [{"role": "user", "content": prompt}], "max_tokens": tokens}
        began_s, first_s, chunks, usage = time.perf_counter(), 0.0, 0, None
        try:
            async with client.stream("POST", self._url, json=body) as response:
                if not response.is_success:
                    raise ValueError(
                        f"{response.status_code} {(await response.aread()).decode(errors='replace')[:300]}"
                    )
                async for line in response.aiter_lines():
                    if not line.startswith("data:") or line[5:].strip() == "[DONE]":
                        continue
                    event = orjson.loads(line[5:])
                    if event.get("error"):
                        raise ValueError(str(event["error"])[:300])
                    usage = TokenUsage.if_known(event.get("usage")) or usage
                    delta = (event.get("choices") or [{}])[0].get("delta") or {}
                    if any(delta.get(key) for key in ("content", "reasoning", "reasoning_content")):
                        first_s, chunks = first_s or time.perf_counter() - began_s, chunks + 1
        except (httpx.HTTPError, ValueError) as error:
            raise Unavailable(f"{self._url} failed on a benchmark request of {words} words: {error!r}") from None
        latency_s = time.perf_counter() - began_s
        return _Reply(usage or TokenUsage(len(prompt.split()), chunks), first_s or latency_s, latency_s)

"""Requests to a hosted model for a job: paced by the provider's rate limits, and retried until a row has an answer."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import numpy as np

from coe.cost.tokens import TokenUsage, call_usd, tier_price
from coe.llm.base_url import CHAT
from coe.llm.retry_after import retry_after_s
from coe.members.base import Checked, make_runner
from coe.members.runners.openai_runner import OpenAIRunner, ParsedReply
from coe.scoring.items import Items
from coe.scoring.store import Scores
from coe.scoring.workers import ModelCall, Score
from coe.types import ABSTAINED, MISSING_VOTE, IntArray, TokenPrice

PAUSES_S = (1.0, 5.0, 30.0)
"""The waits before further rounds of requests for the rows that failed."""
HEADROOM = 0.95
"""The share of a rate limit that is used."""
MAX_PAUSE_S = 120.0
BYTES_PER_TOKEN = 4
_MAX_TOKENS = re.compile(rb'"max_(?:completion_)?tokens": ?(\d+)')


class RateLimiter:
    """A pacer for the requests of all threads, by the limits per minute that the provider states in its responses.

    OpenAI counts a request as its characters over four plus its `max_tokens`, and may enforce a limit per second. So requests are
    spaced evenly. A response with status 429 pauses all of them.
    """

    def __init__(self, sleep: Callable[[float], object] = time.sleep, clock_s: Callable[[], float] = time.monotonic):
        self._sleep, self._clock_s, self._lock = sleep, clock_s, threading.Lock()
        self._per_minute = {"requests": float("inf"), "tokens": float("inf")}
        self._next_s = 0.0

    def before(self, request: httpx.Request) -> None:
        """Wait for the request's turn."""
        if not request.url.path.endswith(CHAT):
            return
        most = _MAX_TOKENS.search(request.content)
        tokens = len(request.content) / BYTES_PER_TOKEN + (int(most[1]) if most else 0)
        with self._lock:  # held while waiting, so that a pause also delays the requests that are already in line
            while (wait_s := self._next_s - self._clock_s()) > 0:
                self._sleep(wait_s)
            minutes = max(1 / self._per_minute["requests"], tokens / self._per_minute["tokens"])
            self._next_s = self._clock_s() + min(MAX_PAUSE_S, 60 * minutes / HEADROOM)

    def after(self, response: httpx.Response) -> None:
        """Learn the limits from a response."""
        for name in self._per_minute:
            if (limit := response.headers.get(f"x-ratelimit-limit-{name}", "")).isdecimal() and int(limit):
                self._per_minute[name] = int(limit)
        if response.status_code == httpx.codes.TOO_MANY_REQUESTS:
            self._next_s = max(self._next_s, self._clock_s() + min(MAX_PAUSE_S, retry_after_s(response.headers)))


class HostedModel:
    """A loaded hosted model, with its price."""

    def __init__(self, call: ModelCall, runner: Checked, price: TokenPrice) -> None:
        assert isinstance(runner.inner, OpenAIRunner)
        self.call, self.price, self.inputs, self.api = call, price, runner.inputs, runner.inner
        self._has_limits = False
        limiter = RateLimiter()
        self.api.client.event_hooks = {"request": [limiter.before], "response": [limiter.after]}

    def scores(self, items: Items) -> Scores:
        """The answers for all items. After an outage, only those that came are among them."""
        started_s, x = time.perf_counter(), self.inputs(items.x)
        alone = 0 if self._has_limits else 1  # the first response tells the limits
        replies = [
            *(self.api.replies(x[:alone]) if alone else []),
            *(self.api.replies(x[alone:]) if x[alone:].size else []),
        ]
        self._has_limits, billed = True, list(replies)
        for pause_s in PAUSES_S:
            again = [row for row, reply in enumerate(replies) if reply.failure and reply.blame != "item"]
            if not again or all(reply.blame == "endpoint" for reply in replies):
                break
            time.sleep(pause_s)
            for row, reply in zip(again, self.api.replies(x[again]), strict=True):
                replies[row] = reply
                billed.append(reply)
        doubtful, outage = [bool(reply.failure) and reply.blame != "item" for reply in replies], ""
        if any(doubtful):
            good = [row for row, reply in enumerate(replies) if not reply.failure]
            probe = x[good[:1]] if self.call.probe is None else self.inputs(self.call.probe)
            billed += (probed := self.api.replies(probe) if len(probe) else [])
            if not probed or probed[0].failure:
                outage = f"{self.call.member.name} does not answer: {replies[doubtful.index(True)].failure}"
        kept = [row for row in range(len(replies)) if not (outage and doubtful[row])]
        scores = self.priced(items.rows[kept], [replies[row] for row in kept], billed)
        return replace(scores, busy_s=time.perf_counter() - started_s, outage=outage)

    def priced(
        self, rows: IntArray, replies: Sequence[ParsedReply], billed: Sequence[ParsedReply], tier: str | None = None
    ) -> Scores:
        """The outputs in these replies, with the fees of all `billed` ones in a service tier."""
        answers = [MISSING_VOTE if r.failure else ABSTAINED if r.answer is None else r.answer for r in replies]
        errors = {
            row: f"{self.call.member.name} failed: {reply.failure}"
            for row, reply in zip(rows.tolist(), replies, strict=True)
            if reply.failure
        }
        paid = [reply.usage for reply in billed if not reply.failure or reply.usage != TokenUsage()]
        prices = [tier_price(self.price, usage.prompt_tokens, tier) for usage in paid]
        return Scores(
            rows,
            np.array(answers, dtype=np.int64),
            errors=errors,
            tokens=(sum(usage.prompt_tokens for usage in paid), sum(usage.completion_tokens for usage in paid)),
            fee_usd=sum(call_usd(price, usage) for price, usage in zip(prices, paid, strict=True) if price),
            unpriced=0 if self.price.is_free else sum(reply.unpriced for reply in billed) + prices.count(None),
        )


@contextmanager
def hosted_model(call: ModelCall, folder: Path, price: TokenPrice) -> Iterator[HostedModel]:
    """The hosted model, with open connections."""
    with closing(make_runner(call.member, call.pool, folder)) as runner:
        runner.load()
        yield HostedModel(call, runner, price)


@contextmanager
def through_requests(call: ModelCall, folder: Path, price: TokenPrice, _stop: object = None) -> Iterator[Score]:
    """A `Start` for a hosted model."""
    with hosted_model(call, folder, price) as model:
        yield model.scores

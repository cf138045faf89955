"""A job's requests to a hosted model.

Each distinct item is requested once, unless the cache has its answer. Requests are paced by the provider's rate limits,
retried if they fail, and sent only while the budget covers the most that they can cost.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import httpx
import numpy as np
from numpy.typing import NDArray

from coe.cost.tokens import TokenUsage, call_usd, tier_price
from coe.errors import CoeError, Problem, TooManyFailures, Unavailable
from coe.io.llm.base_url import CHAT
from coe.io.llm.retry_after import retry_after_s
from coe.members.base import Checked
from coe.members.runners.openai_runner import OpenAIRunner, ParsedReply
from coe.scoring.answer_cache import CachedAnswer, ModelAnswers
from coe.scoring.budget import Budget
from coe.scoring.items import Items
from coe.scoring.request_prices import HISTORY_REQUESTS, RequestPricer
from coe.scoring.store import Scores
from coe.types import ABSTAINED, MISSING_VOTE, IntArray, Member, TokenPrice

RETRY_PAUSES_S = (1.0, 5.0, 30.0)
"""The pause before each round of retries."""
HEADROOM = 0.95
"""The share of a rate limit that is used."""
MAX_PAUSE_S = 120.0
BYTES_PER_TOKEN = 4
REJECTIONS_IN_A_ROW = 8
"""The number of consecutive rejected requests that casts doubt on the account instead of the rows."""
_MAX_TOKENS = re.compile(rb'"max_(?:completion_)?tokens": ?(\d+)')


class RateLimiter:
    """Paces the requests of all threads by the per-minute limits that the provider states in its responses.

    OpenAI counts a request as its characters over four plus its `max_tokens`, and may enforce a limit per second. So
    requests are spaced evenly. A response with status 429 pauses all of them.
    """

    def __init__(self, sleep: Callable[[float], object] = time.sleep, clock_s: Callable[[], float] = time.monotonic):
        self._sleep = sleep
        self._clock_s = clock_s
        self._lock = threading.Lock()
        self._per_minute = {"requests": float("inf"), "tokens": float("inf")}
        self._next_request_s = 0.0

    def before_request(self, request: httpx.Request) -> None:
        """Wait for the request's turn."""
        if not request.url.path.endswith(CHAT):
            return

        match = _MAX_TOKENS.search(request.content)
        max_tokens = int(match[1]) if match else 0
        tokens = len(request.content) / BYTES_PER_TOKEN + max_tokens

        with self._lock:  # held while waiting, so that a pause also delays the requests that are already in line
            while (wait_s := self._next_request_s - self._clock_s()) > 0:
                self._sleep(wait_s)
            minutes = max(1 / self._per_minute["requests"], tokens / self._per_minute["tokens"])
            self._next_request_s = self._clock_s() + min(MAX_PAUSE_S, 60 * minutes / HEADROOM)

    def after_response(self, response: httpx.Response) -> None:
        """Update the limits from a response's headers."""
        for name in self._per_minute:
            limit = response.headers.get(f"x-ratelimit-limit-{name}", "")
            if limit.isdecimal() and int(limit):
                self._per_minute[name] = int(limit)

        if response.status_code == httpx.codes.TOO_MANY_REQUESTS:
            pause_s = min(MAX_PAUSE_S, retry_after_s(response.headers))
            self._next_request_s = max(self._next_request_s, self._clock_s() + pause_s)


@dataclass
class _Requests:
    """The distinct items of a task that are not cached, and their replies so far."""

    x: NDArray[Any]
    keys: list[bytes]
    sizes: IntArray
    replies: dict[int, ParsedReply] = field(default_factory=dict)
    """The last reply for each item that was sent, by its index."""
    billed: list[ParsedReply] = field(default_factory=list)
    """The replies to all attempts."""


class HostedModel:
    """A hosted model with open connections, its cached answers and its price.

    Attributes:
        pricer: Prices its requests before they are sent.
        shares_answers: Whether rows with equal items share one answer. Otherwise the cache is only written.
        probe: An item that it has answered. If that fails too, a failure is the provider's and not the row's.
    """

    def __init__(
        self,
        member: Member,
        runner: Checked,
        price: TokenPrice,
        cache: ModelAnswers,
        budget: Budget,
        shares_answers: bool,
    ) -> None:
        assert isinstance(runner.inner, OpenAIRunner)
        self.name = member.name
        self.price = price
        self.cache = cache
        self.budget = budget
        self.shares_answers = shares_answers
        self.inputs = runner.inputs
        self.api = runner.inner
        self.probe: NDArray[Any] | None = None
        self._max_tokens = _completion_limit(member)
        self._has_limits = False
        self.update_pricer()

        limiter = RateLimiter()
        self.api.client.event_hooks = {"request": [limiter.before_request], "response": [limiter.after_response]}

    def update_pricer(self) -> None:
        """Fit `pricer` to the latest requests."""
        self.pricer = RequestPricer(self.price, self._max_tokens, self.cache.latest(HISTORY_REQUESTS))

    def identify(self, x: NDArray[Any]) -> tuple[list[bytes], IntArray]:
        """Return the cache key of each item, and the size of its request in bytes."""
        inputs = self.inputs(x)
        return self.cache.keys(self.api.item_texts(inputs)), np.array(self.api.request_bytes(inputs), dtype=np.int64)

    def uncached_sizes(self, x: NDArray[Any]) -> IntArray:
        """Return the size of each request that these items need."""
        keys, sizes = self.identify(x)
        _, first = self._look_up(keys)
        return sizes[first]

    def score(self, items: Items) -> Scores:
        """Answer all items. After an interruption, the result has only the rows that were settled."""
        started_s = time.perf_counter()
        keys, sizes = self.identify(items.x)
        cached, first = self._look_up(keys)
        requests = _Requests(items.x[first], [keys[index] for index in first], sizes[first])

        interruption = None
        try:
            self._send_with_retries(requests)
            self._check_provider(requests)
        except CoeError as error:
            interruption = error

        replies = {key: _reply_of(answer) for key, answer in cached.items()}
        for index, reply in requests.replies.items():
            if interruption is None or not reply.failure:
                replies[requests.keys[index]] = reply

        settled = [index for index, key in enumerate(keys) if key in replies]
        scores = self.to_scores(items.rows[settled], [replies[keys[index]] for index in settled], requests.billed)
        return replace(scores, busy_s=time.perf_counter() - started_s, interruption=interruption)

    def cached_scores(self, rows: IntArray, answers: Sequence[CachedAnswer]) -> Scores:
        """Return the outputs for rows whose answers come from the cache."""
        return self.to_scores(rows, [_reply_of(answer) for answer in answers], [])

    def to_scores(
        self,
        rows: IntArray,
        replies: Sequence[ParsedReply],
        billed: Sequence[ParsedReply],
        service_tier: str | None = None,
    ) -> Scores:
        """Return the outputs in the rows' replies, with the fees of all `billed` replies in a service tier."""
        answers = np.array([_answer_of(reply) for reply in replies], dtype=np.int64)
        errors = {
            row: self._error_of(reply)
            for row, reply in zip(rows.tolist(), replies, strict=True)
            if reply.answer is None
        }

        usages = [reply.usage for reply in billed if not reply.failure or reply.usage != TokenUsage()]
        prices = [tier_price(self.price, usage.prompt_tokens, service_tier) for usage in usages]
        return Scores(
            rows,
            answers,
            errors=errors,
            tokens=(sum(usage.prompt_tokens for usage in usages), sum(usage.completion_tokens for usage in usages)),
            fee_usd=sum(call_usd(price, usage) for price, usage in zip(prices, usages, strict=True) if price),
            unpriced=0 if self.price.is_free else sum(reply.unpriced for reply in billed) + prices.count(None),
        )

    def charge(self, replies: Sequence[ParsedReply], sizes: IntArray, service_tier: str | None = None) -> None:
        """Charge the budget for replies. An attempt without a token count is assumed to cost the expected price."""
        billed = self.to_scores(sizes[:0], [], replies, service_tier)
        self.budget.charge(billed.fee_usd)
        if billed.unpriced:
            self.budget.charge_unpriced(billed.unpriced * float(self.pricer.expected_usd(sizes).mean()))

    def remember(
        self, keys: Sequence[bytes], replies: Sequence[ParsedReply], sizes: IntArray, request_s: float = 0.0
    ) -> None:
        """Put the replies that did not fail into the cache."""
        now_s = time.time()
        answers = {}
        for key, reply, size in zip(keys, replies, sizes.tolist(), strict=True):
            if not reply.failure:
                tokens = (reply.usage.prompt_tokens, reply.usage.completion_tokens, reply.usage.cached_tokens)
                text = reply.text.encode(errors="replace").decode()
                answers[key] = CachedAnswer(_answer_of(reply), text, size, *tokens, request_s, now_s)

        self.cache.put(answers)
        self.update_pricer()

    def _look_up(self, keys: Sequence[bytes]) -> tuple[dict[bytes, CachedAnswer], IntArray]:
        """Return the cached answers, and the index of the first occurrence of each other key."""
        if not self.shares_answers:
            return {}, np.arange(len(keys))

        cached = self.cache.get(keys)
        first: dict[bytes, int] = {}
        for index, key in enumerate(keys):
            if key not in cached:
                first.setdefault(key, index)
        return cached, np.array(list(first.values()), dtype=np.int64)

    def _send_with_retries(self, requests: _Requests) -> None:
        self._send(requests, np.arange(len(requests.keys)))

        for pause_s in RETRY_PAUSES_S:
            failed = [index for index, reply in requests.replies.items() if _is_retryable(reply)]
            if not failed or all(reply.blame == "endpoint" for reply in requests.replies.values()):
                return

            time.sleep(pause_s)
            self._send(requests, np.array(failed))

    def _send(self, requests: _Requests, indices: IntArray) -> None:
        """Send requests in waves, each as large as the budget allows if all of its requests cost the most they can."""
        while len(indices):
            bounds_usd = self.pricer.upper_bound_usd(requests.sizes[indices])
            n_affordable = int(np.searchsorted(bounds_usd.cumsum(), self.budget.remaining_usd, side="right"))
            if not n_affordable:
                raise self.budget.exceeded(f"the next request to {self.name} could exceed it")

            # The first request goes alone, because its response states the rate limits.
            wave, indices = np.split(indices, [n_affordable if self._has_limits else 1])
            self._has_limits = True

            started_s = time.perf_counter()
            replies = self.api.replies(self.inputs(requests.x[wave]))
            request_s = (time.perf_counter() - started_s) / len(wave)

            requests.billed += replies
            requests.replies.update(zip(wave.tolist(), replies, strict=True))
            self.charge(replies, requests.sizes[wave])
            self.remember([requests.keys[index] for index in wave], replies, requests.sizes[wave], request_s)

    def _check_provider(self, requests: _Requests) -> None:
        """Raise an error if failures are the provider's, which shows when it also fails on an item that it answered."""
        replies = list(requests.replies.values())
        succeeded = [index for index, reply in requests.replies.items() if not reply.failure]
        if self.probe is None and succeeded:
            self.probe = requests.x[succeeded[:1]]

        unexplained = [reply for reply in replies if _is_retryable(reply)]
        if unexplained:
            if self.probe is None or not self._answers_probe(requests):
                reason = f"{self.name} does not answer: {unexplained[0].failure}"
                raise Unavailable(f"{reason}; run the same command to resume")
            return

        ends_in_rejections = bool(replies) and all(reply.failure for reply in replies[-REJECTIONS_IN_A_ROW:])
        if ends_in_rejections and self.probe is not None and not self._answers_probe(requests):
            rule = f"rejects every request, even one that it has answered before: {replies[-1].failure}"
            remedy = "check the account, then run the same command to retry the failed rows"
            raise TooManyFailures(Problem(self.name, rule, remedy=remedy))

    def _answers_probe(self, requests: _Requests) -> bool:
        assert self.probe is not None
        probe = _Requests(self.probe, *self.identify(self.probe), billed=requests.billed)
        self._send(probe, np.arange(1))
        return not probe.replies[0].failure

    def _error_of(self, reply: ParsedReply) -> str:
        if reply.failure:
            return f"{self.name} failed: {reply.failure}"

        error = f"{self.name} gave no answer that is one of the classes"
        if reply.text:
            error += f"; it replied {reply.text!r}"
        if "{" in reply.text:
            error += "; to find a class in JSON, give the model `extract: mention`"
        return error


def _completion_limit(member: Member) -> int | None:
    """Return the limit on a reply's tokens, which the options may also set as a field of the request."""
    options = member.options
    fields = {"max_tokens": options.get("max_tokens"), **options.get("extra", {}), **options.get("set", {})}
    limits = [
        fields.get(name) for name in ("max_tokens", "max_completion_tokens") if name not in options.get("drop", ())
    ]
    return max((limit for limit in limits if isinstance(limit, int)), default=None)


def _reply_of(cached: CachedAnswer) -> ParsedReply:
    return ParsedReply(None if cached.answer == ABSTAINED else cached.answer, text=cached.reply)


def _is_retryable(reply: ParsedReply) -> bool:
    return bool(reply.failure) and reply.blame != "item"


def _answer_of(reply: ParsedReply) -> int:
    if reply.failure:
        return MISSING_VOTE
    return ABSTAINED if reply.answer is None else reply.answer

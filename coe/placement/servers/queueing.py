"""Requests on servers that batch continuously, on a virtual clock: the source of both planned and simulated latencies."""

from __future__ import annotations

import heapq
import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache

import numpy as np

from coe.cost.tokens import calls_usd
from coe.placement.servers.speed import ServerSpeed
from coe.types import FloatArray, IntArray, TokenPrice

UTILISATIONS = (0.001, 0.01, 0.03, 0.06, 0.1, 0.15, 0.2, 0.27, 0.35, 0.43, 0.51, 0.59, 0.67, 0.74, 0.8, 0.85)
"""The loads at which a server is tried, as shares of the most that it can carry. No plan goes above the last."""
TRIED_REQUESTS = 2_000


@dataclass(frozen=True, eq=False)
class Lengths:
    """A sample of requests: the tokens of their prompts and of their completions."""

    prompt: FloatArray
    completion: FloatArray

    @property
    def mean_tokens(self) -> float:
        """The tokens of a request, in and out."""
        return float(self.prompt.mean() + self.completion.mean())

    @property
    def longest_tokens(self) -> int:
        """The tokens of the longest request."""
        return math.ceil(float((self.prompt + self.completion).max()))

    def mean_usd(self, price: TokenPrice) -> float:
        """The price of a request at a provider, without its discount for cached prompts."""
        return float(calls_usd(price, np.column_stack([self.prompt, self.completion])).mean())

    @cached_property
    def _order(self) -> IntArray:
        return np.argsort(self.completion, kind="stable")

    def at(self, ranks: FloatArray) -> Lengths:
        """The requests at these ranks, from 0 for the shortest completion to below 1."""
        rows = self._order[(ranks * len(self.completion)).astype(np.int64)]
        return Lengths(self.prompt[rows], self.completion[rows])


class _Server:
    """One server. Requests start in their order of arrival, as soon as there is a slot and room in the cache."""

    def __init__(self, speed: ServerSpeed, done_s: FloatArray) -> None:
        self.speed, self.done_s = speed, done_s
        self.waiting: deque[tuple[int, float, float]] = deque()
        """Number, prompt tokens and completion tokens."""
        self.running: list[tuple[float, int, float]] = []
        """A heap: the step with which a request ends, its number, and its mean tokens in the cache."""
        self.now_s = self.steps = self.tokens = 0.0

    def advance(self, until_s: float) -> None:
        """Work until that moment, or to the end of a prompt that is being read then."""
        speed, waiting, running = self.speed, self.waiting, self.running
        while self.now_s < until_s:
            if waiting and len(running) < speed.slots:
                number, prompt, completion = waiting[0]
                if not running or self.tokens + prompt + completion <= speed.cache_tokens:
                    waiting.popleft()
                    self.now_s += prompt * speed.prompt_token_s
                    self.tokens += prompt + completion / 2
                    heapq.heappush(running, (self.steps + completion, number, prompt + completion / 2))
                    continue
            if not running:
                self.now_s = until_s
                return
            step_s = speed.step_time_s(len(running), self.tokens)
            ends_s = self.now_s + (running[0][0] - self.steps) * step_s
            if ends_s > until_s:
                self.steps, self.now_s = self.steps + (until_s - self.now_s) / step_s, until_s
                return
            self.steps, number, tokens = heapq.heappop(running)
            self.tokens -= tokens
            self.now_s = self.done_s[number] = ends_s


def finished_s(replicas: Sequence[tuple[ServerSpeed, float]], arrival_s: FloatArray, lengths: Lengths) -> FloatArray:
    """The moment at which each request has its last token. Replicas have weights, and take turns in proportion to them."""
    done_s = np.empty(len(arrival_s))
    servers = [_Server(speed, done_s) for speed, _ in replicas]
    turns = sorted((1 / weight, number) for number, (_, weight) in enumerate(replicas))
    at_s, prompt, completion = arrival_s.tolist(), lengths.prompt.tolist(), lengths.completion.tolist()
    for request in np.argsort(arrival_s, kind="stable").tolist():
        turn, number = turns[0]
        heapq.heapreplace(turns, (turn + 1 / replicas[number][1], number))
        servers[number].advance(at_s[request])
        servers[number].waiting.append((request, prompt[request], completion[request]))
    for server in servers:
        server.advance(math.inf)
    return done_s


def most_per_s(speed: ServerSpeed, lengths: Lengths) -> float:
    """The throughput of a server that is always full."""
    completion = float(lengths.completion.mean())
    held = float(np.average(lengths.prompt + lengths.completion / 2, weights=lengths.completion))
    running = max(1.0, min(speed.slots, speed.cache_tokens / held - 1))
    steps_s = completion * speed.step_time_s(running, running * held) / running
    return 1 / (float(lengths.prompt.mean()) * speed.prompt_token_s + steps_s)


def load_curve(speed: ServerSpeed, lengths: Lengths, quantile: float) -> Iterator[tuple[float, float]]:
    """Pairs of requests per second, arriving at random at one server, and the quantile of their latency; both rise."""
    longest_s = 0.0
    for utilisation in UTILISATIONS:
        rate_per_s, latency_s = _tried(speed, lengths, quantile, utilisation)
        longest_s = max(longest_s, latency_s)
        yield rate_per_s, longest_s


@lru_cache(maxsize=16_384)
def _tried(speed: ServerSpeed, lengths: Lengths, quantile: float, utilisation: float) -> tuple[float, float]:
    """One point of that curve. A fuller server forgets its queue more slowly, so it is sent more requests."""
    rng, count = np.random.default_rng(0), round(TRIED_REQUESTS / (1 - utilisation))
    rate_per_s = utilisation * most_per_s(speed, lengths)
    arrival_s = np.sort(rng.uniform(0, count / rate_per_s, count))
    done_s = finished_s([(speed, 1)], arrival_s, lengths.at((rng.permutation(count) + 0.5) / count))
    return rate_per_s, float(np.quantile(done_s - arrival_s, quantile))

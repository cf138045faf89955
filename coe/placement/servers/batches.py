"""The time that a server takes for a classifier's batch, whose requests arrive together and share a prefix."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from coe.placement.servers.queueing import Lengths, finished_s
from coe.placement.servers.speed import ServerSpeed
from coe.types import BatchTiming
from coe.types.servers import MAX_SERVER_BATCH

BATCH_SIZES = tuple(2**power for power in range(MAX_SERVER_BATCH.bit_length()))
CACHE_BLOCK_TOKENS = 16
"""vLLM reuses whole blocks of a prefix, and on GPUs they have this size."""
REQUEST_S = 0.002
"""The time for which a request occupies the server's HTTP process or its client, whatever the GPU."""
TRIED_BATCHES = 200


def whole_blocks(prefix_tokens: int) -> int:
    """Return the tokens of a common prefix that a server reuses."""
    return prefix_tokens // CACHE_BLOCK_TOKENS * CACHE_BLOCK_TOKENS


def batch_timings(
    speed: ServerSpeed, lengths: Lengths, prefix_tokens: int, sizes: Sequence[int] = BATCH_SIZES
) -> tuple[BatchTiming, ...]:
    """Return the mean time and the p99 of batches of each size. A batch ends with its last reply.

    Args:
        speed: The server's speed.
        lengths: A sample of requests, with their whole prompts.
        prefix_tokens: The tokens with which all prompts begin, if the server caches them; otherwise 0.
        sizes: The batch sizes, in increasing order.
    """
    # The prefix is computed and stored once, but each new token still attends to it.
    cached_tokens = whole_blocks(prefix_tokens)
    speed = replace(
        speed,
        request_s=speed.request_s + cached_tokens * speed.cached_token_s,
        cache_tokens=speed.cache_tokens - cached_tokens,
    )
    prompt = np.maximum(1, lengths.prompt - cached_tokens)
    rng = np.random.default_rng(0)

    def batch_s(size: int) -> float:
        rows = rng.integers(len(prompt), size=size)
        done_s = finished_s([(speed, 1)], np.zeros(size), Lengths(prompt[rows], lengths.completion[rows]))
        return REQUEST_S + max(float(done_s.max()), size * REQUEST_S)

    timings = []
    for size in sizes:
        times_s = [batch_s(size) for _ in range(TRIED_BATCHES)]
        mean_s = float(np.mean(times_s))
        p99_s = max(mean_s, float(np.quantile(times_s, 0.99)))
        timings.append(BatchTiming(batch_size=size, latency_p50_s=mean_s, latency_p99_s=p99_s))
    return tuple(timings)

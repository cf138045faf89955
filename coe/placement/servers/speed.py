"""The speed of a server that batches continuously: estimated from data sheets, or fitted to timed runs.

Such a server reads each prompt once, and then makes one token for every running request in each step:

    a prompt takes    prompt_token_s x its tokens
    a step takes      step_s + request_s x running requests + cached_token_s x their tokens so far

`python -m benchmarks.planning.llm_speed` compares both ways with published measurements.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from coe.cost.accelerators import Accelerator
from coe.placement.servers.model_size import ModelSize
from coe.types.servers import SpeedRun

BANDWIDTH_REACHED, FLOPS_REACHED, STEP_OVERHEAD_S = 0.75, 0.6, 0.003
"""The shares of a data sheet's figures that servers reach, and the time of a step beside them."""
PARALLEL_EFFICIENCY = 0.85
"""The part of a GPU's arithmetic that is left each time the GPUs of a server double."""
SLOWER_ON_AMD = 2.8
"""vLLM on the MI300X in Argonne's LLM-Inference-Bench, against the same formula."""
ERROR_FACTORS = (2.0, 0.7)
"""Real times as multiples of estimated ones, at the slow and the fast end of the range."""
TESTED = ("A100", "H100-80GB", "H200", "GH200", "B200")
"""Beginnings of the names of the GPUs on which that range was tested."""
SLOTS = 256
"""The requests that a server runs at once, unless its command says otherwise."""

_FITTING_ROUNDS = 500


@dataclass(frozen=True)
class ServerSpeed:
    """The times of one server, and its limits."""

    prompt_token_s: float
    step_s: float
    request_s: float
    cached_token_s: float
    experts_s: float = 0.0
    """The time to read all experts; a step reads those that one of its requests uses."""
    expert_share: float = 1.0
    slots: int = SLOTS
    cache_tokens: float = math.inf

    def step_time_s(self, running: float, tokens: float) -> float:
        """The time of a step for so many requests, which have so many tokens together."""
        experts_s: float = self.experts_s and self.experts_s * (1 - (1 - self.expert_share) ** running)
        return self.step_s + experts_s + self.request_s * running + self.cached_token_s * tokens

    def requests_per_s(self, running: float, prompt_tokens: float, completion_tokens: float) -> float:
        """The throughput while so many requests of these lengths are always running."""
        step_s = self.step_time_s(running, running * (prompt_tokens + completion_tokens / 2))
        return 1 / (prompt_tokens * self.prompt_token_s + completion_tokens * step_s / running)

    def slower(self, factor: float) -> ServerSpeed:
        """The same server with all times multiplied."""
        times = ("prompt_token_s", "step_s", "request_s", "cached_token_s", "experts_s")
        return replace(self, **{name: getattr(self, name) * factor for name in times})


def estimated(size: ModelSize, gpu: Accelerator, gpus: int = 1) -> ServerSpeed | None:
    """The speed that bandwidth and FLOPs allow; None for a GPU whose maker does not publish both."""
    flops, bandwidth = gpu.peak_flops_per_s("fp16"), gpu.bandwidth_bytes_per_s
    if flops is None or bandwidth is None:
        return None
    bytes_each = size.weight_bytes / size.parameters
    if 0.9 < bytes_each < 1.5 and gpu.has_fp8:
        flops *= 2
    token_s = 2 * size.active_parameters / (FLOPS_REACHED * flops * gpus * PARALLEL_EFFICIENCY ** math.log2(gpus))
    byte_s = 1 / (BANDWIDTH_REACHED * bandwidth * gpus)
    in_experts = (size.parameters - size.active_parameters) / (1 - size.expert_share or 1)
    speed = ServerSpeed(
        prompt_token_s=token_s,
        step_s=STEP_OVERHEAD_S + (size.parameters - in_experts) * bytes_each * byte_s,
        request_s=token_s,
        cached_token_s=size.cache_bytes_per_token * byte_s,
        experts_s=in_experts * bytes_each * byte_s,
        expert_share=size.expert_share,
    )
    return speed.slower(SLOWER_ON_AMD) if gpu.maker == "AMD" else speed


def fitted(runs: Sequence[SpeedRun], prior: ServerSpeed | None = None) -> ServerSpeed:
    """The speed that explains the runs' throughput, and the first token of requests that ran alone.

    Times that the runs cannot tell apart keep the proportions of `prior`: the fit multiplies them (Richardson-Lucy), so none
    becomes negative. The server is never taken to run more requests at once than it did in a run.
    """
    prior = prior or ServerSpeed(prompt_token_s=1e-4, step_s=1e-2, request_s=2e-4, cached_token_s=1e-7)
    prompt, completion, rate, first_s, latency_s = np.array(
        [(r.prompt_tokens, r.completion_tokens, r.requests_per_s, r.first_token_s, r.latency_s) for r in runs]
    ).T
    rate = np.maximum(rate, 1 / latency_s)  # pauses between requests are not the server's time
    one, is_alone = np.ones(len(runs)), rate * latency_s < 1.2
    first = (np.array([prompt, one, one, prompt, one * prior.expert_share]) / first_s).T[is_alone]
    times = np.array([prior.prompt_token_s, prior.step_s, prior.request_s, prior.cached_token_s, prior.experts_s])
    between_s = np.array([run.between_tokens_s for run in runs])
    for _ in range(_FITTING_ROUNDS):
        queued_s = np.maximum(0, first_s - prompt * times[0] - between_s)
        running = np.maximum(1, rate * (latency_s - queued_s))
        steps, experts = completion / running, 1 - (1 - prior.expert_share) ** running
        whole = np.array([prompt, steps, completion, completion * (prompt + completion / 2), steps * experts]) * rate
        rows = np.vstack([whole.T, first])  # (equations, times), each of which should give 1
        times *= rows.T @ (1 / (rows @ times)) / rows.sum(axis=0)
    prompt_s, step_s, request_s, cached_s, experts_s = times.tolist()
    return ServerSpeed(prompt_s, step_s, request_s, cached_s, experts_s, prior.expert_share, round(running.max()))


def misfit(speed: ServerSpeed, runs: Sequence[SpeedRun]) -> float:
    """The largest relative error of the speed's throughput in these runs."""
    return max(
        abs(
            speed.requests_per_s(min(speed.slots, max(1, run.concurrency)), run.prompt_tokens, run.completion_tokens)
            / max(run.requests_per_s, 1 / run.latency_s)
            - 1
        )
        for run in runs
    )

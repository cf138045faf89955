"""Sizes, speeds and queues of language-model servers, against model cards, queueing theory and published measurements."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from coe.placement.servers.model_size import from_config
from coe.placement.servers.queueing import Lengths, finished_s, most_per_s
from coe.placement.servers.speed import ServerSpeed, fitted, misfit
from coe.types.servers import SpeedRun
from tests.support.planning import llm_speed
from tests.support.published_data import DATA, needs_data
from tests.support.server_plan_case import LLAMA_8B, QWEN_4B

MIXTRAL = LLAMA_8B | {"vocab_size": 32000, "num_local_experts": 8, "num_experts_per_tok": 2}
GPT2 = {"n_embd": 768, "n_layer": 12, "n_head": 12, "vocab_size": 50257}
SPEED = ServerSpeed(prompt_token_s=1e-4, step_s=0.02, request_s=5e-4, cached_token_s=2e-7, slots=32)


@pytest.mark.parametrize(
    ("config", "billions", "active", "cache_kib"),
    [
        (LLAMA_8B, 8.03, 8.03, 128),
        ({"text_config": QWEN_4B}, 4.02, 4.02, 144),
        (MIXTRAL, 46.7, 12.9, 128),
        (GPT2, 0.124, 0.124, 36),
    ],
)
def test_sizes_are_those_of_the_model_cards(
    config: dict[str, Any], billions: float, active: float, cache_kib: int
) -> None:
    size = from_config(config)
    assert (size.parameters / 1e9, size.active_parameters / 1e9) == pytest.approx((billions, active), rel=0.01)
    assert size.cache_bytes_per_token == 1024 * cache_kib


@pytest.mark.parametrize(
    ("quantised", "gigabytes"),
    [
        ({"quant_method": "awq", "bits": 4}, 5.7),
        ({"quant_method": "fp8"}, 9.1),
        ({"config_groups": {"0": {"weights": {"num_bits": 4}}}}, 5.7),
    ],
)
def test_quantised_weights_keep_their_embeddings_whole(quantised: dict[str, Any], gigabytes: float) -> None:
    assert from_config(LLAMA_8B | {"quantization_config": quantised}).weight_bytes / 1e9 == pytest.approx(
        gigabytes, rel=0.06
    )


@pytest.mark.parametrize(
    ("speed", "mean_s"),
    [
        pytest.param(ServerSpeed(0.005, 0.05, 0, 0, slots=1), 1 + 0.6 / (2 * 0.4), id="one slot is M/D/1"),
        pytest.param(ServerSpeed(0, 0.1, 0, 0, cache_tokens=200), 1 + 0.6 / (2 * 0.4), id="so is a cache for one"),
        pytest.param(ServerSpeed(0, 0, 0.1, 0), 1 / 0.4, id="bound by arithmetic is processor sharing"),
        pytest.param(ServerSpeed(0, 0.1, 0, 0), 1, id="bound by the weights nobody waits"),
    ],
)
def test_latencies_are_those_of_queueing_theory(speed: ServerSpeed, mean_s: float) -> None:
    arrival_s = np.random.default_rng(0).exponential(1 / 0.6, 40_000).cumsum()
    done_s = finished_s([(speed, 1)], arrival_s, Lengths(np.full(40_000, 100.0), np.full(40_000, 10.0)))
    assert (done_s - arrival_s).mean() == pytest.approx(mean_s, rel=0.04)


def test_replicas_that_are_weighted_by_speed_finish_together() -> None:
    lengths = Lengths(*np.random.default_rng(0).uniform(20, 400, (2, 8_000)))
    done_s = finished_s([(SPEED, 3), (SPEED.slower(3), 1)], np.zeros(8_000), lengths)
    assert 8_000 / done_s.max() == pytest.approx(4 / 3 * most_per_s(SPEED, lengths), rel=0.04)


def timed(speed: ServerSpeed, clients: int, prompt: int, completion: int) -> SpeedRun:
    running = min(clients, speed.slots)
    rate = speed.requests_per_s(running, prompt, completion)
    between_s = (running / rate - prompt * speed.prompt_token_s) / completion
    first_s = clients / rate - (completion - 1) * between_s
    return SpeedRun(
        prompt_tokens=prompt,
        completion_tokens=completion,
        requests_per_s=rate,
        first_token_s=first_s,
        between_tokens_s=between_s,
    )


@pytest.mark.parametrize("slots", [1, 4, 256])
def test_a_fit_finds_the_slots_and_predicts_other_lengths(slots: int) -> None:
    true = replace(SPEED, slots=slots)
    found = fitted([*(timed(true, n, 500, 50) for n in (1, 4, 16)), timed(true, 1, 1000, 25), timed(true, 8, 125, 100)])
    assert found.slots == min(slots, 16)
    assert misfit(found, [timed(true, 3, 800, 150), timed(true, 12, 300, 20)]) < 0.05


@pytest.mark.slow
@needs_data("llm_speed/latency_by_gpu/measured_latency.csv")
@needs_data("llm_speed/llm_inference_bench/All_results.csv")
def test_the_range_holds_most_published_runs_and_a_fit_is_much_closer() -> None:
    steady = list(llm_speed.steady_rows(DATA))
    rows = [*steady, *llm_speed.static_rows(DATA)]
    for card in set(llm_speed.CARDS.values()) - {"MI300X"}:
        assert llm_speed.in_range([row.ratio(row.estimate) for row in rows if row.card == card]) > 0.85
    assert llm_speed.median_error(llm_speed.held_out([row for row in steady if row.card == "H200"])) < 0.06

"""Published measurements of LLM servers, beside their estimated and fitted speeds."""

from __future__ import annotations

import csv
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from coe.cost.accelerators import accelerator
from coe.cost.weight_bits import BYTES_OF_BITS, bits_in
from coe.placement.servers.model_size import ModelSize
from coe.placement.servers.speed import ERROR_FACTORS, ServerSpeed, estimated, fitted
from coe.types.servers import USABLE_MEMORY, SpeedRun

MODELS = {
    "meta-llama/Llama-3.1-8B-Instruct": (8.03, 8.03, 131072, 1.0),
    "meta-llama/Llama-3.1-70B": (70.6, 70.6, 327680, 1.0),
    "Qwen/Qwen3-32B": (32.8, 32.8, 262144, 1.0),
    "Qwen/Qwen3-235B-A22B-FP8": (235, 22, 192512, 8 / 128),
    "openai/gpt-oss-120b": (117, 5.1, 36864, 4 / 128),
    "MiniMaxAI/MiniMax-M2.5": (229, 10, 253952, 8 / 256),
    "mistralai/Mistral-7B-v0.1": (7.24, 7.24, 131072, 1.0),
    "mistralai/Mixtral-8x7B-v0.1": (46.7, 12.9, 131072, 2 / 8),
    "meta-llama/Meta-Llama-3-8B": (8.03, 8.03, 131072, 1.0),
    "meta-llama/Meta-Llama-3-70B": (70.6, 70.6, 327680, 1.0),
    "Qwen/Qwen2-7B": (7.6, 7.6, 57344, 1.0),
    "Qwen/Qwen2-72B": (72.7, 72.7, 327680, 1.0),
}
"""Billions of parameters, all and active; bytes of cache a token; the share of experts that a token uses."""
CARDS = {
    "h100_sxm": "H100-80GB",
    "h200_sxm": "H200",
    "b200_sxm": "B200",
    "Nvidia A100 GPU": "A100-40GB",
    "Nvidia GH200 GPU": "GH200-96GB",
    "AMD MI300X GPU": "MI300X",
}


class Row(NamedTuple):
    """One published run. setup: engine, version and parallelism."""

    size: ModelSize
    card: str
    cards: int
    setup: str
    run: SpeedRun

    @property
    def estimate(self) -> ServerSpeed:
        """The speed by the formula."""
        speed = estimated(self.size, accelerator(self.card), self.cards)
        assert speed is not None
        return speed

    def ratio(self, speed: ServerSpeed) -> float:
        """The measured time over that of `speed`."""
        run = self.run
        tokens = self.size.cache_tokens(self.cards, USABLE_MEMORY * accelerator(self.card).memory_gib)
        running = max(1, min(run.concurrency, speed.slots, tokens / (run.prompt_tokens + run.completion_tokens / 2)))
        return speed.requests_per_s(running, run.prompt_tokens, run.completion_tokens) / run.requests_per_s


def size_of(model: str, precision: str = "") -> ModelSize:
    """The size of one of `MODELS`."""
    every, active, cache_bytes, share = MODELS[model]
    bits = 4 if "gpt-oss" in model else bits_in(f"{model} {precision}") or 16
    return ModelSize(every * 1e9, active * 1e9, every * 1e9 * BYTES_OF_BITS[bits], cache_bytes, share)


def _run(prompt: int, completion: int, batch: int, first_s: float, between_s: float) -> SpeedRun:
    return SpeedRun(
        prompt_tokens=prompt,
        completion_tokens=completion,
        requests_per_s=batch / (first_s + (completion - 1) * between_s),
        first_token_s=first_s,
        between_tokens_s=between_s,
    )


def _table(path: Path) -> csv.DictReader[str]:
    return csv.DictReader(path.read_text(encoding="utf-8").splitlines())


def steady_rows(data: Path) -> Iterator[Row]:
    """AIConfigurator's runs."""
    for row in _table(data / "llm_speed/latency_by_gpu/measured_latency.csv"):
        if row["model"] in MODELS and row["system"] in CARDS and row["batch"]:
            cards = int(np.prod([max(1, float(row[key] or 1)) for key in ("tp", "pp", "attention_dp")]))
            setup = " ".join(row[key] for key in ("origin", "backend", "backend_version", "tp", "moe_ep"))
            first_s, between_s = float(row["ttft_ms"]) / 1e3, float(row["tpot_ms"]) / 1e3
            run = _run(int(row["isl"]), int(row["osl"]), int(row["batch"]), first_s, between_s)
            yield Row(size_of(row["model"], row["precision"]), CARDS[row["system"]], cards, setup, run)


def static_rows(data: Path) -> Iterator[Row]:
    """Argonne's runs of vLLM, on the cards that the others lack. They have only a batch's whole time."""
    for row in _table(data / "llm_speed/llm_inference_bench/All_results.csv"):
        if row["Framework"] == "vLLM" and row["Model"] in MODELS and row["Hardware"] in CARDS and row["Latency"]:
            tokens = int(row["Input Output Length"])
            each_s = float(row["Latency"]) / tokens
            run = _run(tokens, tokens, int(row["Batch Size"]), each_s, each_s)
            yield Row(size_of(row["Model"]), CARDS[row["Hardware"]], int(row["Num of Hardware"]), "", run)


def median_error(ratios: Sequence[float]) -> float:
    """The median factor between two figures, less 1."""
    return float(np.exp(np.median(np.abs(np.log(ratios))))) - 1


def in_range(ratios: Sequence[float]) -> float:
    """The share of measurements within the range that plans print."""
    return float(np.mean([min(ERROR_FACTORS) <= ratio <= max(ERROR_FACTORS) for ratio in ratios]))


def held_out(rows: Sequence[Row]) -> list[float]:
    """The ratios of every second run of a server, by the speed fitted to its others."""
    servers = defaultdict(list)
    for row in sorted(rows, key=lambda row: -row.run.concurrency):
        servers[row[:4]].append(row)
    fits = [
        (fitted([row.run for row in own[::2]], own[0].estimate), own[1::2]) for own in servers.values() if len(own) > 5
    ]
    return [row.ratio(speed) for speed, others in fits for row in others]

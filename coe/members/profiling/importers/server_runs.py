"""Timed runs of a language-model server, from the result files of load generators. Only figures are taken: such a file may
hold prompts and keys.

    vllm bench serve --save-result    also SGLang's bench_serving; one JSON object, or one a line
    AIPerf, GenAI-Perf                profile_export_aiperf.json, profile_export_genai_perf.json
    GuideLLM                          benchmarks.json

The time between tokens is vLLM's `tpot` (its `itl` is between chunks), and the others' `inter_token_latency`: GuideLLM's
`time_per_output_token_ms` includes the wait for the first.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from coe.cost import accelerators
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text, validated
from coe.types.base import NAME
from coe.types.servers import SpeedRun, TimedServer

MAX_FAILED = 0.05
"""The share of failed requests above which a run says nothing of the server's speed."""
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1.0, "sec": 1.0, "seconds": 1.0}


class ImportedRun(NamedTuple):
    """A run, the tool that made it, and the model that its file names."""

    run: SpeedRun
    tool: str
    model: str | None


@dataclass(frozen=True)
class _Result:
    """One result, whose values are found by dotted keys."""

    data: Any
    where: str

    def get(self, *keys: str) -> Any:
        """The value of the first key that has one. Of a list, the first entry counts."""
        for key in keys:
            value = self.data
            for part in key.split("."):
                value = value.get(part) if isinstance(value, dict) else None
                value = value[0] if isinstance(value, list) and value else value
            if value is not None:
                return value
        return None

    def name(self, *keys: str) -> str | None:
        """The same for a text."""
        return value if isinstance(value := self.get(*keys), str) else None

    def number(self, key: str, *, is_optional: bool = False) -> float:
        """A figure above 0; or 0 for an optional one."""
        value = self.get(key)
        if is_optional and not value:
            return 0.0
        if value is None:
            raise InvalidInput(
                Problem(f"{self.where}: {key}", "is missing", remedy="use the complete result of a streaming run")
            )
        if isinstance(value, bool) or not isinstance(value, int | float) or not 1e-12 < value < 1e15:
            raise InvalidInput(Problem(f"{self.where}: {key}", "must be a number above 0", json.dumps(value)[:40]))
        return float(value)

    def check_failures(self, good: float, failed: float) -> None:
        """Refuse a run in which many requests failed."""
        if failed > MAX_FAILED * (good + failed):
            rule = f"is not a valid measurement: {failed:,.0f} of {good + failed:,.0f} requests failed"
            raise InvalidInput(Problem(self.where, rule, remedy="run it again, or skip it with --skip-unusable"))


def imported_server(
    paths: Sequence[Path], model: str | None, accelerator: str, devices: int, day: str, *, skip_unusable: bool = False
) -> tuple[TimedServer, list[Problem]]:
    """The runs of one server, and the reasons against those that were skipped. Raises `InvalidInput`."""
    problems: list[Problem] = []
    found = [run for path in paths for run in read_runs(path, problems)]
    if problems and not (skip_unusable and found):
        raise InvalidInput(problems)
    named = sorted({each.model for each in found if each.model})
    if len(named) > 1:
        raise InvalidInput(
            Problem("the files", "must all measure the same model", ", ".join(named), "import each model separately")
        )
    if not re.fullmatch(NAME, model := model or "".join(named)):
        raise InvalidInput(Problem("--model", "must be the model's name in coe.yaml", model, "write --model qwen"))
    if not accelerator.startswith("CPU-"):
        accelerator = accelerators.accelerator(accelerator, where="--accelerator").name
    server = {"model": model, "accelerator": accelerator, "devices": devices, "origin": "imported", "date": day}
    server |= {"runs": [each.run.model_dump() for each in found], "source": ", ".join(sorted({r.tool for r in found}))}
    return validated("the options", server, TimedServer), problems


def read_runs(path: Path, problems: list[Problem]) -> Iterator[ImportedRun]:
    """The usable runs of a file, whose tool is told by its keys; the reasons against the others are added to `problems`."""
    results = [
        each
        for value in _values(path)
        for each in (
            value["benchmarks"] if isinstance(value, dict) and isinstance(value.get("benchmarks"), list) else [value]
        )
    ]
    if not results:
        problems.append(Problem(str(path), "has no runs"))
    for number, data in enumerate(results, 1):
        result = _Result(data, f"{path}: run {number}" if len(results) > 1 else str(path))
        marks = {"metrics": _guidellm, "request_throughput.avg": _aiperf, "request_throughput": _vllm}
        read = next((read for key, read in marks.items() if result.get(key) is not None), None)
        if read is None:
            raise InvalidInput(
                Problem(str(path), "is not a summary from vllm bench serve, AIPerf, GenAI-Perf or GuideLLM")
            )
        try:
            yield read(result)
        except InvalidInput as error:
            problems += error.problems


def _values(path: Path) -> Iterator[Any]:
    """The JSON values that follow each other in a file, or stand in a list."""
    text, decoder = read_text(path).strip(), json.JSONDecoder()
    while text:
        try:
            value, end = decoder.raw_decode(text)
        except (ValueError, RecursionError) as error:
            raise InvalidInput(
                Problem(str(path), "is not valid JSON", str(error), "use the tool's complete JSON file")
            ) from None
        yield from value if isinstance(value, list) else [value]
        text = text[end:].lstrip()


def _vllm(result: _Result) -> ImportedRun:
    good = result.number("completed")
    sent, failed = (result.number(key, is_optional=True) for key in ("num_prompts", "failed"))
    result.check_failures(good, failed or sent - good)
    run = SpeedRun(
        prompt_tokens=result.number("total_input_tokens") / good,
        completion_tokens=result.number("total_output_tokens") / good,
        requests_per_s=result.number("request_throughput"),
        first_token_s=result.number("mean_ttft_ms") / 1e3,
        between_tokens_s=result.number("mean_tpot_ms") / 1e3,
    )
    return ImportedRun(run, "vllm bench serve", result.name("model_id"))


def _aiperf(result: _Result) -> ImportedRun:
    def seconds(metric: str) -> float:
        value, unit = result.number(f"{metric}.avg"), result.name(f"{metric}.unit")
        if unit not in _UNITS_S:
            raise InvalidInput(
                Problem(f"{result.where}: {metric}.unit", f"must be one of {', '.join(_UNITS_S)}", str(unit))
            )
        return value * _UNITS_S[unit]

    if result.get("was_cancelled"):
        raise InvalidInput(Problem(result.where, "was canceled", remedy="run it to completion"))
    result.check_failures(
        *(result.number(f"{key}.avg", is_optional=True) for key in ("request_count", "error_request_count"))
    )
    run = SpeedRun(
        prompt_tokens=result.number("input_sequence_length.avg"),
        completion_tokens=result.number("output_sequence_length.avg"),
        requests_per_s=result.number("request_throughput.avg"),
        first_token_s=seconds("time_to_first_token"),
        between_tokens_s=seconds("inter_token_latency"),
    )
    names = (f"input_config.{key}" for key in ("endpoint.model_names", "models.items.name", "model_names", "model"))
    return ImportedRun(run, "AIPerf", result.name(*names))


def _guidellm(result: _Result) -> ImportedRun:
    def mean(metric: str) -> float:
        key = f"metrics.{metric}.successful"
        if result.get(f"{key}.mean") is None and result.get(f"{key}.total_sum") is not None:
            return result.number(f"{key}.total_sum") / result.number(f"{key}.count")
        return result.number(f"{key}.mean")

    totals = "request_totals" if result.get("request_totals") else "metrics.request_totals"
    result.check_failures(*(result.number(f"{totals}.{key}", is_optional=True) for key in ("successful", "errored")))
    run = SpeedRun(
        prompt_tokens=mean("prompt_token_count"),
        completion_tokens=mean("output_token_count"),
        requests_per_s=mean("requests_per_second"),
        first_token_s=mean("time_to_first_token_ms") / 1e3,
        between_tokens_s=mean("inter_token_latency_ms") / 1e3,
    )
    return ImportedRun(run, "GuideLLM", result.name("config.backend.model", "worker.backend_model"))

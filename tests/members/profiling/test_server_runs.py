"""Results of load generators, in the shapes that they write, as runs of one server."""

from __future__ import annotations

import json
import random
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from coe.errors import InvalidInput
from coe.members.profiling.importers.server_runs import imported_server
from coe.types.servers import TimedServer
from tests.members.servers.server_case import VLLM

AIPERF = {
    "input_config": {"endpoint": {"model_names": ["org/m"]}},
    "request_count": {"avg": 100},
    "error_request_count": None,
    "request_throughput": {"avg": 10, "unit": "requests/sec"},
    "input_sequence_length": {"avg": 500},
    "output_sequence_length": {"avg": 51},
    "time_to_first_token": {"avg": 0.6, "unit": "sec"},
    "inter_token_latency": {"avg": 20, "unit": "ms"},
}
MEANS = {
    "requests_per_second": 10,
    "prompt_token_count": 500,
    "output_token_count": 51,
    "time_to_first_token_ms": 600,
    "inter_token_latency_ms": 20,
    "time_per_output_token_ms": 1600 / 51,
}


def guidellm(errored: int = 0) -> dict[str, Any]:
    metrics: dict[str, Any] = {key: {"successful": {"mean": mean}, "total": {"mean": 1}} for key, mean in MEANS.items()}
    metrics["request_totals"] = {"successful": 100, "errored": errored, "incomplete": 16}
    return {"benchmarks": [{"config": {"backend": {"model": "org/m", "api_key": "hush"}}, "metrics": metrics}]}


def imported(folder: Path, text: str, *, skip_unusable: bool = False) -> TimedServer:
    (folder / "run.json").write_text(text)
    return imported_server([folder / "run.json"], None, "NVIDIA L40S", 1, "2026-01-01", skip_unusable=skip_unusable)[0]


@pytest.mark.parametrize("result", [VLLM, AIPERF, guidellm()], ids=["vllm", "aiperf", "guidellm"])
def test_all_tools_give_the_same_run(tmp_path: Path, result: Any) -> None:
    timed = imported(tmp_path, json.dumps(result))
    assert timed.key == ("org/m", "L40S", 1)
    assert list(timed.runs[0].model_dump().values()) == pytest.approx([500, 51, 10, 0.6, 0.02])
    assert timed.runs[0].concurrency == pytest.approx(16)
    assert "hush" not in timed.model_dump_json()


@pytest.mark.parametrize(
    ("result", "message"),
    [
        (guidellm(errored=500), "500 of 600 requests failed"),
        (VLLM | {"num_prompts": 200}, "100 of 200 requests failed"),
        (AIPERF | {"was_cancelled": True}, "was canceled"),
        (AIPERF | {"time_to_first_token": None}, "streaming run"),
        (VLLM | {"mean_tpot_ms": float("nan")}, "must be a number"),
    ],
)
def test_unusable_runs_are_refused_or_skipped(tmp_path: Path, result: Any, message: str) -> None:
    appended = f"{json.dumps(VLLM)}\n{json.dumps(result)}"
    with pytest.raises(InvalidInput, match=f"run 2.*{message}"):
        imported(tmp_path, appended)
    assert len(imported(tmp_path, appended, skip_unusable=True).runs) == 1


def test_damaged_files_are_read_or_refused(tmp_path: Path) -> None:
    rng = random.Random(0)
    for _ in range(400):
        parts = re.split(r'("[^"]*"|[\d.]+)', json.dumps(rng.choice([VLLM, AIPERF, guidellm()])))
        parts[rng.randrange(len(parts))] = rng.choice(
            ["[]", "{}", "null", '"x"', "-1", "0", "1e999", "true", "9" * 400]
        )
        with suppress(InvalidInput):
            assert imported(tmp_path, "".join(parts)).runs[0].concurrency > 0

"""`llm_speed`: published latencies of LLM servers on data center GPUs."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Repository
from benchmarks.datasets.formats import Row, read_csv, write_csv

AICONFIGURATOR = Repository(
    "ai-dynamo/aiconfigurator",
    "095f58a51c4ca8e61b66ec108d86f223f8d559ce",
    "Apache-2.0",
    "AIConfigurator's measurements (NVIDIA)",
)
ARGONNE = Repository(
    "argonne-lcf/LLM-Inference-Bench",
    "4211f5d4e9bc0145ed541b6d372d5d8223b44235",
    "BSD-3-Clause",
    "LLM-Inference-Bench, copyright 2024 UChicago Argonne, LLC",
)
MEASUREMENTS_PATH = "aic-core/src/aiconfigurator_core/systems/silicon_sample.csv"
COLUMNS = {
    "backend": "backend",
    "backend_version": "backend_version",
    "model": "model_path",
    "system": "system",
    "precision": "precision",
    "isl": "isl",
    "osl": "osl",
    "batch": "batch_size",
    "tp": "tp_size",
    "pp": "pp_size",
    "attention_dp": "attention_dp_size",
    "moe_ep": "moe_ep_size",
}


def convert(downloads: Downloads, folder: Path) -> None:
    measurements = read_csv(downloads[AICONFIGURATOR][MEASUREMENTS_PATH])
    rows = [_row(measurement) for measurement in measurements if measurement["mode"] == "agg"]
    (folder / "latency_by_gpu").mkdir()
    write_csv(folder / "latency_by_gpu/measured_latency.csv", rows)

    (folder / "llm_inference_bench").mkdir()
    shutil.copyfile(downloads[ARGONNE]["Plots/All_results.csv"], folder / "llm_inference_bench/All_results.csv")


def _row(measurement: dict[str, str]) -> Row:
    return {
        "origin": _origin(measurement["silicon_data_source"]),
        **{column: measurement[source_column] for column, source_column in COLUMNS.items()},
        "ttft_ms": round(float(measurement["silicon_ttft_ms"]), 3),
        "tpot_ms": round(float(measurement["silicon_tpot_ms"]), 4),
    }


def _origin(source: str) -> str:
    """Return the series of runs that a measurement belongs to."""
    series = source.partition(";")[0]
    if dump := re.fullmatch(r"source_file=([\d-]+)\.csv", series):
        return f"dump {dump[1]}"
    return series if series.startswith("db-dump/") else "nvidia runs"


DATA_SET = DataSet("llm_speed", (AICONFIGURATOR, ARGONNE), convert)

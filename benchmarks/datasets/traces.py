"""`trace_days` and `trace_azure_llm`: request rates over weeks, and single LLM requests over part of an hour."""

from __future__ import annotations

import csv
import tarfile
from collections import defaultdict
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

import numpy as np

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository
from benchmarks.datasets.formats import read_csv, write_csv

SERVEGEN = Repository(
    "alibaba/ServeGen",
    "f891d1189eb32b3868dfc443800c4150548c282a",
    "Apache-2.0",
    "Request rates of Alibaba Cloud Model Studio (ServeGen, arXiv:2505.09999)",
)
NASA = Repository(
    "reconfigurable-ml-pipeline/web-service-datasets",
    "7404ad6643602943511e75ab3095fb1ccc990fd1",
    "the trace may be freely redistributed; the repository states none",
    "Requests per second in NASA-HTTP (Dumoulin, Arlitt and Williamson, Internet Traffic Archive)",
)
AZURE = Repository(
    "Azure/AzurePublicDataset",
    "b469a113cedca53ddc3bdea71a143dc4b7d8700c",
    "CC-BY-4.0",
    "Azure's LLM inference trace of 2023 (Patel et al., Splitwise, ISCA 2024)",
)
BIN_S = 600
NASA_DURATION_S = 21 * 86_400
AZURE_FRACTION = 0.6
"""The part of the trace's duration that is kept."""


def convert_days(downloads: Downloads, folder: Path) -> None:
    for size in ("small", "large"):
        _write_bins(folder / f"alibaba_{size}.csv", _alibaba_bins(downloads[SERVEGEN], size))
    _write_bins(folder / "nasa_july.csv", _nasa_bins(downloads[NASA]["dataset/nasa/workload.tbz2"]))


def _alibaba_bins(files: Files, size: str) -> dict[int, int]:
    """Return the requests of all clients in each bin. A file has one client's mean rates."""
    rates: dict[int, float] = defaultdict(float)
    for path, local in files.items():
        if path.startswith(f"data/language/m-{size}/"):
            for start_s, rate_per_s, *_ in csv.reader(local.read_text(encoding="utf-8").splitlines()):
                rates[int(start_s)] += float(rate_per_s)
    return {start_s: round(rate_per_s * BIN_S) for start_s, rate_per_s in rates.items()}


def _nasa_bins(path: Path) -> dict[int, int]:
    with tarfile.open(path) as archive:
        member = archive.extractfile("workload.txt")
        assert member is not None
        per_second = np.array(member.read().split()[:NASA_DURATION_S], dtype=np.int64)

    per_bin = per_second.reshape(-1, BIN_S).sum(axis=1)
    return {number * BIN_S: int(requests) for number, requests in enumerate(per_bin)}


def _write_bins(path: Path, bins: Mapping[int, int]) -> None:
    write_csv(path, [{"t_s": start_s, "requests": bins[start_s]} for start_s in sorted(bins)])


def convert_azure(downloads: Downloads, folder: Path) -> None:
    requests = read_csv(downloads[AZURE]["data/AzureLLMInferenceTrace_conv.csv"])
    times = [datetime.fromisoformat(request["TIMESTAMP"]) for request in requests]
    offsets_s = np.round([(time - times[0]).total_seconds() for time in times], 4).tolist()

    rows = [
        {"t_s": t_s, "context_tokens": row["ContextTokens"], "generated_tokens": row["GeneratedTokens"]}
        for t_s, row in zip(offsets_s, requests, strict=True)
        if t_s < AZURE_FRACTION * offsets_s[-1]
    ]
    write_csv(folder / "azure_llm_2023_conv_first60pct.csv.gz", rows)


DAYS = DataSet("trace_days", (SERVEGEN, NASA), convert_days)
AZURE_LLM = DataSet("trace_azure_llm", (AZURE,), convert_azure)

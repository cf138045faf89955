"""`throughput_mlperf`: the offline throughput per accelerator in six benchmarks of MLPerf Inference."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository
from benchmarks.datasets.formats import Row, read_json, write_csv

CREDIT = (
    "Results of MLPerf Inference {}, closed division. MLPerf is a trademark of MLCommons, which did not verify this use"
)
ROUNDS = {
    version: Repository(f"mlcommons/inference_results_{version}", commit, "Apache-2.0", CREDIT.format(version))
    for version, commit in (
        ("v3.0", "1948f9b5b93c5b4dcafe15de0faa08cdf1439fca"),
        ("v4.1", "198fc46799b3328b36ee4bcbdebfa2db5a8e6183"),
    )
}
LOG_PATH = re.compile(
    r"closed/(?P<submitter>[^/]+)/results/(?P<system>[^/]+)/(?P<benchmark>[^/]+)/[Oo]ffline"
    r"/performance/run_1/mlperf_log_summary\.txt"
)
THROUGHPUT = re.compile(r"^Samples per second\s*: *(\S+)", re.MULTILINE)


def convert(downloads: Downloads, folder: Path) -> None:
    results = [
        {"round": version, **result}
        for version, repository in ROUNDS.items()
        for result in _read_results(downloads[repository])
    ]
    write_csv(folder / "mlperf_inference_closed.csv.gz", results)
    write_csv(folder / "summary_offline_per_accel.csv", _medians(results))


def _read_results(files: Files) -> Iterator[dict[str, Any]]:
    """Yield the throughput in each log, divided among the accelerators that the system's description lists."""
    for path, local in files.items():
        log = LOG_PATH.fullmatch(path)
        if log is None:
            continue

        system = read_json(files[f"closed/{log['submitter']}/systems/{log['system']}.json"])
        accelerators = int(system["accelerators_per_node"]) * int(system["number_of_nodes"])
        (samples_per_s,) = THROUGHPUT.findall(local.read_text(encoding="utf-8"))
        yield {
            **log.groupdict(),
            "accelerator": system["accelerator_model_name"],
            "scenario": "offline",
            "samples_per_s_per_accel": float(np.round(float(samples_per_s) / accelerators, 4)),
        }


def _medians(results: list[dict[str, Any]]) -> list[Row]:
    rates = defaultdict(list)
    for result in results:
        rates[result["benchmark"], result["accelerator"]].append(result["samples_per_s_per_accel"])

    return [
        {"benchmark": benchmark, "accelerator": accelerator, "smp_per_accel": median(rates[benchmark, accelerator])}
        for benchmark, accelerator in sorted(rates)
    ]


DATA_SET = DataSet("throughput_mlperf", tuple(ROUNDS.values()), convert)

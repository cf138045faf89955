"""`throughput_timm`: the inference speed of image models on two GPUs and one CPU."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository
from benchmarks.datasets.formats import read_csv, write_csv
from coe.members.profiling.importers.timm import PUBLISHED

TIMM = Repository(
    "huggingface/pytorch-image-models",
    "aa4b5850c1543fa488abf260f18390eda46cf85d",
    "Apache-2.0",
    "timm's inference benchmarks (Ross Wightman)",
)
FILE_NAME = re.compile(
    r"results/benchmark-infer-(?P<precision>\w+)-(?P<layout>\w+)-(?P<torch>pt\d+)-(?:(?P<cuda>cu\d+)|cpu)"
    r"-(?P<device>\w+)(?P<compiled>-dynamo)?\.csv"
)
DEVICES = {"rtx3090": "rtx3090", "rtx4090": "rtx4090", "4090": "rtx4090", "i9_10940x": "cpu_i9_10940x"}


def read_timings(files: Files) -> list[dict[str, Any]]:
    """Return the rows of timm's result files, with the setup that each file's name describes."""
    timings = []
    for path, local in files.items():
        name = FILE_NAME.fullmatch(path)
        if name is None:
            raise ValueError(f"{path} is not the name of one of timm's inference benchmarks")

        setup = {
            "hw": DEVICES[name["device"]],
            "precision": name["precision"],
            "layout": name["layout"],
            "torch": name["torch"],
            "cuda": name["cuda"],
            "compile": int(bool(name["compiled"])),
        }
        for row in read_csv(local):
            figures = {column: row.get(source_column) for column, source_column in PUBLISHED.items()}
            timings.append({"model": row["model"], **setup, **figures})
    return timings


def convert(downloads: Downloads, folder: Path) -> None:
    write_csv(folder / "timm_infer.csv.gz", read_timings(downloads[TIMM]))


DATA_SET = DataSet("throughput_timm", (TIMM,), convert)

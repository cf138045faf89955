"""The options and the check for a GPU that both benchmarks start with."""

from __future__ import annotations

import argparse
import subprocess
import sys
from functools import cache

NO_GPU = "this benchmark needs an NVIDIA GPU and a CUDA build of torch; to try its code on a CPU, pass --cpu"
_PRINT_GPU = "import torch; print(torch.cuda.get_device_name() if torch.cuda.is_available() else '')"


def add_common_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of both benchmarks."""
    parser.add_argument("--engine", help="the `engine` of the models in coe, such as cuda_graphs; by default, none")
    parser.add_argument("--cpu", action="store_true", help="run without a GPU, only to test the benchmark")


@cache
def gpu_name() -> str:
    """Return the name of torch's GPU; empty without one. Another process asks, so this one holds no CUDA context."""
    return subprocess.run(
        [sys.executable, "-c", _PRINT_GPU], capture_output=True, text=True, check=False
    ).stdout.strip()


def require_gpu() -> str:
    """Return the name of torch's GPU, or exit."""
    return gpu_name() or sys.exit(NO_GPU)

"""A killed check resumes, and added rows cost only their own time."""

import shutil
import signal
import subprocess
import sys

import numpy as np
import pytest

import coe

pytestmark = pytest.mark.slow

ROWS = 4000
MODELS = """
import os, signal, time
from pathlib import Path
import numpy as np

HERE = Path(__file__).parent

def small(x):
    return np.column_stack([x[:, 0] <= 0.01, x[:, 0] > 0.01]).astype(float)

def large(x):
    with (HERE / "count.bin").open("ab") as file:
        file.write(bytes(len(x)))
    if "INTERRUPT" in os.environ:
        time.sleep(0.004 * len(x))
        if (HERE / "count.bin").stat().st_size > 3200:
            os.kill(os.getpid(), signal.SIGKILL)
    return np.column_stack([x[:, 0] <= 0, x[:, 0] > 0]).astype(float)
"""
PROJECT = """
models: {small: "resumed_models:small", large: "resumed_models:large"}
data: {file: rows.npz, classes: [ham, spam]}
students: false
machines: [aws/c7i.large]
timings: {small: {core: {1: 0.1 ms}}, large: {core: {1: 50 ms}}}
promise: {differs: at most 2% from large, p99: 5 s, load: 100/s}
"""


def count_computed_rows(folder):
    (folder / "count.bin").write_bytes(b"")
    coe.open(folder).predictions()
    return (folder / "count.bin").stat().st_size


def test_a_killed_check_resumes_with_the_same_certificate(tmp_path):
    x = np.random.default_rng(0).normal(size=(ROWS + 100, 256)).astype(np.float32)
    folder = tmp_path / "killed"
    folder.mkdir()
    (folder / "resumed_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(PROJECT)
    np.savez(folder / "rows.npz", x=x[:ROWS])
    whole = shutil.copytree(folder, tmp_path / "whole")

    script = "import coe, os; os.environ['INTERRUPT'] = '1'; coe.open('.').check()"
    assert subprocess.run([sys.executable, "-c", script], cwd=folder, check=False).returncode == -signal.SIGKILL

    assert count_computed_rows(folder) < 0.35 * ROWS
    resumed, uninterrupted = (coe.open(path).plan().cascade.certificate for path in (folder, whole))
    assert resumed is not None
    assert resumed == uninterrupted

    np.savez(folder / "rows.npz", x=x)
    assert 100 <= count_computed_rows(folder) < 0.1 * ROWS

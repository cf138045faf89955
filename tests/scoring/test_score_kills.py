"""After `kill -9`, a full disk or a lost node, no row is lost or doubled, and only work in flight is done again."""

from __future__ import annotations

import json
import resource
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import psutil
import pytest

from tests.scoring import case
from tests.scoring.case import FLAGS, assert_scored, calls, write_parts
from tests.support.skips import needs_linux
from tests.support.stock_cluster import stock_cluster

pytestmark = pytest.mark.slow

ROWS = case.table(20_000)
COMMAND = [sys.executable, "-m", "coe", "score", "reviews", "-o", "scored", *FLAGS, "--yes", "--json"]
QUIET = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


def wait_for_rows(log: Path, model: str, rows: int, process: subprocess.Popen) -> None:
    while sum(map(len, calls(log, model))) < rows:
        assert process.poll() is None, process.communicate()
        time.sleep(0.02)


def repeated(log: Path, model: str) -> int:
    """The rows outside the pilot sample that a model got more than once."""
    pilot = set(calls(log, "small")[0])
    rows = [row for call in calls(log, model) for row in call if row not in pilot]
    return len(rows) - len(set(rows))


def finished() -> dict:
    done = subprocess.run(COMMAND, **QUIET, check=False)
    assert done.returncode == 0, done.stderr
    assert_scored(Path("scored"), ROWS)
    return json.loads(done.stdout)


def test_job_resumes_after_three_kills(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LARGE_S", "0.001")
    write_parts(Path("reviews"), ROWS)
    for rows in (100, 2500, 7000):
        with subprocess.Popen(COMMAND, **QUIET) as process:
            wait_for_rows(log, "large", rows, process)
            process.kill()
        assert not Path("scored").exists()
    job = finished()
    print("repeated:", repeated(log, "large"), "of", job["answered"][1])
    assert repeated(log, "small") == 0
    assert 0 < repeated(log, "large") <= 2 * 2048, "two tasks of two seconds"
    assert sum(line["rows"] for line in job["lines"] if line["model"] == "large") >= job["answered"][1]


@pytest.mark.parametrize(
    ("limit_kib", "place"), [(150, ".sqlite"), pytest.param(0, "scored", marks=needs_linux("/dev/full"))]
)
def test_job_resumes_after_a_full_disk(log: Path, limit_kib: int, place: str) -> None:
    """The limit on the size of a process' files stands in for the disk; /dev/full for that of the output."""
    write_parts(Path("reviews"), ROWS)
    if limit_kib:
        limit = lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (limit_kib * 1024,) * 2)  # noqa: E731
    else:
        limit, _ = None, Path("scored").mkdir()
        Path("scored/.part-00000.parquet.unfinished").symlink_to("/dev/full")
    done = subprocess.run(COMMAND, **QUIET, check=False, preexec_fn=limit)
    assert done.returncode == 1
    assert place in done.stderr.splitlines()[-1]
    assert not list(Path("scored").glob("*"))
    finished()
    assert repeated(log, "large") == 0
    assert (repeated(log, "small") > 0) == bool(limit_kib)


@pytest.mark.long
@pytest.mark.serving
def test_job_survives_the_loss_of_a_node(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LARGE_S", "0.002")
    timings = (
        "timings: {small: {core: {1: 0.1 ms, 64: 1 ms}}, large: {core: {1: 1 s, 64: 64 s}, T4: {1: 2 ms, 64: 128 ms}}}"
    )
    case.write_project(Path(), f"machines: [aws/c7i.large, aws/g4dn.xlarge]\n{timings}\n")
    write_parts(Path("reviews"), ROWS)
    with stock_cluster("T4", "T4") as cluster:
        command = [*COMMAND, "--address", cluster.address]
        with subprocess.Popen(command, **QUIET, env=cluster.environment) as process:
            wait_for_rows(log, "large", 5000, process)
            raylets = [p for p in psutil.process_iter(["name", "cmdline"]) if p.info["name"] == "raylet"]
            own = [p for p in raylets if cluster.environment["RAY_TMPDIR"] in " ".join(p.info["cmdline"])]
            node = next(p for p in own if "GPU,1" in " ".join(p.info["cmdline"]))
            for each in [node, *node.children(recursive=True)]:
                each.kill()
            output, errors = process.communicate(timeout=600)
        assert process.returncode == 0, errors
    job, found = json.loads(output), assert_scored(Path("scored"), ROWS)
    assert [(p["model"], p["node_type"], p["nodes"]) for p in job["planned"]] == [
        ("small", "c7i.large", 1),
        ("large", "g4dn.xlarge", 2),
    ]
    assert {(line["tier"], line["node_type"]) for line in job["lines"] if line["tier"]} == {
        (1, "c7i.large"),
        (2, "g4dn.xlarge"),
    }
    on_gpus = [
        (name, rows) for name, gpu, rows in map(json.loads, log.read_text().splitlines()) if gpu and len(rows) > 1
    ]
    assert {name for name, _ in on_gpus} == {"large"}
    assert all(found["tier"][rows].min() == 2 for _, rows in on_gpus), "only escalated rows reach the GPUs"
    assert Counter(len(rows) == 64 for _, rows in on_gpus)[False] <= 2, "the last batch of the sample, and of the pass"
    rows = [row for _, rows in on_gpus for row in rows]
    print("repeated:", len(rows) - len(set(rows)), "of", len(set(rows)))
    assert len(rows) - len(set(rows)) <= 1024, "one task"

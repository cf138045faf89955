"""The local cluster: it starts what the fleet says. That `down` leaves nothing behind is tested in `test_readme.py`."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from coe.errors import Unavailable
from coe.io.storage import files
from coe.serving.cluster import local_cluster
from coe.serving.cluster.labels import replica_options
from coe.serving.cluster.local_cluster import ClusterState, NodeProcess
from coe.types import Fleet


def _alone(fleet: Fleet) -> Fleet:
    """Only the router node."""
    return fleet.model_copy(update={"nodes": fleet.nodes[:1]})


@pytest.mark.usefixtures("ray_session")
def test_nodes_have_the_labels_and_accelerators_of_their_offers() -> None:
    import ray

    nodes = {n["Labels"]["coe.dev/node-type"]: n for n in ray.nodes() if n["Alive"]}
    assert set(nodes) == {"router", "t4", "a100"}
    assert "GPU" not in nodes["router"]["Resources"]
    for node_type, accelerator in (("t4", "T4"), ("a100", "A100")):
        assert nodes[node_type]["Resources"]["GPU"] == 1
        assert nodes[node_type]["Resources"][f"accelerator_type:{accelerator}"] == 1
        assert nodes[node_type]["Resources"]["CPU"] == 2
        assert nodes[node_type]["Labels"]["ray.io/accelerator-type"] == accelerator


@pytest.mark.usefixtures("ray_session")
def test_a_replica_runs_on_its_node_and_sees_the_environment(test_fleet: Fleet) -> None:
    import ray

    def environment() -> dict[str, str]:
        return dict(os.environ)

    offer = test_fleet.prices.offer("t4")
    seen = ray.get(ray.remote(environment).options(**replica_options(offer, 0.5)).remote(), timeout=60)
    assert seen["COE_CPU_SHARE"] == "0.2"
    assert seen["RAY_SERVE_THROUGHPUT_OPTIMIZED"] == "1"
    assert seen["OMP_NUM_THREADS"] == "1"
    assert seen["PLACE"] == "t4", "started by the command that `elsewhere` made"
    assert os.getcwd() in seen["PYTHONPATH"].split(os.pathsep)


def test_a_copy_of_a_folder_does_not_own_its_cluster(tmp_path: Path) -> None:
    begun, copied = tmp_path / "begun", tmp_path / "copied"
    me = NodeProcess(node_type="router", pid=os.getpid(), started=local_cluster._started(os.getpid()))
    state = ClusterState(name="n", cluster_id="i", address="a", temp_dir="t", folder=str(begun), nodes=(me,))
    for folder in (begun, copied):
        folder.mkdir()
        files.write(folder / local_cluster.STATE_FILE, state)
    assert local_cluster.current(begun) == state
    assert local_cluster.current(copied) is None
    assert local_cluster.down(copied) == 0
    shutil.rmtree(begun)
    assert local_cluster.current(copied) == state, "moved, and no copy"


def test_a_cluster_is_not_started_twice(fleet_cluster: ClusterState, test_fleet: Fleet) -> None:
    folder = Path(fleet_cluster.folder)
    assert local_cluster.current(folder) == fleet_cluster
    with pytest.raises(Unavailable, match=r"already running .* coe down"):
        local_cluster.up(test_fleet, folder)


@pytest.mark.serving
def test_a_start_that_fails_leaves_only_its_logs(
    test_fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept: list[ClusterState] = []

    def fail(*_: object) -> str:
        kept.append(local_cluster._state(tmp_path))  # type: ignore[arg-type]
        raise Unavailable("the second node is broken")

    monkeypatch.setattr(local_cluster, "_wait_for", fail)
    with pytest.raises(Unavailable, match="second node"):
        local_cluster.up(_alone(test_fleet), tmp_path)
    assert local_cluster.processes(kept[0], list(kept[0].pids)) == []
    assert list(tmp_path.iterdir()) == [tmp_path / local_cluster.LOGS]


@pytest.mark.slow
def test_a_node_that_exits_is_reported_with_its_last_words(
    test_fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_cluster, "_head_arguments", lambda: ["--head", "--port", "no-number"])
    with pytest.raises(Unavailable, match=r"(?s)node router did not start:.*no-number"):
        local_cluster.up(_alone(test_fleet), tmp_path)
    assert "no-number" in (tmp_path / local_cluster.LOGS / "0-router/start.log").read_text()


def test_a_process_that_outlives_its_leader_is_found_by_its_mark(tmp_path: Path) -> None:
    if not Path("/proc/self/environ").exists():
        pytest.skip("only Linux shows the environment of other processes")
    orphan = _sleeper({local_cluster.CLUSTER_ENV: "mark-of-a-test"})
    try:
        _write_state(tmp_path, "mark-of-a-test")
        assert local_cluster.current(tmp_path) is None
        assert local_cluster.down(tmp_path) == 0
        assert orphan.wait(60) == -signal.SIGKILL
    finally:
        orphan.kill()


def test_a_reused_pid_is_not_ended(tmp_path: Path) -> None:
    stranger = _sleeper({})
    try:
        _write_state(tmp_path, "another-mark", NodeProcess(node_type="router", pid=stranger.pid, started="long ago"))
        assert local_cluster.current(tmp_path) is None
        assert local_cluster.down(tmp_path) == 0
        assert stranger.poll() is None
    finally:
        stranger.kill()
        stranger.wait()


def _sleeper(environment: dict[str, str]) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-c", "import time; print(flush=True); time.sleep(60)"]
    child = subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, **environment}, start_new_session=True)
    assert child.stdout is not None
    with child.stdout:
        child.stdout.readline()  # exec has replaced the environment
    return child


def _write_state(folder: Path, mark: str, *nodes: NodeProcess) -> None:
    keys: dict[str, Any] = {"name": "x", "address": "", "temp_dir": "/nowhere", "cluster_id": mark}
    local_cluster.write(folder / local_cluster.STATE_FILE, ClusterState(**keys, nodes=nodes))

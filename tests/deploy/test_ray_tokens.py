"""Ray's tokens: a cluster of ours has its own, and others are met as they want it, whatever lies in the user's home."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import ray

from coe.errors import Unavailable
from coe.serving.cluster import local_cluster
from coe.serving.cluster.connection import _showing, connect, start_here, token_settings
from coe.serving.cluster.local_cluster import ClusterState, free_port, port_problem, token_of
from coe.serving.cluster.private_api import GcsClient, stop_long_polls

THEIRS = "b" * 64


@pytest.fixture(scope="module", autouse=True)
def _disconnect_from_ray():
    """Close the connection that the serving tests leave open. With this module's tokens, its calls would hang."""
    if ray.is_initialized():
        stop_long_polls()
        ray.shutdown()


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home of the test's own, and no setting for tokens."""
    for name in [name for name in os.environ if name.startswith("RAY_AUTH_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return tmp_path / "home"


def leave_token(home: Path, token: str) -> None:
    (home / ".ray").mkdir(parents=True)
    (home / ".ray/auth_token").write_text(token)


def started(folder: Path, **settings: str) -> Iterator[str]:
    """The address of Ray's control service alone, which judges tokens for a whole cluster."""
    port, program = free_port(), Path(ray.__file__).parent / "core/src/ray/gcs/gcs_server"
    options = {"gcs_server_port": port, "log_dir": folder, "session_dir": folder, "session_name": "tests"}
    options |= {"node_ip_address": "127.0.0.1", "node_id": "a" * 56, "config_list": "e30=", "metrics_agent_port": 1}
    command = [str(program), *(f"--{name}={value}" for name, value in options.items())]
    with open(folder / "out", "wb") as out:
        server = subprocess.Popen(command, env={**os.environ, **settings}, stdout=out, stderr=out)
    try:
        due = time.monotonic() + 60
        while not port_problem("127.0.0.1", port):
            assert server.poll() is None, (folder / "out").read_text()
            assert time.monotonic() < due, "the service does not listen"
            time.sleep(0.05)
        yield f"127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()


@pytest.fixture
def without_tokens(tmp_path: Path) -> Iterator[str]:
    (tmp_path / "plain").mkdir()
    yield from started(tmp_path / "plain", RAY_AUTH_MODE="disabled")


@pytest.fixture
def with_token(tmp_path: Path) -> Iterator[str]:
    (tmp_path / "guarded").mkdir()
    yield from started(tmp_path / "guarded", RAY_AUTH_MODE="token", RAY_AUTH_TOKEN=THEIRS)


def test_a_token_in_the_users_home_is_shown_only_where_it_is_wanted(
    without_tokens: str, with_token: str, home: Path
) -> None:
    with pytest.raises(Unavailable, match=f"authentication with the Ray cluster at {with_token} failed: .*token"):
        token_settings(with_token)
    assert token_settings(without_tokens) == {"RAY_AUTH_MODE": "disabled"}
    leave_token(home, THEIRS)
    assert token_settings(with_token) == {"RAY_AUTH_MODE": "token"}
    assert token_settings(without_tokens) == {"RAY_AUTH_MODE": "disabled"}
    assert not any(name.startswith("RAY_AUTH_") for name in os.environ), "the user's environment is as it was"


@pytest.mark.slow
def test_no_rejection_is_printed_on_the_way_to_the_right_settings(without_tokens, with_token, home):
    """Ray's client logs from C++, so this needs a process with its own standard error."""
    leave_token(home, THEIRS)
    program = (
        "import sys; from coe.serving.cluster.connection import token_settings\n"
        "for address in sys.argv[1:]: print(token_settings(address)['RAY_AUTH_MODE'])"
    )

    result = subprocess.run(
        [sys.executable, "-c", program, with_token, without_tokens], capture_output=True, text=True, check=True
    )

    assert result.stdout.split() == ["token", "disabled"]
    assert "Unauthenticated" not in result.stderr


@pytest.mark.slow
def test_a_connected_process_keeps_its_token(without_tokens, with_token, monkeypatch):
    with _showing({"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": THEIRS}):
        client = GcsClient(address=with_token)
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(ray, "get_runtime_context", lambda: SimpleNamespace(gcs_address=with_token))

    assert token_settings(without_tokens) == {"RAY_AUTH_MODE": "disabled"}
    assert client.get_all_node_info(timeout=30) == {}

    with pytest.raises(Unavailable, match="authentication with .* failed"):
        connect(with_token)
    with pytest.raises(Unavailable, match=f"is connected to Ray at {with_token}"):
        connect(without_tokens)
    with pytest.raises(Unavailable, match=f"is connected to Ray at {with_token}"):
        start_here()
    assert client.get_all_node_info(timeout=30) == {}


def test_the_users_own_settings_come_first(with_token: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_AUTH_TOKEN", THEIRS)
    monkeypatch.setenv("RAY_AUTH_MODE", "token")
    assert token_settings(with_token) == {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": THEIRS}
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    with pytest.raises(Unavailable, match="authentication with .* failed"):
        token_settings(with_token)


def test_a_cluster_of_ours_has_a_token_that_only_its_owner_can_read(tmp_path: Path, home: Path) -> None:
    project, temporary = tmp_path / ".coe", tmp_path / "coe-ray-x"
    (temporary / "0").mkdir(parents=True)
    project.mkdir()
    state = ClusterState(name="n", cluster_id="i", address="", temp_dir=str(temporary), folder=str(project))
    local_cluster._write_token(state)
    (temporary / "0/ray_current_cluster").write_text("10.0.0.7:6379")
    for folder in (project, temporary):
        assert (folder / "ray_token").stat().st_mode & 0o777 == 0o600
    assert (project / "ray_token").read_text() == (temporary / "ray_token").read_text()
    assert token_of("10.0.0.7:6379") == token_of("127.0.0.1:6379") == temporary / "ray_token"
    assert token_of("10.0.0.7:6380") is token_of("10.0.0.8:6379") is None
    assert not home.exists(), "nothing is left for other clusters"


def test_settings_hold_for_one_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_AUTH_TOKEN", "mine")
    with _showing({"RAY_AUTH_MODE": "disabled"}):
        assert "RAY_AUTH_TOKEN" not in os.environ
    assert os.environ["RAY_AUTH_TOKEN"] == "mine"
    assert "RAY_AUTH_MODE" not in os.environ

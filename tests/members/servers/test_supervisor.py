"""Real processes that start slowly, never start, hang, freeze and are killed."""

from __future__ import annotations

import os
import shlex
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from coe.errors import Unavailable
from coe.members.servers import server, supervisor
from coe.members.servers.supervisor import Supervisor
from tests.gateway.gateway_case import wait_until
from tests.members.servers.server_case import PLAYED, is_gone, spec, with_engine
from tests.support.skips import needs_linux

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(supervisor, "EVERY_S", 0.02)
    monkeypatch.setattr(supervisor, "GRACE_S", 0.1)
    monkeypatch.setattr(server, "FROZEN_S", 0.2)
    monkeypatch.setattr(server, "DOWNLOAD_BYTES_PER_S", float("inf"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def is_replaced(running: Supervisor) -> bool:
    return running.status.restarts == 1 and running.status.state == "ready"


@pytest.mark.parametrize(("which", "how"), [(0, "kill"), (1, "suspend")], ids=["killed", "its engine frozen"])
def test_a_failed_server_is_replaced_when_all_its_processes_are_gone(tmp_path: Path, which: int, how: str) -> None:
    with Supervisor(spec(f"{PLAYED} --engine"), tmp_path) as running:
        assert running.wait_until_ready().served_as == "its-own-name"
        first = with_engine(tmp_path, running.status.pid)
        assert os.getpgid(first[0].pid) == os.getpgrp(), "Ray ends a replica's process group"
        getattr(first[which], how)()
        wait_until(lambda: running.status.pid != first[0].pid, 30)
        assert all(map(is_gone, first))
        wait_until(lambda: is_replaced(running), 30)
        second = with_engine(tmp_path, running.status.pid)
    assert all(map(is_gone, second))


def test_nothing_survives_a_killed_supervisor(tmp_path: Path) -> None:
    script = (
        "import sys; from coe.members.servers.supervisor import Supervisor\n"
        "from tests.members.servers.server_case import PLAYED, spec\n"
        "s = Supervisor(spec(PLAYED + ' --engine'), sys.argv[1]); s.wait_until_ready(); print(s.status.pid); input()"
    )
    words, root = [sys.executable, "-uc", script, tmp_path], Path(__file__).parents[3]
    with subprocess.Popen(words, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        processes = with_engine(tmp_path, int(owner.stdout.readline()))
        owner.kill()
    wait_until(lambda: all(map(is_gone, processes)), 30)


class ManualClock:
    """A stand-in for the `time` module, which stands still between the test's steps."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.readings = 0

    def monotonic(self) -> float:
        self.readings += 1
        return self.now_s

    def advance(self, seconds: float) -> None:
        """Move forward, and wait until the supervisor has acted on the new time."""
        self.now_s += seconds
        target = self.readings + 3
        wait_until(lambda: self.readings >= target)


def wait_for_new_output(running: Supervisor) -> None:
    before = running.status.detail
    wait_until(lambda: running.status.detail != before)


def test_only_a_server_without_progress_is_given_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    monkeypatch.setattr(server, "time", clock)
    (tmp_path / "downloading").touch()
    with Supervisor(spec(stall_s=120), tmp_path) as running:
        wait_until(lambda: str(running.status).startswith("m on here: starting, weights 1"))
        for _ in range(8):
            wait_for_new_output(running)
            clock.advance(30)
        (tmp_path / "downloading").unlink()
        running.wait_until_ready()

        for name in ("busy", "hang"):
            (tmp_path / f"{name}-{running.status.pid}").touch()
        for _ in range(12):
            clock.advance(20)
        assert running.status.restarts == 0, "it responds to nothing, but its tokens progress"

        (tmp_path / f"busy-{running.status.pid}").unlink()
        deadline_s = clock.now_s + 250  # The first two steps may still see a change of the counter.
        while not running.status.restarts:
            assert clock.now_s < deadline_s
            clock.advance(50)
        wait_until(lambda: is_replaced(running))
        assert "no token for 120 s" in running.status.last_failure


def dying(text: str) -> str:
    return shlex.join(["sh", "-c", f"echo {shlex.quote(text)}; exit 3"])


@pytest.mark.parametrize(
    ("command", "stall_s", "message"),
    [
        ("no-such-program", 120, "cannot run no-such-program on here: No such file.*install it"),
        (dying("no such option"), 120, r"exit code 3\). Last output:\n  \| no such option$"),
        # as in github.com/skypilot-org/skypilot/issues/2634 and github.com/vllm-project/vllm/issues/9255
        (dying("OSError: You are trying to access a gated repo."), 120, "accept its license.*HF_TOKEN"),
        (dying("Cannot access gated repo for url"), 120, "accept its license"),
        (dying("OSError: We couldn't connect to 'the hub' to load the files"), 120, "Hub is unreachable"),
        (f"{PLAYED} --status 400", 120, "rejects a chat completion.*HTTP 400"),
        (f"{PLAYED} --status 503", 0.6, "generated no token .*was idle"),
        ("sleep 100", 0.2, r"it was assigned port \d+, but listens on none.*produced no output"),
    ],
    ids=["missing", "ends", "licence", "licence, offline", "hub", "refuses", "loads for ever", "silent"],
)
def test_a_server_that_does_not_start_is_explained(tmp_path: Path, command: str, stall_s: float, message: str) -> None:
    with Supervisor(spec(command, stall_s=stall_s), tmp_path) as running, pytest.raises(Unavailable, match=message):
        running.wait_until_ready()


@needs_linux("a second loopback address")
def test_a_server_that_other_machines_cannot_reach_is_refused(tmp_path: Path) -> None:
    with Supervisor(spec(), tmp_path, "127.0.0.2") as running, pytest.raises(Unavailable, match="add --host {host}"):
        running.wait_until_ready()


def test_a_stranger_on_the_port_is_asked_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as stranger:
        ports = [server._free_port("127.0.0.1"), stranger.getsockname()[1]]
        wanted = f"http://127.0.0.1:{ports[0]}/v1"
        monkeypatch.setattr(server, "_free_port", lambda _: ports.pop())
        with Supervisor(spec(), tmp_path) as running:
            assert running.wait_until_ready().url == wanted
        stranger.setblocking(False)
        with pytest.raises(BlockingIOError):
            stranger.accept()


def test_servers_on_one_card_start_in_turn_and_again_only_with_free_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    memory, lines = tmp_path / "memory", list[str]()
    memory.write_text("22000, 23034\n")
    (tmp_path / "nvidia-smi").write_text(f'#!/bin/sh\n[ "$1" = --id=3 ] && cat {shlex.quote(str(memory))}\n')
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3")
    (tmp_path / "downloading").touch()
    half = spec(f"{PLAYED} --share {{memory_share}}", gpus=0.5)
    with Supervisor(half, tmp_path, log=lines.append) as first:
        wait_until(lambda: lines)
        assert lines[0].startswith("cards [3] key *** ")
        assert lines[0].endswith("--share 0.45")
        with Supervisor(half, tmp_path) as second:
            wait_until(lambda: "another server is starting" in second.status.detail)
            assert second.status.pid is None
            (tmp_path / "downloading").unlink()
            second.wait_until_ready()
        memory.write_text("2300, 23034\n")
        os.kill(first.status.pid, 9)
        wait_until(lambda: first.status.detail == "only 10% of the memory of GPU 3 is free")
        memory.write_text("12000, 23034\n")
        wait_until(lambda: is_replaced(first), 30)

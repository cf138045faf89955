"""A local cluster contacts nothing outside the machine. Attempts are recorded and refused inside each process; none is sent."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from coe.serving.cluster import local_cluster
from coe.types import Fleet

RECORDER = """
import socket, sys

def note(line):
    with open({log!r}, "a") as log:
        log.write(line + "\\n")

def refuse(event, arguments):
    if event in ("socket.getaddrinfo", "socket.gethostbyname"):
        host = arguments[0]
    elif event in ("socket.connect", "socket.sendto") and isinstance(arguments[1], tuple):
        if event == "socket.connect" and arguments[0].type == socket.SOCK_DGRAM:
            return  # asks the kernel for a route, and sends nothing
        host = arguments[1][0]
    else:
        return
    if host not in {own!r}:
        note(f"contact {{host}}")
        raise OSError(f"refused by the test: {{host}}")

sys.addaudithook(refuse)
note("process " + " ".join(sys.orig_argv).replace("\\n", " "))
"""


@pytest.mark.serving
def test_a_head_contacts_nothing(test_fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log, home = tmp_path / "log", tmp_path / "home"
    home.mkdir()
    own = {a.address for addresses in psutil.net_if_addrs().values() for a in addresses}
    own |= {None, "", "localhost", "0.0.0.0", "::", os.uname().nodename}
    (tmp_path / "sitecustomize.py").write_text(RECORDER.format(log=str(log), own=own))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(home))

    subprocess.run([sys.executable, "-c", "import socket; socket.getaddrinfo('a.invalid', 80)"], capture_output=True)
    assert "contact a.invalid" in log.read_text(), "the recorder works"
    log.unlink()

    try:
        local_cluster.up(test_fleet.model_copy(update={"nodes": test_fleet.nodes[:1]}), tmp_path / "state")
    finally:
        local_cluster.down(tmp_path / "state")
    lines = log.read_text().splitlines()
    assert any("--head" in line for line in lines), "the recorder was in the head"
    assert [line for line in lines if line.startswith("contact")] == []
    assert not any("dashboard/dashboard.py" in line for line in lines), "it would make contact a moment later"
    assert list(home.iterdir()) == []

"""Several hosts on one machine, each with its own network, processes, name and home: for clusters that lose a whole machine.

    with hosts(Path("lab")) as lab:
        head = lab.start("head", "10.0.0.1")
        head.run("ray", "start", "--head")
        head.end()                            # every process there is killed
        head = lab.start("head", "10.0.0.1")  # with the same disk

Linux, as root, with `ip`, `unshare` and `nsenter`. The network is a bridge in a namespace of its own: nothing touches that of the
machine, and all ends with the program that started it.
"""

from __future__ import annotations

import ctypes
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from tests.faults.slow_link import NoLink, why_not

CLONE_NEWNET = 0x40000000
DISK = "/mnt"
"""The place of a host's own disk, as its programs see it."""


@dataclass(frozen=True)
class Host:
    """A host that runs."""

    name: str
    address: str
    disk: Path
    """What stays when it ends: its home, and Ray's files."""
    pid: int
    """Its first process, with which all others end."""
    keeper: subprocess.Popen[str]
    port: str
    """Its port on the bridge."""

    def command(self, *command: str, **variables: str) -> list[str]:
        """The command that runs another one on this host, with these environment variables."""
        own = {
            "HOME": f"{DISK}/home",
            "RAY_USAGE_STATS_REPORT_URL": "",
            **variables,
        }  # Ray reports even that statistics are off
        return [
            *("nsenter", "-t", str(self.pid), "--net", "--mount", "--pid", "--uts"),
            *("env", *(f"{name}={value}" for name, value in own.items()), *command),
        ]

    def run(self, *command: str, folder: str = ".", **variables: str) -> str:
        """The output of a command on this host, run in a folder of its home. Raises `RuntimeError` with it where that fails."""
        there = ("sh", "-c", f'cd "$HOME/{folder}" && exec "$@"', "sh", *command)
        done = subprocess.run(self.command(*there, **variables), capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{self.name}: {shlex.join(command)}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout + done.stderr

    def begin(self, command: list[str], log: Path, **variables: str) -> None:
        """Start a program on this host, which ends with it."""
        with log.open("ab") as file:
            subprocess.Popen(
                self.command(*command, **variables),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )

    def end(self) -> None:
        """Kill every process of this host at once."""
        os.kill(self.pid, signal.SIGKILL)
        self.keeper.wait()


@dataclass
class Lab:
    """Hosts on one network."""

    folder: Path
    switch: subprocess.Popen[str]
    mounts: Mapping[Path, Path]
    running: list[Host] = field(default_factory=list)
    started: int = 0

    def start(self, name: str, address: str) -> Host:
        """A host with the disk that one of this name has had."""
        disk = self.folder / name
        for part in ("home", "ray"):
            (disk / part).mkdir(parents=True, exist_ok=True)
        (disk / "home/ray_bootstrap_config.yaml").write_text(
            "{}\n"
        )  # without it a head queries clouds' metadata addresses
        Path("/tmp/ray").mkdir(exist_ok=True)
        mounts = {**self.mounts, Path(DISK): disk, Path("/tmp/ray"): disk / "ray"}
        binds = [f"mount --bind {shlex.quote(str(what))} {shlex.quote(str(where))}" for where, what in mounts.items()]
        lines = [
            f"hostname {name}",
            *binds,
            f"mount -t tmpfs none {shlex.quote(str(self.folder))}",
        ]  # hides the others' disks
        # the first process of a host also has to see off those that nobody else waits for, as the shell does
        script = " && ".join([*lines, "ip link set lo up", "echo up"]) + "; cat >/dev/null; exit"
        kinds = ("--net", "--uts", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
        keeper = _keeper("unshare", *kinds, "bash", "-c", script)
        pid = int(Path(f"/proc/{keeper.pid}/task/{keeper.pid}/children").read_text())
        self.started += 1
        port = f"port{self.started}"
        self._ip("link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", str(pid))
        self._ip("link", "set", port, "master", "bridge", "up")
        host = Host(name, address, disk, pid, keeper, port)
        host.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        host.run("ip", "link", "set", "eth0", "up")
        self.running.append(host)
        return host

    @contextmanager
    def cut_off(self, host: Host) -> Iterator[None]:
        """Drop all packets to and from a host. Its interface stays up, as it does when a distant link fails."""
        self._ip("link", "set", host.port, "nomaster")
        try:
            yield
        finally:
            self._ip("link", "set", host.port, "master", "bridge")

    def _ip(self, *arguments: str) -> None:
        subprocess.run(["nsenter", f"--net=/proc/{self.switch.pid}/ns/net", "ip", *arguments], check=True)


@contextmanager
def hosts(folder: Path, mounts: Mapping[Path, Path] | None = None) -> Iterator[Lab]:
    """A network without hosts. mounts: a folder of the machine -> the one that all hosts see in its place.

    Raises `NoLink` with the reason where this machine cannot have one.
    """
    if (reason := why_not()) is not None:
        raise NoLink(reason)
    switch = _keeper(
        "unshare", "--net", "sh", "-c", "ip link add bridge type bridge && ip link set bridge up && echo up; cat"
    )
    lab = Lab(folder, switch, mounts or {})
    try:
        yield lab
    finally:
        for host in lab.running:
            if host.keeper.poll() is None:
                host.end()
        switch.kill()
        switch.wait()


def _keeper(*command: str) -> subprocess.Popen[str]:
    """A process that holds namespaces until we end it, or end ourselves."""
    process = subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    )
    assert process.stdout is not None
    if process.stdout.readline() != "up\n":
        process.kill()
        raise NoLink(f"the system refuses: {shlex.join(command)}")
    return process


def join_network(pid: int) -> None:
    """From now on this process has the network of another one."""
    with open(f"/proc/{pid}/ns/net") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot join the network")


# --- A unit of systemd, without systemd ---------------------------------------------------------------------------------------


def serve_unit(host: Host, unit: str, instance: str = "", **variables: str) -> IO[str]:
    """Run a service as systemd does on a host: with its settings, and again whenever it ends. Returns its log.

    variables: those of the `EnvironmentFile`.
    """
    lines = [line.partition("=")[::2] for line in unit.splitlines() if "=" in line and not line.startswith("#")]
    settings = dict(value.strip('"').split("=", 1) for key, value in lines if key == "Environment")
    (command,) = (value.replace("%i", instance) for key, value in lines if key == "ExecStart")
    (pause_s,) = (value for key, value in lines if key == "RestartSec")
    log = host.disk / f"service-{time.time():.0f}.log"
    host.begin(["sh", "-c", f"while :; do {command}; sleep {pause_s}; done"], log, **settings, **variables)
    return log.open()


def expect(log: IO[str], words: str, most_s: float) -> None:
    """Return when a log has these words."""
    said, due_s = "", time.monotonic() + most_s
    while words not in said:
        if time.monotonic() > due_s:
            raise TimeoutError(f"not said after {most_s:.0f} s: {words}\n{said[-2000:]}")
        time.sleep(0.2)
        said += log.read()

"""Starts, measures and stops the services of the demos."""

from __future__ import annotations

import os
import signal
import socket
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import psutil

from coe.errors import Unavailable
from deployments.measuring import CpuMeter, log, serving_processes

ADDRESS = ("127.0.0.1", 8000)
URL = "http://{}:{}".format(*ADDRESS)

IDLE_SAMPLES = 7
START_S = 600.0
STOP_S = 30.0


@contextmanager
def running(command: Sequence[str], log_path: Path) -> Iterator[psutil.Process]:
    """Start a server, wait until all its models are ready, and stop it with all its processes afterward."""
    require_free_port()
    log_path.parent.mkdir(exist_ok=True)

    environment = os.environ | {"COE_AGREE": "1", "CUDA_VISIBLE_DEVICES": ""}
    with log_path.open("a") as output:
        server = psutil.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)

    try:
        deadline_s = time.monotonic() + START_S
        while not is_ready():
            if server.poll() is not None or time.monotonic() > deadline_s:
                raise Unavailable(f"the service did not start; see {log_path}")
            time.sleep(1)
        yield server
    finally:
        stop(server)


def is_ready() -> bool:
    """Return whether the service passes its readiness probe."""
    try:
        return httpx.get(f"{URL}/readyz", trust_env=False).is_success
    except httpx.HTTPError:
        return False


def stop(server: psutil.Process) -> None:
    """Interrupt a server, and kill those of its processes that do not exit."""
    processes = [server]
    with suppress(psutil.NoSuchProcess):
        processes += server.children(recursive=True)
        server.send_signal(signal.SIGINT)

    _, remaining = psutil.wait_procs(processes, timeout=STOP_S)
    for process in remaining:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(remaining, timeout=STOP_S)


def require_free_port() -> None:
    """Raise `Unavailable` if another program listens on the services' port."""
    try:
        socket.create_server(ADDRESS).close()
    except OSError:
        raise Unavailable(f"port {ADDRESS[1]} is in use; stop the service that listens on it") from None


def measure_cpu_s[T](server: psutil.Process, send: Callable[[], T]) -> tuple[T, float]:
    """Send queries, and return the result and the CPU time that they add to that of the idle replicas and proxy."""
    processes = serving_processes(server.children(recursive=True))
    if not processes:
        raise Unavailable("the service joined a running Ray cluster, where it cannot be measured; stop that cluster")

    meter = CpuMeter(processes)
    result = send()
    busy_cores = meter.cores()
    elapsed_s = meter.elapsed_s()
    idle_cores = statistics.median(cores_in_one_second(processes) for _ in range(IDLE_SAMPLES))

    log(f"  {len(processes)} processes used {busy_cores:.2f} cores, and {idle_cores:.2f} while idle")
    return result, (busy_cores - idle_cores) * elapsed_s


def cores_in_one_second(processes: Sequence[psutil.Process]) -> float:
    """Return the number of cores that the processes keep busy during the next second."""
    meter = CpuMeter(processes)
    time.sleep(1)
    return meter.cores()

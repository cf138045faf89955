"""Measure the memory of a stock Ray head that serves a cascade, without the replicas of its models.

    python -m benchmarks.service.head_memory [--json OUT]

The head is started by `ray start --head`, with its dashboard and autoscaler monitor, and serves the project of
`coe init`. Memory is the proportional set size, which counts shared pages once and needs Linux. A stock head contacts
cloud metadata addresses and Ray's usage server; run this without a network to avoid that.
"""

from __future__ import annotations

import argparse
import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import psutil

from benchmarks.figures import publish
from coe.serving.cluster.labels import SERVE_ENV

PROGRAMS = Path(sys.executable).parent
PORT = 6391
SETTLING_S = 20


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    os.environ.update(SERVE_ENV, RAY_ADDRESS=f"127.0.0.1:{PORT}")
    os.environ.update(RAY_AUTH_MODE="token", RAY_AUTH_TOKEN=secrets.token_hex())
    start = [PROGRAMS / "ray", "start", "--head", "--block", "--disable-usage-stats", f"--port={PORT}"]
    serve = [PROGRAMS / "serve", "run", "--non-blocking", "coe.serve:app", "project=.", "local=true"]

    with tempfile.TemporaryDirectory() as folder, subprocess.Popen(start, stdout=subprocess.DEVNULL) as head:
        try:
            for command in ([PROGRAMS / "coe", "init"], [PROGRAMS / "coe", "check"], serve):
                subprocess.run(command, cwd=folder, check=True, stdout=subprocess.DEVNULL)
            time.sleep(SETTLING_S)
            memory_gib = memory_by_role(psutil.Process(head.pid))
        finally:
            head.terminate()

    memory_gib["total"] = sum(memory_gib.values())
    publish("head_memory", [{"processes": role, "GiB": gib} for role, gib in memory_gib.items()], args.json)


def memory_by_role(head: psutil.Process) -> dict[str, float]:
    """Return the GiB of the head's processes, except those of the models."""
    memory_gib: dict[str, float] = defaultdict(float)
    for process in head.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            title = " ".join(process.cmdline()[:3])
            is_model = "ServeReplica" in title and "@" in title
            if not is_model:
                role = "Serve and the router" if "Serve" in title or "proxy" in title.lower() else "Ray"
                memory_gib[role] += process.memory_full_info().pss / 2**30
    return memory_gib


if __name__ == "__main__":
    main()

"""`make demo-zero-shot`: run this folder's example, from `coe check` to `coe report`.

    python deployments/zero-shot/demo.py [--sentences FOLDER]

It prints each command with its output. The plan is for GPUs, but this machine's CPUs serve it.
"""

from __future__ import annotations

import argparse
import csv
import json
import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path

import httpx
import numpy as np

from coe.errors import CoeError, Unavailable
from deployments.local_service import ADDRESS, URL, require_free_port, running
from deployments.measuring import log
from deployments.reviews import sentences

HERE = Path(__file__).resolve().parent
CACHE = HERE / ".cache"
PROJECT_SENTENCES = 1250
LEDGER_S = 1.5
"""The router writes its ledger once a second."""

QUERY = json.dumps({"items": [{"input": "The battery lasts for days"}]})
CHECK = "coe check"
SERVE = "serve run coe.serve:app project=."
REQUEST = f"curl localhost:{ADDRESS[1]}/predict --json '{QUERY}'"
BENCH = f"coe bench --url {URL} --load 2/s --seconds 30"
REPORT = "coe report --bench"


def main() -> int:
    """Run the demo, and return its exit code."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--sentences", type=Path, help="a folder with the data set's files, instead of the download")
    folder = parser.parse_args().sentences

    started_s = time.monotonic()
    try:
        require_free_port()
        log(sentences.CREDIT)
        write_sample(sentences.read(folder or sentences.fetch(CACHE)))
        with chdir(HERE):
            run_example()
    except CoeError as error:
        log(str(error))
        return 1

    log(f"\n{time.monotonic() - started_s:.0f} s")
    return 0


def write_sample(texts: Sequence[str]) -> None:
    """Write the project's data file, with a fixed random sample of the sentences."""
    rows = np.random.RandomState(1).permutation(len(texts))[:PROJECT_SENTENCES]
    with (HERE / "sentences.csv").open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["text"])
        writer.writerows([" ".join(texts[row].split())] for row in rows)


def run_example() -> None:
    """Check the project, serve it, send queries, and report its cost."""
    run(CHECK)

    show(SERVE)
    with running(arguments(SERVE), CACHE / "server.log"):
        show(REQUEST)
        reply = httpx.post(f"{URL}/predict", json=json.loads(QUERY), timeout=60, trust_env=False)
        print(reply.text, flush=True)

        run(BENCH)
        time.sleep(LEDGER_S)
        run(REPORT)


def show(command: str) -> None:
    """Print a command as a terminal shows it."""
    print(f"\n$ {command}", flush=True)


def arguments(command: str) -> list[str]:
    """Split a command, and take its program from this Python environment."""
    program, *words = shlex.split(command)
    return [str(Path(sys.executable).with_name(program)), *words]


def run(command: str) -> None:
    """Print a command and its output. Raise `Unavailable` if it fails."""
    show(command)
    code = subprocess.run(arguments(command), check=False).returncode
    if code:
        raise Unavailable(f"`{command}` exited with code {code}")


if __name__ == "__main__":
    sys.exit(main())

"""Load a service at three times its capacity, and measure its goodput and how fast it rejects the excess.

    python -m benchmarks.service.overload [--seconds 60] [--json OUT]

Each model takes 10 ms per item, so the capacity is 100 queries/s. Queries arrive in an open loop, first at 80/s and
then at 300/s. Goodput counts the answers within the latency SLO of 0.5 s.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from itertools import cycle
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.figures import publish
from benchmarks.service.serving import NUMBERS, PAYLOAD, URL, plan_of, requests_of, running
from coe.io.web.load import Post, open_loop
from coe.serving.cluster.labels import SERVE_ENV

SECONDS_PER_ITEM = 0.01
CAPACITY_PER_S = 1 / SECONDS_PER_ITEM
LATENCY_S = 0.5
BATCH_SIZE = 4
TIMES = (0.8, 3.0)


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of each load")
    parser.add_argument("--json", metavar="OUT")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.inside:
        Path(args.json).write_text(json.dumps(_measured(args.seconds)))
        return
    with tempfile.TemporaryDirectory(prefix="coe-overload-") as folder:
        out = str(Path(folder) / "rows.json")
        command = [
            sys.executable,
            "-m",
            "benchmarks.service.overload",
            "--inside",
            "--seconds",
            str(args.seconds),
            "--json",
            out,
        ]
        subprocess.run(command, env={**os.environ, **SERVE_ENV}, check=True)  # Serve reads its settings when imported
        publish("overload", json.loads(Path(out).read_text()), args.json)


def _measured(seconds: float) -> list[dict[str, Any]]:
    from coe.serving.app import CascadeArgs, build

    plan = plan_of(NUMBERS[PAYLOAD], SECONDS_PER_ITEM, LATENCY_S, BATCH_SIZE)
    with running(SERVE_ENV) as serve, serve(lambda: build(CascadeArgs(plan=plan))):
        requests = requests_of(PAYLOAD)
        open_loop(URL, cycle(requests), np.arange(0, 3, 1 / 50))
        return [_row(times, requests, seconds) for times in TIMES]


def _row(times: float, requests: list[Post], seconds: float) -> dict[str, Any]:
    rate = times * CAPACITY_PER_S
    due = np.cumsum(np.random.default_rng(0).exponential(1 / rate, int(rate * seconds)))
    seen: list[tuple[int, float]] = []
    open_loop(URL, cycle(requests), due, take=lambda _number, status, _body, spent: seen.append((status, spent)))
    answered = np.array([s for status, s in seen if status == 200])
    refused = np.array([s for status, s in seen if status == 503])
    row = {
        "load / capacity": times,
        "queries": len(seen),
        "goodput / capacity": float((answered <= LATENCY_S).sum() / (seconds * CAPACITY_PER_S)),
        "p99 of answers, s": float(np.quantile(answered, 0.99)),
        "refused": len(refused),
        "p99 of rejections, s": float(np.quantile(refused, 0.99)) if len(refused) else 0.0,
        "other": len(seen) - len(answered) - len(refused),
    }
    print(row, flush=True)
    return row


if __name__ == "__main__":
    main()

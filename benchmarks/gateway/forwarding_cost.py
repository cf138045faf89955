"""Compare the gateway's CPU time per forwarded request with that of another checkout.

    python -m benchmarks.gateway.forwarding_cost BASELINE [--rounds 9] [--seconds 1]

Both gateways run at once before a provider that answers immediately, and take turns. Each round gives one ratio, so
other work on the machine affects both sides alike. The figure is their median.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
from contextlib import ExitStack
from itertools import repeat
from pathlib import Path

from benchmarks.closed_loop import closed_loop
from benchmarks.gateway.gateway_speed import PROSE, Target, cpu_s, start_gateway, start_provider

CLIENTS = 32
CHECKOUT = Path(__file__).parents[2]


def cpu_ms_per_request(target: Target, seconds: float) -> float:
    """Send requests for a while, and return the gateway's CPU time for each."""
    before_s = cpu_s(target.process.pid)
    load = closed_loop(f"http://127.0.0.1:{target.port}", repeat(target.request()), CLIENTS, seconds)
    if set(load.statuses) != {200}:
        raise SystemExit(f"{target.name} answered {load.statuses}")
    return 1000 * (cpu_s(target.process.pid) - before_s) / load.statuses[200]


def start(stack: ExitStack, checkout: Path, provider: Target) -> Target:
    """Start the gateway of a checkout."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coe-speed-")))
    environment = os.environ | {"PYTHONPATH": str(checkout.resolve()), "PYTHONSAFEPATH": "1"}
    port, process = start_gateway(stack, folder, provider, environment)
    return Target(str(checkout), port, process, "x", PROSE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("baseline", type=Path, help="a checkout of the version to compare with")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=1.0, help="the length of each turn")
    args = parser.parse_args()
    if not (args.baseline / "coe").is_dir():
        parser.error(f"{args.baseline} is no checkout of coe")

    with ExitStack() as stack:
        provider = start_provider(stack)
        targets = [start(stack, checkout, provider) for checkout in (CHECKOUT, args.baseline)]
        _warm_up, *rounds = (
            [cpu_ms_per_request(target, args.seconds) for target in targets] for _ in range(1 + args.rounds)
        )

    current_ms, baseline_ms = map(statistics.median, zip(*rounds, strict=True))
    ratios = [baseline / current for current, baseline in rounds]
    print(f"CPU time per request: {current_ms:.3f} ms, and {baseline_ms:.3f} ms for the baseline")
    print(
        f"Requests per core: {statistics.median(ratios):.2f} of the baseline's ({min(ratios):.2f} to {max(ratios):.2f})"
    )


if __name__ == "__main__":
    main()

"""Compare the throughput of a cascade on Ray Serve with that of another checkout of coe.

    python -m benchmarks.service.release_throughput --against CHECKOUT [--starts 6] [--turns 20] [--json OUT]

Each checkout serves the lookup models of `benchmarks.service.serving` on its own local cluster. Clients send single
queries over HTTP in a closed loop, and alternate between the two services, so that both meet the same noise.

Two starts of the same code can differ by some percent. So both services are started several times, each first in turn,
and the interval is that of the starts.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle, islice
from pathlib import Path

import numpy as np
from scipy import stats

from benchmarks.closed_loop import closed_loop
from benchmarks.figures import publish
from benchmarks.service.serving import PAYLOAD, WARM_UP_S, requests_of
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.cluster.local_cluster import free_port

CLIENTS = 32
TURN_S = 0.5
REQUESTS = cycle(requests_of(PAYLOAD))

SERVER = """
import sys
from benchmarks.service import serving

serving.PORT = int(sys.argv[1])
with serving.running(serving.SERVE_ENV) as served, served(serving._apps(serving.NUMBERS[serving.PAYLOAD])["coe"]):
    print("ready", flush=True)
    sys.stdin.read()
"""


@contextmanager
def served(checkout: Path) -> Iterator[str]:
    """Serve the cascade with a checkout's code, and yield its URL."""
    port = free_port()
    command = [sys.executable, "-c", SERVER, str(port)]
    environment = os.environ | SERVE_ENV | {"PYTHONPATH": str(checkout)}

    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=checkout, env=environment, stdin=pipe, stdout=pipe) as server:
        if server.stdout is None or b"ready\n" not in server.stdout:
            raise RuntimeError(f"the service of {checkout} did not start")

        url = f"http://127.0.0.1:{port}"
        try:
            measure_rate(url, WARM_UP_S)
            yield url
        finally:
            server.communicate()


def measure_rate(url: str, duration_s: float = TURN_S) -> float:
    """Return the answered queries per second."""
    load = closed_loop(url, REQUESTS, CLIENTS, duration_s)
    if set(load.statuses) != {200}:
        raise RuntimeError(f"some requests failed; the statuses were {load.statuses}")
    return load.per_s


def measure_start(checkouts: Sequence[Path], turns: int) -> list[float]:
    """Start two services in this order, and return the mean rate of each."""
    with served(checkouts[0]) as first_url, served(checkouts[1]) as second_url:
        rates = [(measure_rate(first_url), measure_rate(second_url)) for _ in range(turns)]
    return list(np.mean(rates, axis=0))


def main() -> None:
    """Print both rates, and the geometric mean of their ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", required=True)
    parser.add_argument("--starts", type=int, default=6)
    parser.add_argument("--turns", type=int, default=20, help="in each start")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    checkouts = [Path(__file__).parents[2], args.against.resolve()]
    directions = islice(cycle((1, -1)), args.starts)
    own, other = np.transpose([measure_start(checkouts[::step], args.turns)[::step] for step in directions])

    low, high = np.exp(stats.ttest_rel(np.log(own), np.log(other)).confidence_interval())
    row = {
        "queries/s": own.mean(),
        "the other checkout": other.mean(),
        "ratio": stats.gmean(own / other),
        "95% interval": f"{low:.3f} to {high:.3f}",
        "starts": " ".join(f"{ratio:.3f}" for ratio in own / other),
    }
    publish("Throughput beside another checkout", [row], args.json)


if __name__ == "__main__":
    main()

"""Measure the simulator's speed: against SimPy on the same three-tier cascade, with a million queries, and with 10,000 replicas.

    python -m benchmarks.simulator.simulator_speed [--quick] [--json OUT]

The tiers have three, two and one models, batch up to 16 queries within 5 ms, and escalate 40% each. SimPy runs the same
rules on fewer queries, with a store per tier and a resource per model; the slowest model ends a batch. The table
compares the time per query in the same run. The large fleet's models are 31 times as slow. The one-time compilation of
a few seconds is not counted.
"""

from __future__ import annotations

import argparse
import resource
import time
from typing import Any

import numpy as np

from benchmarks.figures import publish
from coe.placement.simulator import compiled_engine
from coe.placement.simulator.network import Network, QueryLoad
from tests.support.planning.reference_engine import Engine
from tests.support.planning.simpy_cascade import in_simpy, load, network


def ones(net: Network) -> np.ndarray:
    """No jitter."""
    return np.ones((len(net.replicas), 1))


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="smoke test with smaller runs")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    part = 50 if args.quick else 1
    small = network(2_000.0)
    compiled_engine.run_totals(small, load(2_000.0, 1_000), ones(small))  # compile
    rows = [
        _row("SimPy", 2_000.0, 20_000 // min(part, 10), in_simpy),
        _row("readable engine", 2_000.0, 20_000, _readable),
    ]
    sizes = [(2e3, 20_000, 1), (2e3, 1_000_000, 1), (1e5, 1_000_000, 1), (1e5, 6_000_000, 31), (1e5, 60_000_000, 31)]
    rows += [_row("compiled engine", rate, queries // part, _compiled, slower) for rate, queries, slower in sizes]
    for row in rows:
        row["times SimPy"] = rows[0]["us per query"] / row["us per query"]
    publish("simulator_speed", rows, args.json)


def _readable(net: Network, queries: QueryLoad) -> np.ndarray:
    return Engine(net, queries, ones(net)).run().done_s


def _compiled(net: Network, queries: QueryLoad) -> np.ndarray:
    return compiled_engine.run_totals(net, queries, ones(net)).done_s


def _row(name: str, rate: float, count: int, simulate: Any, slower: float = 1.0) -> dict[str, Any]:
    net, queries = network(rate, slower), load(rate, count)
    start = time.perf_counter()
    done = simulate(net, queries)
    seconds = time.perf_counter() - start
    latency = (done - queries.arrival_s)[done > 0]
    return {
        "what": name,
        "queries per s": rate,
        "replicas": int(net.replicas.sum()),
        "queries": len(queries.arrival_s),
        "simulated s": float(queries.arrival_s[-1]),
        "seconds": seconds,
        "us per query": 1e6 * seconds / len(queries.arrival_s),
        "p50 latency s": float(np.median(latency)),
        "peak GiB": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20,
    }


if __name__ == "__main__":
    main()

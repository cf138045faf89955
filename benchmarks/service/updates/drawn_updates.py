"""Update drawn pairs of plans on exactly the nodes that they name, against a model of Ray Serve's rollout.

    python -m benchmarks.service.updates.drawn_updates [--pairs 200] [--first-seed 1000] [--json OUT]

Half of the pairs are replans for another speed and load. The others have random replicas, shares, instance types and
voters. In both, each model has new weights with a probability of 0.3. For comparison, Ray Serve gets each new plan in
one step, with and without `max_surge_percent`.
"""

from __future__ import annotations

import argparse
from collections import Counter

from benchmarks.figures import publish
from benchmarks.service.updates.outcomes import METHODS, simulate
from benchmarks.service.updates.pairs import drawn_pair
from coe.cli.console import quiet_solver


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=200)
    parser.add_argument("--first-seed", type=int, default=1000)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    counts = {method: Counter[str]() for method in METHODS}
    for seed in range(args.first_seed, args.first_seed + args.pairs):
        with quiet_solver():
            pair = drawn_pair(seed)

        for method, row in counts.items():
            outcome = simulate(pair, seed, method)
            row["pairs"] += 1
            row["hang"] += outcome.hangs
            row["a model is unavailable"] += bool(outcome.unavailable)
            row["an unchanged model loses a replica"] += bool(outcome.disturbed)
            row["an unchanged model is unavailable"] += bool(outcome.disturbed & outcome.unavailable)
            if method == "coe" and (outcome.hangs or outcome.disturbed):
                print(f"seed {seed}: {outcome}")

    publish("drawn_updates", [{"method": method, **row} for method, row in counts.items()], args.json)


if __name__ == "__main__":
    main()

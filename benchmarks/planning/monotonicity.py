"""Check that an easier project never costs more.

    python -m benchmarks.planning.monotonicity [--pairs 500] [--first-seed 100] [--json OUT]

Each pair is a seeded project and one relaxation of it. A third of the projects have servers with four or eight GPUs and
need several routers. Half of the others have an SLO within twice the fastest one.
"""

from __future__ import annotations

import argparse
import math
from collections import Counter
from dataclasses import replace

import numpy as np

import coe
from benchmarks.figures import publish
from benchmarks.planning.small_projects import CPU_TYPES, GPU_TYPES, SmallProject, benchmark_project, scaled_profiles
from coe.cli.console import quiet_solver
from coe.cost.machines import name_of

RELAXATIONS = ("more types", "machines: aws", "looser SLO", "faster timings", "lower load")
TOLERANCE_USD = 1e-6


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--pairs", type=int, default=500)
    parser.add_argument("--first-seed", type=int, default=100)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    counts = {name: Counter({"pairs": 0, "had no plan": 0, "rent fell": 0, "rent rose": 0}) for name in RELAXATIONS}
    for seed in range(args.first_seed, args.first_seed + args.pairs):
        name = RELAXATIONS[seed % len(RELAXATIONS)]
        with quiet_solver():
            before, after = rents_usd_per_hour(benchmark_project(seed), seed, name)

        counts[name]["pairs"] += 1
        counts[name]["had no plan"] += before == math.inf
        counts[name]["rent fell"] += after < before - TOLERANCE_USD
        counts[name]["rent rose"] += after > before + TOLERANCE_USD
        if after > before + TOLERANCE_USD:
            print(f"seed {seed}, {name}: ${before:.3f}, then ${after:.3f}")
    publish("monotonicity", [{"relaxation": name, **row} for name, row in counts.items()], args.json)


def rents_usd_per_hour(project: SmallProject, seed: int, relaxation: str) -> tuple[float, float]:
    """Return the rent of a seeded project, and that of its relaxation."""
    return project.rent_usd_per_hour(), relaxed(project, relaxation, seed).rent_usd_per_hour()


def relaxed(project: SmallProject, relaxation: str, seed: int) -> SmallProject:
    """Return a project with more instance types, or with an SLO, timings or a load that are 3 to 50% easier."""
    rng = np.random.default_rng([seed, 2])
    factor = float(np.exp(rng.uniform(np.log(1.03), np.log(1.5))))
    workload = project.workload

    if relaxation == "more types":
        listed = [name_of(offer) for offer in project.prices.offers]
        added = rng.choice([name for name in (*CPU_TYPES, *GPU_TYPES) if name not in listed], 2, replace=False)
        return replace(project, prices=coe.machines([*listed, *added.tolist()]))
    if relaxation == "machines: aws":
        return replace(project, prices=coe.machines(["aws"]))
    if relaxation == "looser SLO":
        return replace(project, workload=workload.model_copy(update={"latency_s": factor * workload.latency_s}))
    if relaxation == "lower load":
        return replace(project, workload=workload.model_copy(update={"rate_per_s": workload.rate_per_s / factor}))
    return replace(project, profiles=scaled_profiles(project.profiles, 1 / factor))


if __name__ == "__main__":
    main()

"""Compare the baseline's rent on the dashboard with the one that a report solves, below the planned load.

python -m benchmarks.planning.dashboard_baseline [--first-seed 100] [--projects 20]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from benchmarks.planning.small_projects import small_project
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.ledger.report.pricing.baseline import FULL_LOAD, downsized_month
from coe.ledger.report.pricing.measured_baseline import listed_rent
from coe.placement.baseline import cheapest_single_model
from coe.placement.baseline_rents import with_baseline_rents
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.types import Plan

LOADS_PER_PROJECT = 6


def relative_rents(plan: Plan, request: PlanRequest, seed: int) -> Iterator[tuple[float, float]]:
    """Yield the dashboard's rent at random loads, with and without `Baseline.rents`, relative to the solved one."""
    for share in np.random.default_rng(seed).uniform(0.1, FULL_LOAD, LOADS_PER_PROJECT):
        rate_per_s = share * plan.workload.rate_per_s
        solved = cheapest_single_model(request.at_load(rate_per_s), ["large"]).allocation_usd_per_hour
        rounded_down = downsized_month(plan, monthly(plan), rate_per_s).single_usd / HOURS_PER_MONTH
        yield (listed_rent(plan.baseline, rate_per_s) or rounded_down) / solved, rounded_down / solved


def main() -> None:
    """Print how often the rents are equal, and their range."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first-seed", type=int, default=100)
    parser.add_argument("--projects", type=int, default=20)
    args = parser.parse_args()

    ratios = []
    listing_s = 0.0
    for seed in range(args.first_seed, args.first_seed + args.projects):
        request = replace(small_project(seed).request.for_single_models("large"), is_price_only=False, has_reasons=True)
        try:
            plan = schedule(replace(request, has_details=False))
        except Infeasible:
            continue

        start_s = time.process_time()
        plan = with_baseline_rents(plan, request)
        listing_s += time.process_time() - start_s

        if plan.baseline.nodes > 1:
            pairs = list(relative_rents(plan, request, seed))
            print(seed, f"{len(plan.baseline.rents)} steps", *(f"{listed:.2f}" for listed, _ in pairs), flush=True)
            ratios += pairs

    for name, values in zip(("listed", "rounded down"), np.array(ratios).T, strict=True):
        counts = f"{np.isclose(values, 1).sum()} of {len(values)} equal, {(values > 1.001).sum()} higher"
        print(f"{name}: {counts}, {values.min():.2f} to {values.max():.2f}, mean {values.mean():.3f}")
    print(f"{1000 * listing_s / args.projects:.1f} ms per plan")


if __name__ == "__main__":
    main()

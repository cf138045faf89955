"""The preprocessing time and the GPU rent of an image ensemble, beside those of its large model alone.

    python -m benchmarks.planning.photo_costs PROJECT [--phone FILE]

PROJECT has image files and an explicit cascade, such as `deployments/photos` after `make demo-images`. Its models are
timed as by `coe check`, and planned for 500 queries/s on three AWS instance types. GPU speeds are estimates. Every row
gives the large model the same preprocessing and precision. The reach is the project's own unless a row states another.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy as np

import coe
from coe.cascade.evaluate import route
from coe.cli.console import quiet_solver
from coe.cost.estimate import CoreTimes
from coe.cost.money import dollars, monthly
from coe.members.base import Batch, make_runner
from coe.members.devices.assignment import CPU, placed_on
from coe.members.preprocessing import apply_chains
from coe.members.profiling.estimate import core_times, profiles_on
from coe.members.profiling.steps import with_common_step_times
from coe.members.profiling.timing_sample import representative
from coe.placement.request import SPLIT
from coe.project.stages.cpu_timer import TIMING_S
from coe.types import Cascade, Member
from coe.types.tables import PredictionTable
from coe.types.workloads import Payload

MACHINES = ("aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge")
RATE_PER_S = 500.0
PHOTOS = 128
PHONE_REPEATS = 16
SOLVER_S = 40.0
HIGHER_REACHES = (0.19, 0.23)
"""The shares of other photo samples that the ensemble of `deployments/photos` escalates."""


@dataclass(frozen=True)
class Scenario:
    """A kind of photo, its preprocessing and its latency SLO."""

    photos: Batch
    preprocessing: str
    latency_s: float
    other_reaches: tuple[float, ...] = ()

    @property
    def file_bytes(self) -> int:
        """The mean size of a photo."""
        return round(fmean(map(len, self.photos[:, 0])))


def main() -> None:
    """Print the preprocessing times and the rents of each scenario."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("project", type=Path)
    parser.add_argument("--phone", type=Path, help="a large JPEG file, which adds rows with a p99 of 5 s")
    arguments = parser.parse_args()

    project = coe.open(arguments.project)
    photos = representative(project.data.x, PHOTOS)
    scenarios = [Scenario(photos, "standard", 0.5), Scenario(photos, "fast", 0.5, HIGHER_REACHES)]
    if arguments.phone is not None:
        phone_photos = np.array([[arguments.phone.read_bytes()]] * PHONE_REPEATS, dtype=object)
        scenarios.append(Scenario(phone_photos, "fast", 5.0))

    for scenario in scenarios:
        print_scenario(project, scenario)


def print_scenario(project: Any, scenario: Scenario) -> None:
    """Time the project's models in one scenario, and print the rents with separate and with shared replicas."""
    cascade = project.cascades()[0]
    setting = {"preprocessing": scenario.preprocessing}
    members = [project.pool.member(name).model_copy(update=setting) for name in cascade.members]

    ensemble = members[: len(cascade.tiers[0].members)]
    alone_s, shared_s = time_preprocessing(project, ensemble, scenario.photos)
    print(
        f"{scenario.file_bytes / 1000:,.0f} KB, {scenario.preprocessing}: one model preprocesses a photo in "
        f"{1000 * alone_s:.1f} ms, and {len(ensemble)} in {1000 * shared_s:.1f} ms ({shared_s / alone_s:.2f} times)"
    )

    times = [core_times(member, project.pool, project.folder, scenario.photos, TIMING_S) for member in members]
    if scenario.preprocessing == "fast":
        times = with_common_step_times(times)

    variants: dict[str, dict[str, Any]] = {
        "separate": {"step_shares": None},
        "may share": {},
        "may share, float16": {"precision": "float16"},
    }
    for name, changes in variants.items():
        changed = [model_times.model_copy(update=changes) for model_times in times]
        print(f"  {name:<20}{describe_rent(project, scenario, changed, project.predictions())}", flush=True)

    for reach in scenario.other_reaches:
        table = with_reach(project.predictions().split(SPLIT), cascade, reach)
        name = f"may share, {np.mean(route(cascade, table).tier > 0):.0%}"
        print(f"  {name:<20}{describe_rent(project, scenario, times, table)}", flush=True)


def with_reach(table: PredictionTable, cascade: Cascade, reach: float) -> PredictionTable:
    """Drop rows that the first tier answers, until at least about this share of the rest escalates."""
    escalates = route(cascade, table).tier > 0
    answered_rows = round(escalates.sum() * (1 - reach) / reach)
    return table.rows(escalates | (np.cumsum(~escalates) <= answered_rows))


def time_preprocessing(project: Any, members: Sequence[Member], photos: Batch) -> tuple[float, float]:
    """Return the CPU seconds per photo of the average model's preprocessing, and of all of them in one replica."""
    chains = []
    for member in members:
        with placed_on(CPU), closing(make_runner(member, project.pool, project.folder)) as runner:
            runner.load()
            chains.append(runner.preprocessing())

    # Each photo goes through all replicas in a random order, so that none of them always finds it in the caches.
    replicas = [*([chain] for chain in chains), chains]
    total_s = np.zeros(len(replicas))
    rng = np.random.default_rng(0)
    for row in photos:
        for number in rng.permutation(len(replicas)):
            start_s = time.process_time()
            apply_chains(replicas[number], row)
            total_s[number] += time.process_time() - start_s

    *alone_s, shared_s = (total_s / len(photos)).tolist()
    return fmean(alone_s), shared_s


def describe_rent(project: Any, scenario: Scenario, times: Sequence[CoreTimes], table: PredictionTable) -> str:
    """Plan the cascade and its large model alone, and return their monthly rents and the cascade's nodes."""
    prices = coe.machines(MACHINES)
    payload = Payload(request_bytes=scenario.file_bytes, item_bytes=scenario.file_bytes)
    load = {"rate_per_s": RATE_PER_S, "latency_s": scenario.latency_s, "payload": payload}
    workload = project.workload().model_copy(update=load)
    inputs = (table, project.pool, profiles_on(times, prices), prices, workload)

    deadline_s = time.process_time() + SOLVER_S
    with quiet_solver():
        plan = coe.plan(
            project.cascades(),
            *inputs,
            uncertified=True,
            reasons=False,
            remaining=lambda: deadline_s - time.process_time(),
        )

    month = monthly(plan)
    assert month.single_usd is not None
    nodes = ", ".join(f"{node.count} x {node.node_type}" for node in plan.nodes)
    note = "; the solver's time ran out" if time.process_time() > deadline_s else ""
    rents = f"{dollars(month.usd)} / {dollars(month.single_usd)} for {month.single}"
    return f"{rents} = {month.usd / month.single_usd:.0%} ({nodes}{note})"


if __name__ == "__main__":
    main()

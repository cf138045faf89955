"""The rent of drawn groups of services on one fleet, beside their separate plans and first-fit packing.

    python -m benchmarks.planning.shared_fleets --data DATA [--autoscaled] [--services N] [--machine TYPE]

A group has 3 to 10 of 40 drawn services. Each has a large model, and a small one that answers part of its queries.
Two thirds of the large models are networks that take 3 to 12 ms per call and 0.3 to 4 ms per item on a T4, and 20 to
100 times as long per item on a core. The others run only on CPUs. Peak loads are 5 to 300 queries/s, and SLOs are
100 to 500 ms at p99, all log-uniform. A load has the shape of one of three public traces, from a drawn hour on. The
timings and the predictions are made up, and count as exact.

First fit packs the replicas and routers of the separate plans, largest first, onto nodes of their own types. `shrunk`
first halves each share as long as the target utilization holds. Neither is simulated, and neither protects a service
from its neighbors. Both are fixed fleets. A group that has no cheaper fleet counts with its separate plans.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import numpy as np

import coe
from benchmarks.planning.resumable import Row, add_resume_arguments, run_seeds
from coe.cost.capacity import SHARES
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly
from coe.cost.node_room import model_vcpus
from coe.errors import Infeasible
from coe.placement.joint.planner import Tenant, plan_fleet
from coe.placement.request import SPLIT, PlanRequest, single_model_cascade
from coe.placement.schedule import schedule
from coe.project.load.curve import read_load
from coe.project.load.settings import LoadSettings
from coe.types import BatchTiming, Cascade, Offer, Plan, Profile, Profiles, Scaling, Tier
from tests.support import factories
from tests.support.planning.small_projects import GPU_SPEEDS, TABLE

MACHINES = ("aws/c7i.large", "aws/c7i.xlarge", "aws/c7i.2xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge")
TRACES = ("alibaba_small.csv", "alibaba_large.csv", "nasa_july.csv")
SERVICES = 40


@cache
def drawn_service(seed: int, data: Path, machines: tuple[str, ...], *, is_autoscaled: bool) -> Tenant:
    """Return a service with its separate plan."""
    rng = np.random.default_rng([seed, 185])
    prices = coe.machines(machines)
    cpus = [offer.cpu_side.accelerator for offer in prices.offers]

    def log_uniform(low: float, high: float) -> float:
        return float(np.exp(rng.uniform(np.log(low), np.log(high))))

    call_s, item_s = log_uniform(0.003, 0.012), log_uniform(0.0003, 0.004)
    is_network = seed % 3 > 0
    on_core = log_uniform(20, 100) if is_network else 0.5
    profiles = [_profile("large", cpu, call_s, item_s * on_core) for cpu in cpus]
    profiles += [_profile("large", gpu, call_s, item_s / speed) for gpu, speed in GPU_SPEEDS.items() if is_network]
    small_item_s = log_uniform(0.00005, 0.001)
    profiles += [_profile("small", cpu, 0.0005, small_item_s) for cpu in cpus]

    first = Tier(members=("small",), rule="score", threshold=float(rng.uniform(0.5, 0.8)))
    cascades = (Cascade(tiers=(first, Tier(members=("large",)))), single_model_cascade("large"))
    workload = factories.workload(rate_per_s=log_uniform(5, 300), latency_s=log_uniform(0.1, 0.5))
    inputs = (factories.pool(), TABLE.split(SPLIT), Profiles(profiles=tuple(profiles)), prices, workload)
    request = PlanRequest(*inputs, cascades=cascades, name=f"service-{seed}").for_price_only()

    if is_autoscaled:
        path = data / "trace_days" / TRACES[rng.integers(len(TRACES))]
        load = read_load(path, LoadSettings(file=path.name, mean=100, zero_is_gap=True)).with_peak(workload.rate_per_s)
        shifted = np.roll(load.rate_per_s, round(3600 * rng.integers(24) / load.bin_s))
        request = replace(request, load=replace(load, rate_per_s=shifted), scaling=Scaling())
    return Tenant(request, schedule(request))


def _profile(member: str, device: str, call_s: float, item_s: float) -> Profile:
    seconds = {size: call_s + size * item_s for size in (1, 4, 16, 32)}
    timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=1.2 * s) for n, s in seconds.items())
    return factories.profile(member, device, 1.0, memory_gib=0.3, hop_p99_s=0.003).model_copy(
        update={"timings": timings}
    )


def first_fit_usd(plans: Sequence[Plan], *, shrinks: bool) -> float:
    """Return the monthly rent if the processes of the separate plans are packed by first fit."""
    shares: dict[tuple[Offer, bool], list[float]] = defaultdict(list)
    for plan in plans:
        shares[plan.offer(plan.router.node_type), False] += [1.0] * plan.router.replicas
        for placement in plan.placements:
            needed = placement.share * placement.utilisation / plan.workload.target_utilisation
            smaller = [share for share in SHARES if shrinks and needed <= share]
            on_gpu = plan.device(placement).accelerators_per_node > 0
            shares[plan.offer(placement.node_type), on_gpu] += [min([placement.share, *smaller])] * placement.replicas

    nodes: dict[Offer, int] = defaultdict(int)
    for (offer, on_gpu), sizes in shares.items():
        nodes[offer] = max(nodes[offer], _bins(sizes, 1.0 if on_gpu else model_vcpus(offer)))
    return HOURS_PER_MONTH * sum(offer.usd_per_hour * count for offer, count in nodes.items())


def _bins(sizes: Sequence[float], capacity: float) -> int:
    rooms: list[float] = []
    for size in sorted(sizes, reverse=True):
        fitting = next((number for number, room in enumerate(rooms) if room >= size), len(rooms))
        rooms += [capacity] * (fitting == len(rooms))
        rooms[fitting] -= size
    return len(rooms)


def measure(seed: int, args: argparse.Namespace) -> Row:
    """Plan one group."""
    rng = np.random.default_rng(seed)
    chosen = rng.choice(SERVICES, args.services or rng.integers(3, 11), replace=False).tolist()
    machines = (*MACHINES, *args.machine)
    tenants = {f"service-{n}": drawn_service(n, args.data, machines, is_autoscaled=args.autoscaled) for n in chosen}
    plans = [tenant.alone for tenant in tenants.values()]
    separate_usd = sum(monthly(plan).usd for plan in plans)

    started_s = time.process_time()
    try:
        fleet = plan_fleet("group", tenants, has_saving=False)
        usd, nodes = fleet.usd, ", ".join(f"{count} {name}" for name, count in fleet.node_counts.items())
    except Infeasible:
        usd, nodes = separate_usd, "no cheaper fleet"

    return {
        "seed": seed,
        "services": len(tenants),
        "separate": separate_usd,
        "first fit": first_fit_usd(plans, shrinks=False),
        "shrunk": first_fit_usd(plans, shrinks=True),
        "joint": usd,
        "cpu_s": time.process_time() - started_s,
        "nodes": nodes,
    }


def main() -> None:
    """Print a row for each group, and the medians."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="the folder with trace_days")
    parser.add_argument("--autoscaled", action="store_true", help="replay the traces, instead of renting for the peak")
    parser.add_argument("--services", type=int, help="the size of every group")
    parser.add_argument("--machine", action="append", default=[], help="a further instance type")
    parser.add_argument("--projects", type=int, default=30, help="the number of groups")
    parser.add_argument("--first-seed", type=int, default=0)
    add_resume_arguments(parser)
    args = parser.parse_args()

    methods = ("first fit", "shrunk", "joint")
    print("seed services  separate first fit    shrunk     joint  ratio  CPU s  nodes at the peak")
    rows = []
    for row in run_seeds(partial(measure, args=args), args):
        rows.append(row)
        usd = "".join(f"{f'${row[key]:,.0f}':>10}" for key in ("separate", *methods))
        ratio = row["joint"] / row["separate"]
        print(f"{row['seed']:4} {row['services']:8}{usd} {ratio:6.2f} {row['cpu_s']:6.1f}  {row['nodes']}", flush=True)

    for method in methods:
        ratios = [row[method] / row["separate"] for row in rows]
        print(f"{method}: median {statistics.median(ratios):.2f} of the separate plans, at most {max(ratios):.2f}")


if __name__ == "__main__":
    main()

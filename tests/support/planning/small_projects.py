"""Seeded small planning problems on AWS instance types, with made-up models and timings."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

import numpy as np

import coe
from coe.cascade.evaluate import route
from coe.cost.account import Account
from coe.errors import Infeasible
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import SPLIT, PlanRequest, single_model_cascade
from coe.types import BatchTiming, Cascade, Link, Plan, Prices, Profile, Profiles, Scaling, Sites, Tier, Workload
from coe.types.hardware import FamilyQuota
from coe.types.loads import LoadCurve
from tests.support import factories

CPU_TYPES = ("aws/c7i.large", "aws/c7i.xlarge", "aws/c7i.2xlarge")
GPU_TYPES = ("aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g5.xlarge")
SERVER_TYPES = ("aws/g4dn.12xlarge", "aws/g6.12xlarge", "aws/g5.12xlarge", "aws/g6.48xlarge", "aws/g5.48xlarge")
"""Instance types with four and eight GPUs."""
GPU_SPEEDS = {"T4": 1.0, "L4": 1.7, "A10G": 2.2}
TIMED_SIZES = ((1, 4, 16, 64), (1, 4, 32), (1, 32), (1, 8))
TABLE = factories.table()
FIRST_VARIED_SEED = 20_000
"""From this seed on, a `benchmark_project` may have odd memory sizes, a link and a family quota."""


@dataclass(frozen=True)
class SmallProject:
    """A cascade of two tiers, with profiles on the vCPUs of every AWS type, and on the GPUs of `GPU_SPEEDS`."""

    cascade: Cascade
    profiles: Profiles
    prices: Prices
    workload: Workload
    alternatives: tuple[Cascade, ...] = ()
    """Other cascades that may be chosen."""
    load: LoadCurve | None = None
    """The shape of a varying load. With one, the project autoscales."""

    @property
    def request(self) -> PlanRequest:
        """The request for the project's cheapest plan, without a baseline."""
        inputs = (factories.pool(), TABLE.split(SPLIT), self.profiles, self.prices, self.workload)
        request = PlanRequest(*inputs, cascades=(self.cascade, *self.alternatives)).for_price_only()
        if self.load is None:
            return request
        return replace(request, load=self.load.with_peak(self.workload.rate_per_s), scaling=Scaling())

    def invoice_usd_per_hour(self) -> float:
        """Return the invoice of the cheapest fleet that `coe` finds; infinite if it finds none."""
        best = cheapest_fleet(self.request).best
        return math.inf if best is None else best.usd_per_hour

    def plan(self) -> Plan | None:
        """Return the plan of `coe`, or None if it finds none."""
        inputs = (self.request.cascades, TABLE, factories.pool(), self.profiles, self.prices, self.workload)
        try:
            return coe.plan(*inputs, uncertified=True, reasons=False)
        except Infeasible:
            return None


def small_project(seed: int) -> SmallProject:
    """Return a project whose large model needs up to about eight GPUs, under an SLO that often binds."""
    rng = np.random.default_rng(seed)

    def log_uniform(low: float, high: float) -> float:
        return float(np.exp(rng.uniform(np.log(low), np.log(high))))

    small = TABLE.members[: rng.integers(1, 3)]
    first = Tier(members=small, rule="score", threshold=float(rng.uniform(0.5, 0.8)))
    cascade = Cascade(tiers=(first, Tier(members=("large",))))

    sizes = TIMED_SIZES[rng.integers(len(TIMED_SIZES))]
    error_factor = 2.0 if rng.random() < 0.5 else None
    cpus = [offer.cpu_side.accelerator for offer in coe.machines(["aws"]).offers]

    def line(member: str, device: str, call_s: float, item_s: float) -> Profile:
        seconds = {size: call_s + size * item_s for size in sizes}
        tail = error_factor or 1.2
        timings = tuple(BatchTiming(batch_size=n, latency_p50_s=s, latency_p99_s=tail * s) for n, s in seconds.items())
        profile = factories.profile(member, device, 1.0, memory_gib=0.2, hop_p99_s=0.003, error_factor=error_factor)
        return profile.model_copy(update={"timings": timings})

    call_s = log_uniform(0.002, 0.03)
    item_s = log_uniform(0.002, 0.02)
    profiles = [line("large", gpu, call_s, item_s / speed) for gpu, speed in GPU_SPEEDS.items()]
    profiles += [line("large", cpu, call_s, 20 * item_s) for cpu in cpus]
    for member in small:
        small_item_s = log_uniform(0.00005, 0.002)
        profiles += [line(member, cpu, 0.0005, small_item_s) for cpu in cpus]
        if rng.random() < 0.5:
            profiles += [line(member, gpu, 0.001, small_item_s / 10 / speed) for gpu, speed in GPU_SPEEDS.items()]

    gpu_types = rng.choice(GPU_TYPES, rng.integers(1, 3), replace=False).tolist()
    cpu_types = rng.choice(CPU_TYPES, rng.integers(0, 2)).tolist()
    latency_s = 0.02 + (error_factor or 1.0) * (call_s + item_s) * log_uniform(2, 12)
    workload = factories.workload(rate_per_s=log_uniform(50, 1200), latency_s=latency_s, max_accuracy_loss=0.001)
    return SmallProject(cascade, Profiles(profiles=tuple(profiles)), coe.machines(gpu_types + cpu_types), workload)


def contested_project(seed: int) -> SmallProject:
    """Return a small project with a choice of cascades. With an odd seed, its SLO is within twice the fastest one."""
    project = small_project(seed)
    rng = np.random.default_rng([seed, 1])

    first, last = project.cascade.tiers
    other_first = Tier(members=first.members[-1:], rule="score", threshold=float(rng.uniform(0.6, 0.9)))
    project = replace(project, alternatives=(Cascade(tiers=(other_first, last)), single_model_cascade("large")))
    if seed % 2 == 0:
        return project

    # Nothing is faster than the large model alone, for one query on an idle replica.
    profiles = filter(None, (project.profiles.find("large", offer.accelerator) for offer in project.prices.offers))
    fastest_s = min(profile.timings[0].latency_p99_s + profile.hop_p99_s for profile in profiles)
    workload = project.workload.model_copy(update={"latency_s": fastest_s * float(rng.uniform(1, 2))})
    return replace(project, workload=workload)


def benchmark_project(seed: int) -> SmallProject:
    """Return a contested project. Every third has GPU servers, and a load that needs two to four routers."""
    project = contested_project(seed) if seed % 3 else _on_servers(seed)
    if seed < FIRST_VARIED_SEED:
        return project

    rng = np.random.default_rng([seed, 5])
    if rng.random() < 0.5:
        project = _with_odd_memory(project, rng)
    if rng.random() < 0.5 and seed % 3:
        project = with_link(project, rng)

    # A tight SLO needs small batches, and so more GPUs.
    slack = rng.uniform(1.5, 5) if seed % 2 else rng.uniform(0.8, 2)
    return _with_family_quota(project, slack, rng) if rng.random() < 0.5 else project


def _with_odd_memory(project: SmallProject, rng: np.random.Generator) -> SmallProject:
    """Return the project with models of which two to eight fit on a T4."""
    memory_gib = {member: round(float(rng.uniform(1.1, 7.0)), 1) for member in TABLE.members}
    profiles = tuple(p.model_copy(update={"memory_gib": memory_gib[p.member]}) for p in project.profiles.profiles)
    return replace(project, profiles=Profiles(profiles=profiles))


def with_link(project: SmallProject, rng: np.random.Generator) -> SmallProject:
    """Return the project with CPUs where queries arrive, and GPUs behind a link. Half of the links have a bandwidth."""
    offers = [
        offer.model_copy(update={"site": "cloud"}) for offer in project.prices.offers if offer.accelerators_per_node
    ]
    offers += coe.machines([str(rng.choice(CPU_TYPES[1:]))]).offers

    workload = project.workload
    bytes_per_item = int(10 ** rng.uniform(3, 5))
    bits_per_s = 8 * bytes_per_item * escalated_per_s(project) / workload.target_utilisation * rng.uniform(1, 4)
    link = Link(
        to_site="cloud",
        round_trip_s=workload.latency_s * rng.uniform(0.05, 0.5),
        bits_per_s=bits_per_s if rng.random() < 0.5 else None,
        usd_per_gib_there=rng.uniform(0, 0.09),
    )

    sites = Sites(ingress="edge", links=(link,), bytes_per_item=bytes_per_item)
    workload = workload.model_copy(update={"sites": sites, "latency_s": workload.latency_s + link.round_trip_s})
    return replace(project, prices=Prices(offers=tuple(offers)), workload=workload)


def _with_family_quota(project: SmallProject, slack: float, rng: np.random.Generator) -> SmallProject:
    """Return the project with a quota on all its GPU types, at `slack` times what the large model fills of one."""
    gpu_offers = [offer for offer in project.prices.offers if offer.accelerators_per_node]
    offer = gpu_offers[rng.integers(len(gpu_offers))]
    timing = project.profiles.find("large", offer.accelerator).timings[-1]

    gpus = escalated_per_s(project) * timing.latency_p50_s / timing.batch_size / project.workload.target_utilisation
    nodes = math.ceil(gpus * slack / offer.accelerators_per_node)
    quota = FamilyQuota(family="aws/g*", limit=nodes * offer.accelerators_per_node, unit="GPUs")
    if rng.random() < 0.5:
        quota = FamilyQuota(family="aws/g*", limit=int(nodes * offer.vcpus), unit="vCPUs")
    return replace(project, prices=Prices(offers=Account((quota,)).apply(project.prices.offers)))


def escalated_per_s(project: SmallProject) -> float:
    """Return the load on the large model of a project's first cascade."""
    return project.workload.rate_per_s * float(route(project.cascade, TABLE).asked[:, -1].mean())


def _on_servers(seed: int) -> SmallProject:
    project = contested_project(seed)
    rng = np.random.default_rng([seed, 3])
    servers = rng.choice(SERVER_TYPES, rng.integers(1, 3), replace=False).tolist()
    rate_per_s = float(rng.uniform(6000, 12_000))

    # An item takes less time as the load grows, so that a few servers still carry it.
    factor = min(1.0, 3 * project.workload.rate_per_s / rate_per_s)
    workload = project.workload.model_copy(update={"rate_per_s": rate_per_s})
    return replace(
        project, profiles=scaled_profiles(project.profiles, factor), prices=coe.machines(servers), workload=workload
    )


def scaled_profiles(profiles: Profiles, factor: float) -> Profiles:
    """Return the profiles with all times multiplied by a factor."""

    def scaled(timing: BatchTiming) -> BatchTiming:
        seconds = {"latency_p50_s": factor * timing.latency_p50_s, "latency_p99_s": factor * timing.latency_p99_s}
        return timing.model_copy(update=seconds)

    changed = (p.model_copy(update={"timings": tuple(map(scaled, p.timings))}) for p in profiles.profiles)
    return Profiles(profiles=tuple(changed))

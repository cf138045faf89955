"""The CPU time per query that a plan predicts for the whole service, at its planned load.

Capacity is planned for saturation, where batches are full and no process sleeps. At the planned load, batches are
smaller and most events wake a process whose caches have gone cold. Both make a query more expensive. What Ray's
processes use while there is no traffic is not included.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass

import numpy as np

from coe.cost.capacity import AUDIT_WAIT_S, RouterTime, expected_batch, proxy_query_s
from coe.cost.item_work import audited_work, planned_profiles, with_work
from coe.cost.model import SECONDS_PER_HOUR, usd_per_busy_s
from coe.cost.shared_replicas import placement_profile
from coe.types import Audits, BatchTiming, Placement, Plan, Profile, Profiles
from coe.types.base import significant

ROUTER_WAKE_UP_S = 0.2e-3
PROXY_WAKE_UP_S = 0.06e-3
"""The extra CPU time of an event that finds a Python process, or HAProxy, asleep.

`python -m benchmarks.service.router_time --rate 200` measures both, with models that compute nothing."""


@dataclass(frozen=True)
class CpuTime:
    """The predicted CPU seconds per query.

    Attributes:
        models_s: In the models, at the batch sizes that the load produces.
        calls_s: In their replicas, to receive batches and send replies.
        router_s: In the routers.
        proxy_s: In Ray Serve's proxy, including the process that keeps its metrics.
        audits_s: In the last tier, for audits.
    """

    models_s: float
    calls_s: float
    router_s: float
    proxy_s: float
    audits_s: float

    @property
    def total_s(self) -> float:
        """The sum of all parts."""
        return self.models_s + self.calls_s + self.router_s + self.proxy_s + self.audits_s

    def __str__(self) -> str:
        parts = ", ".join(
            f"{name.removesuffix('_s')} {significant(1000 * seconds, 2)}"
            for name, seconds in asdict(self).items()
            if seconds
        )
        return f"CPU time per query at the planned load: {significant(1000 * self.total_s)} ms ({parts})"


def planned_cpu_time(plan: Plan, profiles: Profiles, audits: Audits | None = None) -> CpuTime | None:
    """Predict the CPU time per query. Return None unless all models run on CPU nodes.

    Args:
        plan: The plan.
        profiles: The profiles that it was made from.
        audits: The service's audits, if it runs any.
    """
    planned = planned_profiles(plan, profiles)

    models_s = 0.0
    calls_s = 0.0
    calls_by_member: dict[str, float] = dict.fromkeys(plan.cascade.members, 0.0)
    for placement in plan.placements:
        profile = _cpu_profile(plan, placement, planned)
        if profile is None:
            return None

        batch = _formed_batch(plan, placement, profile)
        calls = plan.stats.calls[placement.member] * placement.traffic / batch
        calls_by_member[placement.member] += calls
        models_s += calls * _mean_batch_s(profile, batch)
        calls_s += calls * profile.call_s

    # Each query also wakes the metrics process.
    proxy_s = proxy_query_s(plan.workload) + PROXY_WAKE_UP_S + ROUTER_WAKE_UP_S
    audits_s = 0.0 if audits is None else _audits_s(plan, profiles, audits)
    return CpuTime(models_s, calls_s, _router_s(plan, calls_by_member), proxy_s, audits_s)


def _cpu_profile(plan: Plan, placement: Placement, profiles: Profiles) -> Profile | None:
    offer = plan.offer(placement.node_type)
    if placement.api is not None or placement.calls_at_once is not None or offer.accelerators_per_node:
        return None
    return placement_profile(placement, offer.accelerator, profiles)


def _mean_batch_s(profile: Profile, batch: float) -> float:
    """Interpolate the timings as they were measured. `service_s` rounds their noise up, to be safe for capacity."""
    sizes = [timing.batch_size for timing in profile.timings]
    return float(np.interp(batch, sizes, [timing.latency_p50_s for timing in profile.timings]))


def _formed_batch(plan: Plan, placement: Placement, profile: Profile) -> float:
    """Return the mean batch size, counting the queries that arrive while a replica waits for its next batch.

    After a reply, the router wakes up and answers that batch's queries. Only then does it send the next batch, for
    which the replica wakes up.
    """
    routers = plan.router.replicas
    router_time = RouterTime.for_plan(plan)

    def with_turnaround(timing: BatchTiming) -> BatchTiming:
        turnaround_s = profile.call_s + 2 * ROUTER_WAKE_UP_S + router_time.busy(timing.batch_size, 1)
        return timing.model_copy(update={"latency_p50_s": timing.latency_p50_s + turnaround_s})

    cycle = profile.model_copy(update={"timings": tuple(map(with_turnaround, profile.timings))})
    rate_per_s = plan.workload.rate_per_s * plan.stats.calls[placement.member] * placement.traffic / routers
    wait_s = plan.workload.batch_wait_s + ROUTER_WAKE_UP_S
    vcpus = placement.replicas * placement.share / routers
    return expected_batch(cycle, rate_per_s, wait_s, placement.batch_size, vcpus)


def _router_s(plan: Plan, calls_by_member: dict[str, float]) -> float:
    """Return the routers' CPU seconds per query: their work, and their wake-ups."""
    workload = plan.workload
    work_s = RouterTime.for_plan(plan).busy(1, sum(calls_by_member.values()))
    if workload.router_s_per_query is not None:
        return work_s

    # A router wakes for each query and for each batch's replies. A batch that can grow also has a timer.
    batch_sizes = {placement.member: placement.batch_size for placement in plan.placements}
    events = 1.0
    for tier in plan.cascade.tiers:
        first = tier.members[0]
        events += calls_by_member[first] * (2 if batch_sizes[first] > 1 else 1)

    # An event finds it asleep as often as it is idle, which the wake-ups themselves reduce.
    rate_per_s = workload.rate_per_s / plan.router.replicas
    wake_ups_s = events * ROUTER_WAKE_UP_S
    idle_share = max(0.0, 1 - rate_per_s * work_s) / (1 + rate_per_s * wake_ups_s)
    return work_s + idle_share * wake_ups_s


def _audits_s(plan: Plan, profiles: Profiles, audits: Audits) -> float:
    """Return the CPU seconds per query of the audits that their budget pays for. They run in batches of their own."""
    rate_per_s = plan.workload.rate_per_s
    audits_per_query = audits.share * (1 - plan.stats.reach[-1])
    formed_batch = 1 + audits_per_query * rate_per_s / plan.router.replicas * AUDIT_WAIT_S

    profiles = with_work(profiles, audited_work(plan))

    audit_s = 0.0
    audit_usd = 0.0
    for placement in plan.placements:
        profile = _cpu_profile(plan, placement, profiles)
        if profile is not None and placement.member in plan.cascade.tiers[-1].members:
            batch = min(formed_batch, placement.batch_size)
            item_s = placement.traffic * (_mean_batch_s(profile, batch) + profile.call_s) / batch
            audit_s += item_s
            audit_usd += item_s * usd_per_busy_s(plan.offer(placement.node_type), 1.0)

    if audit_usd:
        affordable_per_query = audits.usd_per_hour / SECONDS_PER_HOUR / audit_usd / rate_per_s
        audits_per_query = min(audits_per_query, affordable_per_query)
    return audits_per_query * audit_s

"""Plans of one model that shares its nodes with the router."""

from __future__ import annotations

from coe.types import BatchTiming, Cascade, Prices, Profiles, Tier
from tests.support import factories, plan_case

SINGLE_MODEL = Cascade(tiers=(Tier(members=("large",)),))


def cpu(name="cpu", vcpus=2.0, usd_per_hour=0.1, quota=None):
    return factories.offer(name, "CPU", usd_per_hour, accelerators_per_node=0, vcpus=vcpus, quota=quota)


def make_profiles(*accelerators, host_s=0.0):
    """A model that takes 10 ms per query, so that one device carries 60 queries/s at the target utilization."""
    timing = BatchTiming(batch_size=1, latency_p50_s=0.01 + host_s, latency_p99_s=0.01 + host_s, host_s=host_s)
    profiles = (factories.profile("large", name, 0.01) for name in accelerators)
    return Profiles(profiles=tuple(p.model_copy(update={"timings": (timing,)}) for p in profiles))


def make_plan(*offers, profiles=None, **workload):
    return plan_case.planned(
        SINGLE_MODEL, prices=Prices(offers=offers), profiles=profiles or make_profiles("CPU", "T4"), **workload
    )

"""Seeded projects whose large model is a Serve application, an API, or behind a link. Every third one autoscales."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np

import coe
from coe.cost.deployments import planned_timing, queued_timing, replica_capacity, with_capacity
from coe.cost.fees import HOSTED
from coe.placement.request import PlanRequest
from coe.placement.solver.pins import Pin
from coe.project.load.curve import read_load
from coe.project.load.settings import LoadSettings
from coe.types import ApiPrice, Cascade, Member, Prices, Profile, Profiles, Scaling
from coe.types.hardware import ServerScaling
from coe.types.loads import LoadCurve
from coe.types.plan_parts import deployment_api
from tests.support import factories
from tests.support.planning.small_projects import CPU_TYPES, SmallProject, contested_project, escalated_per_s, with_link

FIRST_MIXED_SEED = 200_000
KINDS = ("own replicas", "application", "API", "link that binds", "link")

_LIKE_COE = ServerScaling(max_replicas=999, downscale_delay_s=Scaling().effective_peak_window_s + Scaling().node_idle_s)
_NEW_NAMES = {"small": "a", "other": "b", "middle": "c", "large": "d"}
"""Names in the opposite alphabetical order."""


@dataclass(frozen=True)
class MixedProject(SmallProject):
    """A project whose large model may have another owner, with the speed and the price of the first instance type."""

    owner: Literal["coe", "application", "API"] = "coe"
    max_concurrency: int | None = None
    is_dedicated: bool = False
    """Whether the large model has whole nodes to itself, with an application's batch size and no jitter."""
    is_renamed: bool = False
    """Whether its models and machines have other names and the opposite order."""

    @property
    def request(self) -> PlanRequest:
        """The request for the project's cheapest plan, without a baseline."""
        request = super().request
        if self.is_dedicated:
            request = _dedicated(request)
        if self.owner != "coe":
            request = self._hosted(request)
        return _renamed(request) if self.is_renamed else request

    def _hosted(self, request: PlanRequest) -> PlanRequest:
        name = _NEW_NAMES["large"] if self.is_renamed else "large"
        profile = _up_to_planned_batch(request)
        usd_per_hour = request.prices.offers[0].invoice_usd_per_hour
        replica = replica_capacity(usd_per_hour, profile.timings[-1], request.workload.target_utilisation)
        price = ApiPrice(model=deployment_api(name), provider="made up", source="made up", date=factories.DAY)

        if self.owner == "application":
            member = Member(name="large", runner="deployment")
            scaling = "fixed" if self.load is None else _LIKE_COE
            price = with_capacity(price, replica.model_copy(update={"scaling": scaling}))
        else:
            options = {"model": "big", "max_concurrency": self.max_concurrency}
            member = Member(name="large", runner="openai", options=options)
            price = price.model_copy(update={"model": "big", "usd_per_call": 1e-6})

            # An API answers concurrent requests as fast as a single one.
            single = _large_profile(request).timings[0]
            timings = tuple(single.model_copy(update={"batch_size": size}) for size in (1, 8, 32))
            profile = profile.model_copy(update={"timings": timings})

        members = tuple(member if other.name == "large" else other for other in request.pool.members)
        return replace(
            _with_large_profile(request, profile.model_copy(update={"accelerator": HOSTED})),
            pool=request.pool.model_copy(update={"members": members}),
            prices=request.prices.model_copy(update={"apis": (price,)}),
            pins=tuple(pin for pin in request.pins if pin.member != "large"),
        )


def mixed_kind(seed: int) -> str:
    """Return the kind of project that a seed draws."""
    return KINDS[seed % len(KINDS)]


def mixed_project(seed: int, traces: Sequence[Path] = (), kind: str | None = None) -> MixedProject:
    """Return a seed's project, of its own kind by default. Half of the autoscaled ones replay a trace, if given any."""
    rng = np.random.default_rng([seed, 7])
    project = contested_project(2 * seed + (rng.random() < 0.25))
    kind = kind or mixed_kind(seed)

    if kind.startswith("link"):
        project = with_link(project, rng)
        needed_bits_per_s = 8 * project.workload.sites.bytes_per_item * escalated_per_s(project)
        project = with_bandwidth(project, None if kind == "link" else needed_bits_per_s / rng.uniform(0.25, 0.55))

    if seed % 3 == 0:
        project = replace(project, load=LoadCurve.daily(1, rng.uniform(2, 6)))
    if seed % 6 == 0 and traces:
        path = traces[seed // 6 % len(traces)]
        project = replace(project, load=read_load(path, LoadSettings(file=path.name, mean=100, zero_is_gap=True)))
    return MixedProject(**vars(project), owner=kind if kind in ("application", "API") else "coe")


def with_bandwidth(project: SmallProject, bits_per_s: float | None) -> SmallProject:
    """Return a project whose link has another limit."""
    sites = project.workload.sites
    link = sites.links[0].model_copy(update={"bits_per_s": bits_per_s})
    workload = project.workload.model_copy(update={"sites": sites.model_copy(update={"links": (link,)})})
    return replace(project, workload=workload)


def with_idle_limits(project: MixedProject) -> MixedProject:
    """Return the project with quotas, a bandwidth and an API's connections far beyond its needs."""
    sites = project.workload.sites
    if sites is not None:
        project = with_bandwidth(project, sites.links[0].bits_per_s or 1e13)

    offers = tuple(offer.model_copy(update={"quota": offer.quota or 1000}) for offer in project.prices.offers)
    return replace(project, prices=Prices(offers=offers), max_concurrency=2000)


def with_either_owner(project: MixedProject) -> tuple[MixedProject, MixedProject]:
    """Return the project with equal replicas of its large model, as `coe`'s and as an application's.

    `coe` can give an application neither a floor nor a trace's target. So an autoscaled pair needs neither.
    """
    if project.load is not None:
        workload = project.workload.model_copy(update={"latency_s": 10 * project.workload.latency_s})
        project = replace(project, workload=workload, load=LoadCurve.daily(1, 3))
    return replace(project, owner="coe", is_dedicated=True), replace(project, owner="application", is_dedicated=True)


def _large_profile(request: PlanRequest) -> Profile:
    return request.profiles.find("large", request.prices.offers[0].accelerator)


def _with_large_profile(request: PlanRequest, profile: Profile) -> PlanRequest:
    others = (other for other in request.profiles.profiles if other.member != "large")
    return replace(request, profiles=Profiles(profiles=(*others, profile)))


def _up_to_planned_batch(request: PlanRequest) -> Profile:
    """Return the large model's profile as a project derives it for an application."""
    profile = _large_profile(request)
    seconds = {timing.batch_size: timing.latency_p50_s for timing in profile.timings}
    planned = planned_timing(seconds, request.workload.latency_s)

    timings = tuple(queued_timing(size, seconds[size]) for size in seconds if size <= planned.batch_size)
    return profile.model_copy(update={"timings": timings, "error_factor": None})


def _dedicated(request: PlanRequest) -> PlanRequest:
    gpu = request.prices.offers[0].model_copy(update={"site": ""})
    (cpu,) = coe.machines([CPU_TYPES[1]]).offers

    profile = _up_to_planned_batch(request)
    steady = tuple(timing.model_copy(update={"latency_p99_s": timing.latency_p50_s}) for timing in profile.timings)
    request = _with_large_profile(request, profile.model_copy(update={"timings": steady}))

    pins = [Pin(member, frozenset([cpu.node_type])) for member in request.sample.members if member != "large"]
    pins.append(Pin("large", frozenset([gpu.node_type]), share=1.0, batch_size=steady[-1].batch_size))
    request = request.with_workload(sites=None, router_node_type=cpu.node_type)
    return replace(request, prices=Prices(offers=(gpu, cpu)), pins=tuple(pins))


def _renamed(request: PlanRequest) -> PlanRequest:
    by_name = sorted((offer.node_type for offer in request.prices.offers), reverse=True)
    offers = [o.model_copy(update={"node_type": f"type-{by_name.index(o.node_type)}"}) for o in request.prices.offers]
    both = zip(request.prices.offers, offers, strict=True)
    devices = {old.cpu_side.accelerator: new.cpu_side.accelerator for old, new in both}

    def new_names(members: Sequence[str]) -> tuple[str, ...]:
        return tuple(_NEW_NAMES[member] for member in members)

    def new_cascade(cascade: Cascade) -> Cascade:
        return Cascade(tiers=tuple(t.model_copy(update={"members": new_names(t.members[::-1])}) for t in cascade.tiers))

    def new_profile(profile: Profile) -> Profile:
        device = devices.get(profile.accelerator, profile.accelerator)
        return profile.model_copy(update={"member": _NEW_NAMES[profile.member], "accelerator": device})

    members = (member.model_copy(update={"name": _NEW_NAMES[member.name]}) for member in request.pool.members[::-1])
    return replace(
        request.with_workload(reference=_NEW_NAMES["large"]),
        pool=request.pool.model_copy(update={"members": tuple(members)}),
        sample=replace(request.sample, members=new_names(request.sample.members), sources={}),
        profiles=Profiles(profiles=tuple(map(new_profile, request.profiles.profiles[::-1]))),
        prices=request.prices.model_copy(update={"offers": tuple(offers[::-1])}),
        cascades=tuple(map(new_cascade, request.cascades)),
    )

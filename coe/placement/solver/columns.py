"""Columns: all ways to run one member, with their throughput, latency and fees.

A column is either an instance type with a batch size and a share of a device, or a hosted model. The name comes from
linear programming: each column has a variable for its number of replicas.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from coe.cost.capacity import (
    GPU_PROCESS_GIB,
    MAJOR_SHARES,
    SHARES,
    as_served,
    expected_batch,
    fits,
    holds_gpu_process,
    replica_shares,
    replica_throughput_per_s,
    tier_latency_s,
)
from coe.cost.fees import egress_usd
from coe.cost.gpu_memory import min_reservation
from coe.cost.model import priced_vcpus, usd_per_busy_s, usd_per_item
from coe.cost.network import within_bandwidth
from coe.cost.node_room import (
    fits_as_written,
    model_vcpus,
    replicas_in,
    replicas_in_memory,
    replicas_lost_to_head,
    without_system_reserve,
)
from coe.errors import InvalidInput, Problem
from coe.types import Link, Offer, Profile, Sites, TokenLengths, TokenRate, Workload
from coe.types.plan_parts import deployment_api

_UNLIMITED_PER_S = 1e9


class Series(NamedTuple):
    """A way to run a member, without a batch size."""

    member: str
    node_type: str
    on_vcpus: bool
    share: float


@dataclass(frozen=True, kw_only=True)
class Column:
    """One way to run one member.

    Language models have one class of queries for each request length. All other models have a single class.

    Attributes:
        member: The member's name.
        tier: The number of its tier.
        offer: The instance type; only a placeholder for a hosted model.
        batch_size: The maximum batch size, or a hosted model's number of concurrent requests.
        share: The fraction of one device, or the number of vCPUs or GPUs, that a replica owns; 0 for a hosted model.
        full_per_s: For each class of queries, the throughput of a replica that is always busy.
        latency_s: For each class of queries, the bound on the tier's latency.
        usd_per_item: The usage cost in the small batches of a light load.
        profile: The member's timings on this offer.
        fee_usd_per_item: The fees of each call, for tokens and for bytes on a link.
        site: The site of the replicas; empty for the site where queries arrive.
        api: The name of a hosted model in the price list; None for a column on nodes.
        servers: The servers behind a hosted model's address that its load needs, if they are paid by the hour.
        idle_usd_per_item: The part of `fee_usd_per_item` that pays for their idle time.
        host_s_per_item: The vCPU seconds that a replica on a GPU spends on decoding one item.
        min_reservation: The least part of a GPU that a replica reserves; see `coe.cost.gpu_memory`.
        on_vcpus: Whether replicas run on the vCPUs of a GPU node, and not on its GPUs.
        is_fallback: Whether the column is used only if that lowers the cost: threads, vCPUs in place of a GPU, one
            of `MAJOR_SHARES`, or colocation.
        memory_gib: The memory that a replica takes of its node, not counting that of a GPU.
        min_latency_s: The time of a single query on an idle replica, at the slow end of an estimate's error.
        needs_single_node: Whether a replica takes more memory than its vCPU has; see
            `coe.placement.solver.fitted_shares`.
    """

    member: str
    tier: int
    offer: Offer
    batch_size: int
    share: float
    full_per_s: tuple[float, ...]
    latency_s: tuple[float, ...]
    usd_per_item: float
    profile: Profile
    fee_usd_per_item: float = 0.0
    site: str = ""
    api: str | None = None
    servers: int | None = None
    idle_usd_per_item: float = 0.0
    host_s_per_item: float = 0.0
    min_reservation: float = 0.0
    on_vcpus: bool = False
    is_fallback: bool = False
    memory_gib: float = 0.0
    min_latency_s: float = 0.0
    needs_single_node: bool = False

    @property
    def series(self) -> Series:
        """The key that the column shares with those that differ from it only in their batch size."""
        return Series(self.member, self.offer.node_type, self.on_vcpus, self.share)

    @property
    def calls_deployment(self) -> bool:
        """Whether the member is a user's Ray Serve deployment. `servers` is then the number of its replicas."""
        return self.api == deployment_api(self.member)

    @property
    def uses_vcpus(self) -> bool:
        """Whether `share` counts vCPUs, and not GPUs."""
        is_on_cpu = self.on_vcpus or not self.offer.accelerators_per_node
        return is_on_cpu and self.api is None

    @property
    def device(self) -> Offer:
        """The hardware that runs the replicas: the offer, or only its CPU side."""
        return self.offer.cpu_side if self.on_vcpus else self.offer

    @property
    def devices_per_node(self) -> float:
        """The GPUs or vCPUs that one node has for these replicas."""
        return model_vcpus(self.offer) if self.on_vcpus else self.offer.devices_per_node

    @property
    def is_spot(self) -> bool:
        """Whether the provider may reclaim the node."""
        return self.api is None and self.offer.market == "spot"

    @property
    def replicas_per_node(self) -> int:
        """The number of these replicas that fit on one node."""
        if not self.share:
            return 0
        return replicas_in_memory(self.offer, self.memory_gib, replicas_in(self.devices_per_node, self.share))

    @property
    def is_limited_by_memory(self) -> bool:
        """Whether these replicas fill a worker's memory before its devices, as with a written share."""
        return bool(self.share) and self.replicas_per_node < replicas_in(self.devices_per_node, self.share)

    @property
    def replicas_lost_to_head(self) -> int:
        """The number of `replicas_per_node` for which Ray's head node has no memory."""
        return replicas_lost_to_head(self.offer, self.memory_gib, self.replicas_per_node)

    @property
    def shares_gpu(self) -> bool:
        """Whether a replica has less than a whole GPU."""
        return 0 < self.share < 1 and not self.uses_vcpus

    @property
    def needs_colocation(self) -> bool:
        """Whether a replica needs more of a GPU's memory than of its time."""
        return self.min_reservation > self.share

    def mixed_per_s(self, classes: Sequence[float]) -> float:
        """Return the throughput of a busy replica, given the traffic share of each class of queries."""
        return 1 / sum(class_share / rate for class_share, rate in zip(classes, self.full_per_s, strict=True))


@dataclass(frozen=True)
class Hosted:
    """A member's hosted model: its name in the price list, the mean price of a call, and its latency profile.

    `servers` and `idle_usd_per_call` are as in `Column`.
    """

    api: str
    usd_per_call: float
    profile: Profile
    servers: int | None = None
    idle_usd_per_call: float = 0.0


class _Performance(NamedTuple):
    """The throughput and latency of one replica for each class of queries, and its usage cost."""

    full_per_s: tuple[float, ...]
    latency_s: tuple[float, ...]
    usd_per_item: float


def node_columns(
    member: str,
    tier: int,
    stages: int,
    offer: Offer,
    profile: Profile,
    demand_per_s: float,
    workload: Workload,
    *,
    on_vcpus: bool = False,
    written_share: float | None = None,
    may_colocate: bool = False,
) -> list[Column]:
    """Return a column for each batch size and share with which the member fits on the offer.

    Args:
        member: The member's name.
        tier: The number of its tier.
        stages: The number of members that the tier calls one after another.
        offer: The instance type.
        profile: The member's timings on the offer's accelerator.
        demand_per_s: The member's load.
        workload: The load and the SLO of the cascade.
        on_vcpus: Whether to use the vCPUs of a GPU node. `profile` is then that of its CPU side.
        written_share: The share that `placement` fixes, if any.
        may_colocate: Whether to include all shares of a GPU's time, even those that do not cover the model's memory.
    """
    sites = workload.sites
    link = None if sites is None else sites.link(offer.site)
    fee_usd = 0.0 if sites is None or link is None else egress_usd(sites, link)

    is_language_model = bool(classes_of(profile, workload))
    device = priced_vcpus(offer) if on_vcpus else offer
    has_gpu = device.accelerators_per_node > 0
    usable = without_system_reserve(device)
    may_colocate = may_colocate and profile.devices is None
    planned = (*SHARES, *MAJOR_SHARES) if may_colocate else replica_shares(profile, usable)
    candidates = (written_share,) if written_share and is_writable(profile, device, written_share) else planned
    shares = [share for share in candidates if has_gpu or share <= min(model_vcpus(offer), offer.declared_cpus)]
    profile_by_share = {
        share: within_bandwidth(as_served(profile, device, share), device, workload.payload) for share in shares
    }

    # A language model batches internally, so it needs columns for only one batch size.
    timings = profile.timings[-1:] if is_language_model else profile.timings

    columns = []
    for timing in timings:
        batch_size = timing.batch_size
        delay_s = link_delay_s(sites, link, batch_size)

        for share, node_profile in profile_by_share.items():
            is_accepted = share == written_share and fits_as_written(profile, device, share, batch_size)
            host = device if share == written_share else usable
            is_colocated = may_colocate and fits_only_colocated(profile, host, share, batch_size)
            if not is_accepted and not is_colocated and not fits(profile, usable, share, batch_size):
                continue

            if is_language_model:
                performance = _token_performance(node_profile, device, share, workload)
            else:
                performance = _batch_performance(node_profile, device, share, batch_size, demand_per_s, workload)

            column = Column(
                member=member,
                tier=tier,
                offer=offer,
                batch_size=batch_size,
                share=share,
                full_per_s=performance.full_per_s,
                latency_s=tuple(stages * (seconds + delay_s) for seconds in performance.latency_s),
                usd_per_item=performance.usd_per_item,
                profile=node_profile,
                fee_usd_per_item=fee_usd,
                site="" if link is None else link.to_site,
                host_s_per_item=timing.host_s / batch_size if has_gpu and not is_language_model else 0.0,
                min_reservation=min_reservation(profile, device, share, batch_size) if has_gpu else 0.0,
                on_vcpus=on_vcpus,
                is_fallback=(share not in SHARES and profile.devices is None) or is_colocated,
                memory_gib=_node_memory_gib(profile, usable, share),
                min_latency_s=node_profile.timings[0].latency_p50_s * profile.latency_margin / share,
            )
            columns.append(column)
    return columns


def fits_only_colocated(profile: Profile, device: Offer, share: float, batch_size: int = 1) -> bool:
    """Return whether a GPU holds a model, but this share of its memory does not."""
    if (
        not device.accelerators_per_node
        or profile.token_rates
        or profile.devices
        or not holds_gpu_process(device, share)
    ):
        return False
    return fits(profile, device, 1.0, batch_size) and not fits(profile, device, share)


def takes_any_share(profile: Profile, device: Offer) -> bool:
    """Return whether a replica may have any fraction of a device."""
    return device.accelerators_per_node > 0 and not profile.token_rates and profile.devices is None


def is_writable(profile: Profile, device: Offer, share: float) -> bool:
    """Return whether `placement` may fix this share."""
    return 0 < share <= 1 if takes_any_share(profile, device) else share in writable_shares(profile, device)


def writable_shares(profile: Profile, device: Offer) -> set[float]:
    """Return the standard shares that `placement` may fix: the planner's own, with and without the system reserve."""
    if takes_any_share(profile, device):
        return {*SHARES, *MAJOR_SHARES}
    return {*replica_shares(profile, device), *replica_shares(profile, without_system_reserve(device))}


def _node_memory_gib(profile: Profile, device: Offer, share: float) -> float:
    """Return a replica's memory outside the GPU. That of a GPU process is assumed, so it is limited to its share."""
    if not device.accelerators_per_node:
        return profile.memory_gib
    return min(GPU_PROCESS_GIB, share * device.memory_gib / device.accelerators_per_node)


def _batch_performance(
    profile: Profile, offer: Offer, share: float, batch_size: int, demand_per_s: float, workload: Workload
) -> _Performance:
    """Return the performance of a replica that gets its batches from the routers."""
    per_router_per_s = demand_per_s / workload.router_replicas
    light_load_batch = expected_batch(profile, per_router_per_s, workload.batch_wait_s, batch_size, math.inf)
    return _Performance(
        full_per_s=(replica_throughput_per_s(profile, batch_size, share),),
        latency_s=(tier_latency_s(profile, batch_size, share, workload.batch_wait_s),),
        usd_per_item=usd_per_item(profile, offer, light_load_batch),
    )


def _token_performance(profile: Profile, offer: Offer, share: float, workload: Workload) -> _Performance:
    """Return the performance of a language model for each request length of the workload."""
    rates = [covering_rate(profile, lengths) for lengths in workload.tokens]
    device_usd_per_s = usd_per_busy_s(offer, 1.0)
    return _Performance(
        full_per_s=tuple(rate.requests_per_s * share for rate in rates),
        latency_s=tuple(rate.latency_p99_s / share + profile.hop_p99_s for rate in rates),
        usd_per_item=sum(
            lengths.share * device_usd_per_s / rate.requests_per_s
            for lengths, rate in zip(workload.tokens, rates, strict=True)
        ),
    )


def hosted_columns(
    member: str, tier: int, stages: int, hosted: Hosted, router: Offer, num_classes: int, workload: Workload
) -> list[Column]:
    """Return a hosted model's columns, one for each profiled number of concurrent requests.

    Hosted models are called from the routers' nodes. `router` is only a placeholder, because the solver chooses their
    node type.
    """
    columns = []
    for timing in hosted.profile.timings:
        latency_s = stages * (workload.batch_wait_s + timing.latency_p99_s + hosted.profile.hop_p99_s)
        column = Column(
            member=member,
            tier=tier,
            offer=router,
            batch_size=timing.batch_size,
            share=0.0,
            full_per_s=(_UNLIMITED_PER_S,) * num_classes,
            latency_s=(latency_s,) * num_classes,
            usd_per_item=0.0,
            profile=hosted.profile,
            fee_usd_per_item=hosted.usd_per_call,
            api=hosted.api,
            servers=hosted.servers,
            idle_usd_per_item=hosted.idle_usd_per_call,
            min_latency_s=hosted.profile.timings[0].latency_p50_s,
        )
        columns.append(column)
    return columns


# --- Request lengths ---


def classes_of(profile: Profile, workload: Workload) -> tuple[TokenLengths, ...]:
    """Return the classes of queries that a profile distinguishes; empty if all queries cost the same.

    Raises:
        InvalidInput: The profile has token rates, but the workload has no request lengths.
    """
    if not profile.token_rates:
        return ()

    if not workload.tokens:
        where = f"profile of {profile.member} on {profile.accelerator}"
        rule = "depends on token counts, but the workload does not give request lengths"
        raise InvalidInput(Problem(where, rule, remedy="give tokens (lengths and shares) in the workload"))
    return workload.tokens


def covering_rate(profile: Profile, lengths: TokenLengths) -> TokenRate:
    """Return the best rate that was measured with a prompt and a completion at least as long as `lengths`.

    Shorter requests reach that rate, too.

    Raises:
        InvalidInput: No such request was measured. Rates are never extrapolated.
    """
    covering = [
        rate
        for rate in profile.token_rates
        if rate.prompt_tokens >= lengths.prompt_tokens and rate.completion_tokens >= lengths.completion_tokens
    ]
    if not covering:
        where = f"profile of {profile.member} on {profile.accelerator}"
        rule = "has no throughput for requests as long as the workload's"
        value = f"{lengths.prompt_tokens} prompt and {lengths.completion_tokens} completion tokens"
        raise InvalidInput(Problem(where, rule, value, "profile requests of that length"))

    return max(covering, key=lambda rate: rate.requests_per_s)


# --- Links between sites ---


def link_delay_s(sites: Sites | None, link: Link | None, batch_size: int) -> float:
    """Return the time that a link adds to a full batch: the round trip plus the transfer time."""
    if sites is None or link is None:
        return 0.0

    bits = 8 * batch_size * (sites.bytes_per_item + sites.bytes_per_answer)
    transfer_s = bits / link.bits_per_s if link.bits_per_s else 0.0
    return link.round_trip_s + transfer_s


def link_items_per_s(sites: Sites | None, utilization: float) -> Mapping[str, float]:
    """Return the calls per second that each site's link carries at this utilization, for links with a limit."""
    if sites is None:
        return {}

    bits_per_call = 8 * max(sites.bytes_per_item, sites.bytes_per_answer)
    return {
        link.to_site: utilization * link.bits_per_s / bits_per_call
        for link in sites.links
        if link.bits_per_s is not None
    }

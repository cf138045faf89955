"""The duration of batches, their size under load, and the capacity of a replica.

A replica is planned with the throughput of its share of a device's time. Ray does not partition a GPU: busy processes
take turns on it, which the simulators reproduce. `coe.cost.gpu_memory` has the separate rules for a GPU's memory.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Literal

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.types import SURVIVING_UTILISATION, BatchTiming, Offer, Placement, Plan, Profile, Workload
from coe.utils.bisection import bisect

Quantile = Literal["p50", "p99"]
IN_FLIGHT_PER_REPLICA = 2
"""Calls in flight per replica: one is computed while the next one waits at the replica."""

MAX_BATCH_WORK = 1.5
"""The most work in a batch, as a multiple of that of a full batch of mean items. An item with more goes alone."""

MAX_ON_THE_WAY = 30
"""The most extra batches per replica in flight over a link: each costs the router time, however slow the link is."""

HALVINGS = 30
_BEND_ERROR = 1.01
"""The factor by which interpolation may overestimate the batch halfway between two timings."""

CONTEXT_GIB = 0.5
"""Memory of an accelerator that each process takes for CUDA, beside its model."""
GPU_PROCESS_GIB = 1.5
"""Memory of its machine that a process with CUDA's libraries takes (assumed)."""
MAX_DECODING_THREADS = 8
"""Threads of one replica; Python's interpreter lock leaves little to gain by more."""

ROUTER_QUERY_S, ROUTER_CALL_S = 0.10e-3, 0.20e-3
"""Seconds of a router's one core for a query of 1 KB, and for each call of a member: rounded from 0.087 and 0.21 ms, on two
cores of an AMD EPYC; `python -m benchmarks.service.router_time` measures them."""
PROXY_QUERY_S = 0.08e-3
"""Seconds of a core of Serve's proxy for a query; measured likewise."""
ASGI_QUERY_S = 0.4e-3
"""The replacement for `ROUTER_QUERY_S` on the slower HTTP path, from `python -m benchmarks.service.public_apis`."""
REPLICA_CALL_S = 0.15e-3
"""Seconds of a replica to receive a batch and send its reply; measured likewise."""
RECEIVE_S_PER_MB = {"binary": 1.3e-3, "json": 3.0e-3, "base64": 7.0e-3}
SEND_S_PER_MB = 0.3e-3
PROXY_S_PER_MB = 0.8e-3
"""Seconds per megabyte for a router to receive and parse a request, for it to send an item to one replica, and for the
proxy to forward a request; `python -m benchmarks.service.router_bytes` measures them."""
TOKENIZE_S_PER_CHAR = 0.35e-6
"""Seconds for a router to count the tokens of a text; rounded from 0.31 µs with BERT's tokenizer."""
AUDIT_WAIT_S = 1.0
"""How long a batch of audits waits to fill. Fuller batches cost less, and no client is waiting."""


@dataclass(frozen=True)
class RouterTime:
    """Seconds of a router's one core."""

    query_s: float
    """For a query, in and out."""
    call_s: float
    """For each call of a member, there and back."""

    @classmethod
    def of(cls, measured_s_per_query: float | None) -> RouterTime:
        """The usual times; or one that was measured, per query with its calls."""
        return cls(ROUTER_QUERY_S, ROUTER_CALL_S) if measured_s_per_query is None else cls(measured_s_per_query, 0.0)

    @classmethod
    def for_workload(cls, workload: Workload, items_per_query: float) -> RouterTime:
        """Return the times for a workload's queries, each of which is sent to this many replicas on average."""
        payload = workload.payload
        if workload.router_s_per_query is not None:
            return cls.of(workload.router_s_per_query)

        query_s = ASGI_QUERY_S if workload.http_path == "asgi" else ROUTER_QUERY_S
        if payload is None:
            return cls(query_s, ROUTER_CALL_S)

        receive_s = RECEIVE_S_PER_MB[payload.encoding] * payload.request_bytes / 1e6
        send_s = SEND_S_PER_MB * items_per_query * payload.item_bytes / 1e6
        tokenize_s = TOKENIZE_S_PER_CHAR * payload.tokenized_chars
        return cls(query_s + receive_s + send_s + tokenize_s, ROUTER_CALL_S)

    @classmethod
    def for_plan(cls, plan: Plan) -> RouterTime:
        """Return the times of a plan's routers."""
        return cls.for_workload(plan.workload, items_per_query(plan))

    def busy(self, queries_per_s: float, calls_per_s: float) -> float:
        """Seconds of work per second."""
        return queries_per_s * self.query_s + calls_per_s * self.call_s

    def per_s(self, asked: Sequence[tuple[float, int]], wait_s: float) -> float | None:
        """The load that keeps one router busy all the time; None where it takes no time.

        asked: for each member, its items per query and its largest batch. Batches are those that fill within `wait_s`.
        """

        def is_full(rate: float) -> bool:
            return self.busy(rate, _calls_per_s([(share * rate, most) for share, most in asked], wait_s)) >= 1

        return _smallest(is_full, 0.0, 1 / self.query_s) if self.query_s else None


def items_per_query(plan: Plan) -> float:
    """Return the mean number of replicas that a query is sent to."""
    return sum(plan.stats.calls.get(member, 0.0) for member in plan.lead_members)


def proxy_query_s(workload: Workload) -> float:
    """Return the proxy's CPU seconds for one of a workload's queries."""
    request_bytes = 0 if workload.payload is None else workload.payload.request_bytes
    return PROXY_QUERY_S + PROXY_S_PER_MB * request_bytes / 1e6


def _calls_per_s(asked: Sequence[tuple[float, int]], wait_s: float) -> float:
    return sum(rate / min(most, 1 + rate * wait_s) for rate, most in asked)


def routers_needed(workload: Workload, asked: Sequence[tuple[float, int]], per_node: int = 1) -> int:
    """Return the fewest routers that carry the load within the target utilization.

    If the loss of a node must be survived, they also carry it without the `per_node` routers of that node.

    asked: for each member, its items per second and its largest batch. Every router forms batches of its own, counted as those
    that fill while they wait.
    """
    items_per_s = sum(rate for rate, _ in asked)
    time = RouterTime.for_workload(workload, items_per_s / workload.rate_per_s)
    wait_s = workload.batch_wait_s

    def busy(routers: int) -> float:
        return time.busy(workload.rate_per_s, _calls_per_s(asked, wait_s / routers)) / routers

    def are_enough(routers: int) -> bool:
        survive = not workload.survive_node_loss or busy(routers - per_node) <= SURVIVING_UTILISATION
        return busy(routers) <= workload.target_utilisation and survive

    least = max(workload.router_replicas, per_node + 1 if workload.survive_node_loss else 1)
    alone_per_s = time.busy(workload.rate_per_s, items_per_s)
    most = least + 1 + math.ceil(alone_per_s / min(workload.target_utilisation, SURVIVING_UTILISATION))
    return bisect_left(range(most), True, lo=least, key=are_enough)


def in_flight(placement: Placement, replicas: int, round_trip_s: float = 0.0) -> int:
    """The most calls of a placement that may be in flight, for the router and for the simulator. Over a link with a round trip,
    replicas work on other calls while one is on its way, so more are allowed.
    """
    on_the_way = math.ceil(round_trip_s / placement.full_s) if round_trip_s and placement.full_s else 0
    return (placement.calls_at_once or IN_FLIGHT_PER_REPLICA + min(on_the_way, MAX_ON_THE_WAY)) * max(1, replicas)


def at_work(placement: Placement, replicas: int, round_trip_s: float | None = None) -> int:
    """The number of calls that keeps every replica of a placement busy. With that many in flight, a batch that is less than half
    full waits in the router's queue, where it can grow. A link, which has a `round_trip_s`, allows all calls of `in_flight`: most
    of them are on their way.
    """
    if round_trip_s is not None:
        return in_flight(placement, replicas, round_trip_s)
    return (placement.calls_at_once or 1) * max(1, replicas)


def batches_in_flight(calls: Sequence[int], *, staged: bool) -> int:
    """The most batches of a tier that may be in flight, from the most calls of each member: enough for the member whose replicas
    hold the most, while the others' calls wait for theirs. A staged tier asks members one after the other, each about another
    batch."""
    return sum(calls) if staged else max(calls)


def part_of(count: int, routers: int) -> int:
    """One router's part of calls or batches that several share; at least one, so that each can ask."""
    return max(1, math.ceil(count / routers))


def half(batch_size: int) -> int:
    """The number of queries from which a batch does not wait for an idle replica."""
    return (batch_size + 1) // 2


def service_s(profile: Profile, batch: float, quantile: Quantile = "p50") -> float:
    """Seconds that a batch of `batch` items takes on one whole accelerator.

    Linear between profiled batch sizes; where a larger batch was measured faster than a smaller one, the slower figure holds for
    both, so that noise never makes a prediction cheaper than the measurements. Below the smallest profiled batch its time is
    taken. Raises `InvalidInput` above the largest: nothing is extrapolated.
    """
    low_size = 0
    low_s = 0.0
    for timing in profile.timings:
        size = timing.batch_size
        seconds = max(low_s, timing.latency_p50_s if quantile == "p50" else timing.latency_p99_s)
        if size == batch or (size > batch and not low_size):
            return seconds
        if size > batch:
            slope = (seconds - low_s) / (size - low_size)
            return slope * (batch - low_size) + low_s

        low_size = size
        low_s = seconds

    where = f"profile of {profile.member} on {profile.accelerator}"
    rule = f"covers batch sizes only up to {low_size}"
    raise InvalidInput(Problem(where, rule, f"a batch of {batch:g}", "profile larger batches"))


SHARES = (1.0, 0.5, 0.25, 0.125)
"""The shares of a device that a replica may have. Powers of two pack exactly: whatever fits by sum fits on the devices."""
MAJOR_SHARES = (0.875, 0.75, 0.625)
"""The shares of a GPU above one half. They let one process leave the rest to others if memory allows no second copy."""
WIDE_SHARES = (2.0, 4.0, 8.0, 16.0, 32.0)
"""The numbers of vCPUs that one CPU replica may own, for their threads or their memory."""
MAX_MODEL_THREADS = 8


def replica_gib(profile: Profile, offer: Offer, batch_size: int = 1) -> float:
    """Return the memory that a replica needs on its device, including the CUDA context on a GPU."""
    timing = next((t for t in profile.timings if t.batch_size >= batch_size), profile.timings[-1])
    context_gib = CONTEXT_GIB if offer.accelerators_per_node else 0.0
    return max(profile.memory_gib, timing.memory_gib or 0.0) + context_gib


def holds_gpu_process(offer: Offer, share: float) -> bool:
    """Return whether the main memory that belongs to a share of a GPU is enough for one process."""
    if not offer.accelerators_per_node or offer.market == "simulated" or share >= 1:
        return True
    return share * offer.memory_gib / offer.accelerators_per_node >= GPU_PROCESS_GIB


def fits(profile: Profile, offer: Offer, share: float = 1.0, batch_size: int = 1) -> bool:
    """Return whether the offer is available, and `share` of its memory holds a replica with such a batch."""
    if profile.devices is not None and offer.accelerators_per_node:
        return offer.quota != 0 and share == profile.devices and _holds_server(offer, share)
    if profile.devices is not None and share < profile.devices:
        return False

    has_room = replica_gib(profile, offer, batch_size) <= share * offer.device_memory_gib
    return offer.quota != 0 and has_room and holds_gpu_process(offer, share)


def _holds_server(offer: Offer, gpus: float) -> bool:
    """Return whether a server's GPUs fit on a node. Plans add up the GPUs of several nodes, so none may be left over."""
    is_divisible = offer.accelerators_per_node % math.ceil(gpus) == 0
    return gpus <= offer.accelerators_per_node and (is_divisible or offer.quota == 1)


def replica_shares(profile: Profile, offer: Offer) -> tuple[float, ...]:
    """Return the shares worth planning. Several vCPUs are, if the model gains from threads or needs their memory."""
    if profile.devices is not None and offer.accelerators_per_node:
        return (profile.devices,)
    if profile.devices is not None:
        fitting = [share for share in (1.0, *WIDE_SHARES) if fits(profile, offer, share)]
        return tuple(share for share in fitting[:1] if share <= offer.devices_per_node)

    if offer.accelerators_per_node and not profile.token_rates and not fits(profile, offer, SHARES[1]):
        return (*SHARES, *MAJOR_SHARES)
    if offer.accelerators_per_node or offer.market == "simulated" or profile.token_rates:
        return SHARES

    wide = [share for share in WIDE_SHARES if share <= offer.devices_per_node and fits(profile, offer, share)]
    for_memory = [] if fits(profile, offer) else wide[:1]
    for_threads = [share for share in wide if profile.thread_speedups and share <= MAX_MODEL_THREADS]
    return (*SHARES, *sorted({*for_memory, *for_threads}))


def decoding_threads(offer: Offer, share: float) -> int:
    """The threads in which a replica on a GPU decodes images: one for each vCPU of its share."""
    return max(1, min(MAX_DECODING_THREADS, int(share * offer.vcpus / offer.devices_per_node)))


def on_node(profile: Profile, offer: Offer, share: float = 1.0) -> Profile:
    """The profile for replicas that have `share` of a GPU and of its vCPUs: a batch of one takes these times / share.

    One replica decodes while another computes, so the slowest of three decides: the replica's own cycle, its part of the vCPUs,
    and its part of the GPU.
    """
    if not any(timing.host_s for timing in profile.timings):
        return profile
    threads = decoding_threads(offer, share) if profile.decodes_in_threads else 1
    vcpus = offer.vcpus / offer.devices_per_node

    # Steps that are not spread over threads, as for texts, run in one thread during the previous batch.
    ahead_item_s = 0.0 if profile.decodes_in_threads else sum((profile.step_s or {}).values())

    def node_s(timing: BatchTiming, *, overlaps: bool = True) -> float:
        device_s = max(0.0, timing.latency_p50_s - timing.host_s)
        ahead_s = min(timing.host_s, ahead_item_s * timing.batch_size) if overlaps else 0.0
        cycle_s = max(ahead_s, (timing.host_s - ahead_s) / min(threads, timing.batch_size) + device_s)
        return max(share * cycle_s, timing.host_s / vcpus, device_s)

    def shared(timing: BatchTiming) -> BatchTiming:
        p50_s = node_s(timing)
        p99_s = node_s(timing, overlaps=False) * (timing.latency_p99_s / timing.latency_p50_s)
        return timing.model_copy(update={"latency_p50_s": p50_s, "latency_p99_s": p99_s, "host_s": 0.0})

    timings = [profile.timings[0]]
    for low, high in pairwise(profile.timings):
        timings += [*_timings_at_bend(low, high, node_s), high]
    return profile.model_copy(update={"timings": tuple(map(shared, timings))})


def _timings_at_bend(low: BatchTiming, high: BatchTiming, node_s: Callable[[BatchTiming], float]) -> list[BatchTiming]:
    """Return the timings to add where the bottleneck changes, because a line would overestimate `node_s` there."""
    size = (low.batch_size + high.batch_size) // 2
    if size == low.batch_size:
        return []

    weight = (size - low.batch_size) / (high.batch_size - low.batch_size)

    def between(at_low: float, at_high: float) -> float:
        return at_low + weight * (at_high - at_low)

    middle = high.model_copy(
        update={
            "batch_size": size,
            "latency_p50_s": between(low.latency_p50_s, high.latency_p50_s),
            "latency_p99_s": between(low.latency_p99_s, high.latency_p99_s),
            "host_s": between(low.host_s, high.host_s),
        }
    )
    if between(node_s(low), node_s(high)) <= _BEND_ERROR * node_s(middle):
        return []
    return [*_timings_at_bend(low, middle, node_s), middle, *_timings_at_bend(middle, high, node_s)]


def as_served(profile: Profile, offer: Offer, share: float) -> Profile:
    """Return the profile of a replica in a service: that of `on_node`, with `call_s` added to every batch."""
    profile = on_node(profile, offer, share)
    is_wide = share > 1 and not offer.accelerators_per_node
    if not profile.call_s and not is_wide:
        return profile

    # A replica takes these times / share. Threads gain less than their number, and do not shorten the call.
    factor = share / thread_speedup(profile, int(share)) if is_wide else 1.0

    # On a shared GPU, the other replicas compute during the call.
    call_s = profile.call_s * (share if offer.accelerators_per_node or is_wide else 1.0)

    timings = []
    for timing in profile.timings:
        p50_s = factor * timing.latency_p50_s + call_s
        p99_s = factor * timing.latency_p99_s + call_s
        timings.append(timing.model_copy(update={"latency_p50_s": p50_s, "latency_p99_s": p99_s}))
    return profile.model_copy(update={"timings": tuple(timings), "call_s": 0.0})


def thread_speedup(profile: Profile, vcpus: int) -> float:
    """Return the speedup of a replica with this many vCPUs. Beyond the measurements, Amdahl's law extrapolates it."""
    threads = min(vcpus, MAX_MODEL_THREADS)

    # The serial fraction (Karp and Flatt 1990). The largest so far applies, so noise never improves the efficiency.
    fractions = [
        (count / speedup - 1) / (count - 1)
        for count, speedup in (profile.thread_speedups or {}).items()
        if 1 < count <= threads
    ]
    serial = max(0.0, max(fractions, default=1.0))
    return 1 / (serial + (1 - serial) / threads)


def replica_throughput_per_s(profile: Profile, batch_size: int, share: float) -> float:
    """Items per second of one busy replica that owns `share` of an accelerator, in full batches."""
    return batch_size * share / service_s(profile, batch_size)


def expected_batch(profile: Profile, rate_per_s: float, wait_s: float, batch_size: int, speed: float) -> float:
    """Mean batch size at `rate_per_s` items per second, at most `batch_size`.

    Where a replica is idle, a batch is the item that opened it and those that arrive while it waits. Where none is, it takes all
    items that arrive until a replica is free: x(n) = rate * service_s(n) / speed, and with Poisson arrivals none in e^-x of the
    cases. So batches grow until n >= x(n) + e^-x(n) * (1 + rate * wait_s), or are full. `speed` is the sum of the accelerator
    shares that serve these items.
    """
    least = min(float(batch_size), 1 + rate_per_s * wait_s)
    if math.isinf(speed):
        return least

    def excess(n: float) -> float:
        arriving = rate_per_s * service_s(profile, n) / speed
        return n - arriving - math.exp(-arriving) * least

    if excess(least) >= 0:
        return least
    low = least
    for high in np.linspace(least, batch_size, 65).tolist()[1:]:
        if excess(high) >= 0:
            return _smallest(lambda n: excess(n) >= 0, low, high)
        low = high
    return float(batch_size)


def _smallest(is_enough: Callable[[float], bool], low: float, high: float) -> float:
    """The least number that is enough, between `low`, which is not (or is the least allowed), and `high`, which is."""
    return bisect(is_enough, low, high, max_steps=HALVINGS).high


def tier_latency_s(profile: Profile, batch_size: int, share: float, wait_s: float) -> float:
    """Upper bound of the time that a query spends in a tier at moderate load.

    It adds the wait for a batch to fill, the batch in progress, the query's own batch (both full and at their p99), and the hop.
    """
    return wait_s + 2 * service_s(profile, batch_size, "p99") / share + profile.hop_p99_s

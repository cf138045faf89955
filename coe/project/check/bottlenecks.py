"""Notes on plans whose cost comes from preprocessing or from moving bytes, which cheaper models cannot reduce.

The share of each is found by placing the same cascade again as if that work were free.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from coe.cost.capacity import TOKENIZE_S_PER_CHAR, items_per_query
from coe.cost.machines import bandwidth_gbit_per_s
from coe.cost.network import BYTES_PER_GBIT, router_traffic, zone_advice, zone_usd_per_hour
from coe.errors import CoeError
from coe.placement.effort import Effort
from coe.placement.request import PlanRequest
from coe.placement.schedule import peak_plan
from coe.project.stages.payloads import SMALL_BYTES
from coe.types import Plan, Profile
from coe.types.base import significant
from coe.types.notes import Note, NoteCode
from coe.types.workloads import Payload

MIN_SHARE = 0.3
"""Work sets the bill if the plan would cost this much less without it."""
SLOWEST_GBIT_PER_S = 1.0
"""A node of unknown bandwidth is trusted to have this much."""
_MIN_MODEL_SHARE = 0.01
_MAX_ZONE_SHARE = 0.1
"""The part of the rent from which possible traffic between zones gets a warning."""
_ENCODINGS = {"binary": "binary data", "base64": "base64 in JSON", "json": "JSON"}


def zone_warnings(plan: Plan) -> Iterator[Note]:
    """Yield a warning if pods in several zones would add much to the rent."""
    advice = zone_advice(plan)
    if advice and zone_usd_per_hour(plan) > _MAX_ZONE_SHARE * plan.cost.usd_per_hour_allocation:
        remedy = "On Kubernetes, write `service: {kubernetes: {prefer_one_zone: true}}`."
        yield Note("zone_traffic", f"{advice} {remedy}")


def bottleneck_notes(plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the notes on a plan for large queries."""
    payload = plan.workload.payload
    if payload is None:
        return

    if payload.tokenized_chars:
        router_ms = significant(1e3 * TOKENIZE_S_PER_CHAR * payload.tokenized_chars, 2)
        yield Note(
            "router_tokenizes",
            f"For `long_texts`, routers count tokens. The plan allows {router_ms} ms per query for that.",
        )
    if plan.pool.token_limits and payload.request_bytes <= SMALL_BYTES:
        return

    size = f"Planned for {_describe_requests(plan, payload)}. See `service.request_format`."
    yield Note("request_size", f"{size} {zone_advice(plan)}".rstrip())
    yield from _unknown_bandwidth_warnings(plan)

    with suppress(CoeError):  # a plan that only a simulation can accept has no such comparison
        yield from _share_warnings(plan, payload, request)


def _share_warnings(plan: Plan, payload: Payload, request: PlanRequest) -> Iterator[Note]:
    def usd_per_hour(changed: PlanRequest) -> float:
        unsimulated = replace(changed.for_cascades(plan.cascade).for_price_only(), effort=Effort.BOUND)
        return peak_plan(unsimulated).cost.usd_per_hour_allocation

    full_usd = usd_per_hour(request)
    if not full_usd:
        return

    profiles = request.profiles
    models_only = profiles.model_copy(update={"profiles": tuple(map(_without_preprocessing, profiles.profiles))})
    small_queries = request.workload.model_copy(update={"payload": None})
    without_preprocessing = usd_per_hour(replace(request, profiles=models_only))
    without_bytes = usd_per_hour(replace(request, workload=small_queries))
    without_both = usd_per_hour(replace(request, profiles=models_only, workload=small_queries))

    # Either of the two may hide the other, by needing the same nodes.
    max_usd = (1 - MIN_SHARE) * full_usd
    code: NoteCode
    if without_preprocessing <= max_usd < without_bytes:
        code = "preprocessing_bottleneck"
        cause = "Preprocessing sets the bill: without it"
        remaining_usd = without_preprocessing
    elif without_bytes <= max_usd < without_preprocessing:
        code = "network_bottleneck"
        cause = "The network sets the bill: with small requests"
        remaining_usd = without_bytes
    elif without_both <= max_usd:
        code = "preprocessing_and_network_bottleneck"
        cause = "Preprocessing and the network set the bill: without them"
        remaining_usd = without_both
    else:
        return

    yield Note(
        code,
        f"{cause}, the planned load would cost {1 - remaining_usd / full_usd:.0%} less. "
        f"It is {_describe_requests(plan, payload)}. {_advice(plan, payload)}",
    )


def _without_preprocessing(profile: Profile) -> Profile:
    steps_s = sum((profile.step_s or {}).values())

    timings = []
    for timing in profile.timings:
        preprocessing_s = timing.host_s or timing.batch_size * steps_s
        model_share = max(_MIN_MODEL_SHARE, 1 - preprocessing_s / timing.latency_p50_s)
        p50_s = model_share * timing.latency_p50_s
        p99_s = model_share * timing.latency_p99_s
        timings.append(timing.model_copy(update={"latency_p50_s": p50_s, "latency_p99_s": p99_s, "host_s": 0.0}))

    # The keys of the steps remain, so that the same models may share replicas.
    free_steps = profile.step_s and dict.fromkeys(profile.step_s, 0.0)
    return profile.model_copy(update={"timings": tuple(timings), "step_s": free_steps})


def _describe_requests(plan: Plan, payload: Payload) -> str:
    gbit_per_s = significant(plan.workload.rate_per_s * payload.request_bytes / BYTES_PER_GBIT, 2)
    size_kb = significant(payload.request_bytes / 1000, 2)
    return f"{gbit_per_s} Gbit/s of {_ENCODINGS[payload.encoding]}, {size_kb} KB per query"


def _advice(plan: Plan, payload: Payload) -> str:
    has_binary_form = plan.pool.is_picture or plan.pool.input_dtype == "float32"
    if has_binary_form and payload.encoding != "binary":
        return "If clients can send files or binary tensors, set `service: {request_format: binary}`."
    return "If clients can send smaller inputs, use such inputs as `data`."


def _unknown_bandwidth_warnings(plan: Plan) -> Iterator[Note]:
    workload = plan.workload
    is_one_node = sum(node.count for node in plan.nodes) == 1
    items_per_s = 0.0 if is_one_node else workload.rate_per_s * items_per_query(plan)
    gbit_per_s = max(router_traffic(workload, items_per_s, plan.router.nodes)) / BYTES_PER_GBIT

    unknown = [offer.part_of or offer.node_type for offer in plan.offers if bandwidth_gbit_per_s(offer) is None]
    if unknown and gbit_per_s > workload.target_utilisation * SLOWEST_GBIT_PER_S:
        yield Note(
            "unknown_bandwidth",
            f"Each router's node carries {significant(gbit_per_s, 2)} Gbit/s, but the bandwidth of "
            f"{', '.join(dict.fromkeys(unknown))} is unknown, so the plan may need more nodes. State it with the key "
            "`network_gbit_per_s` of each entry in `machines`.",
        )

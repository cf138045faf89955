"""Why each model runs where it does: the price of its calls on each GPU type, and of the fleet with it there."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from coe.cost.capacity import replica_gib
from coe.cost.formatting import seconds
from coe.cost.item_work import with_work
from coe.cost.model import SECONDS_PER_HOUR
from coe.cost.money import monthly
from coe.errors import Infeasible, InvalidInput
from coe.ledger.report.views.placement_table import PlacementOption
from coe.placement.effort import Effort, WorkBudget
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.columns import Column, node_columns
from coe.placement.solver.pins import Pin
from coe.types import Offer, Plan, Profile

MAX_FULL_SEARCHES = 8
"""More fleets than this, as on all GPU types of a cloud, each get only a short search."""

_CPU = "CPU"


def placement_options(plan: Plan, request: PlanRequest) -> list[PlacementOption]:
    """Return each of a plan's models on each listed GPU type, and on CPU nodes. It is empty if no GPU is listed."""
    offers = _offers_by_device(request)
    if offers.keys() <= {_CPU}:
        return []

    request = replace(request, profiles=with_work(request.profiles, plan.stats.work or {}))
    on_nodes = {model for placement in plan.placements if placement.api is None for model in placement.members}
    models = [model for model in plan.cascade.unmonitored.members if model in on_nodes]
    return [_option(model, device, offers[device], plan, request) for model in models for device in offers]


def with_fleet_prices(options: Sequence[PlacementOption], plan: Plan, request: PlanRequest) -> list[PlacementOption]:
    """Add the monthly cost of the plan's cascade with each model forced onto each device that can run it."""
    offers = _offers_by_device(request)
    possible = [option for option in options if not option.obstacle]
    moves = [option for option in possible if _devices_of(option.model, plan) != {option.device}]

    effort = Effort.FULL if len(moves) <= MAX_FULL_SEARCHES else Effort.QUICK
    request = replace(request.for_cascades(plan.cascade.unmonitored).for_price_only(), effort=effort, work=WorkBudget())

    def fleet_usd(option: PlacementOption) -> float | None:
        if option not in moves:
            return None if option.obstacle else monthly(plan).usd

        forced = Pin(option.model, frozenset(offer.node_type for offer in offers[option.device]))
        others = (pin for pin in request.pins if pin.member != option.model)
        try:
            return monthly(schedule(replace(request, pins=(*others, forced)))).usd
        except Infeasible, InvalidInput:
            return None

    return [replace(option, fleet_usd_per_month=fleet_usd(option)) for option in options]


def _offers_by_device(request: PlanRequest) -> dict[str, list[Offer]]:
    """Group the instance types that `placement` can name by their GPU type. CPU nodes come last."""
    offers: dict[str, list[Offer]] = {}
    for offer in sorted(request.prices.offers, key=lambda offer: not offer.accelerators_per_node):
        if not offer.for_routers and offer.market != "serverless":
            offers.setdefault(_device_of(offer), []).append(offer)
    return offers


def _device_of(offer: Offer) -> str:
    return offer.accelerator if offer.accelerators_per_node else _CPU


def _devices_of(model: str, plan: Plan) -> set[str]:
    return {_device_of(plan.device(placement)) for placement in plan.placements if model in placement.members}


def _option(model: str, device: str, offers: Sequence[Offer], plan: Plan, request: PlanRequest) -> PlacementOption:
    """Price a model's calls with the planner's own columns, or find what keeps it off these instance types."""
    option = PlacementOption(model, device, is_planned=device in _devices_of(model, plan))
    workload = request.workload

    available = [offer for offer in offers if offer.max_nodes != 0]
    timed = [(offer, profile) for offer in available if (profile := request.profiles.find(model, offer.accelerator))]
    if not timed:
        return replace(option, obstacle="no timing" if available else "no quota")

    written_share = next((pin.share for pin in request.pins if pin.member == model and option.is_planned), None)
    columns = [
        column
        for offer, profile in timed
        for column in node_columns(
            model, 0, 1, offer, profile, workload.rate_per_s, workload, written_share=written_share
        )
        if column.replicas_per_node
    ]
    if not columns:
        return replace(option, obstacle=_lack_of_room(*max(timed, key=lambda pair: pair[0].device_memory_gib)))

    # The SLO allows a tier to be late if few enough queries reach it.
    fastest = min(columns, key=lambda column: (column.min_latency_s, max(column.latency_s)))
    call_s = fastest.min_latency_s / fastest.profile.latency_margin
    may_be_late = plan.stats.calls[model] <= 1 - workload.latency_quantile
    if call_s > workload.latency_s and not (option.is_planned or may_be_late):
        return replace(option, obstacle=f"SLO: takes {seconds(call_s)}")

    def usd_per_call(column: Column) -> float:
        classes = [lengths.share for lengths in workload.tokens] if len(column.full_per_s) > 1 else [1.0]
        calls_per_hour = SECONDS_PER_HOUR * column.replicas_per_node * column.mixed_per_s(classes)
        return column.offer.usd_per_hour / calls_per_hour + column.fee_usd_per_item

    in_time = [column for column in columns if max(column.latency_s) <= workload.latency_s]
    cheapest = min(in_time or [fastest], key=usd_per_call)
    is_estimated = cheapest.profile.origin == "estimated"
    return replace(option, usd_per_million=1e6 * usd_per_call(cheapest), is_estimated=is_estimated)


def _lack_of_room(offer: Offer, profile: Profile) -> str:
    if profile.devices is not None:
        return f"needs {profile.devices:g} {'GPUs' if offer.accelerators_per_node else 'vCPUs'}"

    needed_gib = replica_gib(profile, offer, 1)
    if offer.accelerators_per_node and needed_gib <= offer.device_memory_gib:
        return "too little main memory"
    return f"memory: needs {needed_gib:.3g} GiB"

"""The forecast for routes on servers of one's own: the plan, its month, and the same without cheap models."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import Literal

from coe.cost.increase import FleetCost
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.tokens import PER_MILLION
from coe.placement.servers.options import ServerOption, shorter_context
from coe.placement.servers.placement import PlacedServers
from coe.placement.servers.routes import Phase, ServedRoutes
from coe.placement.servers.speed import ERROR_FACTORS, TESTED, misfit
from coe.types import FrozenModel, Positive
from coe.types.base import significant
from coe.types.servers import ServerPlan

SHORTLISTED = 2
"""The candidates of each model that are measured."""
POOR_FIT = 0.2
"""The error of a fitted speed from which a forecast says so."""


class ForecastMonth(FrozenModel):
    """A month in one `Phase`."""

    plan: ServerPlan
    requests_per_s: dict[str, float]
    fees_usd: dict[str, float]
    """Model that is not placed -> its cost."""
    usd: float
    """Rent and fees."""


class TokenCost(FrozenModel):
    """The tokens of one own model, prompts and completions together, once the routes save."""

    model: str
    usd_per_million: float
    """With idle time."""
    full_usd_per_million: float | None
    """With as much load as its servers carry within the promise."""
    hosted: str | None = None
    """The model whose price by the token it is compared with."""
    hosted_usd_per_million: float | None = None
    break_even_per_s: float | None = None
    """Its requests per second from which its rent is below that price; None where its servers cannot carry so many."""


class Forecast(FrozenModel):
    """The verdict on a project with servers."""

    kind: Literal["server_forecast"] = "server_forecast"
    version: Literal[1] = 1
    load_per_s: Positive
    expensive: tuple[str, ...]
    now: ForecastMonth
    saving: ForecastMonth
    alone: ForecastMonth | None
    """None where the expensive models alone cannot keep the promise."""
    untimed: tuple[str, ...]
    """Models of unknown speed. With any, the months are those of the stated replicas, and nothing is known of savings."""
    saved_usd: float | None
    saved_usd_range: tuple[float | None, float | None] | None
    """The same with slow and with fast servers, where speeds are estimated; None at an end that has no plan."""
    break_even_per_s: float | None
    tokens: tuple[TokenCost, ...]
    basis: tuple[str, ...]
    warnings: tuple[str, ...]

    @property
    def fleet_cost(self) -> FleetCost:
        """What a cost gate compares: the month once the routes save."""
        nodes = [(rented.offer, rented.count) for rented in self.saving.plan.nodes]
        return FleetCost(self.saving.usd / HOURS_PER_MONTH, nodes, self.load_per_s)


def forecast(routes: ServedRoutes) -> Forecast:
    """The forecast. Raises `Infeasible` where no plan keeps the promise."""
    placed = routes.place_all()
    months = {phase: _month(routes, phase, each.plan) for phase, each in placed.items()}
    options = _used(placed.values())
    saved_usd, ends = None, None
    if not routes.untimed and "alone" in months:
        saved_usd = months["alone"].usd - months["saving"].usd
        if any(option.origin == "estimated" for option in options):
            ends = _saved_usd(routes.off_by(ERROR_FACTORS[0])), _saved_usd(routes.off_by(ERROR_FACTORS[1]))
    return Forecast(
        load_per_s=routes.workload.rate_per_s,
        expensive=tuple(routes.rates_per_s("alone")),
        now=months["now"],
        saving=months["saving"],
        alone=months.get("alone"),
        untimed=tuple(routes.untimed),
        saved_usd=saved_usd,
        saved_usd_range=ends,
        break_even_per_s=None if saved_usd is None else routes.break_even_per_s(),
        tokens=tuple(_token_costs(routes, placed["saving"])),
        basis=basis_of(routes, placed.values()),
        warnings=(*_of_fallback(routes, placed["saving"]), *_of_models(routes), *_to_measure(routes, placed["saving"])),
    )


def _month(routes: ServedRoutes, phase: Phase, plan: ServerPlan) -> ForecastMonth:
    fees = {name: HOURS_PER_MONTH * usd for name, usd in routes.fees_usd_per_hour(phase).items()}
    usd = HOURS_PER_MONTH * plan.usd_per_hour + sum(fees.values())
    return ForecastMonth(plan=plan, requests_per_s=routes.rates_per_s(phase), fees_usd=fees, usd=usd)


def _saved_usd(routes: ServedRoutes) -> float | None:
    saved = HOURS_PER_MONTH * (routes.cost_usd_per_hour("alone") - routes.cost_usd_per_hour("saving"))
    return saved if math.isfinite(saved) else None


def _token_costs(routes: ServedRoutes, placed: PlacedServers) -> Iterator[TokenCost]:
    rates = routes.rates_per_s("saving")
    for name, model in routes.models.items():
        if not rates.get(name):
            continue
        usd_per_s = sum(each.replicas * each.usd_per_hour for each in placed.plan.of(name)) / SECONDS_PER_HOUR
        most_per_s = sum(each.count * each.rate_per_s for each in placed.of(name))
        calls = PER_MILLION / model.lengths.mean_tokens
        prices = [(name, model.entry.hosted)]
        prices += [(r.expensive, routes.prices.get(r.expensive)) for r in routes.routes if name in r.members]
        hosted, call_usd = next(((other, model.lengths.mean_usd(p)) for other, p in prices if p), (None, 0.0))
        yield TokenCost(
            model=name,
            usd_per_million=calls * usd_per_s / rates[name],
            full_usd_per_million=calls * usd_per_s / most_per_s if most_per_s else None,
            hosted=hosted,
            hosted_usd_per_million=calls * call_usd if hosted else None,
            break_even_per_s=usd_per_s / call_usd if usd_per_s < call_usd * most_per_s else None,
        )


def ranked(routes: ServedRoutes, model: str, placed: PlacedServers | None) -> list[ServerOption]:
    """The model's options, one for each hardware: those of the plan, then others by the rent of its load there."""
    planned, demand = placed.of(model) if placed else [], routes.demands("saving")[model]
    within_s = planned[0].latency_s if planned else routes.workload.latency_s

    def rank(option: ServerOption) -> tuple[bool, float, float]:
        carried, offer = option.carries_per_s(routes.workload.latency_quantile, within_s), option.offer
        rent = math.inf
        if carried:
            devices = math.ceil(demand.rate_per_s / carried) * option.devices
            rent = math.ceil(devices / offer.devices_per_node) * offer.usd_per_hour
        return all(option != each.option for each in planned), rent, offer.usd_per_hour / (option.gpus or 1)

    found: dict[object, ServerOption] = {}
    for option in sorted((each for each in routes.options if each.model.name == model), key=rank):
        found.setdefault(option.key, option)
    return list(found.values())


def basis_of(routes: ServedRoutes, placed: Iterable[PlacedServers]) -> tuple[str, ...]:
    """Sentences on all that these plans take as given."""
    return (*routes.basis, *_of_hosted(routes), *_of_speeds(_used(placed)))


def _used(placed: Iterable[PlacedServers]) -> list[ServerOption]:
    return list({replicas.option.key: replicas.option for each in placed for replicas in each.replicas}.values())


def _of_hosted(routes: ServedRoutes) -> Iterator[str]:
    if others := list(routes.fees_usd_per_hour("now")):
        yield (
            f"{routes.hosted_s:g} s of the {routes.workload.latency_s:g} s latency SLO are reserved for {', '.join(others)} "
            "(traffic.hosted_latency). API fees assume no discount for cached prompts."
        )


def _of_speeds(options: list[ServerOption]) -> Iterator[str]:
    """The sources of the speeds in use, and their weaknesses."""
    for option in options:
        if (timed := option.timed) and option.speed:
            sentence = f"{timed.model} on {timed.accelerator}: {timed.origin} on {timed.date} ({timed.source})"
            sentence += f", up to {option.speed.slots} concurrent requests"
            if (error := misfit(option.speed, timed.runs)) > POOR_FIT:
                sentence += f"; the fitted speed is off by {error:.0%} for one of these runs"
            prompts, mean = [run.prompt_tokens for run in timed.runs], option.model.lengths.prompt.mean()
            replies, reply = [run.completion_tokens for run in timed.runs], option.model.lengths.completion.mean()
            if not (min(prompts) / 2 <= mean <= 2 * max(prompts) and min(replies) / 2 <= reply <= 2 * max(replies)):
                sentence += "; extrapolated, because no run had request lengths like yours"
            yield f"{sentence}."
    if estimates := [option for option in options if option.origin == "estimated"]:
        slow, fast = ERROR_FACTORS
        untested = [o.offer.accelerator for o in estimates if not o.offer.accelerator.startswith(TESTED)]
        untested += [f"the server of {o.model.name}" for o in estimates if o.model.command.engine is None]
        yield (
            f"Estimates are based on memory bandwidth, FLOPs and model size; ranges cover servers that take {fast:g} to {slow:g} "
            "times as long." + f" The estimate is untested on {', '.join(dict.fromkeys(untested))}." * bool(untested)
        )


def _of_fallback(routes: ServedRoutes, saving: PlacedServers) -> Iterator[str]:
    """A warning for each own expensive model that has become too small for all requests."""
    promise = routes.workload.latency_quantile, routes.workload.latency_s
    for name, rate in routes.rates_per_s("alone").items():
        carried = sum(each.count * each.option.carries_per_s(*promise) for each in saving.of(name))
        if 0 < carried < rate:
            yield (
                f"If a route falls back, {name} receives {significant(rate)} requests/s, but the reduced plan handles only "
                f"{significant(carried)} until you add nodes. `traffic: {{reserve: 100%}}` reserves capacity for the full load."
            )


def _of_models(routes: ServedRoutes) -> Iterator[str]:
    for name, model in routes.models.items():
        own = [option for option in routes.options if option.model.name == name]
        if name not in routes.rates_per_s("now"):
            yield f"No route sends requests to {name}, so its load is unknown and it keeps its configured replicas."
        if model.size is None and any(option.gpus for option in own):
            yield f"It is unknown whether {name} fits on its GPU: specify its size, as in `parameters: 8B`."
        elif (
            model.size
            and model.command.reserves_context
            and not (model.command.context_tokens or model.size.context_tokens)
        ):
            yield f"{name} starts only if its full context, whose length is unknown, fits on the GPU: add --max-model-len."
        if advice := shorter_context(model, routes.offers):
            yield f"{name} needs memory for a context of {model.needed_tokens:,} tokens; {advice}, too."
        if (context := model.command.context_tokens) and context < model.lengths.longest_tokens:
            yield f"{name} rejects requests above {context:,} tokens, but the longest has {model.lengths.longest_tokens:,}."
        if name not in routes.untimed and (unknown := {option.offer.accelerator for option in own if not option.speed}):
            yield f"{name} is not planned on {', '.join(sorted(unknown))} until it is measured there."
        for timed in model.timed:
            if timed.model == name and timed.key not in {option.key for option in own}:
                yield f"The timings of {name} on {timed.devices} x {timed.accelerator} are unused: it cannot be placed there."


def _to_measure(routes: ServedRoutes, placed: PlacedServers) -> Iterator[str]:
    shortlists = [
        f"{name} on {' and '.join(each.in_words for each in best)}"
        for name in dict.fromkeys(option.model.name for option in _used([placed]) if option.timed is None)
        if (best := [each for each in ranked(routes, name, placed)[:SHORTLISTED] if each.timed is None])
    ]
    if shortlists:
        yield f"Measure these before you rent more nodes: {'; '.join(shortlists)}."

"""Routes on servers of one's own: the load that each model gets, the cost with and without cheap models, and where that turns."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Literal

from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import Infeasible
from coe.placement.servers.options import OwnModel, ServerOption
from coe.placement.servers.placement import Demand, PlacedServers, least_rent_usd_per_hour, place_servers
from coe.placement.servers.queueing import Lengths
from coe.types import Offer, TokenPrice, Workload
from coe.types.servers import ServerPlan

Phase = Literal["now", "saving", "alone"]
"""The routes as they are, with what they only watch; once all of that saves; and their expensive models without cheap ones."""

TRIED_PER_S = (0.0001, 0.001, 0.01, *(0.1 * 1.5**n for n in range(24)))
"""The loads, up to some 1,000 a second, between which the one is sought at which cheap models begin to pay."""


@dataclass(frozen=True)
class RouteLoad:
    """The requests of one route. All shares but the first are of its own requests."""

    name: str
    share: float
    """Its part of the whole load."""
    members: tuple[str, ...]
    expensive: str
    escalated: float
    """The share that the expensive model answers once the route saves."""
    escalated_now: float = 1.0
    asked: float = 1.0
    """The share that cheap models get: those whose replies can be compared."""
    checked: float = 0.0
    """The share of early answers that the expensive model is asked, too."""

    def answered_last(self, phase: Phase) -> float:
        """The share that the expensive model answers."""
        return {"now": max(self.escalated_now, self.escalated), "saving": self.escalated, "alone": 1.0}[phase]

    def calls(self, phase: Phase) -> dict[str, float]:
        """Model -> its calls for each request of the whole load."""
        last = self.answered_last(phase)
        cheap = {} if phase == "alone" else dict.fromkeys(self.members, self.share * self.asked)
        return cheap | {self.expensive: self.share * (last + (1 - last) * self.checked)}


@dataclass(frozen=True)
class ServedRoutes:
    """The whole input of a plan for routes."""

    routes: tuple[RouteLoad, ...]
    options: tuple[ServerOption, ...]
    offers: tuple[Offer, ...]
    workload: Workload
    lengths: Mapping[str, Lengths]
    prices: Mapping[str, TokenPrice]
    """Hosted model -> its price."""
    usd_per_hour: Mapping[str, float]
    """Model on a server that somebody else starts -> its rent."""
    hosted_s: float
    """The time that either kind takes."""
    reserve: float = 0.0
    with_gateway: bool = True
    """True where the gateway has machines of its own."""
    basis: tuple[str, ...] = ()
    """Sentences on where loads and lengths come from."""

    @property
    def models(self) -> dict[str, OwnModel]:
        """The models that are placed."""
        return {option.model.name: option.model for option in self.options}

    @property
    def untimed(self) -> list[str]:
        """The models of routes whose speed is known on no machine."""
        known = {option.model.name for option in self.options if option.speed}
        return [name for name in self.rates_per_s("now") if name in self.models and name not in known]

    def rates_per_s(self, phase: Phase) -> dict[str, float]:
        """Model -> its requests per second."""
        rates: dict[str, float] = defaultdict(float)
        for route in self.routes:
            for name, calls in route.calls(phase).items():
                rates[name] += calls * self.workload.rate_per_s
        return dict(rates)

    def demands(self, phase: Phase) -> dict[str, Demand]:
        """The load of each own model. The machines of `now` also keep the promise from the moment at which the routes save."""
        own, alone = self.models, self.rates_per_s("alone")
        if phase == "alone":
            return {name: Demand(rate) for name, rate in alone.items() if name in own}
        saving, now, found = self.rates_per_s("saving"), self.rates_per_s(phase), {}
        for name in own:
            after = [route.expensive for route in self.routes if name in route.members]
            before = [member for route in self.routes if name == route.expensive for member in route.members]
            has_hosted = any(other not in own for other in (*after, *before))
            found[name] = Demand(
                rate_per_s=saving.get(name, 0.0),
                tier=bool(before) + (not after) if name in saving else None,
                within_s=self.workload.latency_s - self.hosted_s if has_hosted else math.inf,
                alone_per_s=max(now.get(name, 0.0), self.reserve * alone.get(name, 0.0)),
            )
        return found

    def place(self, phase: Phase) -> PlacedServers:
        """The cheapest servers for a phase. One model alone needs no gateway. Raises `Infeasible`."""
        if not (demands := self.demands(phase)):
            return PlacedServers(ServerPlan(placements=(), machines=()), ())
        with_gateway = self.with_gateway and phase != "alone"
        return place_servers(self.options, demands, self.offers, self.workload, with_gateway=with_gateway)

    def place_all(self) -> dict[Phase, PlacedServers]:
        """The same for every phase; without `alone` where that has no plan."""
        placed: dict[Phase, PlacedServers] = {"now": self.place("now"), "saving": self.place("saving")}
        with suppress(Infeasible):
            placed["alone"] = self.place("alone")
        return placed

    def fees_usd_per_hour(self, phase: Phase) -> dict[str, float]:
        """Model that is not placed -> its cost."""
        return {
            name: SECONDS_PER_HOUR * rate * self.lengths[name].mean_usd(self.prices[name])
            if name in self.prices
            else self.usd_per_hour.get(name, 0.0)
            for name, rate in self.rates_per_s(phase).items()
            if name not in self.models
        }

    def cost_usd_per_hour(self, phase: Phase) -> float:
        """Rent and fees; infinite where no plan keeps the promise."""
        try:
            return self.place(phase).plan.usd_per_hour + sum(self.fees_usd_per_hour(phase).values())
        except Infeasible:
            return math.inf

    def at_load(self, rate_per_s: float) -> ServedRoutes:
        """The same at another load."""
        return replace(self, workload=self.workload.model_copy(update={"rate_per_s": rate_per_s}))

    def off_by(self, factor: float) -> ServedRoutes:
        """The same where every estimated time is that many times as long."""
        return replace(self, options=tuple(option.off_by(factor) for option in self.options))

    def break_even_per_s(self) -> float | None:
        """The lowest load found at which cheap models pay; None where there is none.

        Machines come whole, so above it the next one may undo the saving for a while.
        """
        least_usd = 0.0  # with cheap models, at the highest load that did not pay; no cost falls as the load rises

        def pays(rate_per_s: float) -> bool:
            nonlocal least_usd
            routes = self.at_load(rate_per_s)
            if (alone := routes.cost_usd_per_hour("alone")) <= least_usd:
                return False
            cost = sum(routes.fees_usd_per_hour("saving").values())
            cost += least_rent_usd_per_hour(routes.options, routes.demands("saving"), routes.workload)
            if cost < alone and (cost := routes.cost_usd_per_hour("saving")) < alone:
                return True
            least_usd = cost
            return False

        loads = sorted({*TRIED_PER_S, self.workload.rate_per_s})
        low, high = next((pair for pair in pairwise([loads[0], *loads]) if pays(pair[1])), (0.0, 0.0))
        while high > 1.01 * low:
            middle = math.sqrt(low * high)
            low, high = (low, middle) if pays(middle) else (middle, high)
        return high or None

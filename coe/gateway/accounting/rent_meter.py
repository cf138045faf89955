"""The meter of the machines that run a gateway's own servers: every second goes into the ledger, and into the routes' bills."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from coe.errors import CoeError
from coe.gateway.accounting.billing import ledger_path
from coe.gateway.routes.money import NOBODY, OTHERS, month_of
from coe.gateway.routes.rent import OPERATOR, Payer, RentPart
from coe.gateway.service import GatewayService
from coe.io.storage.versioned import read_number, write_number
from coe.ledger import Ledger
from coe.types.records import NodeSpan
from coe.types.servers import ServerPlan
from coe.types.sums import HOUR_S

READING = "rent-until.txt"
"""The file with the moment up to which rent is billed."""
HEAD = "(gateway)"
"""The ledger's name for the gateway's own machines; no model can have it."""

log = logging.getLogger("coe.gateway")


class RentMeter:
    """The rent of a plan's machines, for as long as they are part of the cluster."""

    def __init__(self, service: GatewayService, plan: ServerPlan, at_s: float) -> None:
        self._service, self.plan = service, plan
        self._began_s = self.until_s = at_s
        self._folder = None if service.config.folder is None else Path(service.config.folder)
        self._ledger: Ledger | None = None
        self._earlier_until_s = 0.0
        if self._folder is not None:
            path = ledger_path(self._folder / "ledger", at_s)
            self._ledger = Ledger(path, plan.fingerprint(), at_s, service.config.ledger)
            with suppress(OSError, ValueError):
                self._earlier_until_s = read_number(self._folder / READING)

    def catch_up(self, running_since_s: float, machines: Mapping[str, int]) -> None:
        """Bill the time before this gateway in which a server ran, and which no earlier gateway has billed."""
        if (start_s := max(running_since_s, self._earlier_until_s)) < self._began_s:
            self._bill(start_s, self._began_s, machines)
            self._began_s = start_s

    def read(self, at_s: float, machines: Mapping[str, int]) -> None:
        """Bill the time since the last reading. machines: node type -> those that the cluster had in it."""
        start_s, self.until_s = self.until_s, at_s
        self._bill(start_s, at_s, machines)
        if month_of(start_s) != month_of(at_s):
            self._service.pools.servers.shares.clear()
        if self._folder is not None:
            try:
                write_number(self._folder / READING, at_s)
            except (OSError, CoeError) as error:
                log.error("cannot store the metered server cost: %s", error)

    def close(self) -> None:
        """Close the ledger."""
        if self._ledger is not None:
            self._ledger.close()

    def _bill(self, start_s: float, end_s: float, machines: Mapping[str, int]) -> None:
        rents = _usd_per_hour(self.plan, machines)
        for model, usd_per_hour in rents.items():
            self._share_out(model, usd_per_hour * (end_s - start_s) / HOUR_S, end_s)
        if self._ledger is not None:
            if head_usd := self.plan.usd_per_hour - self.plan.rent_usd_per_hour:
                rents[HEAD] = head_usd
            for name, usd_per_hour in rents.items():
                self._ledger.append(NodeSpan(name, 1, usd_per_hour, start_s, end_s))
            self._ledger.flush_in_background()

    def _share_out(self, model: str, usd: float, at_s: float) -> None:
        """Add a model's rent to the bills of the routes. The operator's part goes to the first that has the model."""
        states = {name: route.state for name, route in self._service.routes.items()}
        first = next((name for name, state in states.items() if model in state.route.models), "")

        def as_billed(payer: Payer) -> Payer:
            """Without the name of a client that is forgotten, or has no sums of its own."""
            known = states[payer.route].bill.by_client.get(month_of(at_s), {}) if payer.route in states else {}
            return payer if payer.client == NOBODY or payer.client in known else Payer(payer.route, OTHERS)

        shares = self._service.pools.servers.shares[model]
        parts: dict[str, list[tuple[str, RentPart]]] = {}
        for payer, part in shares.settle(usd).items():
            parts.setdefault(first if payer == OPERATOR else payer.route, []).append((as_billed(payer).client, part))
        shares.rename(as_billed)
        for route in parts.keys() & states.keys():
            states[route].pay_rent(model, parts[route], at_s)


def _usd_per_hour(plan: ServerPlan, machines: Mapping[str, int]) -> dict[str, float]:
    """Model -> its rent. Machines beyond the plan's are not this project's."""
    planned = {each.offer.node_type: each.count for each in plan.machines}
    rents: dict[str, float] = {}
    for each in plan.placements:
        there = min(1.0, machines.get(each.node_type, 0) / planned[each.node_type])
        rents[each.model] = rents.get(each.model, 0.0) + there * each.replicas * each.usd_per_hour
    return rents

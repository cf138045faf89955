"""The plan of a project whose models have `serve`: from `coe.yaml`, the gateway's records and the timed runs."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import replace

from coe.cost import machines
from coe.errors import InvalidInput, Problem
from coe.gateway.hosting.traffic import expected_traffic
from coe.gateway.project.config import STATE, gateway_config
from coe.gateway.project.served_entries import served_model
from coe.placement.servers.model_files import size_of
from coe.placement.servers.options import OwnModel, ServerOption, contradictions, options_of
from coe.placement.servers.placement import bins
from coe.placement.servers.queueing import Lengths
from coe.placement.servers.routes import ServedRoutes
from coe.project.file import FILE
from coe.project.folder import ProjectFolder, announce
from coe.project.kind import WhatIf
from coe.project.load.curve import project_load
from coe.project.offers import gateway_offers, local_offer
from coe.project.promise import Promise
from coe.project.server_speeds import command_of, imported_servers, measured_servers
from coe.project.what_if.edits import edited, naming_what_if
from coe.types import BEST, Offer, Prices
from coe.types.servers import (
    RentedMachines,
    ServedModel,
    ServerPlacement,
    ServerPlan,
    is_served,
)


def served_models(project: ProjectFolder) -> dict[str, ServedModel]:
    """The entries of these models. `InvalidInput` names every mistake."""
    gateway_config(project)  # refuses unknown keys, and commands that cannot be read
    forms = project.file.models
    found = {
        name: served_model(name, form) for name, form in forms.items() if isinstance(form, dict) and is_served(form)
    }
    if problems := [p for name, entry in found.items() for p in contradictions(_where(name), entry, command_of(entry))]:
        raise InvalidInput(problems)
    return found


def _where(model: str) -> str:
    return f"{FILE}: models.{model}"


def server_plan(
    project: ProjectFolder, *, local: bool = False, progress: Callable[[str, int, int], None] | None = None
) -> ServerPlan:
    """The servers for the routes as they are now. Raises `InvalidInput` and `Infeasible`.

    local: the stated replicas on this machine, whatever the load; `machines: laptop` is planned as ever.
    """
    if progress is not None:
        progress("optimizing the placement", 0, 1)
    is_here = local and project.file.machines != (machines.LAPTOP,)
    plan = _on_this_machine(project) if is_here else served_routes(project).place("now").plan
    name = project.file.name or re.sub(r"[^A-Za-z0-9_.-]+", "-", project.folder.resolve().name)
    return plan.model_copy(update={"name": name})


def served_routes(project: ProjectFolder, what_if: WhatIf = None) -> ServedRoutes:
    """All that the planner needs. Without a promise no speed matters, and every model gets its stated replicas."""
    if what_if:
        with naming_what_if(what_if):
            variant, _ = edited(project, what_if, lambda: _prices(project).offers)
            return served_routes(variant)

    config, file = gateway_config(project), project.file
    stated = file.traffic
    traffic = expected_traffic(stated, config.read_routes(), config.models, project.folder, project.cache.path(STATE))
    is_here = machines.is_here(file.machines)
    prices = _prices(project)
    promise = file.promise or Promise(load=1, p99=1)
    peak_per_s = promise.load
    if peak_per_s is None:
        load = project_load(project)
        peak_per_s = load.peak_per_s
        for warning in load.warnings:
            announce(project, warning)

    workload = promise.workload(BEST, peak_per_s=peak_per_s)
    options = _options(project, prices.offers, traffic.lengths)
    if is_here:
        options = _sharing_the_processor(options)
    if file.promise is None:
        options = [replace(option, speed=None, timed=None) for option in options]
    others = {name: model for name, model in config.models.items() if not is_served(file.models[name])}
    return ServedRoutes(
        routes=traffic.routes,
        options=tuple(options),
        offers=prices.offers,
        workload=workload,
        prices={name: model.price for name, model in others.items() if model.price},
        usd_per_hour={name: model.usd_per_hour for name, model in others.items() if model.usd_per_hour},
        lengths=traffic.lengths,
        hosted_s=(file.promise and stated.hosted_latency) or workload.latency_s / 2,
        reserve=stated.reserve,
        with_gateway=not is_here and any(not offer.accelerators_per_node for offer in prices.offers),
        basis=traffic.basis,
    )


def _prices(project: ProjectFolder) -> Prices:
    is_here = machines.is_here(project.file.machines)
    return Prices(offers=(this_machine(project),)) if is_here else gateway_offers(project.file, FILE)


def _options(project: ProjectFolder, offers: tuple[Offer, ...], lengths: Mapping[str, Lengths]) -> list[ServerOption]:
    """The options of all models; one `InvalidInput` for all that cannot be had or fit nowhere."""
    entries = served_models(project)
    timed = (*measured_servers(project, entries), *imported_servers(project, entries))
    found, problems = list[ServerOption](), list[Problem]()
    for name, entry in entries.items():
        command = command_of(entry)
        try:
            size = size_of(command, entry.parameters, project.folder, _where(name))
            found += options_of(OwnModel(name, entry, command, lengths[name], size, timed), offers, _where(name))
        except InvalidInput as error:
            problems += error.problems
    if problems:
        raise InvalidInput(problems)
    return found


def _sharing_the_processor(options: list[ServerOption]) -> list[ServerOption]:
    """The options on this machine, where servers that want more vCPUs than there are take turns."""
    wanted = sum(option.model.entry.cpus * option.model.entry.replicas for option in options if not option.gpus)
    return [o if o.gpus else replace(o, time_share=min(1, o.offer.vcpus / wanted)) for o in options]


def this_machine(project: ProjectFolder) -> Offer:
    """This whole machine, at the price that `machines` states or like one that can be rented."""
    return local_offer(project.file)


def _on_this_machine(project: ProjectFolder) -> ServerPlan:
    """The stated replicas side by side. They share the machine's price evenly."""
    entries, offer = served_models(project), this_machine(project)
    cards, servers = offer.accelerators_per_node, sum(entry.replicas for entry in entries.values())
    even = 1 / math.ceil(servers / max(1, cards))

    def placement(name: str, entry: ServedModel) -> ServerPlacement:
        command = command_of(entry)
        usual = command.cards or (1 if command.engine and not command.takes_share else even)
        return ServerPlacement(
            model=name,
            node_type=offer.node_type,
            replicas=entry.replicas,
            gpus=0 if not cards else usual if entry.gpus is None else entry.gpus,
            cpus=entry.cpus,
            usd_per_hour=offer.usd_per_hour / servers,
        )

    placements = tuple(placement(name, entry) for name, entry in entries.items())
    if bins([min(p.gpus, 1) for p in placements for _ in range(p.replicas * math.ceil(p.gpus))], 1) > cards:
        found = ", ".join(f"{p.replicas} x {p.gpus:g} for {p.model}" for p in placements)
        remedy = f"set `gpus: {math.floor(100 * even) / 100:g}` on each, and add {{memory_share}} to its command"
        raise InvalidInput(
            Problem(f"{FILE}: models", f"must fit on this machine's {cards} x {offer.accelerator}", found, remedy)
        )
    return ServerPlan(placements=placements, machines=(RentedMachines(offer=offer, count=1),))

"""The stage that knows what things cost: a project's instance types and its hosted models."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from typing import Any

from coe.cost import accelerators
from coe.cost.hosted import listed_price, no_price, refuse_half_price
from coe.cost.machines import with_reference_cpu
from coe.cost.own_machines import GpuGroup
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.members.code import fingerprint
from coe.members.profiling.estimate import is_cpu_only
from coe.members.profiling.quote import quotes
from coe.members.server_entry import server_of
from coe.project.folder import ProjectFolder, location
from coe.project.keys.timings_key import timing_keys
from coe.project.offers import catalog_of, is_cluster, offers_of, router_count
from coe.project.quantities import per_second
from coe.project.stages.deployments import Deployments
from coe.project.stages.inputs import Inputs
from coe.project.stages.unused_gpus import can_estimate
from coe.types import ApiPrice, Member, Pool, Prices, Profiles
from coe.types.hardware import OWN_API_PRICE, RunningServers
from coe.types.variants import is_variant_of

PROFILES_FILE = "profiles.yaml"
"""The cached profiles. `Timings` writes them, and their measurements decide which local GPUs are usable."""


@dataclass(frozen=True)
class Hardware:
    """The instance types that models are profiled for."""

    prices: Prices
    """The instance types that a plan may use, and the hosted models."""
    profiled: Prices
    """The instance types on which models get profiles and call costs: `prices`, and perhaps a CPU to fall back on."""

    @property
    def gpus(self) -> set[str]:
        """The GPU types that a plan may use."""
        return {offer.accelerator for offer in self.prices.offers if offer.accelerators_per_node}

    @property
    def real_gpus(self) -> set[str]:
        """The GPU types that a plan may use, except simulated ones."""
        return {
            offer.accelerator
            for offer in self.prices.offers
            if offer.accelerators_per_node and offer.market != "simulated"
        }

    @property
    def accelerators(self) -> set[str]:
        """The GPU and CPU types on which models get profiles."""
        return {offer.accelerator for offer in self.profiled.offers}

    def resolve(self, key: str) -> str | None:
        """Return the accelerator that a key of `timings` refers to, or None if no instance type has it."""
        return accelerators.resolve(key, self.accelerators)


class Pricing:
    """A project's prices, and the user's approval of paid requests."""

    def __init__(self, project: ProjectFolder, inputs: Inputs) -> None:
        self._project = project
        self._inputs = inputs
        self._prices: Prices | None = None
        self._includes_all_gpus = False
        self.deployments = Deployments(project, inputs)

    @property
    def prices(self) -> Prices:
        """The prices of the available instance types and of the hosted models."""
        if self._prices is None:
            machines = offers_of(self._project.file, location(self._project), uses_gpu=self._is_usable)
            apis = (*hosted_prices(self._project, self._inputs.pool), *self.deployments.prices())
            self._prices = machines.model_copy(update={"apis": apis})
        return self._prices

    @property
    def hardware(self) -> Hardware:
        """The instance types that models are profiled for."""
        file = self._project.file
        if is_cluster(file):
            return Hardware(self.prices, profiled=self.prices)
        return Hardware(self.prices, profiled=with_reference_cpu(self.prices, router_count(file), catalog_of(file)))

    @contextmanager
    def including_all_gpus(self) -> Iterator[None]:
        """Make ``machines: here`` include the GPUs on which no model has a timing yet, in order to measure them."""
        self._includes_all_gpus = True
        self._prices = None
        try:
            yield
        finally:
            self._includes_all_gpus = False
            self._prices = None

    def confirm_requests(self, pool: Pool, requests: int) -> None:
        """Have the user approve the cost of this many requests to each hosted model of the pool.

        Raises:
            InvalidInput: The requests cost money or go to a running application, and were not approved.
        """
        for member in pool.members:
            if member.traits.is_deployment:
                self.deployments.require_approval(member)

        project = self._project
        estimates = quotes(pool, project.folder, self.prices, self._inputs.rows.x, [requests], 0)
        estimates = tuple(each for each in estimates if self.prices.api(each.model).servers is None)  # paid anyway
        usd = sum(estimate.usd for estimate in estimates)
        if usd == 0:
            return

        if project.go_on is None or not project.go_on("\n".join(map(str, estimates))):
            remedy = f"approve them with `{Command('check', '--yes')}`, or record the answers once and import them"
            raise InvalidInput(Problem("", f"this would send real requests that cost about ${usd:.2f}", remedy=remedy))

    def gpu_capable_members(self) -> list[Member]:
        """Return the models of `coe.yaml` that can use a GPU."""
        return [member for member in self._inputs.pool.members if not is_cpu_only(member, self._project.folder)]

    def is_server_on_gpus(self, member: Member) -> bool:
        """Return whether a model is a server that needs GPUs, or takes them because the instance types have some."""
        if not member.traits.is_server:
            return False

        gpus = server_of(member).gpus
        return bool(self.hardware.real_gpus if gpus is None else gpus)

    def _is_usable(self, gpus: GpuGroup) -> bool:
        """Return whether any model has, or is about to get, a timing on a GPU type of this machine."""
        gpu = gpus.accelerator
        members = self.gpu_capable_members()
        if self._includes_all_gpus or self._is_in_placement(gpu):
            return bool(members)
        return any(can_estimate(member, gpu) or self._has_timing(member, gpu) for member in members)

    def _is_in_placement(self, gpu: str) -> bool:
        places = (place for places in self._project.file.placement.values() for place in places)
        return any(accelerators.is_called(gpu, name) for place in places for name in place.machine)

    def _has_timing(self, member: Member, gpu: str) -> bool:
        """Return whether a model's timing on a GPU type is given, or was measured with its current code."""
        project = self._project
        for name, key in timing_keys(project):
            if is_variant_of(member.name, name) and accelerators.resolve(key, [gpu]):
                return True

        if not project.cache.recorded_inputs(PROFILES_FILE):
            return False
        stored = files.read(project.cache.path(PROFILES_FILE), Profiles).find(member.name, gpu)
        return stored is not None and stored.origin == "measured" and stored.code == fingerprint(member, project.folder)


def hosted_prices(project: ProjectFolder, pool: Pool) -> tuple[ApiPrice, ...]:
    """Return the price of every hosted model of `coe.yaml`."""
    members = [pool.member(name) for name in project.file.models]
    return tuple(_hosted_price(project, member) for member in members if member.traits.is_api)


def _hosted_price(project: ProjectFolder, member: Member) -> ApiPrice:
    """Return the price in the model's entry in `coe.yaml`, or else its list price."""
    where = location(project, f"models.{member.name}")
    model = str(member.options["model"])
    entry = project.file.models[member.name]

    stated = {key: value for key, value in entry.items() if key.startswith("usd_")} if isinstance(entry, dict) else {}
    if isinstance(entry, dict) and not entry.keys().isdisjoint(("usd_per_hour", "load")):
        servers = _running_servers(where, entry)
        stated = {"usd_per_call": servers.usd_per_call, "servers": servers.model_dump()}

    refuse_half_price(where, stated)
    if stated:
        origin = {"provider": "own", "source": OWN_API_PRICE, "date": date.today().isoformat()}
        fields = {"model": model, **origin, **stated}
        return files.validated(where, fields, ApiPrice)

    list_price = listed_price(model, [str(member.options["base_url"])])
    if list_price is None:
        by_token = "usd_per_million_prompt_tokens and usd_per_million_completion_tokens"
        remedy = f"add {by_token}; for your own server, add usd_per_hour and load"
        raise InvalidInput(Problem(where, no_price(model), model, remedy))
    return list_price


def _running_servers(where: str, entry: Mapping[str, Any]) -> RunningServers:
    """Return the hourly price and the capacity of each server behind an entry's address."""
    if others := [key for key in entry if key.startswith("usd_") and key != "usd_per_hour"]:
        rule = "must be priced either by the hour, with `usd_per_hour` and `load`, or by its calls"
        raise InvalidInput(Problem(where, rule, others[0], f"remove {others[0]}"))
    if "usd_per_hour" not in entry:
        rule = "has the load of one server, but not its price"
        raise InvalidInput(Problem(where, rule, remedy="add it, as in `usd_per_hour: 1.86`, or remove `load`"))
    if "load" not in entry:
        rule = "must give the requests that one server at this price carries within the latency SLO"
        remedy = "add them, as in `load: 40/s`; `vllm bench serve` measures them"
        raise InvalidInput(Problem(where, rule, remedy=remedy))

    try:
        rate_per_s = per_second(entry["load"])
    except ValueError as error:
        raise InvalidInput(Problem(f"{where}.load", str(error), repr(entry["load"]), "write `load: 40/s`")) from None
    return files.validated(where, {"usd_per_hour": entry["usd_per_hour"], "rate_per_s": rate_per_s}, RunningServers)

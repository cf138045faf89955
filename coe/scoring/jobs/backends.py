"""The backends on which a job's models run: this machine, a hosted API, or the nodes of a Ray cluster."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from numpy.typing import NDArray

from coe.cost import machines
from coe.cost.capacity import fits, on_node, service_s
from coe.cost.fees import hosted_model
from coe.cost.machines import HERE
from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.table_reader import BLOCK_BYTES, BLOCK_ROWS
from coe.members.base import make_runner
from coe.members.devices import local_hardware
from coe.members.predict import REQUESTS
from coe.members.profiling.estimate import one_thread
from coe.members.profiling.quote import check_priceable
from coe.project.folder import announce
from coe.project.keys.placement_key import parse_placement
from coe.project.offers import local_offer
from coe.scoring.hosted import HostedModel
from coe.scoring.inventory import Inventory
from coe.scoring.jobs.inputs import ScoreOptions, ScoringProject
from coe.scoring.jobs.state import JobState
from coe.scoring.pass_planning import BATCH_WINDOW_S, MAX_NODES, node_options
from coe.scoring.passes import PassRunner, PassWorkers
from coe.scoring.store import OutputStore
from coe.scoring.workers import LocalLoader, ModelCall, WorkerPool
from coe.serving.cluster.local_cluster import default_address
from coe.types import ApiPrice, Member, Offer, Pool, Profile, Profiles
from coe.types.jobs import API, BATCH_API, Pass
from coe.types.scenarios import ScalingSettings

TASK_S = 2.0
"""The intended duration of a task, and so the work that a worker loses in a crash."""
PILOT_TASK_ROWS = 64
REQUEST_ROUNDS = 8
"""The rows of a hosted model's task, as a multiple of its `max_concurrency`."""
BATCH_PROVIDERS = ("openai", "own")
"""Providers in the price list whose batch prices are those of OpenAI's Batch API. `own` is a price in `coe.yaml`."""


@dataclass(frozen=True)
class StartUp:
    """The start-up times of a job's instance types. Nodes are billed while they start.

    Attributes:
        start_s: The time to start a node, by instance type.
        running: The number of nodes that already run, by instance type.
    """

    start_s: Mapping[str, float] = field(default_factory=dict)
    running: Mapping[str, int] = field(default_factory=dict)

    def wait_s(self, planned: Pass) -> float:
        """Return the time for which a pass waits for its nodes, if no pass precedes it."""
        needs_new_nodes = planned.rows > 0 and planned.nodes > self.running.get(planned.node_type, 0)
        return self.start_s.get(planned.node_type, 0.0) if needs_new_nodes else 0.0

    def add_to(self, passes: Sequence[Pass]) -> tuple[Pass, ...]:
        """Return consecutive passes with their waits. A pass takes over the nodes of the one before it."""
        delayed = []
        previous_nodes: dict[str, int] = {}
        for planned in passes:
            has_nodes = planned.nodes <= previous_nodes.get(planned.node_type, 0)
            delayed.append(planned if has_nodes else _delayed(planned, self.wait_s(planned)))
            if planned.rows:
                previous_nodes = {planned.node_type: planned.nodes}
        return tuple(delayed)


def _delayed(planned: Pass, wait_s: float) -> Pass:
    if not wait_s:
        return planned

    seconds = planned.seconds + wait_s
    return planned.model_copy(update={"seconds": seconds, "usd": planned.usd * seconds / planned.seconds})


@dataclass(frozen=True)
class ReadCost:
    """The cost of reading the table, as measured on its pilot sample."""

    scan_s: float
    """The time to read the table once."""
    row_s: float
    """The time to convert one row to an item."""
    row_bytes: float
    """The size of an item."""
    batch_rows: int
    """The number of items in each call of a model on a CPU."""


class _Host(NamedTuple):
    """An instance type for a model. `device` is the offer itself, or the CPU side of a GPU node."""

    offer: Offer
    device: Offer
    profile: Profile


@dataclass
class Backends:
    """Estimates the ways to run each model's pass, and starts its workers."""

    project: ScoringProject
    options: ScoreOptions
    pool: Pool
    state: JobState
    runner: PassRunner
    read_cost: ReadCost
    stack: ExitStack
    """Closes the connections to hosted models."""
    probes: dict[str, NDArray[Any]] = field(default_factory=dict)
    """For each model, an item that it has answered."""
    retimed_row_s: dict[str, float] = field(default_factory=dict)
    """The time per row of the models that were timed again, because their pilot sample was too short."""
    profiles: Profiles | None = None
    """The timings on the cluster's instance types."""
    start_up: StartUp = field(default_factory=StartUp)
    """The waits for new nodes, which `pass_options` leaves out."""
    _hosted: dict[str, HostedModel] = field(default_factory=dict)
    _inventories: dict[str, tuple[object, Inventory]] = field(default_factory=dict)

    @property
    def stores(self) -> Mapping[str, OutputStore]:
        """The stored outputs, by model."""
        return self.state.stores

    def is_hosted(self, model: str) -> bool:
        """Return whether a model is called through a priced API."""
        return self.api_price(model) is not None

    def api_price(self, model: str) -> ApiPrice | None:
        """Return the price of a model, or None if it is not hosted."""
        name = hosted_model(self.pool.member(model), self.project.prices)
        return None if name is None else self.project.prices.api(name)

    def notify(self, message: str) -> None:
        """Show a message to the user."""
        announce(self.project, message)

    def model_call(self, model: str, batch_rows: int | None = None) -> ModelCall:
        """Return the settings for calling a model."""
        batch_rows = batch_rows or self.read_cost.batch_rows
        return ModelCall(self.pool.member(model), self.pool, batch_rows, self.probes.get(model))

    def pass_options(self, model: str, rows: int) -> list[Pass]:
        """Return the ways to run a model that is not hosted on this many rows, each with its time and cost."""
        read_s = self.read_cost.scan_s + rows * self.read_cost.row_s
        if self.project.on_cluster:
            return self._cluster_options(model, rows, read_s)

        row_s = self._local_row_s(model) / self._local_copies(self.pool.member(model))
        return node_options(model, rows, self.local_offer, [1], row_s, 0.0, read_s)

    @contextmanager
    def open_workers(self, model: str, planned: Pass | None = None) -> Iterator[PassWorkers]:
        """Provide the workers of a planned pass, or else those of the pilot sample, which never uses the cluster."""
        member = self.pool.member(model)

        with ExitStack() as stack:
            if self.is_hosted(model):
                workers = self._hosted_workers(member, is_pilot=planned is None)
            elif planned is None or planned.node_type == HERE:
                if self._local_copies(member) > 1:
                    stack.enter_context(one_thread())
                workers = self._local_workers(member, is_pilot=planned is None)
            else:
                workers = self._cluster_workers(member, planned)

            with closing(workers.pool):
                yield workers

    @contextmanager
    def connect(self, *, to_run: bool) -> Iterator[None]:
        """Connect to the cluster, if the job uses one. Planning for a deadline only counts its nodes, if it runs."""
        if not self.project.on_cluster:
            yield
            return

        address = default_address() if self.options.address in (None, "auto") else self.options.address
        if not to_run and self.options.deadline_s:
            scaling = self.project.file.service.scaling or ScalingSettings()
            rented = [offer for offer in self.project.machines.offers if offer.market != "owned"]
            start_s = {offer.node_type: scaling.start_s_of(offer) for offer in rented}
            self.start_up = StartUp(start_s, self._count_running_nodes(address))
            yield
            return

        from coe.serving.cluster.connection import connected  # imports Ray

        if address is None:
            remedy = (
                "start the nodes of the estimate and add --address HOST:6379, or add --local to run on this machine"
            )
            raise InvalidInput(Problem("--address", "is needed, because no Ray cluster runs here", remedy=remedy))

        with connected(address):
            yield

    def _task_rows(self, row_s: float, batch_rows: int) -> int:
        """Return the size of a task: whole batches that take about `TASK_S` and fit in a block."""
        rows = min(BLOCK_ROWS, BLOCK_BYTES / self.read_cost.row_bytes, TASK_S / max(row_s, 1e-9))
        return batch_rows * max(1, int(rows / batch_rows))

    # --- Hosted models ------------------------------------------------------------------------------------------------

    def hosted(self, model: str) -> HostedModel:
        """Return a hosted model, whose connections are opened on first use."""
        if model not in self._hosted:
            member = self.pool.member(model)
            price = self.api_price(model)
            assert price is not None
            check_priceable(member, price)

            answers = self.state.answers_of(member)
            runner = self.stack.enter_context(closing(make_runner(member, self.pool, self.project.folder)))
            runner.load()
            budget = self.runner.meter.budget
            self._hosted[model] = HostedModel(member, runner, price, answers, budget, self.state.job.shares_answers)
        return self._hosted[model]

    def inventory(self, model: str) -> Inventory:
        """Return what a hosted model has answered and what the rest costs. The table is read again after a change."""
        store = self.stores[model]

        def version() -> object:
            return store.count(), list(store.pending_batches())

        if model not in self._inventories or self._inventories[model][0] != version():
            self._inventories.pop(model, None)
            inventory = Inventory.take(self.runner, self.hosted(model), self.state.job.started_s)
            self._inventories[model] = (version(), inventory)
        return self._inventories[model][1]

    def hosted_options(
        self, model: str, requests: int, list_usd: float, request_bytes: float, *, allow_batch_api: bool
    ) -> list[Pass]:
        """Return the ways to send requests of this total price and size to a hosted model."""
        pricer = self.hosted(model).pricer
        options = [Pass(model=model, rows=requests, node_type=API, seconds=requests * pricer.request_s, usd=list_usd)]

        discount = self.batch_discount(model)
        if allow_batch_api and requests and discount is not None:
            queue_bytes = self.hosted(model).cache.batch_queue_bytes() or math.inf
            seconds = BATCH_WINDOW_S * max(1, math.ceil(request_bytes / queue_bytes))
            options.append(
                Pass(model=model, rows=requests, node_type=BATCH_API, seconds=seconds, usd=discount * list_usd)
            )
        return options

    def batch_discount(self, model: str) -> float | None:
        """Return a model's price in the Batch API as a share of its list price, or None if it has no such API."""
        price = self.api_price(model)
        has_batch_api = price is not None and price.provider in BATCH_PROVIDERS
        return self.hosted(model).pricer.batch_discount if has_batch_api else None

    def describe_sent_columns(self, model: str) -> str:
        """Return a sentence that names the columns that a hosted model gets."""
        member = self.pool.member(model)
        columns = member.columns or self.runner.schema.features
        host = urlsplit(str(member.options["base_url"])).hostname
        return f"{model} at {host} gets the column{'s' if len(columns) > 1 else ''} {', '.join(columns)}."

    def _hosted_workers(self, member: Member, *, is_pilot: bool) -> PassWorkers:
        concurrency = int(member.options.get("max_concurrency", 16))
        task_rows = PILOT_TASK_ROWS if is_pilot else min(REQUESTS, REQUEST_ROUNDS * concurrency)

        # Without prefetching, no request is in flight when the job stops between two tasks.
        score = self.hosted(member.name).score
        return PassWorkers(member.name, WorkerPool(lambda _: nullcontext(score), 1, prefetch=0), task_rows, API)

    # --- This machine -------------------------------------------------------------------------------------------------

    @cached_property
    def local_offer(self) -> Offer:
        """The whole of this machine, with its price."""
        return local_offer(self.project.file)

    @cached_property
    def _hardware(self) -> machines.Hardware:
        return local_hardware.hardware()

    def _local_copies(self, member: Member) -> int:
        """Return one copy per CPU, but only one on a GPU or for the user's code, which may not be thread-safe."""
        if member.traits.is_user_code or (self._hardware.accelerators and member.traits.uses_gpu):
            return 1
        return self._hardware.vcpus

    def _local_row_s(self, model: str) -> float:
        return min(self.stores[model].mean_row_s(), self.retimed_row_s.get(model, math.inf))

    def _local_workers(self, member: Member, *, is_pilot: bool) -> PassWorkers:
        copies = self._local_copies(member)
        loader = LocalLoader(self.model_call(member.name), self.project.folder, has_copies=copies > 1)

        if is_pilot:
            task_rows = max(PILOT_TASK_ROWS, self.read_cost.batch_rows)
        else:
            task_rows = self._task_rows(self._local_row_s(member.name), self.read_cost.batch_rows)
        return PassWorkers(member.name, WorkerPool(loader, copies), task_rows, HERE, self.local_offer)

    # --- A Ray cluster ------------------------------------------------------------------------------------------------

    def _count_running_nodes(self, address: str | None) -> dict[str, int]:
        """Return a cluster's nodes by instance type; none if there is no cluster yet."""
        if address is None:
            return {}

        from coe.scoring.actors import nodes_of
        from coe.serving.cluster.connection import connected  # imports Ray

        offers = self.project.machines.offers
        try:
            with connected(address):
                return {offer.node_type: len(nodes_of(offer, offers)) for offer in offers}
        except Unavailable, ConnectionError:
            self.notify(f"No Ray cluster answers at {address}, so the estimate includes the start of all nodes.")
            return {}

    def _cluster_options(self, model: str, rows: int, read_s: float) -> list[Pass]:
        options: list[Pass] = []
        for (offer, device, profile), node_counts in self._node_choices(model):
            batch_size = _largest_batch(profile, device)
            node_row_s = service_s(on_node(profile, device), batch_size) / batch_size / device.devices_per_node
            options += node_options(model, rows, offer, node_counts, node_row_s, profile.load_s, read_s)
        return options

    def _node_choices(self, model: str) -> list[tuple[_Host, Sequence[int]]]:
        """Return the instance types for a model, each with its possible node counts.

        Without a deadline, the only count is that of the nodes that are in the cluster now.
        """
        suitable = self._suitable_offers(model)
        if not suitable:
            rule = f"has no instance type on which {model} can run"
            raise InvalidInput(Problem("coe.yaml: machines", rule, remedy="add a larger one"))

        if self.options.deadline_s:
            allowed = [host for host in suitable if not host.offer.family_quotas or host.offer.max_nodes]
            if not allowed:
                quotas = dict.fromkeys(str(quota) for host in suitable for quota in host.offer.family_quotas)
                rule = f"allow no node on which {model} can run"
                raise InvalidInput(Problem("coe.yaml: quotas", rule, ", ".join(quotas), "raise one of them"))
            return [(host, range(1, min(MAX_NODES, host.offer.max_nodes or MAX_NODES) + 1)) for host in allowed]

        from coe.scoring.actors import ambiguous_node_problem, nodes_of  # imports Ray

        choices: list[tuple[_Host, Sequence[int]]] = []
        for host in suitable:
            if nodes := nodes_of(host.offer, self.project.machines.offers):
                choices.append((host, [len(nodes)]))
        if not choices:
            if ambiguous := ambiguous_node_problem(self.project.machines.offers):
                raise InvalidInput(ambiguous)
            rule = f"names no node of the Ray cluster that can run {model}"
            remedy = f"add a node of {suitable[0].offer.node_type}, or --deadline to plan new ones"
            raise InvalidInput(Problem("coe.yaml: machines", rule, remedy=remedy))
        return choices

    def _suitable_offers(self, model: str) -> list[_Host]:
        """Return the instance types on which a model fits and that `placement` allows, with its profile on each."""
        assert self.profiles is not None
        prices = self.project.machines
        placement = {name: pin for name, pin in self.project.file.placement.items() if name == model}
        pins = parse_placement(placement, prices, self.profiles, "coe.yaml: placement")
        pinned_types = {node_type for pin in pins for node_type in pin.node_types}

        runs_on_gpus = any(self.profiles.find(model, o.accelerator) for o in prices.offers if o.accelerators_per_node)
        may_use_vcpus = not runs_on_gpus or any(pin.on_vcpus for pin in pins)

        suitable = []
        for offer in prices.offers:
            if offer.market == "serverless" or (pinned_types and offer.node_type not in pinned_types):
                continue

            for device in (offer, offer.cpu_side) if may_use_vcpus else (offer,):
                profile = self.profiles.find(model, device.accelerator)
                if profile is not None and fits(profile, device):
                    suitable.append(_Host(offer, device, profile))
                    break
        return suitable

    def _cluster_workers(self, member: Member, planned: Pass) -> PassWorkers:
        from coe.project.code_packages import packages
        from coe.scoring.actors import ScoringActors

        choices = self._node_choices(member.name)
        offer, device, profile = next(host for host, _ in choices if host.offer.node_type == planned.node_type)
        batch_size = _largest_batch(profile, device)
        batch_rows = batch_size if device.accelerators_per_node else self.read_cost.batch_rows
        task_rows = self._task_rows(service_s(profile, batch_size) / batch_size, batch_rows)

        package_uris = packages(self.project, "cluster", {member.name: [member]}, lambda _: None)
        call = self.model_call(member.name, batch_rows)
        offers = self.project.machines.offers
        actors = ScoringActors(call, offer, offers, package_uris.get(member.name), self.notify, device)

        pool = WorkerPool(actors.start, planned.nodes * device.devices_per_node)
        return PassWorkers(member.name, pool, task_rows, offer.node_type, offer, actors.count_nodes)


def _largest_batch(profile: Profile, offer: Offer) -> int:
    """Return the largest profiled batch size that fits on a device, or else the first."""
    first, *others = (timing.batch_size for timing in profile.timings)
    return max([first, *(size for size in others if fits(profile, offer, 1.0, size))])

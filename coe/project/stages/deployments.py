"""The models that are Ray Serve deployments: the consent to call them, their speed, and the price of their replicas."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import date
from typing import Any, NamedTuple

from coe.cost import accelerators, machines
from coe.cost.deployments import planned_timing, queued_timing, replica_capacity, share_of_node, with_capacity
from coe.cost.fees import HOSTED, RAY_SERVE, deployment_placements
from coe.errors import CoeError, Command, InvalidInput, Problem
from coe.io.storage import files
from coe.members.code import fingerprint
from coe.members.deployment_entry import REPLICA_KEYS, ReplicaSettings, options_of
from coe.members.profiling.deployments import MAX_ITEMS_PER_REPLICA, time_deployment
from coe.members.profiling.timing_sample import timing_sample
from coe.members.runners.deployment_runner import ITEMS_AT_ONCE
from coe.project.cache import Fingerprints, ProjectCache, digest
from coe.project.file import FILE
from coe.project.folder import ProjectFolder, Question, location, showing
from coe.project.keys.timings_key import imported_profiles, stated_timings
from coe.project.offers import catalog_of
from coe.project.stages.inputs import Inputs, promise_settings
from coe.types import (
    ApiPrice,
    BatchTiming,
    FrozenModel,
    Member,
    NotNegative,
    Offer,
    Plan,
    Positive,
    Prices,
    Profile,
    Profiles,
)
from coe.types.hardware import OWN_API_PRICE
from coe.types.notes import Note
from coe.types.plan_parts import deployment_api

REPLICA = "replica"
"""The name of a deployment's own hardware in `timings`."""


class ReplicaKeys(FrozenModel):
    """The hardware of one replica of a Ray Serve deployment."""

    replica: str | dict[str, Any] | None = None
    """Its instance type, written as under `machines`."""
    gpus: NotNegative | None = None
    """The GPUs of that type that it takes. The default is a running application's `num_gpus`, or else one."""
    cpus: Positive | None = None
    """The vCPUs that it takes. The default is all of a type without GPUs."""
    usd_per_hour: Positive | None = None
    """Its price, instead of these three keys."""


class _Rent(NamedTuple):
    usd_per_hour: float
    offer: Offer | None


class Deployments:
    """A project's Ray Serve deployments. Plans treat them as hosted models on servers that are paid by the hour."""

    def __init__(self, project: ProjectFolder, inputs: Inputs) -> None:
        self._project = project
        self._inputs = inputs
        self._approvals: dict[str, bool] = {}
        self._settings: dict[str, ReplicaSettings | None] = {}

    @property
    def members(self) -> list[Member]:
        """The models that are deployments."""
        return [member for member in self._inputs.pool.members if member.traits.is_deployment]

    # --- Consent ------------------------------------------------------------------------------------------------------

    def is_approved(self, member: Member) -> bool:
        """Return whether a deployment may be called. The user is asked once about each running application."""
        application = options_of(member).application
        if application is not None and member.name not in self._approvals:
            question = Question(
                f"{member.name} is the running application '{application}'. It will get rows of your data, "
                f"{ITEMS_AT_ONCE} at a time and with pauses: a sample to compare with its log, or else all "
                f"{len(self._inputs.rows):,}. Unless `timings` has it, up to {MAX_ITEMS_PER_REPLICA} more per replica "
                "measure its speed.",
                "Call it?",
            )
            self._approvals[member.name] = self._project.go_on is not None and self._project.go_on(question)
        return self._approvals.get(member.name, True)

    def require_approval(self, member: Member) -> None:
        """Raise `InvalidInput` unless a deployment may be called."""
        if not self.is_approved(member):
            rule = f"would send requests to the running application '{options_of(member).application}'"
            remedy = (
                f"approve them with `{Command('check', '--yes')}`, or in Python with `go_on=lambda question: True`; "
                "or give its log in `data.answers` and its speed in `timings`"
            )
            raise InvalidInput(Problem(self._where(member), rule, remedy=remedy))

    def can_compare_with_log(self, member: Member) -> bool:
        """Return whether a logged deployment is called for a sample. That needs a cluster, and consent."""
        from coe.serving.cluster.deployment_access import has_cluster  # imports Ray

        return has_cluster() and self.is_approved(member)

    # --- Settings in Ray Serve ----------------------------------------------------------------------------------------

    def notes(self, plan: Plan) -> Iterator[Note]:
        """Yield the warnings about settings that conflict with an entry or with the plan."""
        for member in self.members:
            settings = self._settings_of(member)
            if settings is None:
                continue

            yield from self._gpu_notes(member, settings)
            for placement in deployment_placements(plan):
                if placement.member == member.name:
                    profile = self.profile(member)
                    calls = 1 if options_of(member).batch else profile.timings[-1].batch_size
                    per_replica = 1 if profile.origin == "measured" else calls  # it was measured within its limit
                    at_once = calls * (placement.servers or 1)
                    yield from limit_notes(member.name, settings, per_replica=per_replica, at_once=at_once)

    def _gpu_notes(self, member: Member, settings: ReplicaSettings) -> Iterator[Note]:
        offer = self._rent(member).offer
        if offer is None:
            return

        gpus, _ = self._resources(member, offer)
        priced_gpus = min(1, offer.accelerators_per_node) if gpus is None else gpus
        if priced_gpus != settings.num_gpus:
            yield Note(
                "deployment_settings",
                f"A replica of {member.name} is priced with `gpus: {priced_gpus:g}` of {offer.node_type}, but has "
                f"`num_gpus={settings.num_gpus:g}` in Ray Serve. Check `replica` and `gpus` in its entry.",
            )

    def _resources(self, member: Member, offer: Offer) -> tuple[float | None, float | None]:
        """Return a replica's GPUs and vCPUs: as its entry states them, or else as it reserves them on a GPU node."""
        keys = self._replica_keys(member)
        settings = self._settings_of(member) if keys.gpus is None and offer.accelerators_per_node else None
        if settings is None or not 0 < settings.num_gpus <= offer.accelerators_per_node:
            return keys.gpus, keys.cpus
        return settings.num_gpus, keys.cpus or min(settings.num_cpus, offer.vcpus)

    def _settings_of(self, member: Member) -> ReplicaSettings | None:
        if member.name not in self._settings:
            self._settings[member.name] = read_settings(self._project.cache, member)
        return self._settings[member.name]

    # --- Speed --------------------------------------------------------------------------------------------------------

    def profile(self, member: Member) -> Profile:
        """Return a deployment's times up to its planned batch, from `timings` or else from a measurement."""
        timing = planned_timing(self.seconds(member), self._requirements()[0])
        whole = self._whole_profile(member)
        smaller = (
            queued_timing(t.batch_size, t.latency_p50_s) for t in whole.timings if t.batch_size < timing.batch_size
        )
        return whole.model_copy(update={"timings": (*smaller, timing)})

    def seconds(self, member: Member) -> dict[int, float]:
        """Return the seconds of one replica for each batch size."""
        return {timing.batch_size: timing.latency_p50_s for timing in self._whole_profile(member).timings}

    def _whole_profile(self, member: Member) -> Profile:
        return self._given_profile(member) or self._measured_profile(member)

    def _given_profile(self, member: Member) -> Profile | None:
        offer = self._rent(member).offer

        def is_own_hardware(key: str) -> bool:
            return key == REPLICA or (offer is not None and bool(accelerators.resolve(key, [offer.accelerator])))

        stated = {
            key: times for (name, key), times in stated_timings(self._project.file).items() if name == member.name
        }
        for key, seconds in stated.items():
            if is_own_hardware(key):
                return self._new_profile(member, seconds, "imported", FILE)
        if stated:
            rule = "must be for the hardware of the deployment's replicas"
            where = location(self._project, f"timings.{member.name}")
            raise InvalidInput(Problem(where, rule, next(iter(stated)), f"write `{REPLICA}` instead"))

        for profile in imported_profiles(self._project):
            if profile.member == member.name and is_own_hardware(profile.accelerator):
                seconds = {timing.batch_size: timing.latency_p50_s for timing in profile.timings}
                return self._new_profile(member, seconds, "imported", profile.source)
        return None

    def _measured_profile(self, member: Member) -> Profile:
        project = self._project
        rent = self._rent(member)
        keys = self._replica_keys(member)

        def measure() -> Profiles:
            self.require_approval(member)
            rows = self._inputs.rows
            with showing(project, f"timing {member.name}"):
                seconds = time_deployment(member, self._inputs.pool, project.folder, timing_sample(rows.x, rows.y, {}))
            return Profiles(profiles=(self._new_profile(member, seconds, "measured", "calls through its handle"),))

        inputs = {
            "model": fingerprint(member, project.folder),
            "replica": digest(rent.offer and rent.offer.accelerator, keys.gpus, keys.cpus),
        }
        stored = project.cache.get(
            measurement_file(member.name),
            inputs,
            compute=measure,
            read=lambda path: files.read(path, Profiles),
            write=files.write,
            survives_upgrade=True,
        )
        return stored.profiles[0]

    def _new_profile(self, member: Member, seconds: dict[int, float], origin: Any, source: str) -> Profile:
        timings = (
            BatchTiming(batch_size=size, latency_p50_s=s, latency_p99_s=s) for size, s in sorted(seconds.items())
        )
        return Profile(
            member=member.name,
            accelerator=HOSTED,
            timings=tuple(timings),
            memory_gib=0.0,
            origin=origin,
            source=source,
            date=date.today().isoformat(),
            code=fingerprint(member, self._project.folder),
        )

    def _requirements(self) -> tuple[float, float]:
        """Return the latency SLO and the target utilization."""
        promise = promise_settings(self._project)
        return promise.latency_s, promise.initial_utilization

    # --- Prices -------------------------------------------------------------------------------------------------------

    def prices(self) -> Iterator[ApiPrice]:
        """Yield the price of each deployment, without what the service has measured."""
        for member in self.members:
            rent = self._rent(member)
            price = ApiPrice(
                model=deployment_api(member.name),
                provider=RAY_SERVE,
                source=OWN_API_PRICE if rent.offer is None else rent.offer.source,
                date=date.today().isoformat() if rent.offer is None else rent.offer.date,
            )
            yield self._at_speed(price, rent.usd_per_hour, self.profile(member))

    def at_speeds(self, prices: Prices, profiles: Callable[[], Profiles]) -> Prices:
        """Return prices in which the deployments have the speed of the profiles, which are read only if needed."""
        profile_of = {deployment_api(member.name): profiles().find(member.name, HOSTED) for member in self.members}

        apis = []
        for price in prices.apis:
            if price.servers is not None and (profile := profile_of.get(price.model)) is not None:
                apis.append(self._at_speed(price, price.servers.usd_per_hour, profile))
            else:
                apis.append(price)
        return prices.model_copy(update={"apis": tuple(apis)}) if profile_of else prices

    def _at_speed(self, price: ApiPrice, usd_per_hour: float, profile: Profile) -> ApiPrice:
        replica = replica_capacity(usd_per_hour, profile.timings[-1], self._requirements()[1])
        settings = self._settings_of(self._inputs.pool.member(profile.member))
        scaling = None if settings is None else settings.scaling
        return with_capacity(price, replica.model_copy(update={"scaling": scaling}))

    def _rent(self, member: Member) -> _Rent:
        where = self._where(member)
        keys = self._replica_keys(member)
        if keys.usd_per_hour is not None:
            if others := sorted(keys.model_fields_set - {"usd_per_hour"}):
                rule = "must be priced either by `replica` or by `usd_per_hour`"
                raise InvalidInput(Problem(where, rule, others[0], f"remove {' and '.join(others)}"))
            return _Rent(keys.usd_per_hour, None)

        offer = self._offer(keys.replica or "", where)
        gpus, cpus = self._resources(member, offer)
        usd_per_hour = offer.usd_per_hour * share_of_node(offer, gpus, cpus, where)
        if not usd_per_hour:
            raise InvalidInput(Problem(f"{where}.replica", "must have a price above 0", offer.node_type))
        return _Rent(usd_per_hour, offer)

    def _offer(self, replica: str | dict[str, Any], where: str) -> Offer:
        """Return a replica's instance type, at the price in `machines` if that lists it."""
        file = self._project.file
        listed = (entry for entry in file.machines if not isinstance(entry, str) and [replica] == list(entry))
        entry = next(listed, replica)

        try:
            offers = () if replica == machines.HERE else machines.offers([entry], catalog=catalog_of(file)).offers
        except InvalidInput as error:
            raise InvalidInput(replace(problem, where=f"{where}.replica") for problem in error.problems) from None

        for_models = [offer for offer in offers if not offer.for_routers]
        if len(for_models) != 1:
            remedy = "write `replica: aws/g6.xlarge`, or replace it with the replica's `usd_per_hour`"
            raise InvalidInput(Problem(f"{where}.replica", "must be one instance type", str(replica), remedy))
        return for_models[0]

    def _replica_keys(self, member: Member) -> ReplicaKeys:
        entry = self._project.file.models[member.name]
        given = {key: entry[key] for key in REPLICA_KEYS if key in entry} if isinstance(entry, dict) else {}
        return files.validated(self._where(member), given, ReplicaKeys)

    def _where(self, member: Member) -> str:
        return location(self._project, f"models.{member.name}")


def measurement_file(model: str) -> str:
    """Return the name of a deployment's measured times in the cache."""
    return f"deployments/{digest(model)[:16]}.yaml"


def read_settings(cache: ProjectCache, member: Member) -> ReplicaSettings | None:
    """Return the settings from the cluster, or else as they were last read. The application gets no request."""
    options = options_of(member)
    if options.application is None:
        return None

    name = f"deployments/{digest(member.name)[:16]}-settings.json"
    inputs = {"deployment": digest(options.application, options.replicas_of or options.deployment)}
    stored = _read_stored(cache, name, inputs)

    settings = _read_from_cluster(member)
    if settings is not None and settings != stored:
        with suppress(OSError, CoeError):  # a read-only folder
            cache.store_text(name, inputs, settings.model_dump_json())
    return settings or stored


def _read_stored(cache: ProjectCache, name: str, inputs: Fingerprints) -> ReplicaSettings | None:
    with suppress(CoeError):  # a later release may have written the file
        if cache.is_fresh(name, inputs, survives_upgrade=True):
            return files.validated(name, cache.read_json(name), ReplicaSettings)
    return None


def _read_from_cluster(member: Member) -> ReplicaSettings | None:
    from coe.serving.cluster.local_cluster import default_address

    ray = sys.modules.get("ray")
    is_connected = ray is not None and ray.is_initialized()
    if not is_connected and default_address() is None:
        return None

    from coe.serving.cluster.deployment_access import running_settings  # imports Ray

    return running_settings(member)


def limit_notes(model: str, settings: ReplicaSettings, *, per_replica: int, at_once: int) -> Iterator[Note]:
    """Yield a warning for each limit on requests that is below the plan's.

    Args:
        model: The model's name.
        settings: Its deployment's settings.
        per_replica: The concurrent requests that a replica needs for its planned speed.
        at_once: The requests that a router may send together.
    """
    if settings.max_ongoing_requests < per_replica:
        yield Note(
            "deployment_settings",
            f"{model} is planned with batches of {per_replica}, which `max_ongoing_requests="
            f"{settings.max_ongoing_requests}` does not allow. Raise it, or remove the larger batches from `timings`.",
        )
    if 0 < settings.max_queued_requests < at_once:
        yield Note(
            "deployment_settings",
            f"{model} has `max_queued_requests={settings.max_queued_requests}`, but may get {at_once} requests at "
            "once. Raise that limit, or Serve will reject some of them.",
        )

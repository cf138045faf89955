"""The stage that gives a project's models their profiles. They are cached in `.coe/profiles.yaml`.

That file describes the models in their own precisions. `half-profiles.yaml` beside it describes them as plans serve
them, if some run in half precision. So no measurement replaces, or counts for, one in another precision.

Measurements on a cluster and of hosted models cost money, so they stay valid for other rows of about the same cost.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import date
from functools import cached_property, partial
from pathlib import Path

from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.cascade.search import SPLIT, most_accurate
from coe.cost import accelerators
from coe.cost.estimate import CoreTimes
from coe.cost.fees import HOSTED, hosted_model
from coe.cost.machines import HERE, is_here
from coe.errors import CoeError, InvalidInput, Problem
from coe.io.storage import files
from coe.members.base import BatchReply
from coe.members.code import fingerprint
from coe.members.devices.fitness import GpuFitness
from coe.members.profiling.estimate import (
    with_size_curves,
)
from coe.members.profiling.hosted import BATCH_SIZES, profile_hosted
from coe.members.profiling.quote import MIN_RUNS, WARM_UP_RUNS
from coe.members.profiling.timing_sample import SAMPLE_ROWS, lengths, timing_sample
from coe.placement.corrections import corrected_profiles, is_written
from coe.placement.evidence import model_version
from coe.placement.stored_timings import Estimates, current_timings
from coe.project.cache import digest, file_digest
from coe.project.folder import ProjectFolder, announce, location
from coe.project.keys.sharing_key import apply_sharing_key
from coe.project.keys.timings_key import imported_profiles
from coe.project.stages.baseline_engine import gpu_profiles_as_run, in_torch, is_accelerated, profile_in_torch
from coe.project.stages.cpu_timer import PROFILING, CpuTimer, is_within
from coe.project.stages.distillation import Distillation
from coe.project.stages.gpu_reruns import rows_of
from coe.project.stages.node_profiles import NodeProfiles
from coe.project.stages.observations import stored_observations
from coe.project.stages.precisions import Precisions
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import PROFILES_FILE, Hardware, Pricing
from coe.project.stages.server_profiles import ServerProfiles
from coe.project.stages.unused_gpus import how_to_time
from coe.types import BEST, Member, Offer, Pool, Profile, Profiles
from coe.types.observations import ObservedTiming

TIMED_REQUESTS = (MIN_RUNS + WARM_UP_RUNS) * sum(BATCH_SIZES)
"""The number of requests that timing a hosted model takes."""
SIMILAR_ROWS_FACTOR = 1.5
"""A paid measurement stays valid for other rows whose length and CPU time are within this factor."""

HALF_PROFILES_FILE = "half-profiles.yaml"


def _only_gpus(hardware: Hardware) -> Hardware:
    offers = tuple(offer for offer in hardware.prices.offers if offer.accelerators_per_node)
    return replace(hardware, prices=hardware.prices.model_copy(update={"offers": offers}))


def _write_profiles(profiles: Profiles, path: Path) -> None:
    files.write(path, profiles)


def _file_of(nodes: NodeProfiles) -> str:
    return HALF_PROFILES_FILE if nodes.has_half_precision else PROFILES_FILE


class Timings:
    """The profiles of a project's models on its instance types, and of its hosted models.

    The `students` stage supplies the data and the pool of all models: the distilled students and those of `coe.yaml`.
    Without `allows_half`, they all keep their own precisions.
    """

    def __init__(
        self,
        project: ProjectFolder,
        pricing: Pricing,
        students: Distillation,
        predictions: Predictions,
        *,
        allows_half: bool = True,
    ) -> None:
        self._allows_half = allows_half
        self._project = project
        self._pricing = pricing
        self._students = students
        self._predictions = predictions

    @cached_property
    def in_own_precisions(self) -> Timings:
        """The timings for a plan whose certificate covers no half precision."""
        return Timings(self._project, self._pricing, self._students, self._predictions, allows_half=False)

    def precisions(self) -> Precisions:
        """Return the choice of the networks' half precisions."""
        return self._precisions_of(self._node_profiles(self._model_versions()))

    def pool(self) -> Pool:
        """Return the models as they are timed and served, each with its `gpu_precision`."""
        pool = self._students.pool
        chosen = self.precisions().chosen if self._allows_half and self._may_run_in_half else {}
        members = (member.model_copy(update={"gpu_precision": chosen.get(member.name)}) for member in pool.members)
        return pool.model_copy(update={"members": tuple(members)}) if chosen else pool

    def rounding(self, models: Collection[str]) -> Rounding:
        """Return the reruns of these models that a certificate must cover."""
        return self.precisions().rounding(models) if self._pricing.hardware.real_gpus else NO_ROUNDING

    def profiles(self) -> Profiles:
        """Return every model's profile on every instance type, corrected by what the service has measured.

        Raises:
            InvalidInput: A required model could run only on GPUs whose speed is unknown.
        """
        return corrected_profiles(self.uncorrected_profiles(), self.applied_timings())

    def uncorrected_profiles(self) -> Profiles:
        """Return `profiles` without the service's measurements."""
        profiles = self._cached_profiles()
        self._require_timings(profiles)
        return profiles

    def observed_timings(self) -> tuple[ObservedTiming, ...]:
        """Return the service's stored measurements, carried over to the current models and rows."""
        observations = stored_observations(self._project.cache)
        if observations is None or not observations.timings:
            return ()

        return current_timings(observations.timings, self.estimates())

    def estimates(self) -> Estimates:
        """Return the current models' versions and uncorrected profiles, which measurements are compared with."""
        return Estimates(self._cached_profiles(), self.versions_for_speed(), self.item_size)

    @property
    def item_size(self) -> float | None:
        """The mean length of the rows that models are timed on; None if all inputs have one size."""
        return None if self._students.pool.is_array else float(f"{self._row_length:.2g}") or None

    def applied_timings(self) -> tuple[ObservedTiming, ...]:
        """Return the `observed_timings` that no written timing overrules."""
        observed = self.observed_timings()
        profiles = self._cached_profiles().profiles if observed else ()
        written = {(profile.member, profile.accelerator) for profile in profiles if is_written(profile)}
        return tuple(timing for timing in observed if (timing.member, timing.accelerator) not in written)

    def versions_for_speed(self) -> dict[str, str]:
        """Return the `model_version` of each model."""
        versions = self._model_versions()
        return {member.name: model_version(member, versions[member.name]) for member in self.pool().members}

    def baseline_profiles(self) -> Profiles | None:
        """Return the profiles of the models as their owner runs them, or None if coe serves all of them that way."""
        if not any(member.traits.has_precision for member in self._students.pool.members):
            return None

        profiles = self.profiles()
        nodes = self.node_profiles()
        served = nodes.cpu_times
        accelerated = [m for m in nodes.pool.members if m.name in served and is_accelerated(m, served[m.name])]
        torch_times = {member.name: self._time_in_torch(member) for member in accelerated}
        cpus = {offer.cpu_side.accelerator for offer in nodes.hardware.prices.offers}
        on_gpus = self._gpu_profiles_as_run(nodes, profiles)

        as_run = [
            profile_in_torch(profile, served[profile.member], torch_times[profile.member])
            if profile.member in torch_times and profile.accelerator in cpus and profile.origin != "imported"
            else on_gpus.get((profile.member, profile.accelerator), profile)
            for profile in profiles.profiles
        ]
        return None if tuple(as_run) == profiles.profiles else Profiles(profiles=tuple(as_run))

    def _gpu_profiles_as_run(self, nodes: NodeProfiles, served: Profiles) -> dict[tuple[str, str], Profile]:
        as_run = replace(nodes, cpu_times={name: times.as_run_today() for name, times in nodes.cpu_times.items()})
        if as_run.cpu_times == nodes.cpu_times or not nodes.hardware.real_gpus:
            return {}

        def compute() -> Profiles:
            measured = self._measurements_for(as_run, self._model_versions())
            return Profiles(
                profiles=tuple(with_size_curves(p, as_run.cpu_times[p.member]) for p in as_run.merge(measured))
            )

        cache = self._project.cache
        inputs = (as_run.cpu_times, file_digest(cache.path(PROFILES_FILE)))
        return gpu_profiles_as_run(served, cache.get_result("profiles-as-run", Profiles, inputs, compute), nodes)

    def _time_in_torch(self, member: Member) -> CoreTimes:
        copy = in_torch(member)
        timer = replace(self._timer, pool=self._timer.pool.model_copy(update={"members": (copy,)}))
        return timer.time_model(copy, fingerprint(copy, self._project.folder), for_gpus=False)

    def measure(self, address: str, tiers: Sequence[Sequence[str]] = ()) -> Profiles:
        """Profile the models, and store the measurements.

        Args:
            address: That of a Ray cluster, or ``here`` for a temporary one.
            tiers: The models of the tiers that are also timed together, as far as they can be fused.
        """
        from coe.serving.cluster.temporary_cluster import temporary_gpu_cluster  # imports Ray

        with self._pricing.including_all_gpus():
            servers = [server for server in self.servers() if self._pricing.is_server_on_gpus(server.member)]
            for server in servers:
                server.measure(address)

            try:
                offers = self._pricing.prices.offers
                with temporary_gpu_cluster(offers) if address == HERE else nullcontext(address) as cluster_address:
                    self._measure_and_store(cluster_address, tiers)
            except InvalidInput as error:
                if not servers:
                    raise
                announce(self._project, f"Only the servers were measured. {error}")
        return self._cached_profiles()

    def measure_type(self, address: str, offer: Offer) -> list[Profile]:
        """Profile the models on one instance type of a cluster, without storing the profiles.

        A model that fails there is skipped, unless all do.
        """
        hardware = self._pricing.hardware
        prices = hardware.prices.model_copy(update={"offers": (offer,)})
        profiles, _ = self._profile_on_cluster(address, replace(hardware, prices=prices), self.pool())
        return profiles

    def servers(self) -> list[ServerProfiles]:
        """Return the source of the profiles of each model whose server `coe` starts."""
        members = (member for member in self._students.pool.members if member.traits.is_server)
        return [ServerProfiles(self._project, m, self._pricing, self._students, self._predictions) for m in members]

    def node_profiles(self) -> NodeProfiles:
        """Time the models on this machine if necessary, and return the source of their profiles on nodes."""
        nodes = self._node_profiles(self._model_versions())
        return nodes.with_precisions(self._precisions_of(nodes).chosen) if self._allows_half else nodes

    def gpu_fitness(self) -> dict[str, GpuFitness]:
        """Return the fitness of each network of `coe.yaml`, or nothing if no instance type has a GPU."""
        if not self._pricing.hardware.real_gpus:
            return {}

        versions = self._model_versions()
        networks = (member for member in self._pricing.gpu_capable_members() if member.traits.uses_gpu)
        return {member.name: self._timer.fitness(member, versions[member.name]) for member in networks}

    @cached_property
    def _timer(self) -> CpuTimer:
        pool = self._students.pool
        data = self._students.data
        prevalence = {pool.classes.index(name): share for name, share in self._predictions.prevalence.items()}
        return CpuTimer(self._project, pool, timing_sample(data.x, data.y, prevalence))

    def _model_versions(self) -> dict[str, str]:
        """Return each model's fingerprint, followed by its revision if it was retrained behind the same code."""
        return {
            member.name: fingerprint(member, self._project.folder) + self._predictions.revision(member.name)
            for member in self._students.pool.members
        }

    def _node_profiles(self, versions: Mapping[str, str]) -> NodeProfiles:
        hardware = self._pricing.hardware
        cpu_times = apply_sharing_key(self._project.file, self._timer.time_models(versions, hardware))
        return NodeProfiles(self._project, self._students.pool, hardware, cpu_times)

    @property
    def _may_run_in_half(self) -> bool:
        has_networks = any(member.traits.has_precision for member in self._students.pool.members)
        return has_networks and bool(self._pricing.hardware.real_gpus)

    def _precisions_of(self, nodes: NodeProfiles) -> Precisions:
        return Precisions(
            self._project, nodes.hardware, self._students, self._predictions, nodes.cpu_times, self._model_versions()
        )

    def _cached_profiles(self) -> Profiles:
        versions = self._model_versions()
        nodes = self._node_profiles(versions)
        half_nodes = nodes.with_precisions(self._precisions_of(nodes).chosen)

        # Imported timings may describe only the half precision.
        half_nodes.require_applicable_imports()

        own = self._stored_profiles(nodes, versions)
        return own if half_nodes is nodes or not self._allows_half else self._stored_profiles(half_nodes, versions)

    def _stored_profiles(self, nodes: NodeProfiles, versions: Mapping[str, str]) -> Profiles:
        """Return the profiles in the precisions of `nodes`. Those in the models' own must be up to date first."""
        project = self._project
        offers = nodes.hardware.profiled.offers

        inputs = {f"model {name}": version for name, version in versions.items()}
        inputs["rows"] = self._timer.rows_fingerprint
        inputs["timings on this machine"] = digest(*(times.fingerprint() for times in nodes.cpu_times.values()))
        inputs["machines"] = digest(*(f"{offer.accelerator} {offer.vcpus} {offer.market}" for offer in offers))
        inputs["CPUs"] = digest(*(offer.cpu_side.accelerator for offer in offers))
        inputs["timings"] = digest(project.file.timings, *(p.fingerprint() for p in imported_profiles(project)))
        if project.file.memory_gib:
            inputs["memory"] = digest(project.file.memory_gib)
        if not project.file.share_replicas:
            inputs["share_replicas"] = "false"
        inputs |= {f"server {server.member.name}": server.fingerprint() for server in self.servers()}
        inputs |= {f"deployment {profile.member}": digest(profile.timings) for profile in self._deployment_profiles()}
        if nodes.has_half_precision:
            inputs[PROFILES_FILE] = file_digest(project.cache.path(PROFILES_FILE))

        return project.cache.get(
            _file_of(nodes),
            inputs,
            compute=lambda: self._all_profiles(nodes, self._measurements_for(nodes, versions)),
            read=lambda path: files.read(path, Profiles),
            write=files.write,
        )

    def _all_profiles(self, nodes: NodeProfiles, measured: Sequence[Profile]) -> Profiles:
        on_nodes = (with_size_curves(profile, nodes.cpu_times[profile.member]) for profile in nodes.merge(measured))
        of_servers = (profile for server in self.servers() for profile in server.profiles())
        return Profiles(
            profiles=(*on_nodes, *of_servers, *self._hosted_profiles(measured), *self._deployment_profiles())
        )

    def _deployment_profiles(self) -> list[Profile]:
        deployments = self._pricing.deployments
        return [self._with_row_costs(deployments.profile(member), None) for member in deployments.members]

    def _hosted_profiles(self, measured: Sequence[Profile]) -> list[Profile]:
        """Return the hosted models' profiles. Those not in `measured` are timed, if the user approves the cost."""
        pool = self._students.pool
        prices = self._pricing.prices
        hosted = [member for member in pool.members if member.traits.is_api and hosted_model(member, prices)]
        profiles = {profile.member: profile for profile in measured if profile.accelerator == HOSTED}

        untimed = tuple(member for member in hosted if member.name not in profiles)
        if untimed:
            untimed_pool = pool.model_copy(update={"members": untimed})
            self._pricing.confirm_requests(untimed_pool, TIMED_REQUESTS)
            today = date.today().isoformat()
            timed = profile_hosted(
                untimed_pool, self._project.folder, prices, self._timer.rows, runs=MIN_RUNS, today=today
            )
            profiles |= {profile.member: self._with_row_costs(profile, None) for profile in timed.profiles}
        return [profiles[member.name] for member in hosted]

    def _require_timings(self, profiles: Profiles) -> None:
        """Raise `InvalidInput` if a required model, or every model, could run only on GPUs whose speed is unknown."""
        file = self._project.file
        hardware = self._pricing.hardware
        unknown_gpus = sorted(gpu for gpu in hardware.real_gpus if not accelerators.has_datasheet_rates(gpu))
        if not unknown_gpus:
            return

        offered = {HOSTED, *(offer.accelerator for offer in hardware.prices.offers if not offer.for_routers)}
        placeable = {profile.member for profile in profiles.profiles if profile.accelerator in offered}
        required = {file.reference, *(name for tier in file.cascade for name in tier.ask)}

        for member in self._pricing.gpu_capable_members():
            if member.name not in placeable and (member.name in required or not placeable):
                gpus = " or ".join(unknown_gpus)
                rule = f"{member.name} has no timing on {gpus}, and there is no datasheet to estimate one"
                remedy = how_to_time(member.name, unknown_gpus[0], is_here=is_here(file.machines))
                raise InvalidInput(Problem(location(self._project, "timings"), rule, remedy=remedy))

    # --- Measurements -------------------------------------------------------------------------------------------------

    def _measure_and_store(self, address: str, tiers: Sequence[Sequence[str]]) -> None:
        self._cached_profiles()  # brings the recorded inputs up to date
        hardware = self._pricing.hardware
        pool = self.pool()
        new, errors = self._profile_on_cluster(
            address, hardware, pool, self._fusable_groups(tiers), tries_compiling=True
        )

        # A saving must not compare a measurement with an estimate.
        reference = next((m for m in pool.members if m.name == self._reference and m.gpu_precision), None)
        if reference is not None and any(profile.member == reference.name and profile.precision for profile in new):
            as_it_is = pool.model_copy(update={"members": (self._students.pool.member(reference.name),)})
            with suppress(CoeError):  # it may fit only in half precision
                new += self._profile_on_cluster(address, _only_gpus(hardware), as_it_is)[0]

        self._store_measurements(new)
        if errors:
            announce(self._project, "The other models' timings were stored.")
            raise errors[0]

    def _fusable_groups(self, tiers: Sequence[Sequence[str]]) -> list[list[str]]:
        nodes = self.node_profiles()
        fusable = set(filter(nodes.is_fusable, nodes.cpu_times))
        groups = {frozenset(fusable.intersection(tier)) for tier in tiers}
        return sorted(sorted(group) for group in groups if len(group) > 1)

    @property
    def _reference(self) -> str:
        named = self._project.file.reference
        return most_accurate(self._predictions.table().split(SPLIT)) if named == BEST else named

    def _store_measurements(self, new: Sequence[Profile]) -> None:
        """Add each measurement to the file of its precision."""
        cache = self._project.cache
        versions = self._model_versions()
        own_nodes = self._node_profiles(versions)
        half_nodes = own_nodes.with_precisions(self._precisions_of(own_nodes).chosen)

        for name, nodes in {_file_of(nodes): nodes for nodes in (own_nodes, half_nodes)}.items():
            self._stored_profiles(nodes, versions)
            measured = self._measurements_for(nodes, versions)
            measured += [self._with_row_costs(p, nodes.cpu_times[p.member]) for p in new if nodes.is_in_precision(p)]

            profiles = self._all_profiles(nodes, measured)
            cache.store(name, cache.recorded_inputs(name), partial(_write_profiles, profiles))

    def _profile_on_cluster(
        self,
        address: str,
        hardware: Hardware,
        pool: Pool,
        groups: Sequence[Sequence[str]] = (),
        *,
        tries_compiling: bool = False,
    ) -> tuple[list[Profile], list[CoeError]]:
        """Run a pool's models on a cluster. Return their profiles, except on simulated GPUs, and any errors."""
        from coe.project.code_packages import packages
        from coe.serving.cluster.profile import profile_members  # imports Ray

        project = self._project
        real_gpus = hardware.real_gpus

        def upload_code(*members: Member) -> str | None:
            name = "+".join(member.name for member in members)
            return packages(project, "cluster", {name: list(members)}, lambda _: None).get(name)

        errors: list[CoeError] = []

        def skip(member: Member, offer: Offer, error: CoeError) -> None:
            errors.append(error)
            announce(project, f"Skipped {member.name} on {offer.node_type}: {str(error).rstrip('.')}.")

        nodes = self._node_profiles(self._model_versions())
        nodes = nodes.with_precisions({m.name: m.gpu_precision for m in pool.members if m.gpu_precision})
        reruns = self.precisions().reruns

        def save_rerun(profile: Profile, reply: BatchReply) -> None:
            reruns.save(profile.member, profile.accelerator, nodes.half_precision_of(profile), reply)

        on_nodes = tuple(member for member in pool.members if not member.traits.has_own_timer)
        profiles = profile_members(
            pool.model_copy(update={"members": on_nodes}),
            project.folder,
            hardware.prices,
            address,
            sample=self._timer.rows,
            tries_larger=True,
            tries_compiling=tries_compiling,
            groups=groups,
            today=date.today().isoformat(),
            progress=lambda done, total: project.progress(PROFILING, done, total),
            code=upload_code,
            rows=rows_of(reruns.certified, self._students.data).x if real_gpus else None,
            repeated=save_rerun,
            skip=skip,
        ).profiles

        simulated = {profile.accelerator for profile in profiles if profile.timed_on == "simulated_node"} & real_gpus
        if simulated:
            names = ", ".join(sorted(simulated))
            announce(project, f"The cluster only simulates {names}, so plans keep using estimates for that hardware.")

        real = (profile for profile in profiles if profile.accelerator not in simulated)
        return [profile.model_copy(update={"precision": nodes.half_precision_of(profile)}) for profile in real], errors

    def _measurements_for(self, nodes: NodeProfiles, versions: Mapping[str, str]) -> list[Profile]:
        """Return the valid measurements that were taken in the precisions of `nodes`."""
        measured = self._valid_measurements(PROFILES_FILE, versions, nodes.cpu_times)
        if nodes.has_half_precision:
            measured += [
                p for p in self._valid_measurements(HALF_PROFILES_FILE, versions, nodes.cpu_times) if p.precision
            ]
        return [profile for profile in measured if nodes.is_in_precision(profile)]

    def _valid_measurements(
        self, name: str, versions: Mapping[str, str], cpu_times: Mapping[str, CoreTimes]
    ) -> list[Profile]:
        """Return the stored measurements, of clusters and hosted models, that hold for the current models and rows."""
        cache = self._project.cache
        recorded = cache.recorded_inputs(name)
        if not recorded:
            return []

        valid = []
        for profile in files.read(cache.path(name), Profiles).profiles:
            model = profile.member
            is_paid_measurement = profile.origin == "measured" and not profile.is_timed_locally
            if not is_paid_measurement or model not in versions or profile.devices is not None:
                continue

            measured_version = profile.code + self._predictions.revision(model)
            if recorded.get(f"model {model}") != versions[model] or measured_version != versions[model]:
                continue

            current = self._for_current_rows(profile, cpu_times.get(model))
            if current is not None:
                valid.append(current.model_copy(update={"by_size": None}))  # that of the current rows is added later
        return valid

    def _for_current_rows(self, profile: Profile, times: CoreTimes | None) -> Profile | None:
        """Return a measured profile if it holds for the current rows, and None otherwise."""
        if profile.row_length is None:  # a stored profile without it was measured on the first rows
            first_rows_length = float(lengths(self._students.data.x[:SAMPLE_ROWS]).mean())
            if is_within(SIMILAR_ROWS_FACTOR, first_rows_length, self._row_length):
                return self._with_row_costs(profile, times)
            # An upgrade alone must not cost money. `coe check` warns about such a profile.
            return profile if profile.accelerator == HOSTED else None

        if not is_within(SIMILAR_ROWS_FACTOR, profile.row_length, self._row_length):
            return None
        if times is None or profile.row_core_s is None:
            return profile
        return profile if is_within(SIMILAR_ROWS_FACTOR, profile.row_core_s, times.row_s) else None

    def _with_row_costs(self, profile: Profile, times: CoreTimes | None) -> Profile:
        """Record the current rows' mean length and CPU time in a profile, for `_for_current_rows` to compare later."""
        row_core_s = None if times is None else times.row_s
        return profile.model_copy(update={"row_length": self._row_length, "row_core_s": row_core_s})

    @cached_property
    def _row_length(self) -> float:
        return float(lengths(self._timer.rows).mean())

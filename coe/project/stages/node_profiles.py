"""The profiles of the models that run on nodes, merged from three sources.

Timings that `coe.yaml` gives take precedence over measurements on a cluster, and those over estimates from this
machine's CPU. *Given* timings come from the `timings` setting: they are either *stated* inline or *imported* from
the file that it names. What the running service measures is applied later, by `coe.placement.corrections`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date

import numpy as np

from coe.cost import accelerators
from coe.cost.capacity import REPLICA_CALL_S, service_s
from coe.cost.estimate import GIVEN_MACHINE, HOP_S, CoreTimes, extended_to, with_activations, with_steps
from coe.errors import InvalidInput, Problem, similar_names
from coe.members.devices import local_hardware
from coe.members.profiling.estimate import is_cpu_only, profiles_on
from coe.project.file import CORE, FILE
from coe.project.folder import ProjectFolder, location
from coe.project.keys.timings_key import imported_profiles, stated_timings, timing_keys
from coe.project.stages.pricing import Hardware
from coe.types import BatchTiming, Pool, Profile
from coe.types.notes import Note
from coe.types.variants import HalfPrecision, is_variant_of

MIN_GPU_SPEEDUP = 2.0
"""The speedup over one core above which an opaque model, such as a Python function, is assumed to have used a GPU."""


@dataclass(frozen=True)
class NodeProfiles:
    """The profiles of a pool's models on a project's instance types, and the notes on the timings that are given."""

    project: ProjectFolder
    pool: Pool
    hardware: Hardware
    cpu_times: Mapping[str, CoreTimes]
    """The times on one core of each model that is not hosted."""

    def with_precisions(self, precisions: Mapping[str, HalfPrecision]) -> NodeProfiles:
        """Return the source of the profiles in which some models have these precisions on GPUs."""
        if not precisions:
            return self

        cpu_times = {
            name: times.model_copy(update={"gpu_precision": precisions.get(name)})
            for name, times in self.cpu_times.items()
        }
        return replace(self, cpu_times=cpu_times)

    @property
    def has_half_precision(self) -> bool:
        """Whether any model runs in another precision than its own on some GPU."""
        return any(times.gpu_precision for times in self.cpu_times.values())

    def half_precision_of(self, profile: Profile) -> HalfPrecision | None:
        """Return the half precision in which a profile's model runs on its accelerator, or None for its own."""
        times = self.cpu_times.get(profile.member)
        if times is None or profile.accelerator not in self.hardware.real_gpus:
            return None

        variant = times.variant_on(accelerators.find(profile.accelerator))
        return None if variant == times.variant else times.gpu_precision

    def is_in_precision(self, measured: Profile) -> bool:
        """Return whether a measurement was taken in the precision that its model has on that accelerator."""
        return measured.precision == self.half_precision_of(measured)

    def merge(self, measured: Sequence[Profile] = ()) -> list[Profile]:
        """Return the best available profile of each model on each accelerator.

        Args:
            measured: Profiles that were measured on a cluster.

        Raises:
            InvalidInput: `timings` has entries for a hosted model.
        """
        if not self.cpu_times:
            return []

        estimates = profiles_on(list(self.cpu_times.values()), self.hardware.profiled)
        profiles = {(profile.member, profile.accelerator): profile for profile in estimates.profiles}

        for profile in measured:
            if profile.member not in self.cpu_times:
                continue
            if profile.accelerator not in self.hardware.gpus or self._used_gpu(profile):
                times = self.cpu_times[profile.member]
                is_gpu = profile.accelerator in self.hardware.real_gpus
                profiles[profile.member, profile.accelerator] = with_steps(profile, times, is_gpu=is_gpu)
            else:
                profiles |= {(profile.member, cpu.accelerator): cpu for cpu in self._on_cpu_sides(profile)}

        profiles = {key: self._with_threads(self._with_call_overhead(profile)) for key, profile in profiles.items()}

        for profile in self._given_profiles(profiles):
            if not self._is_cpu_only_on_gpu(profile.member, profile.accelerator):
                profiles[profile.member, profile.accelerator] = profile

        real_gpus = self.hardware.real_gpus
        profiles = self._with_common_largest_batch(profiles)
        counted = (
            with_activations(profile, self.cpu_times[profile.member]) if profile.accelerator in real_gpus else profile
            for profile in profiles.values()
        )
        return [self._with_fusability(self._with_stated_memory(profile)) for profile in counted]

    def is_fusable(self, model: str) -> bool:
        """Return whether a model may run side by side with others in one process on a GPU."""
        member = self.pool.member(model)
        runs_in_torch = member.runs_in_torch(self.cpu_times[model].variant)
        return self.project.file.share_replicas and runs_in_torch and not member.is_prompted

    def _with_fusability(self, profile: Profile) -> Profile:
        is_fusable = profile.accelerator in self.hardware.real_gpus and self.is_fusable(profile.member)
        return profile.model_copy(update={"is_fusable": is_fusable})

    def _with_common_largest_batch(self, profiles: dict[tuple[str, str], Profile]) -> dict[tuple[str, str], Profile]:
        """Extend the profiles to the largest batch that any model gains from on a GPU. Given timings are left out."""
        on_gpus = (p for p in profiles.values() if p.accelerator in self.hardware.real_gpus and p.origin != "imported")
        largest = max((profile.timings[-1].batch_size for profile in on_gpus), default=0)
        return {
            key: profile if self.cpu_times[profile.member].machine == GIVEN_MACHINE else extended_to(profile, largest)
            for key, profile in profiles.items()
        }

    def _with_stated_memory(self, profile: Profile) -> Profile:
        """Apply the key `memory_gib`, which holds for every batch size."""
        memory_gib = self.project.file.memory_gib.get(profile.member)
        if memory_gib is None:
            return profile

        timings = tuple(timing.model_copy(update={"memory_gib": None}) for timing in profile.timings)
        return profile.model_copy(update={"memory_gib": memory_gib, "timings": timings})

    def _with_call_overhead(self, profile: Profile) -> Profile:
        """Add the replica's own time per call. Given timings are taken as complete, and simulated nodes are exact."""
        simulated = {offer.accelerator for offer in self.hardware.prices.offers if offer.market == "simulated"}
        if profile.accelerator in simulated or self.cpu_times[profile.member].machine == GIVEN_MACHINE:
            return profile
        return profile.model_copy(update={"call_s": REPLICA_CALL_S})

    def _with_threads(self, profile: Profile) -> Profile:
        """Add the speedups that were measured on this machine to a CPU's profile."""
        speedups = self.cpu_times[profile.member].thread_speedups
        if not speedups or profile.accelerator in self.hardware.gpus:
            return profile
        return profile.model_copy(update={"thread_speedups": speedups})

    def ignored_entry_notes(self) -> Iterator[Note]:
        """Yield a note for each entry of `timings` that is for a GPU that its model cannot use, or that no node has."""
        keys = timing_keys(self.project)  # (model, key), where a key is an accelerator as the user spelled it
        deployments = {member.name for member in self.pool.members if member.traits.is_deployment}
        keys = {(model, key) for model, key in keys if model not in deployments}

        for model, key in sorted(keys):
            gpu = self.hardware.resolve(key) or key
            if self._is_cpu_only_on_gpu(model, gpu):
                yield Note(
                    "timing_for_cpu_model",
                    f"timings: the entry for {model} on {gpu} is ignored, because the model runs on CPUs only.",
                )

        named = {key for _, key in keys if key != CORE}
        unmatched = sorted(key for key in named if self.hardware.resolve(key) is None)
        if isinstance(self.project.file.timings, str) and len(unmatched) < len(named):
            return  # published tables cover many GPUs

        offered = [offer.accelerator for offer in self.hardware.prices.offers]
        for key in unmatched:
            note = f"timings: the entries for {key} are not used, because `machines` has no {key}."
            if accelerators.is_listed(key) and len(unmatched) < len(named):  # a spare timing, and no misspelling
                yield Note("spare_timing", note)
                continue

            similar = similar_names(key, [CORE, *offered])
            yield Note("timing_for_unknown_device", f"{note} Did you mean {similar[0]}?" if similar else note)

    def variant_notes(self, models: Collection[str]) -> Iterator[Note]:
        """Yield a note for each imported GPU timing of these models whose precision or engine differs or is unknown."""
        for profile in imported_profiles(self.project):
            times = self.cpu_times.get(profile.member)
            if times is None or profile.member not in models or profile.accelerator not in self.hardware.real_gpus:
                continue

            entries = f"timings: the entries for {profile.member} on {profile.accelerator}"
            runs_in = times.variant_on(accelerators.find(profile.accelerator))
            is_for_baseline = runs_in != times.variant and profile.precision in (None, times.precision)
            if not self._for_matching_variants(profile) and not is_for_baseline:
                variant = " with ".join(filter(None, (profile.precision, profile.engine)))
                yield Note(
                    "timing_of_other_variant",
                    f"{entries} were measured in {variant}, but the model runs in {runs_in}, so they are not used.",
                )
            elif profile.precision is None and times.uses_gpu:
                yield Note(
                    "timing_without_precision",
                    f"{entries} do not state their precision, and the model runs in {times.variant}. Import them with "
                    "--precision.",
                )

    # --- Measured profiles --------------------------------------------------------------------------------------------

    def _on_cpu_sides(self, measured: Profile) -> Iterator[Profile]:
        """Yield a measurement on a GPU node that did not use the GPU as one of such nodes' vCPUs."""
        for offer in self.hardware.prices.offers:
            if offer.accelerator == measured.accelerator and offer.market != "simulated":
                yield measured.model_copy(update={"accelerator": offer.cpu_side.accelerator})

    def _used_gpu(self, measured: Profile) -> bool:
        """Return whether a model that was measured on a GPU node is assumed to have run on the GPU."""
        times = self.cpu_times[measured.member]
        if times.uses_gpu:
            return True
        if self._is_cpu_only_on_gpu(measured.member, measured.accelerator):
            return False

        # For an opaque model, such as a Python function, the only evidence is its speedup over the local timing.
        # If this machine has a GPU, the local timing may have used it too, so the measurement is accepted regardless.
        batch_sizes = sorted(times.seconds)
        batch_size = min(batch_sizes[-1], measured.timings[-1].batch_size)
        core_s = float(np.interp(batch_size, batch_sizes, [times.total_s(size) for size in batch_sizes]))
        is_much_faster = MIN_GPU_SPEEDUP * service_s(measured, batch_size) <= core_s
        return is_much_faster or local_hardware.hardware().accelerators > 0

    def _is_cpu_only_on_gpu(self, model: str, accelerator: str) -> bool:
        if accelerator not in self.hardware.gpus:
            return False
        return any(member.name == model and is_cpu_only(member, self.project.folder) for member in self.pool.members)

    # --- Given profiles -----------------------------------------------------------------------------------------------

    def _given_profiles(self, fallbacks: Mapping[tuple[str, str], Profile]) -> Iterator[Profile]:
        """Yield the profiles that `timings` gives. Stated latencies take their memory and overhead from `fallbacks`."""
        file = self.project.file
        servers = {member.name for member in self.pool.members if member.traits.has_own_timer}
        yield from self._applicable_imports()

        for (model, key), seconds in stated_timings(file).items():
            if key == CORE or model in servers:
                continue
            if model not in self.cpu_times:
                rule = "is not an accelerator in `machines` that the model can run on"
                remedy = "remove it: hosted models are timed with real requests"
                raise InvalidInput(Problem(location(self.project, f"timings.{model}"), rule, key, remedy))

            accelerator = self.hardware.resolve(key)
            if accelerator is not None:  # `ignored_entry_notes` reports the others
                yield self._stated_profile(model, accelerator, seconds, fallbacks.get((model, accelerator)))

    def _stated_profile(
        self, model: str, accelerator: str, seconds: Mapping[int, float], fallback: Profile | None
    ) -> Profile:
        times = self.cpu_times[model]
        timings = tuple(
            BatchTiming(batch_size=size, latency_p50_s=latency_s, latency_p99_s=latency_s, origin="given")
            for size, latency_s in sorted(seconds.items())
        )
        return Profile(
            member=model,
            accelerator=accelerator,
            timings=timings,
            memory_gib=(fallback or times).memory_gib,
            load_s=(fallback or times).load_s,
            hop_p99_s=HOP_S if fallback is None else fallback.hop_p99_s,
            origin="imported",
            source=FILE,
            date=date.today().isoformat(),
            code=times.code,
        )

    def _applicable_imports(self) -> list[Profile]:
        """Return the imported profiles that apply to these models on these instance types."""
        applicable: list[Profile] = []
        for profile in imported_profiles(self.project):
            accelerator = self.hardware.resolve(profile.accelerator)
            if accelerator is not None:
                applicable += self._for_matching_variants(profile.model_copy(update={"accelerator": accelerator}))
        return applicable

    def require_applicable_imports(self) -> None:
        """Raise `InvalidInput` if `timings` names a file of which nothing applies."""
        imported = imported_profiles(self.project)
        servers = {member.name for member in self.pool.members if member.traits.has_own_timer}
        if not self.cpu_times or all(profile.member in servers for profile in imported) or self._applicable_imports():
            return

        variant_mismatch = next(self.variant_notes(self.cpu_times), "")
        if variant_mismatch:
            rule = variant_mismatch.removesuffix(", so they are not used.")
            remedy = "set `precision` and `engine` on the model, or import timings that match how it runs"
            raise InvalidInput(Problem(location(self.project), rule, remedy=remedy))

        # Timings of the right models on other GPUs only get a note.
        is_for_other_gpus = all(self.hardware.resolve(profile.accelerator) is None for profile in imported)
        if is_for_other_gpus and any(profile.member in self.cpu_times for profile in imported):
            return

        models = ", ".join(sorted(self.cpu_times))
        accelerators = ", ".join(sorted(self.hardware.accelerators))
        rule = "has no timing for any of these models on any of these instance types"
        remedy = f"it needs one of {models} on one of {accelerators}"
        raise InvalidInput(Problem(location(self.project, "timings"), rule, str(self.project.file.timings), remedy))

    def _for_matching_variants(self, imported: Profile) -> list[Profile]:
        """Return a copy of an imported profile for each variant of its model with the same precision and engine."""
        times = self.cpu_times.get(imported.member)
        if times is None:
            return []

        engine = imported.engine if imported.accelerator in self.hardware.gpus else None
        if (half_precision := self.half_precision_of(imported)) is not None:
            return [imported] if imported.precision == half_precision and engine in (None, times.engine) else []
        if not times.uses_gpu or (imported.precision is None and imported.engine is None):
            return [imported]

        return [
            imported.model_copy(update={"member": name})
            for name, variant in self.cpu_times.items()
            if is_variant_of(name, imported.member)
            and imported.precision in (None, variant.precision)
            and engine in (None, variant.engine)
        ]

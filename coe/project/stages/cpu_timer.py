"""Times a project's models on this machine. The results are cached in `.coe/timings/`.

A model is timed again if it, its library or the sampled rows change.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from numpy.typing import NDArray

from coe.cost.estimate import GIVEN_MACHINE, CoreTimes
from coe.cost.fees import hosted_model
from coe.cost.machines import is_here
from coe.errors import CoeError
from coe.io.data.lengths import item_lengths
from coe.io.storage import files
from coe.io.storage.migrations.core_times import (
    RECOUNT_INPUTS,
    has_outdated_counts,
    lacks_graph_test,
    lacks_step_shares,
)
from coe.members.devices import local_hardware
from coe.members.devices.fitness import GpuFitness
from coe.members.profiling.estimate import (
    core_times,
    gpu_fitness,
    graph_use,
    library_versions,
    with_fitness,
)
from coe.members.profiling.int8 import uses_vnni
from coe.members.profiling.size_curves import has_mixed_sizes
from coe.members.profiling.steps import with_common_step_times
from coe.members.profiling.threads import ThreadSpeedups, may_gain_from_threads, measure_thread_speedups, thread_counts
from coe.members.profiling.timing_sample import sample_fingerprint
from coe.members.students.training import text_encoder_recipe
from coe.project.cache import digest
from coe.project.entries import Place
from coe.project.file import CORE
from coe.project.folder import ProjectFolder
from coe.project.keys.timings_key import stated_timings
from coe.project.progress import UnevenStep
from coe.project.stages.pricing import Hardware
from coe.project.stages.prompted_models import SCORING_VERSION
from coe.types import Member, Pool
from coe.types.shapes import GraphUse

TIMING_S = 8.0
"""The budget of CPU time and waiting for timing one model."""
ENCODER_TIMING_SHARE = 0.25
"""The part of it for a student with a pretrained text encoder. Its time follows from its tokens, so few runs do."""
NOISE_FACTOR = 1.25
"""A new timing within this factor of the stored one confirms it."""

PROFILING = UnevenStep("profiling the models")
_BRIEF_S = 0.1


@dataclass(frozen=True)
class CpuTimer:
    """Times models on one core of this machine, and caches the results."""

    project: ProjectFolder
    pool: Pool
    rows: NDArray[Any]
    """The rows that the models are timed on."""

    def time_models(self, versions: Mapping[str, str], hardware: Hardware) -> dict[str, CoreTimes]:
        """Return the times of each model that is neither hosted nor a server.

        Args:
            versions: The fingerprint of each model.
            hardware: The instance types for which profiles will be estimated from these times.
        """
        has_gpus = bool(hardware.real_gpus)
        times = {
            member.name: self.time_model(member, versions[member.name], for_gpus=has_gpus and member.traits.uses_gpu)
            for member in self.pool.members
            if hosted_model(member, hardware.prices) is None and not member.traits.is_server
        }

        for name in [name for name in times if has_gpus and times[name].uses_gpu]:
            if all(_is_on_cpus(place, hardware) for place in self.project.file.placement.get(name, ())):
                times[name] = with_fitness(times[name], self.fitness(self.pool.member(name), versions[name]))

        return {model_times.member: model_times for model_times in with_common_step_times(list(times.values()))}

    def fitness(self, member: Member, version: str) -> GpuFitness:
        """Return whether a model would run on a GPU."""
        return self.project.cache.get(
            f"fitness/{digest(member.name)[:16]}.yaml",
            {"model": version, "libraries": library_versions(member)},
            compute=lambda: gpu_fitness(member, self.pool, self.project.folder, self.rows),
            read=lambda path: files.read(path, GpuFitness),
            write=files.write,
        )

    @cached_property
    def rows_fingerprint(self) -> str:
        """The fingerprint of `rows`."""
        return sample_fingerprint(self.rows)

    def time_model(self, member: Member, version: str, *, for_gpus: bool) -> CoreTimes:
        """Return a model's times as stated in `coe.yaml`, or else as measured. Its memory is always measured."""
        file = self.project.file
        stated_s = stated_timings(file).get((member.name, CORE))
        name = f"timings/{digest(member.name)[:16]}.yaml"

        # The cache key: the model is run again if any of these values changes.
        inputs = {"model": version, "timed": str(stated_s is None)}
        if for_gpus:
            inputs["GPUs"] = "offered"  # GPU estimates also need the model's operation count
        if member.tokenization != "inline":
            inputs["tokenization"] = member.tokenization  # its steps are timed separately
        if member.is_prompted:
            inputs["scoring"] = SCORING_VERSION
        if stated_s is None:
            inputs["rows"] = self.rows_fingerprint
            inputs["libraries"] = library_versions(member)
            if is_here(file.machines):  # for other machines, any CPU is an equally good basis for estimates
                inputs["CPU"] = local_hardware.cpu_name()

        def measure() -> CoreTimes:
            full_s = TIMING_S * (ENCODER_TIMING_SHARE if text_encoder_recipe(member) else 1)
            budget_s = 0.0 if stated_s else full_s  # stated times replace the measured ones, so run only briefly
            times = self._run(member, budget_s=budget_s, for_gpus=for_gpus)
            previous = self._previous_times(name, inputs)
            return times if previous is None else _without_noise(previous, times)

        times = self.project.cache.get(
            name,
            inputs,
            compute=measure,
            read=lambda path: files.read(path, CoreTimes),
            write=files.write,
            survives_upgrade=True,
        )
        if self.pool.is_picture and lacks_step_shares(times):
            times = self._with_step_shares(times, member, version)
        if has_outdated_counts(times) or (times.by_size is None and self._has_mixed_rows):
            times = self._recounted(times, member, inputs, for_gpus=for_gpus, is_stated=bool(stated_s))
        if member.may_use_cuda_graphs and lacks_graph_test(times):
            times = times.model_copy(update={"graphs": self._graph_use(member, inputs)})
        if stated_s:
            return times.model_copy(update={"seconds": stated_s, "machine": GIVEN_MACHINE, "used_vnni": None})
        if times.used_vnni is None and times.machine == local_hardware.cpu_name():  # stored times may lack it
            return times.model_copy(update={"used_vnni": uses_vnni(member, self.project.folder)})
        if may_gain_from_threads(times) and thread_counts():
            return times.model_copy(update={"thread_speedups": self._thread_speedups(member, version)})
        return times

    def _with_step_shares(self, times: CoreTimes, member: Member, version: str) -> CoreTimes:
        """Add the preprocessing steps to stored times that lack them. New times would start a new search."""
        retimed = self.project.cache.get(
            f"steps/{digest(member.name)[:16]}.yaml",
            {"model": version, "rows": self.rows_fingerprint, "libraries": library_versions(member)},
            compute=lambda: self._run(member, budget_s=TIMING_S, for_gpus=False),
            read=lambda path: files.read(path, CoreTimes),
            write=files.write,
            survives_upgrade=True,
        )
        if not retimed.step_shares or not retimed.host_share:
            return times

        scale = times.host_share / retimed.host_share
        step_shares = {key: scale * share for key, share in retimed.step_shares.items()}
        return times.model_copy(update={"step_shares": step_shares})

    @cached_property
    def _has_mixed_rows(self) -> bool:
        return has_mixed_sizes(item_lengths(self.rows, self.pool))

    def _recounted(
        self, times: CoreTimes, member: Member, inputs: Mapping[str, str], *, for_gpus: bool, is_stated: bool
    ) -> CoreTimes:
        """Add the size curves to stored times that lack them, and replace their operation counts."""
        retimed = self.project.cache.get(
            f"sizes/{digest(member.name)[:16]}.yaml",
            {**inputs, **RECOUNT_INPUTS} if times.work else inputs,
            compute=lambda: self._run(member, budget_s=0.0 if is_stated else _BRIEF_S, for_gpus=for_gpus),
            read=lambda path: files.read(path, CoreTimes),
            write=files.write,
            survives_upgrade=True,
        )
        counted = {"work": retimed.work or times.work, "gpu_passes": retimed.gpu_passes}
        return times.model_copy(update={"by_size": times.by_size or retimed.by_size, **counted})

    def _graph_use(self, member: Member, inputs: Mapping[str, str]) -> GraphUse:
        return self.project.cache.get(
            f"sizes/{digest(member.name)[:16]}-graphs.yaml",
            inputs,
            compute=lambda: graph_use(member, self.pool, self.project.folder, self.rows),
            read=lambda path: files.read(path, GraphUse),
            write=files.write,
            survives_upgrade=True,
        )

    def _thread_speedups(self, member: Member, version: str) -> dict[int, float]:
        return self.project.cache.get(
            f"threads/{digest(member.name)[:16]}.yaml",
            {"model": version, "libraries": library_versions(member)},
            compute=lambda: measure_thread_speedups(member, self.pool, self.project.folder, self.rows),
            read=lambda path: files.read(path, ThreadSpeedups),
            write=files.write,
            survives_upgrade=True,
        ).speedups

    def _run(self, member: Member, *, budget_s: float, for_gpus: bool) -> CoreTimes:
        index = self.pool.members.index(member)
        total = len(self.pool.members)

        self.project.progress(PROFILING, index, total)
        times = core_times(member, self.pool, self.project.folder, self.rows, budget_s, for_gpus=for_gpus)
        self.project.progress(PROFILING, index + 1, total)
        return times

    def _previous_times(self, name: str, inputs: Mapping[str, str]) -> CoreTimes | None:
        """Return the stale times in a file, if they are of the same model on the same rows."""
        cache = self.project.cache
        recorded = cache.recorded_inputs(name)
        if not recorded or any(key in recorded and recorded[key] != inputs.get(key) for key in ("model", "rows")):
            return None
        with suppress(CoeError):  # a later release may have written the file
            return files.read(cache.path(name), CoreTimes)
        return None


def _is_on_cpus(place: Place, hardware: Hardware) -> bool:
    """Return whether a written placement rules out GPUs."""
    cpus = {"cpu", *(offer.node_type.lower() for offer in hardware.prices.offers if not offer.accelerators_per_node)}
    named = {machine.rpartition("/")[2].lower() for machine in place.machine}
    return place.device == "CPU" or (bool(named) and named <= cpus)


def _without_noise(stored: CoreTimes, new: CoreTimes) -> CoreTimes:
    """Return the new times, but with the stored CPU seconds if they differ only by noise.

    Any change in the times changes the costs and triggers a new search. Certifying its cascades would spend part of
    the error budget.
    """
    is_confirmed = stored.seconds.keys() == new.seconds.keys() and all(
        is_within(NOISE_FACTOR, seconds, new.seconds[size]) for size, seconds in stored.seconds.items()
    )
    if is_confirmed:
        new = new.model_copy(update={"seconds": stored.seconds, "by_size": stored.by_size or new.by_size})
    if is_within(NOISE_FACTOR, stored.host_item_s, new.host_item_s):
        new = new.model_copy(update={"host_item_s": stored.host_item_s})
    return new


def is_within(factor: float, first: float, second: float) -> bool:
    """Return whether neither number exceeds the other by more than a factor."""
    return max(first, second) <= factor * min(first, second)

"""The profiles of a classifier whose server `coe` starts.

On GPUs, they come from the servers' planner: a speed that was measured, imported or estimated from datasheets, applied
to the project's own prompts and replies. On CPUs, the server is started and timed on this machine. Batch times in
`timings` take precedence over both.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date
from functools import cached_property

import numpy as np

from coe.cost.capacity import CONTEXT_GIB
from coe.cost.estimate import GIVEN_MACHINE, HOP_S, CoreTimes
from coe.cost.machines import HERE, is_here
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.devices import local_hardware
from coe.members.profiling.chat_tokens import ChatTokens, chat_tokens
from coe.members.profiling.estimate import LOAD_GIB_PER_S, profiles_on
from coe.members.profiling.local_server import time_server
from coe.members.server_entry import server_of
from coe.placement.servers.batches import batch_timings, whole_blocks
from coe.placement.servers.model_files import size_of
from coe.placement.servers.model_size import GIB, ModelSize
from coe.placement.servers.options import OwnModel, ServerOption, contradictions, options_of
from coe.placement.servers.queueing import Lengths
from coe.placement.servers.speed import ERROR_FACTORS
from coe.project.cache import digest
from coe.project.file import CORE, FILE
from coe.project.folder import ProjectFolder, announce, location
from coe.project.keys.timings_key import imported_profiles, names_server_speeds, stated_timings
from coe.project.server_speeds import command_of, imported_servers, measure_server, measured_servers
from coe.project.stages.distillation import Distillation
from coe.project.stages.inputs import promise_settings
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import Pricing
from coe.project.stages.unused_gpus import how_to_time
from coe.types import BatchTiming, IntArray, Member, Profile
from coe.types.notes import Note
from coe.types.servers import ServedModel, TimedServer

SAMPLE_ROWS = 1000
START_S = 60.0
"""The assumed time that a server takes to start on a GPU, beside loading its weights."""


@dataclass(frozen=True)
class ServerProfiles:
    """The profiles of one model with a `serve` command, on the project's instance types."""

    project: ProjectFolder
    member: Member
    pricing: Pricing
    students: Distillation
    predictions: Predictions

    def profiles(self) -> list[Profile]:
        """Return a profile for each GPU type that holds the model, or for each CPU if it is not planned for GPUs.

        Raises:
            InvalidInput: The model fits nowhere, or its speed is unknown.
            Unavailable: It had to be timed here, and did not start.
        """
        if problems := list(contradictions(self._where, self._entry, command_of(self._entry))):
            raise InvalidInput(problems)
        if not self.pricing.is_server_on_gpus(self.member):
            return self._on_cpus()

        options = self._gpu_options()
        profiles = [profile for option in options if (profile := self._on_gpus(option))]
        if not profiles:
            gpu = options[0].offer.accelerator
            remedy = how_to_time(self.member.name, gpu, is_here=is_here(self.project.file.machines))
            if self._size is None:
                remedy = f"state its size, as in `parameters: 8B`; or {remedy}"
            raise InvalidInput(Problem(self._where, "has no known speed on any GPU of `machines`", remedy=remedy))
        return profiles

    def fingerprint(self) -> str:
        """Return a fingerprint of what the profiles depend on, beside the model and stated `timings`."""
        nodes = [(o.accelerator, o.accelerators_per_node, o.quota == 0) for o in self.pricing.prices.offers]
        return digest(self.students.data_fingerprint, nodes, *(timed.fingerprint() for timed in self._timed))

    def measure(self, address: str) -> None:
        """Start and time the server on each of its GPU types that a cluster has, or this machine for ``here``."""
        from coe.serving.cluster.connection import connected  # imports Ray
        from coe.serving.llm_servers.heartbeats import node_types

        options = self._fitting_options()
        if address == HERE:
            gpus = {group.accelerator: group.count for group in local_hardware.hardware().gpus}
            present = [option for option in options if option.gpus <= gpus.get(option.offer.accelerator, 0)]
        else:
            with connected(address):
                running = node_types()
            present = [option for option in options if option.offer.node_type in running]
        if not present:
            wanted = ", ".join(dict.fromkeys(option.offer.node_type for option in options))
            rule = f"has no node on which {self.member.name} can be benchmarked"
            raise InvalidInput(Problem("--measure", rule, address, f"start Ray on one node of {wanted}"))

        within_s = promise_settings(self.project).latency_s
        for option in _fewest_gpus(present):
            there = None if address == HERE else address
            measure_server(self.project, option, there, within_s, lambda line: announce(self.project, line))

    def notes(self, profiles: Sequence[Profile]) -> Iterator[Note]:
        """Yield what the speed of the model's profiles on GPUs rests on."""
        gpus = self.pricing.hardware.real_gpus
        on_gpus = [
            profile for profile in profiles if profile.member == self.member.name and profile.accelerator in gpus
        ]
        if estimated := [profile for profile in on_gpus if profile.origin == "estimated"]:
            slowest, fastest = ERROR_FACTORS
            measure = Command("plan", "--measure", HERE if is_here(self.project.file.machines) else "auto")
            yield Note(
                "server_speed_estimated",
                f"The speed of {self.member.name} is estimated from {estimated[0].source}. Real times may be "
                f"{fastest:g} to {slowest:g} times as long. To measure them, run: {measure}",
            )

    @property
    def _where(self) -> str:
        return location(self.project, f"models.{self.member.name}")

    @cached_property
    def _entry(self) -> ServedModel:
        return server_of(self.member)

    @cached_property
    def _size(self) -> ModelSize | None:
        return size_of(command_of(self._entry), self._entry.parameters, self.project.folder, self._where)

    @property
    def _timed(self) -> tuple[TimedServer, ...]:
        project = self.project
        servers = (member for member in self.students.pool.members if member.traits.is_server)
        entries = {member.name: server_of(member) for member in servers}
        imported = imported_servers(project, entries) if names_server_speeds(project) else ()
        return (*measured_servers(project, entries), *imported)

    def _given_s(self, accelerator: str) -> Mapping[int, float] | None:
        """Return a replica's seconds by batch size, if `timings` has them for an accelerator or for `CORE`."""
        stated = stated_timings(self.project.file)
        given = {key: seconds for (model, key), seconds in stated.items() if model == self.member.name}
        for profile in imported_profiles(self.project):
            if profile.member == self.member.name:
                given[profile.accelerator] = {timing.batch_size: timing.latency_p50_s for timing in profile.timings}

        resolve = self.pricing.hardware.resolve
        return next((seconds for key, seconds in given.items() if accelerator in (key, resolve(key))), None)

    # --- On GPUs ------------------------------------------------------------------------------------------------------

    def _fitting_options(self) -> list[ServerOption]:
        command = command_of(self._entry)
        lengths = Lengths(self._tokens.prompt, self._tokens.reply)
        model = OwnModel(self.member.name, self._entry, command, lengths, self._size, self._timed)

        offers = [offer for offer in self.pricing.prices.offers if offer.market != "simulated" and offer.quota != 0]
        options = options_of(model, offers, self._where)

        # The planner takes one size of replica for each GPU type, so a fraction of a GPU must be asked for.
        return [option for option in options if option.gpus >= 1 or option.gpus == self._entry.gpus]

    def _gpu_options(self) -> list[ServerOption]:
        return _fewest_gpus(self._fitting_options())

    def _on_gpus(self, option: ServerOption) -> Profile | None:
        offer = option.offer
        if given_s := self._given_s(offer.accelerator):
            timings = _given_timings(given_s)
            facts = {"origin": "imported", "source": FILE}
        elif option.speed is not None:
            prefix_tokens = whole_blocks(self._tokens.prefix) if option.model.command.caches_prefix else 0
            timings = batch_timings(option.speed.slower(option.slowdown), option.model.lengths, prefix_tokens)
            basis = "datasheets" if option.timed is None else option.timed.source
            facts = {"origin": option.origin, "source": f"{basis}, {self._describe_requests(prefix_tokens)}"}
        else:
            return None

        weights_gib = 0.0 if self._size is None else self._size.weight_bytes / GIB
        return Profile.model_validate(
            {
                "member": self.member.name,
                "accelerator": offer.accelerator,
                "timings": tuple(_on_one_gpu(timing, option.gpus) for timing in timings),
                "devices": float(option.gpus),
                "memory_gib": max(0.0, min(1, option.gpus) * offer.accelerator_memory_gib - CONTEXT_GIB),
                "load_s": START_S + weights_gib / LOAD_GIB_PER_S,
                "hop_p99_s": HOP_S,
                "error_factor": max(ERROR_FACTORS) if facts["origin"] == "estimated" else None,
                "date": date.today().isoformat() if option.timed is None else option.timed.date,
                **facts,
            }
        )

    def _describe_requests(self, prefix_tokens: int) -> str:
        tokens = self._tokens
        about = "" if tokens.is_counted else "about "
        cached = f"the first {prefix_tokens:,} cached" if prefix_tokens else "none cached"
        prompts = f"prompts of {about}{tokens.prompt.mean():,.0f} tokens ({cached})"
        return f"for {prompts} and replies of {tokens.reply.mean():,.0f}"

    @cached_property
    def _tokens(self) -> ChatTokens:
        """The lengths of a sample of the rows: as the server has reported them, or else from the log's replies."""
        from coe.members.runners.openai_runner import OpenAIRunner  # httpx is slow to import

        log = self.students.log if self.member.logged else None
        data = self.students.data if log is None else log.rows
        rows = _sample_of(len(data))

        runner = make_runner(self.member, self.students.pool, self.project.folder)
        assert isinstance(runner.inner, OpenAIRunner)
        bodies = runner.inner.bodies(runner.inputs(data.x[rows]))
        replies = [""] * len(rows) if log is None else [log.replies()[row] for row in rows]

        command = command_of(self._entry)
        tokens = chat_tokens(bodies, replies, self._tokenizer_source(command.model), command.revision)
        if log is None:
            return self._with_reported_lengths(tokens)
        return replace(tokens, reply=np.minimum(tokens.reply, bodies[0].get("max_tokens") or math.inf))

    def _with_reported_lengths(self, tokens: ChatTokens) -> ChatTokens:
        table = self.predictions.table()
        reported = np.zeros((0, 2)) if table.tokens is None else table.tokens[:, table.members.index(self.member.name)]
        reported = reported[reported[:, 0] > 0].astype(np.float64)
        if not len(reported):
            rule = "reports no token counts, from which its speed on GPUs is estimated"
            raise InvalidInput(Problem(self._where, rule, remedy="give its replies in `data.answers`"))

        reported = reported[_sample_of(len(reported))]
        return ChatTokens(reported[:, 0], np.maximum(1, reported[:, 1]), tokens.prefix, is_counted=True)

    def _tokenizer_source(self, model: str | None) -> str | None:
        """Return the model's folder or its name on the Hub. With `parameters`, the Hub is not asked."""
        if model is None:
            return None
        if (self.project.folder / model).is_dir():
            return str(self.project.folder / model)
        return model if self._entry.parameters is None and self._size is not None else None

    # --- On CPUs ------------------------------------------------------------------------------------------------------

    def _on_cpus(self) -> list[Profile]:
        profiles = []
        for profile in profiles_on([self._cpu_times()], self.pricing.hardware.profiled).profiles:
            changes: dict[str, object] = {"devices": float(self._entry.cpus)}
            if given_s := self._given_s(profile.accelerator):
                changes |= {
                    "timings": _given_timings(given_s),
                    "origin": "imported",
                    "source": FILE,
                    "error_factor": None,
                }
            if memory_gib := self.project.file.memory_gib.get(self.member.name):
                changes["memory_gib"] = memory_gib
            profiles.append(profile.model_copy(update=changes))
        return profiles

    def _cpu_times(self) -> CoreTimes:
        project = self.project
        member = self.member

        def measure() -> CoreTimes:
            step = f"profiling {member.name}"
            project.progress(step, 0, 1)
            times = time_server(member, self.students.pool, project.folder, self.students.data.x)
            project.progress(step, 1, 1)
            return times

        times = project.cache.get(
            f"timings/{digest(member.name)[:16]}.yaml",
            {"model": fingerprint(member, project.folder), "rows": self.students.data_fingerprint},
            compute=measure,
            read=lambda path: files.read(path, CoreTimes),
            write=files.write,
            survives_upgrade=True,
        )
        if given_s := self._given_s(CORE):
            return times.model_copy(update={"seconds": dict(given_s), "slowest": None, "machine": GIVEN_MACHINE})
        return times


def _fewest_gpus(options: Sequence[ServerOption]) -> list[ServerOption]:
    """Return the smallest replica on each GPU type. Tensor parallelism makes every GPU less efficient."""
    by_type: dict[str, ServerOption] = {}
    for option in sorted(options, key=lambda option: option.gpus):
        by_type.setdefault(option.offer.accelerator, option)
    return list(by_type.values())


def _given_timings(seconds: Mapping[int, float]) -> tuple[BatchTiming, ...]:
    return tuple(
        BatchTiming(batch_size=size, latency_p50_s=latency_s, latency_p99_s=latency_s, origin="given")
        for size, latency_s in sorted(seconds.items())
    )


def _on_one_gpu(timing: BatchTiming, gpus: float) -> BatchTiming:
    """Return a replica's time as a profile has it, which is that of one whole GPU."""
    scaled = {"latency_p50_s": gpus * timing.latency_p50_s, "latency_p99_s": gpus * timing.latency_p99_s}
    return timing.model_copy(update=scaled)


def _sample_of(rows: int) -> IntArray:
    return np.random.default_rng(0).permutation(rows)[:SAMPLE_ROWS]

"""The timed runs of the servers that `coe` starts, for the gateway and for classifiers: imported, or measured."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from datetime import date

from coe.cost.formatting import seconds
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.members.servers.command import Command
from coe.placement.servers.engine_settings import ServerCommand, ray_llm_words, read_command
from coe.placement.servers.options import ServerOption
from coe.project.cache import digest
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.types.servers import ServedModel, ServerPlacement, ServerSpeeds, SpeedRun, TimedServer

MEASURED = "speeds.yaml"
"""The file in `.coe` that `coe plan --measure` writes."""


def command_of(entry: ServedModel) -> ServerCommand:
    """The settings of an entry's server, with this machine's variables filled in."""
    command = Command.read(entry.serve or "", entry.env).filled({}, os.environ)
    return read_command(command.words or ray_llm_words(entry.ray_llm or {}), command.env.values())


def fingerprint_of(entry: ServedModel) -> str:
    """The fingerprint of the keys on which a server's speed depends."""
    return digest(entry.serve, entry.ray_llm, sorted(entry.env.items()))[:16]


def measured_servers(project: ProjectFolder, entries: Mapping[str, ServedModel]) -> Iterator[TimedServer]:
    """Yield the stored measurements of the present commands."""
    if (path := project.cache.path(MEASURED)).exists():
        now = {name: fingerprint_of(entry) for name, entry in entries.items()}
        yield from (each for each in files.read(path, ServerSpeeds).servers if now.get(each.model) == each.command)


def imported_servers(project: ProjectFolder, entries: Mapping[str, ServedModel]) -> Iterator[TimedServer]:
    """Yield these models' runs in the file that `timings` names."""
    if not (timings := project.file.timings):
        return
    if not isinstance(timings, str):
        raise InvalidInput(
            Problem(
                f"{FILE}: timings", "must be a file for self-hosted LLMs", remedy="create one with coe import speeds"
            )
        )
    imported = files.read(project.folder / timings, ServerSpeeds).servers
    ours = [
        each.model_copy(update={"model": name})
        for each in imported
        for name, entry in entries.items()
        if each.model in (name, command_of(entry).model)
    ]
    if not ours:
        found, remedy = ", ".join(each.model for each in imported), f"import it with --model {next(iter(entries))}"
        raise InvalidInput(Problem(f"{FILE}: timings", "has no runs for any of these models", found, remedy))
    yield from ours


def measure_server(
    project: ProjectFolder, option: ServerOption, address: str | None, within_s: float, notify: Callable[[str], None]
) -> None:
    """Start and time one server on the Ray cluster at `address`, or on this machine for None, and store its runs."""
    notify(f"benchmarking {option.model.name} on {option.in_words}")
    timed = _timed(project, option, address, within_s, notify)

    project.cache.make_folder()
    path = project.cache.path(MEASURED)
    before = files.read(path, ServerSpeeds) if path.exists() else ServerSpeeds()
    files.write(path, before.with_server(timed))


def _timed(
    project: ProjectFolder, option: ServerOption, address: str | None, within_s: float, notify: Callable[[str], None]
) -> TimedServer:
    from coe.placement.servers.timing import ServerTimer  # imports httpx
    from coe.serving.cluster.one_server import one_server  # imports Ray

    (name, hardware, devices), entry, lengths = option.key, option.model.entry, option.model.lengths
    placement = ServerPlacement(
        model=name, node_type=option.offer.node_type, replicas=1, gpus=option.gpus, cpus=entry.cpus, usd_per_hour=0
    )
    with one_server(entry, placement, project.folder, address=address, notify=notify) as server:
        timer = ServerTimer(server.url, server.served_as, server.key)
        runs = timer.sweep(
            lengths.prompt.mean(), lengths.completion.mean(), within_s, lambda run: notify(_in_words(run))
        )
    return TimedServer(
        model=name,
        accelerator=hardware,
        devices=devices,
        runs=tuple(runs),
        origin="measured",
        source="coe plan --measure",
        date=date.today().isoformat(),
        command=fingerprint_of(entry),
    )


def _in_words(run: SpeedRun) -> str:
    return (
        f"  {run.concurrency:3.0f} concurrent, {run.prompt_tokens:,.0f} input and {run.completion_tokens:,.0f} "
        f"output tokens: {run.requests_per_s * run.completion_tokens:,.0f} output tokens/s, time to first token "
        f"{seconds(run.first_token_s)}, inter-token latency {seconds(run.between_tokens_s)}"
    )

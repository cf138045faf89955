"""The entry of a classifier whose server `coe` starts: ``{serve: "vllm serve MODEL --port {port}", prompt: ...}``.

Its member has the options of the runner ``openai`` except the address, and two more: ``server``, with the keys of
`coe.types.servers.ServedModel`, and ``files``, with the project's files that the command names.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from coe.cost.capacity import SHARES
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.members.servers.command import Command, command_problems, named_files
from coe.types import Member
from coe.types.servers import ServedModel

SERVER_KEYS = ("serve", "env", "gpus", "cpus", "parameters", "stall_s")
_GPUS = (0, *reversed(SHARES), 2, 4, 8, 16)
_REPLACED = {
    "ray_llm": 'write `serve: "vllm serve MODEL --port {port}"` instead',
    "replicas": "remove it, or fix the number under `placement`",
    "machines": "remove it, or name the instance types under `placement`",
    "hosted": "remove it",
    "at": "remove either it or `serve`",
    "key": "remove it: each server gets a random key",
    "load": "remove it: the server's throughput is estimated or measured",
}
"""The keys of the gateway's and of running servers, with what a classifier needs instead."""


def server_options(where: str, form: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return the options ``model``, ``server`` and ``files`` of an entry.

    Raises:
        InvalidInput: The command or a key of the server is invalid.
    """
    rule = "is not a key of a classifier that coe starts"
    if misplaced := [Problem(f"{where}.{key}", rule, remedy=_REPLACED[key]) for key in form if key in _REPLACED]:
        raise InvalidInput(misplaced)

    entry = files.validated(where, {key: form[key] for key in SERVER_KEYS if key in form}, ServedModel)
    assert entry.serve is not None
    if problems := [*command_problems(f"{where}.serve", entry.serve, entry.env), *_gpu_problems(where, entry)]:
        raise InvalidInput(problems)

    return {
        "model": form.get("openai") or Command.read(entry.serve).served_as or "default",
        "server": entry.model_dump(mode="json", exclude_defaults=True),
        "files": list(dict.fromkeys(named_files(folder, entry.serve))),
    }


def server_of(member: Member) -> ServedModel:
    """Return the keys that start a member's server."""
    return files.validated(f"model '{member.name}': options: server", member.options.get("server") or {}, ServedModel)


def _gpu_problems(where: str, entry: ServedModel) -> Iterator[Problem]:
    if entry.gpus is not None and entry.gpus not in _GPUS:
        enough = next((gpus for gpus in _GPUS if gpus > entry.gpus), _GPUS[-1])
        rule = f"must be one of {', '.join(f'{gpus:g}' for gpus in _GPUS)}"
        yield Problem(f"{where}.gpus", rule, f"{entry.gpus:g}", f"write gpus: {enough:g}")

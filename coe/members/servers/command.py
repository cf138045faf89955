"""The command of a server, as `serve:` has it: its words, its environment, and the name of its model.

>>> command = Command.read("vllm serve Qwen/Qwen3-4B --port {port}")
>>> command.served_as, command.filled({"port": 31001}, {}).words[-1]
('Qwen/Qwen3-4B', '31001')

No shell runs it. Quotes, continued lines, comments, leading ``NAME=value``, ``$NAME`` and ``~`` are understood all the same.
"""

from __future__ import annotations

import hashlib
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import pairwise, takewhile
from pathlib import Path, PurePath

from coe.errors import Problem

SERVERS_FOLDER = "/home/ray/servers"
"""The Python environment of language-model servers on nodes of the cluster files; its programs come first for them."""
PLACEHOLDERS = ("port", "host", "key", "gpus", "cpus", "memory_share")
_NAMED_BY = ("--served-model-name", "--alias", "-a", "--model", "--model-path", "--model-id", "-hf", "serve")
"""The words after which servers have their model's name; the first that is there counts."""
_PLACEHOLDER = re.compile(r"(?<![${])\{([A-Za-z_]+)\}")
_VARIABLE = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=")
_BEFORE_AN_OUTPUT = re.compile(r"--log-?file|tee|.*>")
_OF_A_SHELL = re.compile(r"&&?|\|\|?|;|<|[12&]?>.*")


@dataclass(frozen=True)
class Command:
    """A program with its arguments, and the variables that are added to its environment."""

    words: tuple[str, ...]
    env: Mapping[str, str]

    @classmethod
    def read(cls, text: str, env: Mapping[str, str] | None = None) -> Command:
        """The command in a text. ValueError where a quote is not closed."""
        lines = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
        words = shlex.split(re.sub(r"(?<=\s)\\(\s|$)", " ", "\n".join(lines)))
        assigned = list(takewhile(_ASSIGNMENT.match, words))
        return cls(tuple(words[len(assigned) :]), {**(env or {}), **dict(word.split("=", 1) for word in assigned)})

    @property
    def arguments(self) -> list[str]:
        """The words, with ``--name=value`` as two."""
        return [part for word in self.words for part in (word.split("=", 1) if word.startswith("-") else [word])]

    @property
    def served_as(self) -> str | None:
        """The name that requests must give the model, where the command shows it."""
        after = {word.replace("_", "-"): value for word, value in pairwise(self.arguments) if value[:1] not in "-"}
        return next((after[word] for word in _NAMED_BY if word in after), None)

    @property
    def placeholders(self) -> set[str]:
        """The names that stand in braces."""
        return {name for text in (*self.words, *self.env.values()) for name in _PLACEHOLDER.findall(text)}

    def filled(self, values: Mapping[str, object], environment: Mapping[str, str]) -> Command:
        """The command as it is run. Variables that are not set stay as they are written."""

        def fill(text: str, variables: Mapping[str, str]) -> str:
            text = _PLACEHOLDER.sub(lambda found: str(values.get(found[1], found[0])), text)
            return _VARIABLE.sub(lambda found: variables.get(found[1] or found[2], found[0]), os.path.expanduser(text))

        env = {name: fill(value, environment) for name, value in self.env.items()}
        return Command(tuple(fill(word, {**environment, **env}) for word in self.words), env)


def named_files(folder: Path, command: str) -> list[str]:
    """The words of a command that name files or modules in the project's folder, or folders with a model's config."""
    words = [part for word in Command.read(command).arguments for part in dict.fromkeys([word, *word.split()])]
    pairs = [(before, word) for before, word in pairwise(["", *words]) if word and not os.path.isabs(word)]
    names = [word for before, word in pairs if not _BEFORE_AN_OUTPUT.fullmatch(before)]
    names += [f"{word.replace('.', '/')}.py" for before, word in pairs if before == "-m"]
    names += [
        f"{word.partition(':')[0].replace('.', '/')}.py" for _, word in pairs if re.fullmatch(r"\w[\w.]*:\w+", word)
    ]
    return [name for name in names if os.path.isfile(folder / name) or os.path.isfile(folder / name / "config.json")]


def command_problems(where: str, text: str, env: Mapping[str, str]) -> Iterator[Problem]:
    """The mistakes in a command. They never repeat all of it, since it may hold a key."""
    try:
        command = Command.read(text, env)
    except ValueError as error:
        yield Problem(where, f"cannot be parsed: {str(error).lower()}", remedy="use shell quoting")
        return
    if not command.words:
        yield Problem(where, "must name a program", remedy='write "vllm serve MODEL --port {port}"')
        return
    if "port" not in command.placeholders:
        yield Problem(where, "must use the port that coe assigns to each server", remedy="write --port {port}")
    for name in sorted(command.placeholders.difference(PLACEHOLDERS)):
        known = ", ".join(f"{{{each}}}" for each in PLACEHOLDERS)
        yield Problem(where, "has an unknown placeholder", f"{{{name}}}", f"known: {known}")
    if operator := next(filter(_OF_A_SHELL.fullmatch, command.words), None):
        yield Problem(where, "is run without a shell", operator, "remove it, or wrap the command in sh -c '...'")
    if "docker" in (PurePath(word).name for word in command.words[:2]):
        rule = "starts a Docker container, whose processes coe can neither monitor nor stop"
        yield Problem(
            where, rule, remedy="run Ray in that image, or start the server yourself and use `at:` instead of `serve:`"
        )
    if dict(pairwise(command.arguments)).get("--api-key", "{key}") != "{key}":
        yield Problem(where, "must use the API key that coe assigns to each server", remedy="write --api-key {key}")
    if "CUDA_VISIBLE_DEVICES" in command.env:
        yield Problem(where, "must let Ray assign the GPUs", "CUDA_VISIBLE_DEVICES", "write gpus: 1 instead")


SAMPLES, SAMPLE_BYTES = 64, 2**16


def files_fingerprint(folder: Path, command: str) -> str:
    """Return a digest of the `named_files`. Weights are large, so a file above 4 MiB is only sampled."""
    found = hashlib.sha256()
    for named in (folder / name for name in named_files(folder, command)):
        for path in sorted(filter(Path.is_file, named.iterdir())) if named.is_dir() else [named]:
            size = path.stat().st_size
            found.update(f"{path.name} {size}".encode())
            with path.open("rb") as file:
                for start in range(0, size, max(SAMPLE_BYTES, size // SAMPLES)):
                    found.update(os.pread(file.fileno(), SAMPLE_BYTES, start))
    return found.hexdigest()[:16]

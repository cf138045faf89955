"""Errors, sorted by who has to act next.

CoeError
├── InvalidInput     the user's file or option is wrong: fix it and run again      (exit 2)
│   ├── WrongKind        a readable file, but not of the kind that the command needs
│   ├── NewerVersion     a file that a later release has written
│   ├── Stale            a file no longer matches the inputs it was made from
│   └── TooManyFailures  too many rows of a scoring job have no answer             (exit 6)
├── Infeasible       every input is fine, but no plan meets all requirements       (exit 3)
├── GateExceeded     it ran, and a limit (cost, latency, accuracy) was violated    (exit 4)
├── CannotCertify    the labels do not support the accuracy claim                  (exit 5)
└── Unavailable      something outside failed: cluster, network, missing extra     (exit 1)
    └── NotAnswered      a service was called through a Serve handle, and did not answer every item

Every message names the place, the rule, what was found and what to do. A file with several mistakes reports all of
them at once: `InvalidInput.problems` holds one `Problem` each.

A remedy must work when it is copied. It names commands as `Command` values, which apply to the user's project, and
keys as the parts of a `Remedy`, which callers can complete. No code edits a finished message.
"""

from __future__ import annotations

import difflib
import shlex
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

command_folder: ContextVar[Path | None] = ContextVar("command_folder", default=None)
"""The project folder that proposed commands name. The command line sets it, unless it is the current directory."""
is_cluster_folder: ContextVar[bool] = ContextVar("is_cluster_folder", default=False)
"""Whether that folder is from `coe plan --write`. It has no data, so most commands name `PROJECT` instead."""
PROJECT = "PROJECT"
command_application: ContextVar[str | None] = ContextVar("command_application", default=None)
"""The Ray Serve application that the running command has named. Proposed commands name it too."""
_SERVICE_COMMANDS = ("check", "up", "bench", "report", "sample", "down")


class Command:
    """A command that a message proposes, such as ``Command("up", "--local")``.

    Its text names `command_folder`, so format it with the message, and not in a constant or in text that is stored.

    Args:
        name: The command's name.
        arguments: Its arguments other than the project's folder.
        takes_folder: False if the command works only on the project in the current directory.
    """

    def __init__(self, name: str, *arguments: str, takes_folder: bool = True) -> None:
        self.name = name
        self.arguments = arguments
        self.takes_folder = takes_folder

    def __str__(self) -> str:
        reads_only_ledger = self.name == "report" and "--bench" not in self.arguments
        folder = PROJECT if is_cluster_folder.get() and not reads_only_ledger else command_folder.get()

        arguments = self.arguments
        takes_name = self.name in _SERVICE_COMMANDS and {"--local", "--name"}.isdisjoint(arguments)
        if takes_name and (application := command_application.get()) is not None:
            arguments += ("--name", application)

        without_folder = shlex.join(["coe", self.name, *arguments])
        if folder is None:
            return without_folder
        if not self.takes_folder:
            return f"cd {shlex.quote(str(folder))} && {without_folder}"

        option = ["--project"] if self.name == "score" else []
        return shlex.join(["coe", self.name, *option, str(folder), *arguments])


class Remedy(str):
    """The text of a remedy, which keeps the values that it was joined from, such as keys and paths."""

    parts: tuple[object, ...]

    def __new__(cls, *parts: object) -> Self:
        """Join texts, values and other remedies."""
        remedy = super().__new__(cls, "".join(map(str, parts)))
        remedy.parts = parts
        return remedy

    def completed(self, complete: Callable[[object], object]) -> Remedy:
        """Return the remedy with each part replaced by `complete(part)`."""
        return Remedy(
            *(part.completed(complete) if isinstance(part, Remedy) else complete(part) for part in self.parts)
        )


ODD_SPACES = {"\u00a0": "no-break space", "\u202f": "narrow no-break space", "\u200b": "zero-width space"}
"""Characters that come with text from web pages and word processors, and that a terminal does not show."""


@dataclass(frozen=True)
class Problem:
    """One mistake: where it is, which rule it breaks, what was found, and what to do about it."""

    where: str
    """File and key path, e.g. ``cascade.yaml:7: tiers[0].quorum``; or the option, e.g. ``--load``."""
    rule: str
    found: str = ""
    remedy: str = ""

    def is_at(self, location: str) -> bool:
        """Return whether the problem is at a location, such as a row of a file, or at a key within it."""
        return self.where == location or self.where.startswith(f"{location}: ")

    def __str__(self) -> str:
        text = f"{self.where}: {self.rule}" if self.where else self.rule
        if self.found:
            text += f", got {self.found}"
        for character, name in ODD_SPACES.items():
            text = text.replace(character, f"<{name}>")

        if self.remedy:
            text += f"; {self.remedy}"
        return text


def model_location(name: str) -> str:
    """Return the `where` of a problem with a model, by which the command line finds the model's entry."""
    return f"model '{name}'"


class CoeError(Exception):
    """Base class of the errors that `coe` raises.

    Attributes:
        exit_code: The command line's exit code for this error.

    >>> try:
    ...     coe.open("no-such-folder")
    ... except coe.CoeError as error:
    ...     print(error)
    no-such-folder: does not exist; name a folder with a coe.yaml
    """

    exit_code = 1


class InvalidInput(CoeError):
    """A file, option or argument is invalid.

    Attributes:
        problems: Every problem found, each with `where`, `rule`, `found` and `remedy`.

    >>> try:
    ...     coe.machines(["aws/g6.xlrage"])
    ... except coe.InvalidInput as error:
    ...     print(error.problems[0].remedy)
    did you mean aws/g6.xlarge or ...
    """

    exit_code = 2

    def __init__(self, problems: Problem | Iterable[Problem]) -> None:
        self.problems = (problems,) if isinstance(problems, Problem) else tuple(problems)
        super().__init__("\n".join(str(p) for p in self.problems))

    def __reduce__(self) -> tuple[type[InvalidInput], tuple[tuple[Problem, ...]]]:
        """Pickling keeps the problems, so that an error raised on another node arrives complete."""
        return type(self), (self.problems,)


class WrongKind(InvalidInput):
    """A readable file of the wrong kind, such as a plan where a pool is expected."""


class NewerVersion(InvalidInput):
    """A file in a format that only a later release reads. It must be left as it is."""


def check_version(where: str, version: object, latest: int = 1) -> None:
    """Raise `NewerVersion` for a version of a file format above the latest that this release knows."""
    if isinstance(version, int) and version > latest:
        rule = f"was written by a newer release of coe; this release reads up to version {latest}"
        raise NewerVersion(Problem(where, rule, f"version {version}", "upgrade coe"))


class Stale(InvalidInput):
    """A file made from inputs that have changed since."""


class TooManyFailures(InvalidInput):
    """A scoring job stopped because too many rows failed. The same call retries them.

    >>> coe.TooManyFailures.exit_code
    6
    """

    exit_code = 6


class Infeasible(CoeError):
    """No plan meets all requirements.

    Attributes:
        conflict: A minimal set of requirements that cannot be met together.
        nearest: Single changes, each of which would make a plan feasible.

    >>> try:
    ...     coe.open(".").plan(what_if={"p99": "0.1 ms"})
    ... except coe.Infeasible as error:
    ...     print(error.conflict[-1])
    large: the latency promise of 0.0001 s, ...
    """

    exit_code = 3

    def __init__(self, conflict: Iterable[str], nearest: Iterable[str] = ()) -> None:
        self.conflict = tuple(conflict)
        self.nearest = tuple(nearest)
        text = "no plan meets all of these requirements:\n" + "\n".join(f"  - {c}" for c in self.conflict)
        if self.nearest:
            text += "\nany one of these changes would make a plan feasible:\n" + "\n".join(
                f"  - {n}" for n in self.nearest
            )
        super().__init__(text)

    def __reduce__(self) -> tuple[type[Infeasible], tuple[tuple[str, ...], tuple[str, ...]]]:
        return type(self), (self.conflict, self.nearest)


class GateExceeded(CoeError):
    """The command ran, but an SLO or limit was violated; `missed` lists each violation.

    >>> coe.GateExceeded.exit_code
    4
    """

    exit_code = 4

    def __init__(self, missed: Iterable[str]) -> None:
        self.missed = tuple(missed)
        super().__init__("requirements not met:\n" + "\n".join(f"  - {m}" for m in self.missed))

    def __reduce__(self) -> tuple[type[GateExceeded], tuple[tuple[str, ...]]]:
        return type(self), (self.missed,)


class CannotCertify(CoeError):
    """The labeled sample does not support the accuracy guarantee at the requested confidence."""

    exit_code = 5


class Unavailable(CoeError):
    """An external resource, such as a cluster, port or optional package, is missing or failed.

    Attributes:
        reason: The cause alone, for callers that add their own context or advice. Defaults to the message.

    >>> issubclass(coe.Unavailable, coe.CoeError)      # one `except coe.CoeError` catches all
    True
    """

    exit_code = 1

    def __init__(self, *args: object, reason: str = "") -> None:
        super().__init__(*args)
        self.reason = reason or str(self)


class NotAnswered(Unavailable):
    """A call through a Serve handle was shed or rate limited, or no model answered some of its items.

    Attributes:
        status: The status that HTTP would have: 429 for a rate limit, otherwise 503.
        retry_after_s: The seconds to wait before a retry; None if the next call may succeed.
        answers: One entry per item, with an `error` key if it has no answer. Empty if no model was called.
    """

    def __init__(
        self, message: str, status: int, retry_after_s: float | None = None, answers: Iterable[dict[str, Any]] = ()
    ) -> None:
        super().__init__(message)
        self.status = status
        self.retry_after_s = retry_after_s
        self.answers = list(answers)

    def __reduce__(self) -> tuple[type[NotAnswered], tuple[Any, ...]]:
        """Pickling keeps the attributes, so that they reach the caller."""
        return NotAnswered, (str(self), self.status, self.retry_after_s, self.answers)


def similar_names(name: str, known: Iterable[str], *, count: int = 1, cutoff: float = 0.6) -> list[str]:
    """Return the known names that a misspelled one may stand for, best first. Case is ignored.

    Args:
        name: The name as the user wrote it.
        known: The valid names.
        count: The maximum number of names to return.
        cutoff: The minimum similarity, from 0 to 1.
    """
    spellings = {candidate.lower(): candidate for candidate in known}
    return [spellings[match] for match in difflib.get_close_matches(name.lower(), spellings, count, cutoff)]


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return a remedy such as ``did you mean 'large'?``, or an empty string if no known name is similar."""
    similar = similar_names(name, known)
    return f"did you mean '{similar[0]}'?" if similar else ""


def gathered(*steps: Callable[[], Any]) -> list[Any]:
    """The results of all steps; one `InvalidInput` with the mistakes of all that failed."""
    found, problems = [], list[Problem]()
    for step in steps:
        try:
            found.append(step())
        except InvalidInput as error:
            problems += error.problems
    if problems:
        raise InvalidInput(problems)
    return found

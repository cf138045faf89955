"""The common parts of all verbs: flags, messages and progress on stderr, output paths, today's date."""

from __future__ import annotations

import ctypes
import datetime
import functools
import inspect
import os
import re
import shutil
import sys
import textwrap
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, get_type_hints

import typer
from rich.console import Console, RenderableType
from rich.progress import BarColumn, MofNCompleteColumn, Progress, Task, TaskID, TextColumn, TimeRemainingColumn
from rich.spinner import Spinner
from rich.text import Text
from typer.core import TyperCommand

from coe.errors import InvalidInput, Problem, command_folder
from coe.io.storage import files
from coe.project.progress import Activity, Announcement, UnevenStep
from coe.utils.escapes import escape_controls


@dataclass
class CommandSettings:
    """Flags that every verb has; set once by the command line."""

    quiet: bool = False
    color: bool = True
    bar: Progress | None = None
    """The latest progress bar."""
    project: Path | None = None
    """The folder of the project that the command works on."""


settings = CommandSettings()
_STARTED_S = time.monotonic()

Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Print only errors on stderr, without progress.")]
NoColor = Annotated[bool, typer.Option("--no-color", help="Disable colors, like NO_COLOR.")]


def obey(quiet: bool, no_color: bool) -> None:
    """Take over flags; one that was given stays, whether it came before the verb or after it."""
    settings.quiet = settings.quiet or quiet
    settings.color = settings.color and not no_color and "NO_COLOR" not in os.environ


def with_common_flags(verb: Callable[..., None]) -> Callable[..., None]:
    """The verb with --quiet and --no-color among its own options, since people type them last."""

    @functools.wraps(verb)
    def obeying(quiet: bool, no_color: bool, **arguments: Any) -> None:
        obey(quiet, no_color)
        verb(**arguments)

    hints = {**get_type_hints(verb, include_extras=True), "quiet": Quiet, "no_color": NoColor}
    defaults = {name: p.default for name, p in inspect.signature(verb).parameters.items()}
    keyword = inspect.Parameter.KEYWORD_ONLY
    obeying.__signature__ = inspect.Signature(  # type: ignore[attr-defined]  # what typer reads
        [
            inspect.Parameter(name, keyword, default=default, annotation=hints[name])
            for name, default in {**defaults, "quiet": False, "no_color": False}.items()
        ]
    )
    return obeying


WORD_SEPARATOR = "\0"
"""No argument of a process can contain it."""


class PlainHelpCommand(TyperCommand):
    """A command whose help shows a repeatable value as `<str>...`, where Typer shows the Python type."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Join the ``KEY=VALUE`` words after each `--what-if` into its value, since an option takes only one."""
        joined: list[str] = []
        for word in args:
            continues = joined[-2:-1] == ["--what-if"] or (joined and joined[-1].startswith("--what-if="))
            if continues and "=" in word and not word.startswith("-"):
                joined[-1] += WORD_SEPARATOR + word
            else:
                joined.append(word)
        return super().parse_args(ctx, joined)

    def get_help(self, ctx: Any) -> str:
        def repeated(match: re.Match[str]) -> str:
            return f"<{match[1].lower()}>...".ljust(len(match[0]))

        return re.sub(r"<list\[(\w+)]>", repeated, super().get_help(ctx))


def place(path: Path | None) -> Path | None:
    """An output path, checked before the work begins."""
    if path is not None:
        files.check_place(path)
    return path


def refuse_together(**options: object) -> None:
    """Raise `InvalidInput` where more than one of these options is given, since only one would have an effect."""
    given = [f"--{name.replace('_', '-')}" for name, value in options.items() if value]
    if len(given) > 1:
        raise InvalidInput(Problem(" and ".join(given), "cannot be combined", remedy="run them separately"))


Folder = Annotated[Path, typer.Argument(metavar="FOLDER", help="Project folder with a coe.yaml.", show_default=False)]
HERE = Path(".")
Yes = Annotated[
    bool,
    typer.Option("--yes", help="Approve running project code, sending API keys and making paid requests."),
]
Out = Annotated[Path, typer.Option("--out", "-o", help="Output file.", callback=place)]


def set_project(folder: Path) -> None:
    """Make the remedies of the running command apply to the project in a folder."""
    settings.project = folder
    command_folder.set(None if folder.resolve() == Path.cwd() else folder)


def say(text: str) -> None:
    """A message for people, on stderr."""
    if not settings.quiet:
        print(escape_controls(text), file=sys.stderr)


def show(text: str) -> None:
    """A result on standard output. A terminal gets it in its own width; a file or another program as it is."""
    text = escape_controls(text.rstrip("\n"))
    if sys.stdout.isatty():
        text = for_terminal(text, shutil.get_terminal_size().columns, bold=settings.color)
    print(text)


def for_terminal(text: str, width: int, *, bold: bool) -> str:
    """The text with lines that end between words. bold: for its first line, and for the titles of what is indented below them."""
    lines = text.split("\n")
    found = []
    for number, line in enumerate(lines):
        indent = " " * (len(line) - len(line.lstrip()))
        more = indent + "  " if indent else ""
        parts = [line]
        if len(line) > width:
            parts = textwrap.wrap(line, width, subsequent_indent=more, break_long_words=False, break_on_hyphens=False)
        is_title = (
            bool(line) and not indent and lines[number + 1 : number + 2] != [] and lines[number + 1].startswith("  ")
        )
        found += [f"\x1b[1m{part}\x1b[0m" if bold and (number == 0 or is_title) else part for part in parts]
    return "\n".join(found)


def wrote(path: Path, what: str) -> None:
    """Report that a file was written, and its content."""
    say(f"wrote {path}: {what}")


TELL_EVERY_S = 20.0
"""Seconds between two lines about the time left, where there is no bar."""
WARM_UP_SHARE = 0.25
WARM_UP_S = 60.0
"""The time left is shown after this share of a step, or after this time."""
SHOW_ACTIVITY_AFTER_S = 2.0
"""The age of a command from which a terminal shows its steps of unknown length."""


def _can_predict_end(step: str, done_share: float, elapsed_s: float) -> bool:
    """Return whether a step's pace so far predicts its end. At first, loading and compiling dominate that pace."""
    return not isinstance(step, UnevenStep) and (done_share >= WARM_UP_SHARE or elapsed_s >= WARM_UP_S)


class _TimeLeftColumn(TimeRemainingColumn):
    """The time left, once it can be predicted."""

    def render(self, task: Task) -> Text:
        is_known = _can_predict_end(task.fields["step"], task.percentage / 100, task.elapsed or 0.0)
        return super().render(task) if is_known else Text()


class _Progress(Progress):
    """Progress bars, and a spinner for the innermost `Activity`."""

    activities: tuple[Spinner, ...] = ()
    shows_activity_from_s = 0.0

    def get_renderables(self) -> Iterable[RenderableType]:
        yield from super().get_renderables()
        if time.monotonic() >= self.shows_activity_from_s:
            yield from self.activities[-1:]


@contextmanager
def steps() -> Iterator[Callable[[str, int, int], None]]:
    """Progress of work in steps: a line on stderr for each that takes a while, with a bar where that is a terminal.

    A step's name may be followed by a tab and a changing detail, such as the dollars spent. What is printed meanwhile
    does not reach standard output.
    """
    console = Console(stderr=True, no_color=not settings.color, quiet=settings.quiet)
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(complete_style="blue", finished_style="blue"),
        MofNCompleteColumn(),
        _TimeLeftColumn(),
        TextColumn("{task.fields[detail]}", markup=False),
    )
    with quiet_solver(), _Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as bar:
        settings.bar = bar
        bar.shows_activity_from_s = _STARTED_S + SHOW_ACTIVITY_AFTER_S
        tasks: dict[str, TaskID] = {}
        began: dict[str, tuple[float, int]] = {}
        told_s = 0.0

        def advance(step: str, done: int, total: int) -> None:
            nonlocal told_s
            if isinstance(step, Announcement):
                say(f"  {step}")
                return
            if isinstance(step, Activity):
                bar.activities = (
                    (*bar.activities, Spinner("line", f"{step} …")) if done < total else bar.activities[:-1]
                )
                return

            name, _, detail = step.partition("\t")
            now_s = time.monotonic()
            began_s, before = began.setdefault(name, (now_s, done))
            if not console.is_terminal and before < done < total and now_s - max(told_s, began_s) >= TELL_EVERY_S:
                told_s = now_s
                left = datetime.timedelta(seconds=round((now_s - began_s) * (total - done) / (done - before)))
                forecast = f"{left} left" if _can_predict_end(step, done / total, now_s - began_s) else ""
                say("  " + ", ".join(filter(None, [f"{done / total:.0%}", forecast, detail])))

            if name not in tasks:
                tasks[name] = bar.add_task(name, total=total, detail=detail, step=step)
                if not console.is_terminal:
                    say(f"{name} …")
            bar.update(tasks[name], completed=done, total=total, visible=done < total, detail=detail, step=step)

        yield advance


@contextmanager
def paused() -> Iterator[None]:
    """A block within `steps` in which the progress bar is hidden, so that a question stays readable."""
    bar = settings.bar
    if bar is not None and not bar.disable:
        bar.stop()
    yield
    if bar is not None:
        bar.start()


@contextmanager
def quiet_solver() -> Iterator[None]:
    """Keep the output of the solver's C++ code out of standard output, which is for our data."""
    sys.stdout.flush()
    saved, sink = os.dup(1), os.open(os.devnull, os.O_WRONLY)
    os.dup2(sink, 1)
    try:
        yield
    finally:
        ctypes.CDLL(None).fflush(None)  # C's buffered output must go to the sink, too
        os.dup2(saved, 1)
        os.close(saved)
        os.close(sink)


def today() -> str:
    """Today's date, YYYY-MM-DD, UTC."""
    return datetime.datetime.now(datetime.UTC).date().isoformat()

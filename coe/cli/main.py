"""The program `coe`: finds the command, runs it, and turns errors into messages and exit codes.

0 ok · 1 runtime error · 2 usage or invalid file · 3 infeasible · 4 SLO violated · 5 cannot certify · 130 interrupted

A command's module is imported only when it is called, so that help prints quickly.
"""

from __future__ import annotations

import gc
import io
import os
import sys
import traceback
from functools import cache
from importlib import import_module
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

import coe
from coe.errors import CoeError, InvalidInput, command_folder, is_cluster_folder
from coe.utils.escapes import escape_controls

VERBS = {
    "init": ("coe.cli.commands:init", "Create a coe.yaml or a starter project."),
    "check": ("coe.cli.commands:check", "Estimate monthly cost and savings, without a cluster."),
    "up": ("coe.cli.commands:up", "Update the plan, deploy it and print the URL."),
    "report": ("coe.cli.commands:report", "Report the actual cost and savings."),
    "score": ("coe.cli.score:score", "Score a whole table offline."),
    "plan": ("coe.cli.commands:plan", "Show the placement and its cost, or compare plans."),
    "simulate": ("coe.cli.commands:simulate", "Simulate the plan under a load, a trace or failures."),
    "bench": ("coe.cli.commands:bench", "Load test a running service."),
    "sample": ("coe.cli.sample:sample", "Export live inputs, or recertify on them."),
    "import": ("coe.cli.imports:app", "Import predictions, prices, profiles and traces."),
    "doctor": ("coe.cli.doctor:doctor", "Diagnose this machine or a cluster."),
    "gateway": ("coe.cli.gateway:gateway", "Run the LLM gateway without a cluster."),
    "token": ("coe.cli.tokens:app", "Create, list and revoke client tokens."),
    "forget": ("coe.cli.commands:forget", "Delete the data that a gateway stores for a client."),
    "down": ("coe.cli.commands:down", "Stop what `coe up` started."),
}
"""Name -> module and function, and a one-line description."""


INTERRUPTED = 130
"""The exit code after Ctrl-C."""


LEFT_OUT = ("fastapi", "grpc", "numba", "ray", "scipy")
"""Packages that the distribution coe-gateway leaves out: `deployments/gateway/pyproject.toml`."""
UNIX_MODULES = ("fcntl", "resource")
GC_ALLOCATIONS = 5_000
"""The new objects between two garbage collections. At Python's 700, they take 6% of `coe check`."""


class _Verbs(TyperGroup):
    """The verbs as a group of commands, each imported when it is called."""

    def list_commands(self, ctx: Any) -> list[str]:  # noqa: ARG002
        return list(VERBS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:  # noqa: ARG002
        if cmd_name not in VERBS:
            return None
        module, name = VERBS[cmd_name][0].split(":")
        return _command(cmd_name, getattr(import_module(module), name))

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002
        with formatter.section("Commands"):
            formatter.write_dl([(name, summary) for name, (_, summary) in VERBS.items()])


@cache
def _command(name: str, definition: Any) -> Any:
    """Return the command for a function or a Typer application. Typer is slow to read their signatures."""
    from coe.cli.console import PlainHelpCommand, with_common_flags

    if isinstance(definition, typer.Typer):
        for subcommand in definition.registered_commands:
            subcommand.cls = PlainHelpCommand
        return typer.main.get_command(definition)

    app = typer.Typer(**OPTIONS)
    app.command(name, cls=PlainHelpCommand)(with_common_flags(definition))
    return typer.main.get_command(app)


OPTIONS: dict[str, Any] = {
    "rich_markup_mode": None,
    "pretty_exceptions_enable": False,
    "add_completion": False,
    "context_settings": {"help_option_names": ["-h", "--help"]},
}

app = typer.Typer(
    name="coe",
    cls=_Verbs,
    help="Reduce inference cost with model cascades: cheap models answer first and escalate uncertain queries to a larger one.",
    epilog="\b\nTo start:\n  coe init try-it && cd try-it && coe check\n  serve run coe.serve:app project=.\n\n"
    "Exit codes: 0 success, 1 runtime error, 2 invalid file or usage, 3 no feasible plan, 4 "
    "SLO or limit violated, 5 not certified, 6 too many failed rows, 130 interrupted.",
    no_args_is_help=True,
    **OPTIONS,
)


def _print_version(wanted: bool) -> None:
    """Print the version and stop, before a verb is asked for."""
    if wanted:
        print(coe.__version__)
        raise typer.Exit


@app.callback()
def common(
    quiet: Annotated[
        bool, typer.Option("--quiet", "-q", help="Print only errors on stderr, without progress.")
    ] = False,
    no_color: Annotated[bool, typer.Option("--no-color", help="Disable colors, like NO_COLOR.")] = False,
    version: Annotated[  # noqa: ARG001  # its callback acts
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_print_version)
    ] = False,
) -> None:
    """Apply the global options."""
    from coe.cli.console import CommandSettings, obey, settings

    settings.quiet, settings.color = CommandSettings.quiet, CommandSettings.color
    obey(quiet, no_color)


def main() -> None:
    """Run the command line and exit."""
    gc.set_threshold(GC_ALLOCATIONS)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="replace")  # not every terminal has every character

    code = run(sys.argv[1:])

    # Freezing spares the search for cycles at the exit. Triton, which torch loads, would list its objects as leaks.
    if "triton" not in sys.modules:
        gc.freeze()
    sys.exit(code)


def run(arguments: list[str]) -> int:
    """Run the command line; the exit code."""
    try:
        code = app(arguments, standalone_mode=False)
        sys.stdout.flush()  # here, since a reader that has gone is no error
        if code == INTERRUPTED:  # typer has caught it
            raise KeyboardInterrupt
    except CoeError as error:
        _complain(error)
        return error.exit_code
    except KeyboardInterrupt, typer.Abort:
        print("interrupted", file=sys.stderr)
        return INTERRUPTED
    except BrokenPipeError:  # `coe plan | head -1`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except OSError as error:  # a full disk, a folder without write permission: neither a mistake in a file nor in coe
        _trace()
        print(f"error: {_describe_os_error(error)}", file=sys.stderr)
        return 1
    except Exception as error:
        if hasattr(error, "show") and hasattr(error, "exit_code"):  # a usage error of the command line
            error.show()
            return 2
        _trace()
        if isinstance(error, ModuleNotFoundError) and error.name in UNIX_MODULES:
            print("error: only Linux and macOS are supported; on Windows, use WSL 2", file=sys.stderr)
            return 1
        if isinstance(error, ModuleNotFoundError) and error.name in LEFT_OUT:
            print(
                f"error: {error.name} is not installed: this command needs the coe package, not just coe-gateway",
                file=sys.stderr,
            )
            return 1
        print(escape_controls(f"error: {type(error).__name__}: {error}"), file=sys.stderr)
        print(
            "This is a bug in coe, not a problem with your files. Set COE_TRACEBACK=1 to see the traceback.",
            file=sys.stderr,
        )
        return 1
    finally:
        _forget_project()
    return code if isinstance(code, int) else 0


def _describe_os_error(error: OSError) -> str:
    try:
        os.getcwd()
    except FileNotFoundError:
        return (
            "the working directory has been deleted. In a Ray job, a second node on the same machine replaces the "
            "job's folder; run the command in a folder of your own instead"
        )
    return f"{f'{error.filename}: ' if error.filename else ''}{error.strerror or error}"


def _trace() -> None:
    """Print the traceback if COE_TRACEBACK is set."""
    if "COE_TRACEBACK" in os.environ:
        traceback.print_exc()


def _complain(error: CoeError) -> None:
    """One line per problem, so that editors and people find each place."""
    from coe.cli.console import settings
    from coe.cli.remedies import expand_short_entry

    lines = [str(error)]
    if isinstance(error, InvalidInput):
        folder = settings.project
        lines = [str(problem if folder is None else expand_short_entry(problem, folder)) for problem in error.problems]
    if len(lines) > 1:
        lines = [f"{len(lines)} problems", *(f"  {line}" for line in lines)]

    print("error: " + escape_controls("\n".join(lines)), file=sys.stderr)


def _forget_project() -> None:
    """Keep a command's project out of the messages of the next command in this process."""
    command_folder.set(None)
    is_cluster_folder.set(False)
    if console := sys.modules.get("coe.cli.console"):  # `coe --help` is faster without importing it
        console.settings.project = None


if __name__ == "__main__":
    main()

"""The command `coe gateway`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.cli.consent import ask_first
from coe.cli.console import HERE, Folder, Yes, say
from coe.errors import Command, InvalidInput, Problem
from coe.types.access import address


def gateway(
    folder: Folder = HERE,
    processes: Annotated[
        int, typer.Option("--processes", min=1, help="Number of worker processes; use about one per core.")
    ] = 1,
    yes: Yes = False,
) -> None:
    """Run the LLM gateway in the foreground on this machine, without a cluster.

    For containers and service managers: SIGTERM stops it after in-flight requests finish, and SIGHUP reloads coe.yaml.
    `coe report` and the dashboard work as they do after `coe up`.

    \b
    Example:
      coe gateway my-gateway
    """
    from coe.gateway.capacity import most_requests
    from coe.gateway.process import serve
    from coe.gateway.project.access_notes import access_notes
    from coe.gateway.project.config import standalone_config
    from coe.gateway.project.kind import Gateway
    from coe.gateway.project.prompts import who_gets_prompts
    from coe.io.web.open_files import allow_open_files
    from coe.opening import kind_of
    from coe.project.file import FILE
    from coe.project.folder import ProjectFolder

    ask_first(folder, yes=yes)
    project = ProjectFolder(folder)
    if not isinstance(kind_of(project), Gateway):
        rule, remedy = "defines no LLM routes", f"serve classifiers with {Command('up')}"
        raise InvalidInput(Problem(str(Path(folder) / FILE), rule, remedy=remedy))
    project.cache.make_folder()
    config, settings = standalone_config(project), project.file.service

    def ready() -> None:
        for note in (who_gets_prompts(config), *access_notes(config)):
            say(note)
        most = processes * most_requests(config, allow_open_files())
        say(f"Accepting up to {most:,} concurrent requests; further ones get a 503. Raise the limit with --processes.")
        say(f"http://{address(settings.host, settings.port)}/v1 is ready: use it as the base_url of your applications.")

    serve(lambda: standalone_config(ProjectFolder(folder)), settings.host, settings.port, ready, processes)

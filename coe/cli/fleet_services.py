"""`coe up`, `coe down` and `coe report` in a fleet's folder. Each imports Ray only if it must."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from coe.cli.console import say, set_project, steps
from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.services.shutdown import describe_other_service, down
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage import files
from coe.project.fleet_file import read_fleet
from coe.project.folder import Confirm
from coe.project.kind import Output, json_text


def refuse_project_options(folder: Path, command: str, options: Mapping[str, object]) -> None:
    """Raise `InvalidInput` if one of these options has a value, since they need a project's folder."""
    for option, value in options.items():
        if value:
            words = [option] if value is True else [option, str(value)]
            commands = []
            for name in read_fleet(folder).projects:
                with naming_project(folder / name):
                    commands.append(f"  {Command(command, *words)}")

            remedy = "\n".join(["run one of:", *commands])
            raise InvalidInput(Problem(option, "applies to one project, not to a fleet", remedy=remedy))


def start_fleet(folder: Path, go_on: Confirm, *, local: bool, address: str | None, replace: bool) -> Output:
    """Deploy all projects, and list their URLs."""
    from coe.deploy.fleets.deployment import up_fleet

    set_project(folder)
    with steps() as progress:
        urls = up_fleet(FleetFolder(folder, progress, go_on), local=local, address=address, replace=replace, notify=say)

    lines = [f"{name} is ready" + (f" at {url}/" if url else "") for name, url in urls.items()]
    return Output(verbatim="\n".join([*lines, f"Costs: {Command('report')}      Stop: {Command('down')}"]))


def stop_fleet(folder: Path, address: str | None) -> None:
    """Stop what `coe up` has started of each project."""
    set_project(folder)
    fleet = FleetFolder(folder)

    is_left_running = False
    for name, project in fleet.projects.items():
        with naming_project(project.folder):
            has_stopped = down(project, address, say)
            other = "" if has_stopped else describe_other_service(project, address)

        say(f"{name}: {'stopped' if has_stopped else other or 'nothing was stopped'}")
        is_left_running |= bool(other)

    if not is_left_running:
        fleet.forget_served()


def report_fleet(folder: Path, *, month: str | None, html: Path | None, as_json: bool) -> Output:
    """Show the fleet's bill as text or JSON, or write it as a page."""
    from coe.deploy.fleets.bill import fleet_report

    set_project(folder)
    with steps() as progress:
        progress("reading the ledgers", 0, 1)
        report = fleet_report(FleetFolder(folder, progress), month)

    if html is not None:
        files.write_text(html, report.page())
        return Output(notes=[f"wrote {html}: open it in a browser"])
    return Output(verbatim=json_text(report.as_dict()) if as_json else report.text())

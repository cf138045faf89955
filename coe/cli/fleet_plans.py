"""`coe check` and `coe plan` in a fleet's folder."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from coe.cli.console import set_project, steps
from coe.deploy.commands import Classifiers
from coe.deploy.fleets.folder import FleetFolder, naming_project
from coe.deploy.fleets.summary import fleet_details, fleet_summary, variant_table
from coe.deploy.fleets.what_if import price_variant
from coe.errors import CannotCertify, Command, Infeasible, InvalidInput, Problem
from coe.project.fleet_file import read_fleet
from coe.project.folder import Confirm, run_as_reader
from coe.project.kind import Output, PlanOptions, json_text, price_age_notes, written_files_note
from coe.project.refutation import is_unguarded, live_evidence
from coe.types.fleets import FleetPlan


def check_fleet(folder: Path, go_on: Confirm, *, svg: Path | None, as_json: bool, name: str | None) -> Output:
    """Check each project, and then plan them together."""
    _refuse_options(folder, "check", {"--svg": svg, "--name": name})

    set_project(folder)
    with steps() as progress:
        fleet = FleetFolder(folder, progress, go_on)
        fleet.validate()
        warnings = [note for project in fleet.projects for note in _check_project(fleet, project)]
        plan = fleet.plan()

    failure = _refutation(fleet, plan)
    if as_json:
        return Output(verbatim=_json(plan), notes=warnings, failure=failure)
    return Output(verbatim=fleet_summary(plan), notes=[*warnings, *price_age_notes(plan.offers)], failure=failure)


def plan_fleet_folder(folder: Path, options: PlanOptions) -> Output:
    """Show a fleet's plan, compare it with its what-ifs, or write its cluster files."""
    inputs = {"--against": options.against, "--measure": options.measure, "--regions": options.regions}
    outputs = {"--svg": options.svg, "--html": options.html, "--yaml": options.as_yaml, "--trial": options.trial}
    _refuse_options(folder, "plan", {**inputs, **outputs})

    set_project(folder)
    with steps() as progress:
        fleet = FleetFolder(folder, progress)
        if options.what_ifs:
            return _compare(fleet, options)
        if options.write is not None:
            from coe.deploy.fleets.cluster_files import write_fleet_files  # imports Ray

            return Output(notes=[*write_fleet_files(fleet, options.write), written_files_note(options.write)])
        plan = fleet.plan()

    return Output(verbatim=_json(plan) if options.as_json else f"{fleet_summary(plan)}\n\n{fleet_details(plan)}")


def _check_project(fleet: FleetFolder, name: str) -> list[str]:
    """Check one project alone, and return a note if it has warnings."""
    project = fleet.projects[name]
    with naming_project(project.folder):
        check = run_as_reader(project, "coe check", lambda: Classifiers(project).estimate(None, None, is_brief=True))
        if check.refusal:
            raise CannotCertify(f"its cascade is not certified; for the reasons: {Command('check')}")

        count = len(check.warnings)
        return [f"{name} has {count} warning{'s' if count > 1 else ''}: {Command('check')}"] if count else []


def _refutation(fleet: FleetFolder, plan: FleetPlan) -> CannotCertify | None:
    for name, tenant in plan.tenants.items():
        project = fleet.projects[name]
        if is_unguarded(project.file, tenant.plan) and (reason := live_evidence(project, tenant.plan).refutation):
            return CannotCertify(f"{name}: {reason}, so no command will use this plan")
    return None


def _compare(fleet: FleetFolder, options: PlanOptions) -> Output:
    fleet.validate()
    variants = [price_variant(fleet, changes) for changes in ({}, *options.what_ifs)]

    failure = None
    if all(variant.plan is None for variant in variants[1:]):
        failure = Infeasible([f"the changes {variant.name}" for variant in variants[1:]])
    if not options.as_json:
        return Output(verbatim=variant_table(variants), failure=failure)

    rows = [
        vars(each) | {"plan": each.plan and each.plan.model_dump(mode="json", exclude_none=True)} for each in variants
    ]
    return Output(verbatim=json_text(rows), failure=failure)


def _refuse_options(folder: Path, command: str, options: Mapping[str, object]) -> None:
    for option in (option for option, value in options.items() if value):
        with naming_project(folder / read_fleet(folder).projects[0]):
            remedy = f"remove it, or add it to a command such as `{Command(command)}`"
        raise InvalidInput(Problem(option, "applies to one project, not to a fleet", remedy=remedy))


def _json(plan: FleetPlan) -> str:
    return plan.model_dump_json(indent=1, exclude_none=True)

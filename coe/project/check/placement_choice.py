"""The explanation of a project's placement. The prices of the other fleets take a search each, and so are stored."""

from __future__ import annotations

from dataclasses import replace

from pydantic import TypeAdapter

from coe.ledger.report.views.placement_table import PlacementOption, placement_lines, placement_section
from coe.ledger.report.views.sections import Section
from coe.placement.placement_options import placement_options, with_fleet_prices
from coe.project.cache import RESULTS, ProjectCache
from coe.project.folder import showing
from coe.project.stages.plans import Plans
from coe.types import Plan

_CALLS_FILE = f"{RESULTS}/placement-calls.json"
_FLEETS_FILE = f"{RESULTS}/placement-options.json"
_OPTIONS = TypeAdapter(list[PlacementOption])


def placement_text(plans: Plans, plan: Plan, *, has_fleets: bool) -> str:
    """Return the table of the models of a project's plan on each listed GPU type. It is empty if none is listed."""
    project = plans.project
    request = plans.request([plan.cascade.unmonitored])
    options = placement_options(plan, request)

    if has_fleets and (stored := _stored_options(project.cache, _FLEETS_FILE, plan.fingerprint())):
        options = stored
    elif has_fleets and options:
        with showing(project, "pricing other placements"):
            options = with_fleet_prices(options, plan, request)
        _store_options(project.cache, _FLEETS_FILE, plan, options)

    return "\n".join(placement_lines(options, has_fleets=has_fleets))


def store_call_prices(plans: Plans, plan: Plan) -> None:
    """Store the table without the other fleets, which needs no search, for the reports on a plan."""
    cache = plans.project.cache
    if not cache.is_fresh(_CALLS_FILE, {"plan": plan.fingerprint()}):
        _store_options(cache, _CALLS_FILE, plan, placement_options(plan, plans.request([plan.cascade.unmonitored])))


def stored_placement_sections(cache: ProjectCache, plan_fingerprint: str) -> list[Section]:
    """Return the table for a report, if it has been computed for that plan. A report never runs models or plans."""
    if options := _stored_options(cache, _FLEETS_FILE, plan_fingerprint):
        return [placement_section(options, has_fleets=True)]

    if options := _stored_options(cache, _CALLS_FILE, plan_fingerprint):
        section = placement_section(options, has_fleets=False)
        hint = "Run `coe plan --details` to add the monthly cost with each model forced onto each type."
        return [replace(section, sentences=(*section.sentences, hint))]
    return []


def _store_options(cache: ProjectCache, name: str, plan: Plan, options: list[PlacementOption]) -> None:
    cache.store_text(name, {"plan": plan.fingerprint()}, _OPTIONS.dump_json(options).decode())


def _stored_options(cache: ProjectCache, name: str, plan_fingerprint: str) -> list[PlacementOption]:
    if not cache.is_fresh(name, {"plan": plan_fingerprint}):
        return []
    return _OPTIONS.validate_python(cache.read_json(name))

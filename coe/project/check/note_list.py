"""The notes of a `Check`: those that it stores, and those that follow from its other fields."""

from __future__ import annotations

from collections.abc import Iterator

from coe.errors import Command
from coe.io.data.labels import in_yaml
from coe.ledger.report.views.month import autoscaling_advice, constant_load_note, load_warnings
from coe.project.check.cheaper_model import CheaperModel, serve_anyway_advice
from coe.project.check.findings import CheckFindings
from coe.project.check.outage_text import outage_lines
from coe.project.check.paid_notes import paid_capacity_line
from coe.project.check.plan_text import passed_over
from coe.project.check.recall_text import recall_warning
from coe.types import Plan
from coe.types.load_limits import needs_load_balancer
from coe.types.notes import Note, with_code


def all_notes(check: CheckFindings) -> tuple[Note, ...]:
    """Return the warnings, then the tips with the largest saving first, then the remarks. Each text occurs once."""
    plan = check.plan
    notes = [
        *with_code("not_certified", [check.refusal]),
        *with_code("certificate_refuted", [check.refutation]),
        *with_code("recall_loss", [recall_warning(plan.workload, check.recall_losses)]),
        *listed_warnings(check),
        *load_balancer_notes(plan),
        *sorted(cost_tips(check), key=lambda tip: -tip.saved_usd),
        *with_code("simpler_cascade", [str(check.simpler_option or "")]),
        *_remarks(check),
    ]
    return tuple(dict.fromkeys(notes))


def listed_warnings(check: CheckFindings) -> Iterator[Note]:
    """Yield what the user should decide, correct or verify, as listed under "Warnings"."""
    plan = check.plan
    rival = check.cheaper_model
    if rival is not None and not _wins_by_gpus(check, rival):
        yield Note("cheaper_single_model", rival.describe(plan.workload, is_explicit=check.is_written))
    if check.is_choice_open and (advice := autoscaling_advice(plan, None)):
        yield Note("fixed_fleet_loses", advice[0])  # a fixed fleet may be the only reason why the cascade loses

    if check.is_rebalanced:
        class_name = in_yaml([check.classes[0].name])[1:-1]  # quoted as needed, without the list's brackets
        yield Note(
            "balanced_classes",
            "The classes are balanced in the data. If they are imbalanced in production, accuracy and cost will "
            f"differ: set their prevalence, as in `prevalence: {{{class_name}: 0.5%}}`.",
        )

    yield from load_warnings(plan, check.daily_cycle)
    yield from (note for note in check.notes if note.severity == "warning")
    if check.found is not None:
        yield from check.found.warnings()


def cost_tips(check: CheckFindings) -> Iterator[Note]:
    """Yield the changes that would lower the cost."""
    yield from (note for note in check.notes if note.severity == "tip")
    if check.cheaper_types is not None:
        yield check.cheaper_types.tip(check.plan)

    if (advice := autoscaling_advice(check.plan, check.daily_cycle)) is not None:
        text, saved_usd = advice
        yield Note("autoscaling", text, saved_usd=saved_usd)


def load_balancer_notes(plan: Plan) -> Iterator[Note]:
    """Yield a warning if one node cannot receive all requests."""
    if needs_load_balancer(plan):
        yield Note(
            "needs_load_balancer",
            "One node's proxy cannot carry this load, so clients need a load balancer. "
            f"See {Command('plan', '--details')}.",
        )


def passed_over_notes(check: CheckFindings) -> Iterator[Note]:
    """Name a cheaper cascade that was rejected for missing a class."""
    rejected = passed_over(check.plan)
    if rejected is None:
        return

    workload = check.plan.workload
    advice = ""
    if rejected.is_single and not workload.is_label_free and not workload.seeks_accuracy:
        advice = serve_anyway_advice(rejected.cascade, workload, is_explicit=check.is_written)
    yield Note("cascade_passed_over", f"{rejected} {advice}".rstrip())


def _remarks(check: CheckFindings) -> Iterator[Note]:
    plan = check.plan
    yield from (note for note in check.notes if note.severity == "info")
    yield from passed_over_notes(check)
    yield from with_code("paid_capacity", [paid_capacity_line(plan)])
    yield from with_code("voter_outage", outage_lines(plan))
    yield from with_code("log_status", [check.log_status])
    yield from with_code("matches_pipeline", check.comparisons)

    if plan.month is None:
        yield Note("assumed_constant_load", constant_load_note(plan, check.daily_cycle))


def _wins_by_gpus(check: CheckFindings, rival: CheaperModel) -> bool:
    """Return whether the rival is the reference model, and takes more owned GPUs for the same cost."""
    saves_gpus = check.owned_fleet is not None and check.owned_fleet.saves_gpus
    return saves_gpus and rival.single.member == check.plan.workload.reference and not check.is_choice_open

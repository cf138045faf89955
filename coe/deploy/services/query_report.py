"""`coe report --query`, which explains one answer from the ledger."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from coe.cascade.explanation import TierExplanation, explain_answer, explanation_lines
from coe.cost import formatting
from coe.deploy.services.bills import served_plans
from coe.errors import InvalidInput, Problem
from coe.ledger.reading import DISK_FULL, unwritten_notes
from coe.ledger.unwritten import is_disk_full
from coe.project.kind import Output, json_text
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.causes import Cause
from coe.types.records import Answer

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject

MAX_SHOWN = 10
"""The latest answers that are shown for an ID that clients have used several times."""


def report_on_query(project: ClassifierProject, query_id: str, *, as_json: bool) -> Output:
    """Explain the answers to an item ID, under any plan that the project has served.

    Raises:
        InvalidInput: No ledger has a line for that ID.
    """
    served = served_plans(project, every_line=True)
    found = [(plan, answer) for plan, ledger in served for answer in ledger.answers_to(query_id)]
    if not found:
        remedy = "use the `id` of an answer; the ledger has it a second later, and until `keep_days` ends"
        if any(ledger.is_sampled for _, ledger in served):
            remedy = "set `service.ledger.sample: 1`, since this ledger has lines for only some of the queries"
        if gaps := _unwritten(project):
            remedy = f"its record may be among those that are missing. {gaps}"
        raise InvalidInput(Problem("--query", "is in no ledger of this project", query_id, remedy))

    latest = sorted(found, key=lambda entry: entry[1].done_s)[-MAX_SHOWN:]
    notes = (
        [f"These are the latest {MAX_SHOWN} of {len(found):,} answers to this ID."] if len(found) > MAX_SHOWN else []
    )
    if as_json:
        return Output(verbatim=json_text([_as_json(*entry) for entry in latest]), notes=notes)
    return Output(verbatim="\n\n".join("\n".join(_lines(*entry)) for entry in latest), notes=notes)


def _unwritten(project: ClassifierProject) -> str:
    """Describe the records that the ledger's disk has rejected, if there are any."""
    folder = project.cache.path(LEDGER)
    return " ".join(unwritten_notes(folder)) or (DISK_FULL if is_disk_full(folder) else "")


def _tiers(plan: Plan, answer: Answer) -> list[TierExplanation]:
    return explain_answer(answer, plan.cascade, plan.pool.classes, plan.outages)


def _node_types(plan: Plan, tiers: list[TierExplanation]) -> dict[str, list[str]]:
    """Return the instance types or APIs on which the plan runs each model that was asked."""
    models = [vote.model for tier in tiers for vote in tier.votes]
    return {model: [p.api or p.node_type for p in plan.all_placements if model in p.members] for model in models}


def _as_json(plan: Plan, answer: Answer) -> dict[str, Any]:
    tiers = _tiers(plan, answer)
    marks = {name: value for name in ("cause", "without", "borderline", "side") if (value := getattr(answer, name))}
    return {
        "id": answer.query_id,
        "answer": plan.pool.classes[answer.answer] if answer.answer >= 0 else None,
        "status": answer.status,
        **marks,
        "arrival_s": answer.arrival_s,
        "latency_s": answer.done_s - answer.arrival_s,
        "release": plan.short_fingerprint,
        "nodes": _node_types(plan, tiers),
        "tiers": [tier.as_json() for tier in tiers],
    }


def _lines(plan: Plan, answer: Answer) -> Iterator[str]:
    result = "no answer" if answer.answer < 0 else f"{plan.pool.classes[answer.answer]!r} from tier {answer.tier + 1}"
    latency = formatting.seconds(answer.done_s - answer.arrival_s)
    yield f"Query {answer.query_id!r}: {result} after {latency}"
    yield f"Release {plan.short_fingerprint}, {formatting.moment(answer.arrival_s)}"
    yield from _remarks(plan, answer)

    tiers = _tiers(plan, answer)
    if not tiers:
        yield "The ledger has no votes for it."
        return

    yield ""
    yield from explanation_lines(tiers)
    yield ""
    yield "Nodes: " + ", ".join(f"{model} on {' or '.join(types)}" for model, types in _node_types(plan, tiers).items())


def _remarks(plan: Plan, answer: Answer) -> Iterator[str]:
    if answer.status == "fallback":
        yield "The answer is degraded: its tier had escalated it, but no later one answered."
    if answer.cause:
        yield str(Cause.parse(answer.cause))
    if answer.without:
        yield f"A reduced cascade decided, without {answer.without}."
    if answer.borderline:
        reason = "the last tier had no room" if answer.borderline == "answered" else "there was room, or no credit"
        yield f"It was borderline, and {answer.borderline}: {reason}."
    if plan.cascade.shadow_of is not None:
        yield "It was in the live share." if answer.side == "cascade" else "It was in shadow mode."

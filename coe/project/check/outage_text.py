"""The lines of `coe check` on the loss of each voter."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from coe.types import SURVIVING_UTILISATION, Plan
from coe.types.outages import VoterOutage


def outage_lines(plan: Plan) -> Iterator[str]:
    """Yield a sentence for each outcome of losing a voter, with the share of the queries that then escalates."""
    by_outcome: dict[tuple[str, str], list[VoterOutage]] = {}
    for outage in plan.outages:
        by_outcome.setdefault((_answering(outage), _capacity(plan, outage)), []).append(outage)

    for (answering, capacity), outages in by_outcome.items():
        voters = _either(" + ".join(outage.without) for outage in outages)
        shares = [f"{outage.escalated:.0%}" for outage in outages]
        escalated = _either(shares if len(set(shares)) > 1 else shares[:1])
        yield f"Without {voters}, {answering.format(escalated)}{capacity}."


def outages_as_dicts(plan: Plan) -> list[dict[str, object]]:
    """Return the same facts as JSON-compatible values."""
    return [
        outage.model_dump(mode="json", exclude={"cascade"}) | {"certified": outage.cascade is not None}
        for outage in plan.outages
    ]


def _answering(outage: VoterOutage) -> str:
    """Return a template for the share of the queries that reach the last tier."""
    if outage.cascade is None:
        return "no cascade is certified, and {} of the queries reach the last tier"
    if len(outage.cascade.tiers) == 1:
        return "{} of the queries go to the last tier"
    return "a certified cascade escalates {}"


def _capacity(plan: Plan, outage: VoterOutage) -> str:
    """Say whether the busiest model can take the load, and what happens if not."""
    if outage.bottleneck is None:
        return ""
    if outage.fits or (outage.cascade is None and outage.utilization <= SURVIVING_UTILISATION):
        return f", which {outage.bottleneck} can take"

    has_other_answer = not set(plan.cascade.tiers[0].members) <= set(outage.without) or len(plan.cascade.tiers) > 2
    excess = "degraded answers" if has_other_answer and not plan.workload.rejects_degraded else "503"
    return f", which {outage.bottleneck} cannot take within the SLO: at the peak, some get {excess}"


def _either(words: Iterable[str]) -> str:
    *others, last = words
    return f"{', '.join(others)} or {last}" if others else last

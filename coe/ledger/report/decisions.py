"""How queries were decided, for reports and the dashboard: dissent, the credit of `at_peak`, and a live share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from coe.cost import formatting
from coe.cost.money import dollars
from coe.types import Count, Fraction, FrozenModel, Name, NotNegative, Plan
from coe.types.decisions import borderline_key, dissent_key, escalations_key, side_key, side_tier_key


class VoterDissent(FrozenModel):
    """One voter's part in its tier's escalations.

    Attributes:
        tier: The tier's index, from 0.
        model: The voter.
        escalations: The queries that the tier escalated.
        alone: The share of them in which all other voters agreed on another answer.
        alone_at_most: The same if every vote that never arrived had made it so.
        upheld: The share of its lone dissents in which a later tier gave its answer. None if there were none.
    """

    tier: Count
    model: Name
    escalations: Count
    alone: Fraction
    alone_at_most: Fraction
    upheld: Fraction | None

    @property
    def alone_text(self) -> str:
        """`alone`, as a range if missing votes widen it."""
        low, high = f"{self.alone:.0%}", f"{self.alone_at_most:.0%}"
        return low if low == high else f"{low} to {high}"


class CreditUse(FrozenModel):
    """The use of the credit of `at_peak`.

    Attributes:
        borderline: The answered queries whose score was between the two thresholds.
        answered: Those that did not escalate.
        earned: The answers that they have earned.
        saved_usd_per_month: The planned saving against a fixed fleet with one threshold. None if there is no such plan.
    """

    borderline: Count
    answered: Count
    earned: NotNegative
    saved_usd_per_month: float | None


class Side(FrozenModel):
    """The regular answers on one side of a live share. `escalated` is the share of them that the last tier gave."""

    answers: Count
    mean_latency_s: NotNegative | None
    escalated: Fraction | None = None


class Decisions(FrozenModel):
    """How the queries of a period were decided. `cascade` and `reference` are the sides of a live share."""

    dissent: tuple[VoterDissent, ...] = ()
    credit: CreditUse | None = None
    cascade: Side | None = None
    reference: Side | None = None


def decisions_of(plan: Plan, counts: Counter[str]) -> Decisions | None:
    """Return the figures for the counts of `coe.types.decisions`, or None if there are none."""
    decisions = Decisions(dissent=tuple(_dissent(plan, counts)), credit=_credit(plan, counts))
    if plan.cascade.live_share:
        live = _side("cascade", counts)
        in_last_tier = counts[side_tier_key("cascade", len(plan.cascade.tiers) - 1)]
        escalated = in_last_tier / live.answers if live.answers else None
        sides = {"cascade": live.model_copy(update={"escalated": escalated}), "reference": _side("reference", counts)}
        decisions = decisions.model_copy(update=sides)
    return None if decisions == Decisions() else decisions


def _dissent(plan: Plan, counts: Counter[str]) -> Iterator[VoterDissent]:
    for number, tier in enumerate(plan.cascade.tiers):
        escalations = counts[escalations_key(number)]
        for voter, model in enumerate(tier.members if escalations else ()):
            alone = counts[dissent_key("alone", number, voter)]
            judged = counts[dissent_key("judged", number, voter)]
            yield VoterDissent(
                tier=number,
                model=model,
                escalations=escalations,
                alone=alone / escalations,
                alone_at_most=(alone + counts[dissent_key("perhaps alone", number, voter)]) / escalations,
                upheld=counts[dissent_key("upheld", number, voter)] / judged if judged else None,
            )


def _credit(plan: Plan, counts: Counter[str]) -> CreditUse | None:
    if plan.cascade.borderline is None:
        return None

    answered = counts[borderline_key("answered")]
    borderline = answered + counts[borderline_key("escalated")]
    earned = plan.cascade.borderline.credit * borderline
    return CreditUse(borderline=borderline, answered=answered, earned=earned, saved_usd_per_month=saved_by_peak(plan))


def saved_by_peak(plan: Plan) -> float | None:
    """Return the dollars per month that `at_peak` saves on a fixed fleet, or None if that is unknown."""
    if plan.one_threshold_usd_per_month is None or plan.month is None:
        return None
    return plan.one_threshold_usd_per_month - plan.month.fixed.usd


def _side(name: str, counts: Counter[str]) -> Side:
    answers = counts[side_key(name, "answers")]
    return Side(
        answers=answers, mean_latency_s=counts[side_key(name, "latency_us")] / 1e6 / answers if answers else None
    )


# --- In words ---


def decision_sentences(plan: Plan, decisions: Decisions | None) -> Iterator[str]:
    """Yield the use of the credit and the comparison of the sides, if the plan has them."""
    if decisions is None:
        return

    if (credit := decisions.credit) is not None:
        saved = credit.saved_usd_per_month
        saving = f" The smaller fleet saves about {dollars(saved)} a month." if saved else ""
        yield (
            f"Peaks: {credit.answered:,} of {credit.borderline:,} borderline queries were answered early, on a credit "
            f"of {int(credit.earned):,}.{saving}"
        )

    if decisions.cascade is not None and decisions.reference is not None:
        live, shadowed = decisions.cascade, decisions.reference
        share = formatting.percent(live.answers / max(1, live.answers + shadowed.answers))
        escalated = "" if live.escalated is None else f", {live.escalated:.0%} escalated"
        yield (
            f"Live: the cascade gave {live.answers:,} answers ({share}{escalated}{_latency(live)}), and "
            f"{plan.cascade.shadow_of} gave {shadowed.answers:,} (in shadow mode{_latency(shadowed)})."
        )


def _latency(side: Side) -> str:
    return "" if side.mean_latency_s is None else f", mean latency {formatting.seconds(side.mean_latency_s)}"


def dissent_sentences(decisions: Decisions | None) -> Iterator[str]:
    """Yield a sentence on the lone dissenters of each tier."""
    voters = () if decisions is None else decisions.dissent
    for tier in dict.fromkeys(voter.tier for voter in voters):
        own = [voter for voter in voters if voter.tier == tier]
        shares = (
            f"{voter.model} {voter.alone_text}" + ("" if voter.upheld is None else f" (upheld: {voter.upheld:.0%})")
            for voter in own
        )
        yield f"Lone dissent in the {own[0].escalations:,} escalations of tier {tier + 1}: {', '.join(shares)}."

"""The first sentences of a report and of the dashboard: what is saved at the observed load.

Each function takes the `plan` and the `month` of a `Comparison`, and the answers per second of the whole service.
"""

from __future__ import annotations

from typing import NamedTuple

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import SAME, Monthly, dollars, monthly
from coe.ledger.report.pricing.baseline import downsized_month, is_rounded_down, is_underused, rounded_up_month
from coe.types import Plan
from coe.types.base import significant


class Headline(NamedTuple):
    """A sentence in two parts: the answer, which a page shows in color, and the rest."""

    answer: str
    rest: str

    @property
    def sentence(self) -> str:
        """The whole sentence."""
        return self.answer + self.rest


def headline(plan: Plan, month: Monthly, rate_per_s: float, *, has_failures: bool = False) -> Headline:
    """State the monthly saving at the observed load."""
    if month.is_single or (rate_per_s and not is_underused(plan, rate_per_s)):
        return _in_two_parts(month)

    cost = f"{dollars(month.usd)} a month"
    if not rate_per_s:
        return Headline("No answers" if has_failures else "No traffic", f", but the nodes cost {cost}.")

    month = downsized_month(plan, month, rate_per_s)
    if month.is_shadow or month.is_for_accuracy:
        return _in_two_parts(month)
    if month.single_usd is None:
        return Headline(f"The service costs {cost}", ". The cost of a single model at this load is unknown.")

    at_most = rounded_up_month(plan, month, rate_per_s)
    if (month.is_same or (month.saved or 0.0) < 0) and not at_most.is_same and (at_most.saved or 0.0) > 0:
        return _uncertain_saving(month, at_most)
    if month.is_same:
        return Headline("Nothing saved at this load", f": {cost} either way.")

    name = month.single_in_words
    alone = dollars(month.single_usd)
    if month.saved is None or month.saved < 0:
        return Headline("Nothing saved at this load", f": the service costs {cost}, and {name} would cost {alone}.")

    about = "About " if month.basis else ""
    rest = f" at this load: {dollars(month.usd)} instead of {alone} for {name} ({month.saved:.0%})."
    return Headline(f"{about}{dollars(month.single_usd - month.usd)} a month saved", rest)


def _uncertain_saving(at_least: Monthly, at_most: Monthly) -> Headline:
    """State a saving that depends on how the baseline's nodes are rounded."""
    low, high = (dollars(month.single_usd or 0.0) for month in (at_least, at_most))
    costs = (
        f"the service costs {dollars(at_most.usd)} a month, and {at_most.single_in_words} would cost {low} to {high}"
    )
    return Headline("The saving at this load is uncertain", f": {costs}.")


def below_headline(plan: Plan, month: Monthly, rate_per_s: float, *, may_shrink: bool = True) -> tuple[str, ...]:
    """Return the basis of the dollars. At a low load, the planned saving and a cheaper plan come first.

    Without `may_shrink`, no cheaper plan is proposed. The answers of a load test or an outage do not show the demand.
    """
    sentences = []
    if is_underused(plan, rate_per_s) and not month.is_shadow:
        if not month.is_single:
            answer = _in_two_parts(monthly(plan)).answer.rstrip(".")
            sentences.append(f"At the planned load: {_lower_first(answer)}.")
        if may_shrink:
            sentences.append(_cheaper_plan(plan, month, rate_per_s))

    if rate_per_s and not month.is_single and is_rounded_down(plan, rate_per_s):
        sentences.append(f"The cost of {month.single_in_words} at this load is rounded down, so you may save more.")

    return tuple(filter(None, (*sentences, month.basis)))


def verdict(plan: Plan, month: Monthly, rate_per_s: float, *, may_shrink: bool) -> tuple[str, ...]:
    """Return a report's sentences on the saving. See `below_headline` for `may_shrink`."""
    return headline(plan, month, rate_per_s).sentence, *below_headline(plan, month, rate_per_s, may_shrink=may_shrink)


def _cheaper_plan(plan: Plan, month: Monthly, rate_per_s: float) -> str:
    """Propose the smallest plan that serves the load, if it costs less."""
    for point in plan.loads:
        if point.cascade_usd_per_hour is None or not rate_per_s <= point.rate_per_s < plan.workload.rate_per_s:
            continue

        usd = HOURS_PER_MONTH * point.cascade_usd_per_hour + (month.mistakes_usd or 0.0)
        if usd < (1 - SAME) * month.usd:
            load = significant(point.rate_per_s, 4)
            return f"A plan for {load} queries/s would cost at most {dollars(usd)} (set `load` in coe.yaml)."
    return ""


def _in_two_parts(month: Monthly) -> Headline:
    answer, colon, rest = month.sentence.partition(":")
    return Headline(answer, colon + rest)


def _lower_first(text: str) -> str:
    return text[:1].lower() + text[1:]

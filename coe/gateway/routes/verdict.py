"""Decides from a task's evidence whether it may save, should stay in shadow mode, or should be stopped.

Ensembles are identified by their index in `Proof.tallies`. An ensemble's *relative cost* is what the task would cost
if that ensemble answered first, divided by the cost of the expensive model alone.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from coe.cost import formatting
from coe.errors import Command
from coe.gateway.routes.config import Route
from coe.gateway.routes.investment import (
    MIN_COMPARISONS,
    PAYBACK_REQUESTS,
    expected_forecasts,
    may_be_fast,
    may_be_safe,
    may_save,
    slow_models,
    spending_plan,
)
from coe.gateway.routes.proof import (
    CHECKED,
    FACTS_SAMPLE,
    FEWEST_SAMPLED,
    SAVES_AT_LEAST,
    WATCHED_AT_FIRST,
    Proof,
    Status,
)

MIN_GAIN = 0.02
"""The smallest drop in relative cost that is worth a longer shadow mode, or an ensemble with more worse replies."""

# Explaining why a task is stopped.
MIN_COVERAGE_RATIO = 1.3
MIN_WORSE_RATE_RATIO = 0.8
"""Word overlap does not predict quality if the loosest comparison accepts `MIN_COVERAGE_RATIO` times as many replies
as the strictest, and the strictest one's rate of worse replies is still this share of the loosest one's."""

# Sampling and resuming a stopped task.
STOPPED_SAMPLE_SHARE = 0.05
STOPPED_FACTS_SAMPLE_SHARE = 0.02
MIN_SAVING_TO_RESUME = 0.25
"""The saving that a sample must show to resume a task that saved nothing over many more requests."""
MAX_UNLUCKY_COMPARISONS = 500
"""The longest evidence with which a task may resume. If longer evidence turns promising, the traffic has changed, and
the earlier requests must not vouch for it."""
TELLING_WORSE_REPLIES = 3
"""A sample without a worse reply shows a change if this many were expected. By chance, that happens once in twenty."""

SUSPICIOUS_AUDIT_SHARE = 0.5
"""The share of requests that are audited after a worse reply, until enough good ones have followed."""


def verdict(proof: Proof, route: Route, *, can_wait: bool = True) -> tuple[Status, str] | None:
    """Return the new status of a task in shadow mode and the reason for it, or None to stay in shadow mode.

    This also sets `Proof.plan` and, if the cheap models may answer, `Proof.chosen` and `Proof.saves`.

    Args:
        proof: The task's evidence.
        route: The task's configuration.
        can_wait: Whether there is money to prove a cheaper ensemble than one that is proved already.
    """
    proof.look()
    proof.plan = spending_plan(proof, route)
    costs = _relative_costs(proof, route)
    profitable = profitable_ensembles(proof, route)

    proved = [index for index in profitable if proof.is_proved(index) and not slowness_message(proof, route, [index])]
    if proved and not (can_wait and _is_worth_waiting(proof, route, best_cost=min(costs[index] for index in proved))):
        proof.chosen = _best_ensemble(proof, proved, costs)
        proof.saves = 1 - costs[proof.chosen]
        return ("proved" if route.confirm else "saving"), _proved_message(proof)

    why = "" if proved else _hopeless_message(proof, route)
    return ("stopped", why) if why else None


def profitable_ensembles(proof: Proof, route: Route) -> list[int]:
    """Return the ensembles that would save at least `SAVES_AT_LEAST`."""
    return [index for index, cost in enumerate(_relative_costs(proof, route)) if cost <= 1 - SAVES_AT_LEAST]


def sample_size(stopped_proof: Proof, route: Route) -> int:
    """Return the number of sampled requests that show whether a stopped task's traffic has changed."""
    if stopped_proof.strictnesses:
        return FACTS_SAMPLE

    rates = [_judged_rate(stopped_proof, index) for index in profitable_ensembles(stopped_proof, route)]
    lowest_rate = min(rates, default=0.0)
    if lowest_rate <= stopped_proof.worse:
        return FEWEST_SAMPLED
    return max(FEWEST_SAMPLED, math.ceil(TELLING_WORSE_REPLIES / lowest_rate))


def is_sample_promising(sample: Proof, stopped_proof: Proof, route: Route) -> bool:
    """Return whether some ensemble was cheap, accurate and fast enough in the sample of a stopped task."""
    was_profitable = profitable_ensembles(stopped_proof, route)

    for index, cost in enumerate(_relative_costs(sample, route)):
        min_saving = SAVES_AT_LEAST if index in was_profitable else MIN_SAVING_TO_RESUME
        if cost > 1 - min_saving or slowness_message(sample, route, [index]):
            continue
        if _judged_rate(sample, index) > sample.worse:
            continue

        # An ensemble that was worse too often has to do better than it might by chance.
        n_expected = _judged_rate(stopped_proof, index) * sample.known(index)
        has_improved = round(n_expected) >= TELLING_WORSE_REPLIES * (1 + sample.tallies[index].judged_worse)
        if has_improved or may_be_safe(stopped_proof, index):
            return True
    return False


def is_in_sight_again(stopped_proof: Proof, route: Route) -> bool:
    """Return whether a stopped task's evidence, to which its samples add, now has a proof in sight.

    This also sets `Proof.plan`.
    """
    if stopped_proof.seen > MAX_UNLUCKY_COMPARISONS:
        return False

    stopped_proof.plan = spending_plan(stopped_proof, route)
    return stopped_proof.plan.is_in_sight


def audit_share(proof: Proof) -> float:
    """Return the share of requests that are currently audited for a task that saves."""
    return SUSPICIOUS_AUDIT_SHARE if proof.is_suspicious else CHECKED


def stopped_sample_share(proof: Proof) -> float:
    """Return the share of requests that are compared while a task is stopped."""
    return STOPPED_FACTS_SAMPLE_SHARE if proof.strictnesses else STOPPED_SAMPLE_SHARE


def slowness_message(proof: Proof, route: Route, ensembles: Sequence[int]) -> str:
    """Return why all these ensembles are too slow to answer, or ``""`` if one of them is fast enough.

    For example: ``mini and llama take 1.5 s, but large takes 0.2 s and would answer first``.
    """
    slow_by_ensemble = [slow_models(proof, route, index) for index in ensembles]
    if not ensembles or not all(slow_by_ensemble):
        return ""

    expensive_s = proof.seconds[route.expensive]
    names = [name for name in route.members if any(name in slow for slow in slow_by_ensemble)]
    durations = dict.fromkeys(formatting.seconds(proof.seconds[name]) for name in names)
    verb = "takes" if len(names) == 1 else "take"
    return (
        f"{' and '.join(names)} {verb} {' and '.join(durations)}, "
        f"but {route.expensive} takes {formatting.seconds(expensive_s)} and would answer first"
    )


def _relative_costs(proof: Proof, route: Route) -> list[float]:
    """Return the relative cost of each ensemble, or infinity if it is unknown."""
    costs = []
    for index in range(len(proof.tallies)):
        cost = proof.share_of_bill(index, route.members_of(index), route.expensive, CHECKED)
        costs.append(math.inf if cost is None else cost)
    return costs


# --- Starting to save ---


def _is_worth_waiting(proof: Proof, route: Route, best_cost: float) -> bool:
    """Return whether proving a cheaper ensemble is expected to return more than saving at `best_cost` from now on."""
    if proof.seen >= WATCHED_AT_FIRST:
        return False

    saving = 1 - best_cost
    return any(
        outlook.saving > saving + MIN_GAIN and outlook.net_return > saving * PAYBACK_REQUESTS
        for outlook in expected_forecasts(proof, route)
    )


def _best_ensemble(proof: Proof, proved: Sequence[int], costs: Sequence[float]) -> int:
    """Return the ensemble with the fewest worse replies among those that save nearly as much as the cheapest."""
    tolerance = 0 if proof.strictnesses else MIN_GAIN
    max_cost = min(costs[index] for index in proved) + tolerance
    nearly_cheapest = [index for index in proved if costs[index] <= max_cost]
    return min(nearly_cheapest, key=lambda index: (proof.tallies[index].worse, costs[index]))


def _proved_message(proof: Proof) -> str:
    about = "about " if proof.strictnesses else ""  # the judge saw only a sample
    n_worse = proof.tallies[proof.chosen].worse
    return f"{about}{n_worse} of {proof.known(proof.chosen)} requests would have received a worse reply"


# --- Stopping ---


def _hopeless_message(proof: Proof, route: Route) -> str:
    """Return why a task has no promising ensemble, or ``""`` if it has one."""
    if proof.seen < MIN_COMPARISONS:
        return ""

    affordable = [index for index in range(len(proof.tallies)) if may_save(proof, route, index)]
    if not affordable:
        return _unprofitable_message(proof, route)

    fast = [index for index in affordable if may_be_fast(proof, route, index)]
    if not fast:
        return slowness_message(proof, route, affordable)

    if any(may_be_safe(proof, index) for index in fast):
        return ""
    if proof.strictnesses:
        return _facts_message(proof, strictest=fast[0])

    safest = min(fast, key=lambda index: _judged_rate(proof, index))
    return (
        f"{proof.tallies[safest].judged_worse:,} of {proof.known(safest):,} requests would have received a worse reply "
        f"({100 * proof.worse:.3g}% allowed)"
    )


def _unprofitable_message(proof: Proof, route: Route) -> str:
    if proof.without_price:
        return (
            f"{proof.without_price}; after fixing that, run `{Command('down')}` and `{Command('up')}` to "
            f"restart the comparison"
        )

    uses_cache = any(tally.postponed_usd for tally in proof.tallies)
    because = f", because {route.expensive} reads most of each prompt from its cache" if uses_cache else ""
    return f"calling the cheap models first would save nothing{because}"


def _facts_message(proof: Proof, strictest: int) -> str:
    loosest = len(proof.tallies) - 1
    worse_rate = _worse_rate(proof, strictest)

    loosest_accepts_more = _coverage(proof, loosest) >= MIN_COVERAGE_RATIO * _coverage(proof, strictest)
    strictest_is_no_safer = worse_rate >= MIN_WORSE_RATE_RATIO * _worse_rate(proof, loosest)
    if loosest_accepts_more and strictest_is_no_safer and worse_rate > proof.worse:
        return (
            "word overlap does not predict quality: "
            f"similar replies are worse as often as others ({worse_rate:.0%} of them)"
        )
    return (
        f"a proof is unlikely after {proof.known(strictest):,} requests: "
        f"about {proof.tallies[strictest].judged_worse:,} would have received a worse reply "
        f"({100 * proof.worse:.3g}% allowed)"
    )


def _judged_rate(proof: Proof, ensemble: int) -> float:
    """Return the share of requests for which an ensemble's answer was judged worse."""
    return proof.tallies[ensemble].judged_worse / max(1, proof.known(ensemble))


def _worse_rate(proof: Proof, ensemble: int) -> float:
    """Return the share of an ensemble's answers that were judged worse."""
    tally = proof.tallies[ensemble]
    return tally.judged_worse / max(1, tally.early)


def _coverage(proof: Proof, ensemble: int) -> float:
    """Return the share of requests that an ensemble would have answered."""
    return proof.tallies[ensemble].early / max(1, proof.known(ensemble))

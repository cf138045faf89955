"""The one decision function. Evaluation, certificate, simulator and router call `decide`.

So does the search for the cascades that it has found. While it compares millions, the answers of last tiers come from compiled
copies of two rules, in `coe.cascade.sweep`; tests compare them with `decide`.
"""

from __future__ import annotations

import numpy as np

from coe.cascade.rules import Scored, rule_of
from coe.types import MISSING_VOTE, Tier
from coe.types.tables import Decision, Outputs


def decide(tier: Tier, outputs: Outputs) -> Decision:
    """Answer or defer each item, from the outputs of the tier's members in their order.

    Where the tier carries, the outputs of earlier tiers' members follow, in the order of `Cascade.voters`.

    A tier accepts where its score reaches the quorum or the threshold (``>=``). With a missing vote it accepts only
    where no value of that vote could have changed answer or acceptance. A tier without quorum and threshold answers
    whatever at least one member answered.

    Raises ValueError if the outputs are not those of the tier's voters.

    >>> predictions = coe.open(".").predictions()
    >>> tier = coe.Tier(members=("first", "second", "third"), quorum=3)
    >>> decision = coe.decide(tier, predictions.outputs(tier.members))
    >>> bool(0.5 < decision.accepted.mean() < 1)        # where all three agree
    True
    """
    columns, own = outputs.answers.shape[1], len(tier.members)
    if columns < own or (columns > own and not tier.carry):
        raise ValueError(f"outputs of {columns} models for a tier of {own}")
    return settle(rule_of(tier)(outputs), tier.bar, outputs)


def settle(scored: Scored, bar: float, outputs: Outputs) -> Decision:
    """Answer or defer scored items: those whose score reaches `bar` are answered, with -inf all."""
    missing = (outputs.answers == MISSING_VOTE).any(axis=1)
    accepted = scored.answer != MISSING_VOTE
    if bar > float("-inf"):
        accepted = (scored.score >= bar) & scored.certain & (scored.answer >= 0)
        hopeless = np.zeros(len(missing), dtype=np.bool_) if scored.highest is None else scored.highest < bar
        settled = ~missing | accepted | hopeless
    else:
        settled = ~missing | (scored.certain & accepted)
    return Decision(
        scored.answer,
        np.asarray(accepted, dtype=np.bool_),
        scored.score,
        missing,
        np.asarray(settled, dtype=np.bool_),
    )

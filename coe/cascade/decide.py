"""The decision whether a tier answers or escalates. Evaluation, certification, the simulator and the router share it.

The search uses it too, for the cascades that it returns. While it compares millions of cascades, it gets the answers of
last tiers from compiled copies of two rules in `coe.cascade.correctness`. Tests compare them with `decide`.
"""

from __future__ import annotations

import numpy as np

from coe.cascade.rules import Scored, rule_of
from coe.types import MISSING_VOTE, BoolArray, Tier
from coe.types.tables import Decision, Outputs


def decide(tier: Tier, outputs: Outputs) -> Decision:
    """Decide for each item whether a tier answers or escalates it.

    A tier accepts an item if its score reaches the quorum or the threshold (``>=``). If a vote is missing, it accepts
    only if no value of that vote could have changed the answer or the acceptance. A tier with neither quorum nor
    threshold accepts every item that at least one model answered.

    Args:
        tier: The tier, with its models and its rule.
        outputs: The outputs of the tier's models, in the tier's order. If the tier carries earlier votes, the outputs
            of the earlier tiers' models follow, in the order of `Cascade.voters`.

    Returns:
        A `Decision` with one entry per item in each of `answer`, `accepted`, `score`, `degraded` and `settled`.

    Raises:
        ValueError: If the number of models in `outputs` does not match the tier.

    Examples:
        >>> predictions = coe.open(".").predictions()
        >>> tier = coe.Tier(members=("first", "second", "third"), quorum=3)
        >>> decision = coe.decide(tier, predictions.outputs(tier.members))
        >>> bool(0.5 < decision.accepted.mean() < 1)        # where all three agree
        True
    """
    voters = outputs.answers.shape[1]
    members = len(tier.members)
    if voters < members or (voters > members and not tier.carry):
        raise ValueError(f"outputs of {voters} models for a tier of {members}")

    scored = rule_of(tier)(outputs)
    return decide_from_scores(scored, tier.bar, outputs)


def decide_from_scores(scored: Scored, bar: float, outputs: Outputs) -> Decision:
    """Accept the items whose score reaches `bar`. If `bar` is -inf, accept every item that some model answered.

    An item is *settled* if its missing votes could not change the decision, so there is no need to wait for them.
    """
    has_missing_vote = (outputs.answers == MISSING_VOTE).any(axis=1)

    if bar > float("-inf"):
        accepted = (scored.score >= bar) & scored.certain & (scored.answer >= 0)
        settled = ~has_missing_vote | accepted
        if scored.highest is not None:
            settled = settled | (scored.highest < bar)  # no missing vote could lift the score to the bar
    else:
        accepted = scored.answer != MISSING_VOTE
        settled = ~has_missing_vote | (scored.certain & accepted)

    return Decision(
        answer=scored.answer,
        accepted=np.asarray(accepted, dtype=np.bool_),
        score=scored.score,
        degraded=has_missing_vote,
        settled=np.asarray(settled, dtype=np.bool_),
    )


def is_borderline(strict: Decision, loose: Decision) -> BoolArray:
    """Return whether each item is accepted only with the loose one of a tier's two thresholds."""
    return loose.accepted & ~strict.accepted & strict.settled

"""Reduced cascades: a cascade without one of its voters, with the stricter thresholds that it then needs.

The remaining models keep their tiers. Their thresholds form a path from strict to loose, which is chosen on the
calibration split and tested in that order on the certification split (fixed-sequence testing).

**The error budget is separate.** For each absent voter, the probability of a false certificate is at most the front's
delta, over all attempts on the same rows. The main test is not changed. It decides which cascade is served, though,
and it uses the same rows. So a path depends only on the *lineup* of a cascade, that is, the models of its tiers, and
the level is divided among all lineups of the front that have the voter (Bonferroni correction).
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Sequence

import numpy as np

from coe.cascade.certificates import issue_certificate
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.counts import class_counts
from coe.cascade.decide import decide
from coe.cascade.evaluate import route, tier_outputs, why_always_accepts, with_top_k_of
from coe.cascade.guarantee import Guarantee, Outcome, attempt_fingerprint
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.types import Cascade, FloatArray, Front, Looks, Tier
from coe.types.tables import PredictionTable

_ACCEPTED_SHARES = (0.1, 0.2, 0.3, 0.4, 0.5, 0.55, 0.6, 0.65, 0.7, 0.74, 0.78, 0.82, 0.85, 0.88, 0.91, 0.94, 0.97, 1.0)
"""The steps of a path: the items that each tier accepts, relative to those that it accepts with all voters."""
_RULES_FOR_ANY_VOTERS = ("score", "mean", "margin", "entropy", "pool")
"""The rules that also score fewer voters, or a single one."""


class ReducedCascades:
    """Certifies the cascades of a front without some of their models. Results are cached.

    Args:
        front: The front from which the cascades were certified. It must have a limit on the loss.
        predictions: The prediction table.
        rounding: The reruns that the certificates must cover.
    """

    def __init__(self, front: Front, predictions: PredictionTable, rounding: Rounding = NO_ROUNDING) -> None:
        self._front = front
        self._rounding = rounding
        self._guarantee = Guarantee.from_front(front)
        self._calibration = predictions.split(front.split)
        self._sample = predictions.split(CERTIFICATION_SPLIT)
        self._results: dict[Hashable, Cascade | None] = {}

        points = (*front.candidates, *front.path)
        self._attempt = attempt_fingerprint([point.cascade for point in points], self._sample, self._guarantee)

        # The cheapest cascade of each lineup has the loosest thresholds.
        by_falling_cost = sorted(points, key=lambda point: -point.cost_per_1k)
        self._loosest = {_lineup(point.cascade): point.cascade for point in by_falling_cost}

    def certify(self, cascade: Cascade, without: Collection[str]) -> Cascade | None:
        """Return the loosest reduced cascade that meets the guarantee, or None if there is none.

        Args:
            cascade: A certified cascade of the front.
            without: The absent models.
        """
        lineup = _lineup(cascade)
        if cascade.certificate is None or lineup not in self._loosest:
            return None

        key = lineup, frozenset(without)
        if key not in self._results:
            self._results[key] = self._certify(self._loosest[lineup], without, cascade.certificate.looks)

        reduced = self._results[key]
        return None if reduced is None else _with_dispatch_of(reduced, cascade)

    def _certify(self, loosest: Cascade, without: Collection[str], looks: Looks) -> Cascade | None:
        guarantee = self._guarantee
        path = reduced_path(loosest, without, self._calibration)
        if not path:
            return None

        lineups = sum(set(without) <= set(cascade.members) for cascade in self._loosest.values())
        level = self._front.delta * looks.part(self._attempt) / lineups

        best: tuple[Cascade, Outcome] | None = None
        is_reference = path[0].members == (guarantee.reference,) and not self._rounding.precisions(path[0].members)
        if is_reference and guarantee.epsilon >= 0:
            best = path[0], guarantee.reference_outcome(self._sample, level)
            path = []

        for candidate in self._from_safest(path):
            outcome = guarantee.test(self._rounding.reliable_answers(candidate, self._sample), self._sample, level)
            if not outcome.passed:
                break
            if not outcome.has_collapsed_recall:
                best = candidate, outcome

        if best is None:
            return None
        reduced, outcome = best
        certificate = issue_certificate(
            reduced, self._sample, guarantee, outcome, self._front.delta, looks, self._rounding
        )
        return reduced.model_copy(update={"certificate": certificate})

    def _from_safest(self, path: Sequence[Cascade]) -> Sequence[Cascade]:
        """Drop the steps before the one that is most likely to pass. An ensemble's gains can make a later one safer."""
        margins = [self._safety_margin(cascade) for cascade in path]
        return path[int(np.argmax(margins)) :] if path else path

    def _safety_margin(self, cascade: Cascade) -> float:
        answers = route(cascade, self._calibration).answer
        counts, classes = self._guarantee.count_losses(answers, self._calibration)

        by_class = [class_counts(loss).safety_margin(loss.epsilon) for loss in classes if loss.items]
        return min([counts.safety_margin(self._guarantee.epsilon), *by_class])


def reduced_path(cascade: Cascade, without: Collection[str], calibration: PredictionTable) -> list[Cascade]:
    """Return the cascade without some models, with thresholds from strict to loose.

    The path is empty if the last tier has no model left, or if a tier's remaining models cannot escalate anything.
    """
    reduced = _without_models(cascade, without, calibration)
    if reduced is None:
        return []

    kept = [cascade.tier_of(tier.members[0]) for tier in reduced.tiers]
    gates_by_tier = []
    for number, tier in enumerate(reduced.tiers[:-1]):
        if tier.rule == "vote":
            gates_by_tier.append(_quorum_steps(tier, len(reduced.voters(number))))
            continue

        original = decide(cascade.tiers[kept[number]], tier_outputs(cascade, kept[number], calibration))
        decision = decide(tier, tier_outputs(reduced, number, calibration))
        scores = np.where(decision.accepted, decision.score, 0.0)
        gates_by_tier.append(_threshold_steps(tier, scores, int(original.accepted.sum())))

    steps = dict.fromkeys(zip(*gates_by_tier, strict=True)) or [()]
    path = [reduced.model_copy(update={"tiers": (*gates, reduced.tiers[-1])}) for gates in steps]
    return [step for step in path if not _has_open_vote(step, calibration)]


def _without_models(cascade: Cascade, without: Collection[str], table: PredictionTable) -> Cascade | None:
    """Return the remaining tiers, with rules that suit their voters and gates that accept as much as they can."""
    kept = [number for number, tier in enumerate(cascade.tiers) if set(tier.members) - set(without)]
    if len(cascade.tiers) - 1 not in kept:
        return None

    tiers = []
    for number in kept:
        tier = cascade.tiers[number]
        is_present = [voter not in without for voter in cascade.voters(number)]
        gate = _gate(tier, is_present, has_probabilities=table.probs is not None)
        if gate is None:
            return None

        members = tuple(member for member in tier.members if member not in without)
        carry = sum(number - tier.carry <= earlier < number for earlier in kept)
        tiers.append(tier.model_copy(update={"members": members, "carry": carry, **gate}))

    temperatures = {member: value for member, value in cascade.temperatures.items() if member not in without}
    reduced = Cascade(tiers=tuple(tiers), top_k=cascade.top_k, temperatures=temperatures)
    return with_top_k_of(reduced, table)


def _gate(tier: Tier, is_present: Sequence[bool], *, has_probabilities: bool) -> dict[str, object] | None:
    """Return the rule, quorum and lowest threshold for a tier's remaining voters, or None if they can have no gate."""
    voters = sum(is_present)
    if not has_probabilities:
        if tier.always_answers:
            return {"rule": "vote"}
        return {"rule": "vote", "quorum": min(tier.quorum or 2, voters), "threshold": None} if voters > 1 else None

    # A learned or custom rule may depend on the number and the order of its voters.
    rule = tier.rule_in_words if tier.rule_in_words in _RULES_FOR_ANY_VOTERS else "score"
    if tier.rule.startswith("pool:"):
        weights = [weight for weight, is_kept in zip(tier.rule[5:].split(","), is_present, strict=True) if is_kept]
        rule = f"pool:{','.join(weights)}" if any(map(float, weights)) else "pool"
    if tier.always_answers:
        return {"rule": "vote" if tier.rule == "vote" else rule}

    threshold = float(np.finfo(np.float32).tiny)
    if tier.quorum is not None and voters > 1:
        return {"rule": "both", "quorum": min(tier.quorum, voters), "threshold": threshold}
    return {"rule": rule, "quorum": None, "threshold": threshold}


def _quorum_steps(tier: Tier, voters: int) -> list[Tier]:
    """Return a tier without probabilities at each step, from unanimity to its own quorum."""
    quorums = np.linspace(voters, tier.quorum or voters, len(_ACCEPTED_SHARES)).round()
    return [tier.model_copy(update={"quorum": int(quorum)}) for quorum in quorums]


def _threshold_steps(tier: Tier, scores: FloatArray, max_accepted: int) -> list[Tier]:
    """Return a tier at each step. A threshold is midway between two scores, so that rounding errors do not matter."""
    ranked = np.sort(scores)[::-1]
    lowest = ranked[ranked > 0].min(initial=1.0)

    tiers = []
    for share in _ACCEPTED_SHARES:
        last_accepted = max(lowest, ranked[max(0, round(share * max_accepted) - 1)])
        first_rejected = ranked[(ranked > 0) & (ranked < last_accepted)].max(initial=0.0) or 0.999 * last_accepted
        tiers.append(tier.model_copy(update={"threshold": float(last_accepted + first_rejected) / 2}))
    return tiers


def _has_open_vote(cascade: Cascade, table: PredictionTable) -> bool:
    """Return whether a quorum is so low that it can never escalate."""
    tiers = enumerate(cascade.tiers)
    return any(why_always_accepts(tier, table, len(cascade.voters(n))) for n, tier in tiers if tier.rule == "vote")


def _lineup(cascade: Cascade) -> Hashable:
    """Return what the router's calls depend on. Staged dispatch changes the votes that a later tier carries."""
    return tuple(
        (tier.members, tier.carry, tier.dispatch if cascade.is_carried(number) else "")
        for number, tier in enumerate(cascade.tiers)
    )


def _with_dispatch_of(reduced: Cascade, cascade: Cascade) -> Cascade:
    """Return a reduced cascade whose tiers call their models as those of the served cascade do."""
    dispatch = {member: tier.dispatch for tier in cascade.tiers for member in tier.members}
    tiers = tuple(tier.model_copy(update={"dispatch": dispatch[tier.members[0]]}) for tier in reduced.tiers)
    return reduced.model_copy(update={"tiers": tiers})

"""How often audits, which rerun early answers on the last tier, should disagree if there is no drift."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from coe.cascade.decide import decide
from coe.cascade.recall import includes
from coe.types import ABSTAINED, BoolArray, Cascade, IntArray
from coe.types.tables import PredictionTable


def disagreement_bound(cascade: Cascade, sample: PredictionTable, delta: float) -> tuple[int, int, float]:
    """Bound the share of queries that are answered early, and differently from the last tier's members alone.

    Returns:
        The number of such items in the sample, the size of the sample, and an exact one-sided upper bound on the share
        with confidence ``1 - delta``.
    """
    answers, audited = _answers_and_audits(cascade, sample)
    differs = answers != audited
    return int(differs.sum()), len(sample), _share_upper_bound(differs, sample, delta)


def missed_shares(cascade: Cascade, sample: PredictionTable, classes: Iterable[str], delta: float) -> dict[str, float]:
    """Bound, for each class or label, the share of the last tier's answers with it that the cascade misses."""
    from coe.cascade.counts import loss_upper_bound

    answers, audited = _answers_and_audits(cascade, sample)

    bounds = {}
    for name in classes:
        in_class = includes(sample, audited, name)
        missed = int((in_class & ~includes(sample, answers, name)).sum())
        bounds[name] = loss_upper_bound(missed, int(in_class.sum()), delta) if in_class.any() else 1.0
    return bounds


def _answers_and_audits(cascade: Cascade, sample: PredictionTable) -> tuple[IntArray, IntArray]:
    """Return the cascade's answers, and those that audits would compare them with."""
    from coe.cascade.evaluate import evenly_chosen, route, tier_outputs

    if cascade.shadow_of is not None:  # every answer is compared with that model's
        return route(cascade.unmonitored, sample).answer, sample.outputs([cascade.shadow_of]).answers[:, 0]

    # As in the router, the voters that the last tier would carry abstain from an audit.
    last_tier = cascade.tiers[-1]
    outputs = tier_outputs(cascade, len(cascade.tiers) - 1, sample)
    is_carried = np.arange(outputs.answers.shape[1]) >= len(last_tier.members)
    audited = decide(last_tier, replace(outputs, answers=np.where(is_carried, ABSTAINED, outputs.answers)))

    routing = route(cascade, sample)
    answers, tiers = routing.answer, routing.tier
    if cascade.borderline is not None:  # the mean over time, if the whole credit is used
        strict = route(cascade.off_peak, sample)
        is_loose = evenly_chosen(len(sample), cascade.borderline.credit)
        answers, tiers = np.where(is_loose, answers, strict.answer), np.where(is_loose, tiers, strict.tier)

    is_early = tiers < len(cascade.tiers) - 1
    return answers, np.where(is_early, audited.answer, answers)


def _share_upper_bound(mask: BoolArray, sample: PredictionTable, delta: float) -> float:
    """Return an upper bound with confidence ``1 - delta`` on the share of queries that are like those in the mask."""
    from coe.cascade.counts import loss_upper_bound  # needs SciPy, which the gateway's reports do without
    from coe.cascade.evaluate import grouped_upper_bound

    if sample.groups is not None:
        return grouped_upper_bound(mask, sample, delta)

    strata = sample.strata
    if strata is None:
        return loss_upper_bound(int(mask.sum()), len(sample), delta)

    # Bonferroni correction: the bounds of all strata hold simultaneously.
    counts = np.bincount(strata.number[mask], minlength=len(strata.shares)).tolist()
    stratum_delta = delta / len(counts)
    by_stratum = zip(strata.shares, counts, strata.rows.tolist(), strict=True)
    return float(sum(share * loss_upper_bound(count, rows, stratum_delta) for share, count, rows in by_stratum))

"""How often audits, which rerun early answers on the last tier, should disagree if there is no drift."""

from __future__ import annotations

import numpy as np

from coe.types import BoolArray, Cascade
from coe.types.tables import PredictionTable


def disagreement_bound(cascade: Cascade, sample: PredictionTable, delta: float) -> tuple[int, int, float]:
    """Bound the share of queries that are answered early, and differently from the last tier's members alone.

    Returns:
        The number of such items in the sample, the size of the sample, and an exact one-sided upper bound on the share
        with confidence ``1 - delta``.
    """
    from coe.cascade.evaluate import route

    last_tier = cascade.tiers[-1]
    last_tier_alone = Cascade(
        tiers=(last_tier.model_copy(update={"carry": 0}),),
        top_k=cascade.top_k,
        temperatures={name: value for name, value in cascade.temperatures.items() if name in last_tier.members},
    )

    routing = route(cascade, sample)
    is_early = routing.tier < len(cascade.tiers) - 1
    differs = is_early & (routing.answer != route(last_tier_alone, sample).answer)

    return int(differs.sum()), len(sample), _share_upper_bound(differs, sample, delta)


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

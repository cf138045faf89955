"""One model on real instance types, for the tests of invoices and quotas."""

from __future__ import annotations

from dataclasses import replace

from coe.placement.effort import Effort
from coe.placement.request import SPLIT, PlanRequest, single_model_cascade
from coe.types import Prices, Profiles
from tests.support import factories

SAMPLE = factories.table().split(SPLIT)
GPU_ITEM_S = {"T4": 0.004, "L4": 0.003}
"""At the target utilization, a T4 serves 133 queries/s, and an L4 178."""
CPU_ITEM_S = 0.01
"""A vCPU serves 53 queries/s."""


def request_on(prices: Prices, rate_per_s: float, **fields: object) -> PlanRequest:
    """Return the request for `large` alone, which runs on the GPUs if there are any, and otherwise on the vCPUs."""
    item_s = {
        offer.accelerator: GPU_ITEM_S[offer.accelerator] for offer in prices.offers if offer.accelerators_per_node
    }
    item_s = item_s or {offer.accelerator: CPU_ITEM_S for offer in prices.offers}
    profiles = Profiles(
        profiles=tuple(factories.profile("large", name, s, memory_gib=0.2) for name, s in item_s.items())
    )

    workload = factories.workload(rate_per_s=rate_per_s, latency_s=2.0, max_accuracy_loss=0.001)
    request = PlanRequest(
        factories.pool(), SAMPLE, profiles, prices, workload, cascades=(single_model_cascade("large"),)
    )
    return replace(request, **{"effort": Effort.BOUND, "has_reasons": False, **fields})

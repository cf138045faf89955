"""The laws of the scheduler's prices: the edits of a project that must not make it more expensive."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import NamedTuple

import numpy as np

import coe
from coe.cost.machines import name_of
from coe.cost.model import HOURS_PER_MONTH
from coe.placement.request import single_model_cascade
from coe.types import Offer, Prices, Profiles
from tests.support.planning.mixed_projects import (
    with_bandwidth,
    with_either_owner,
    with_idle_limits,
)
from tests.support.planning.month_projects import month_plan, month_usd
from tests.support.planning.project_folders import EXTRA_MODEL, plan_in_folder
from tests.support.planning.small_projects import CPU_TYPES, GPU_TYPES, SmallProject, scaled_profiles

LAWS = ("faster model", "lower load", "lower price", "looser SLO", "one more type", "twice the load")
EQUALITIES = ("idle limit", "other owner", "other names")
TOLERANCE = 0.03


class Pair(NamedTuple):
    """The monthly cost of the plan or of the baseline, before and after an edit. It is infinite without a plan."""

    law: str
    side: str
    before_usd: float
    after_usd: float

    @property
    def ratio(self) -> float:
        """The cost after the edit, relative to what the law expects at most."""
        if self.law in EQUALITIES:
            return max(self.after_usd / self.before_usd, self.before_usd / self.after_usd)
        return self.after_usd / self.before_usd / (2 if self.law == "twice the load" else 1)

    @property
    def is_violation(self) -> bool:
        """Whether the pair breaks its law. Twice the load has no tolerance."""
        return self.ratio > 1 + (1e-6 if self.law == "twice the load" else TOLERANCE)


# --- Pairs ---


def compare(project: SmallProject, seed: int, laws: Sequence[str] = LAWS) -> Iterator[Pair]:
    """Yield the pairs of a project's own cascades, and those of its large model alone."""
    original = cache(lambda: _invoices_usd(project))
    for law in laws:
        before, after = apply_edit(project, law, seed)
        yield from _pairs(law, original() if before is project else _invoices_usd(before), _invoices_usd(after))


def compare_in_folders(project: SmallProject, seed: int, laws: Sequence[str], *, is_edited: bool) -> Iterator[Pair]:
    """Yield the pairs of a project whose cascades are searched. An edited folder has the results of the first plan."""
    with tempfile.TemporaryDirectory() as temporary:
        first = Path(temporary, "first")
        for number, law in enumerate(laws):
            before, after = apply_edit(project, law, seed)
            before_usd = plan_in_folder(before, first)

            second = Path(temporary, f"edit-{number}")
            if is_edited:
                shutil.copytree(first, second)
            yield from _pairs(law, before_usd, plan_in_folder(after, second))


def invoice_usd(project: SmallProject) -> float:
    """Return the monthly invoice of a fixed or an autoscaled project; infinite if it has no plan."""
    if project.load is None:
        return HOURS_PER_MONTH * project.invoice_usd_per_hour()
    return month_usd(month_plan(project))


def _invoices_usd(project: SmallProject) -> tuple[float, float]:
    baseline = replace(project, cascade=single_model_cascade("large"), alternatives=())
    return invoice_usd(project), invoice_usd(baseline)


def _pairs(law: str, before_usd: Sequence[float], after_usd: Sequence[float]) -> list[Pair]:
    return [Pair(law, *costs) for costs in zip(("plan", "baseline"), before_usd, after_usd, strict=True)]


# --- Edits ---


def apply_edit(project: SmallProject, law: str, seed: int) -> tuple[SmallProject, SmallProject]:
    """Return a project before and after a law's edit. An amount changes by a factor of 1.03 to 1.5."""
    rng = np.random.default_rng([seed, 2])
    factor = float(np.exp(rng.uniform(np.log(1.03), np.log(1.5))))
    workload = project.workload
    offers = project.prices.offers

    match law:
        case "faster model":
            member = rng.choice(["large", rng.choice(project.cascade.members)])
            faster = scaled_profiles(project.profiles, 1 / factor).profiles
            both = zip(project.profiles.profiles, faster, strict=True)
            profiles = tuple(new if old.member == member else old for old, new in both)
            return project, replace(project, profiles=Profiles(profiles=profiles))
        case "lower load":
            return project, _with_workload(project, rate_per_s=workload.rate_per_s / factor)
        case "lower price":
            offer = offers[rng.integers(len(offers))]
            return project, _with_offer(project, offer, usd_per_hour=offer.usd_per_hour / factor)
        case "looser SLO":
            return project, _with_workload(project, latency_s=factor * workload.latency_s)
        case "one more type":
            listed = [name_of(offer) for offer in offers]
            added = str(rng.choice([name for name in (*CPU_TYPES, *GPU_TYPES) if name not in listed]))
            return project, replace(project, prices=Prices(offers=(*offers, *coe.machines([added]).offers)))
        case "twice the load":
            unlimited = _without_limits(project)
            return unlimited, _with_workload(unlimited, rate_per_s=2 * workload.rate_per_s)
        case "idle limit":
            return project, with_idle_limits(project)
        case "other owner":
            return with_either_owner(project)
        case "other names":
            return project, replace(project, is_renamed=True)
        case "machines: aws":
            return project, replace(project, prices=coe.machines(["aws"]))
        case "higher quota":
            offer = min(offers, key=lambda offer: (offer.paid, not offer.accelerators_per_node, offer.usd_per_hour))
            return _with_offer(project, offer, quota=1 + seed % 3), _with_offer(project, offer, quota=4 + seed % 7)
        case "one more model":
            smaller = scaled_profiles(project.profiles, rng.uniform(0.1, 0.6)).profiles
            extra = (p.model_copy(update={"member": EXTRA_MODEL}) for p in smaller if p.member == "large")
            return project, replace(project, profiles=Profiles(profiles=(*project.profiles.profiles, *extra)))
    raise ValueError(f"unknown edit: {law}")


def _with_workload(project: SmallProject, **changes: float) -> SmallProject:
    return replace(project, workload=project.workload.model_copy(update=changes))


def _with_offer(project: SmallProject, changed: Offer, **changes: float) -> SmallProject:
    offers = (offer.model_copy(update=changes) if offer is changed else offer for offer in project.prices.offers)
    return replace(project, prices=Prices(offers=tuple(offers)))


def _without_limits(project: SmallProject) -> SmallProject:
    """Return the project without quotas, bandwidths and paid nodes."""
    if project.workload.sites is not None and project.workload.sites.links[0].bits_per_s:
        project = with_bandwidth(project, None)

    rented = (offer for offer in project.prices.offers if not offer.paid)
    offers = tuple(offer.model_copy(update={"quota": None, "family_quotas": ()}) for offer in rented)
    return project if offers == project.prices.offers else replace(project, prices=Prices(offers=offers))

"""Seeded autoscaled projects: daily loads and public traces, with quotas, spot nodes and reservations."""

from __future__ import annotations

import argparse
import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from coe.cost.instance_types import as_spot
from coe.cost.money import monthly_invoice_usd
from coe.cost.paid_capacity import named_by_market
from coe.placement.month import with_month
from coe.placement.month_search import cheapest_plan
from coe.placement.solver.pins import Pins
from coe.project.load.curve import read_load
from coe.project.load.settings import LoadSettings
from coe.types import Plan, Prices
from coe.types.loads import LoadCurve
from tests.support.planning.hard_projects import FIRST_HARD_SEED, draw_project
from tests.support.planning.small_projects import SmallProject, small_project

MARKETS = ("on demand", "quota", "spot", "reserved")
TRACE_SHARE = 0.25


def add_month_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that select these projects."""
    parser.add_argument("--months", action="store_true", help="compare autoscaled months instead of fixed fleets")
    parser.add_argument("--traces", type=Path, nargs="+", default=[], help="files for a quarter of the months' loads")


def month_project(seed: int, traces: Sequence[Path] = (), profiles_file: Path | None = None) -> SmallProject:
    """Return a project with a varying load. The seeds take turns among `MARKETS`."""
    is_hard = seed >= FIRST_HARD_SEED
    project = draw_project(seed, profiles_file) if is_hard else small_project(seed)
    rng = np.random.default_rng([seed, 4])

    peak_per_s = project.workload.rate_per_s * (1 if is_hard else 2)
    load = LoadCurve.daily(peak_per_s / rng.uniform(2, 6), peak_per_s)
    if rng.random() < TRACE_SHARE and traces:
        path = traces[seed % len(traces)]
        load = read_load(path, LoadSettings(file=path.name, mean=100, zero_is_gap=True)).with_peak(peak_per_s)

    first, *others = project.prices.offers
    market = MARKETS[seed % len(MARKETS)]
    nodes = int(rng.integers(1, 4))
    workload = {"rate_per_s": peak_per_s}

    offers = [first, *others]
    if market == "quota":
        cheaper = {"node_type": f"{first.node_type}-limited", "usd_per_hour": 0.8 * first.usd_per_hour, "quota": nodes}
        offers.append(first.model_copy(update=cheaper))
    elif market == "spot":
        offers.append(as_spot(first).model_copy(update={"usd_per_hour": 0.4 * first.usd_per_hour}))
        workload["on_demand_floor"] = float(rng.choice([0.0, 0.5]))
    elif market == "reserved":
        paid = {"market": "reserved", "usd_per_hour": 0.6 * first.usd_per_hour, "quota": nodes, "paid": True}
        offers = named_by_market([*offers, first.model_copy(update=paid)])

    # The added type has the same vCPUs as the first.
    profiles = project.profiles.profiles
    if market != "on demand" and offers[-1].cpu_side.accelerator != first.cpu_side.accelerator:
        on_vcpus = (profile for profile in profiles if profile.accelerator == first.cpu_side.accelerator)
        profiles += tuple(p.model_copy(update={"accelerator": offers[-1].cpu_side.accelerator}) for p in on_vcpus)

    return replace(
        project,
        profiles=project.profiles.model_copy(update={"profiles": profiles}),
        prices=Prices(offers=tuple(offers)),
        workload=project.workload.model_copy(update=workload),
        load=load,
    )


def month_plan(project: SmallProject, pins: Pins = ()) -> Plan | None:
    """Return a project's autoscaled plan, or None if it has none."""
    request = replace(project.request, pins=pins)
    peak_plan = cheapest_plan(request)
    return None if peak_plan is None else with_month(peak_plan, request)


def month_usd(plan: Plan | None) -> float:
    """Return the monthly invoice of an autoscaled plan; infinite without a plan."""
    return math.inf if plan is None or plan.month is None else monthly_invoice_usd(plan)

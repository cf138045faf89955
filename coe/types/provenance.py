"""Reads the provenance that plans and fronts store as text.

These texts are part of the stored formats and their fingerprints, and every release has written them alike. Other code
uses the values from this module, and `coe.types.hardware.is_dated` for prices.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

GIVEN_MACHINE = "coe.yaml's machine"
"""The machine of timings that the user has stated."""
PRICES_PREFIX = "prices: "
"""The beginning of `Front.cost_source` if the costs are dollars."""

_ESTIMATE = re.compile(r"estimated(?: within a factor of (?P<factor>\d+(?:\.\d+)?))?")
_EXACT_ESTIMATE = "estimated within a factor of 1,"
_CORES = re.compile(r"one (?P<device>.+?) counts as (?P<cores>[\d.e+-]+) such cores(?P<overhead> and)?")


class TimingEstimate(NamedTuple):
    """The basis of a deployment's estimated timings.

    Attributes:
        error_factor: The factor by which they may be off, if it is known.
        is_from_user: Whether they were scaled from timings in `coe.yaml`.
    """

    error_factor: float | None
    is_from_user: bool


def timing_estimates(profile_origins: Mapping[str, str]) -> dict[str, TimingEstimate]:
    """Return the estimates in `Plan.profile_origins`, whose entries `Profile.provenance_at` writes."""
    estimates = {}
    for deployment, origin in profile_origins.items():
        if match := _ESTIMATE.match(origin):
            factor = float(match["factor"]) if match["factor"] else None
            estimates[deployment] = TimingEstimate(factor, is_from_user=GIVEN_MACHINE in origin)
    return estimates


def describe_timing_origin(origin: str) -> str:
    """Return an entry of `Plan.profile_origins` in plain words."""
    text = origin.replace(_EXACT_ESTIMATE, "estimated,")
    text = text.replace(f"timed on one core of {GIVEN_MACHINE}", "from the timings of one core in coe.yaml")
    return _CORES.sub(_describe_speed, text)


def _describe_speed(match: re.Match[str]) -> str:
    cores = float(match["cores"])
    speed = f"{cores:.3g} times as fast" if cores > 1 else f"{1 / cores:.3g} times slower"
    overhead = ", plus" if match["overhead"] else ""
    return f"one {match['device']} is assumed to be {'equally fast' if cores == 1 else speed}{overhead}"


def price_citation(cost_source: str) -> str:
    """Return the sources and dates in `Front.cost_source`."""
    return cost_source.removeprefix(PRICES_PREFIX)

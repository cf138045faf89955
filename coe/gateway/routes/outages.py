"""Models that keep failing: what happened, how often and since when, and what to do about it.

The expensive model answers in place of a cheap one that fails, so clients notice nothing, and the bill alone would tell.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from coe.cost import formatting

KEEPS_FAILING = 3
"""Calls without a good reply in between after which a model is reported."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed call in words that follow the model's name, such as ``has refused its key``, and the remedy as a sentence."""

    what: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Outage:
    """The calls of one model since its last good reply."""

    latest: Failure
    since_s: float
    calls: int = 1

    @property
    def is_lasting(self) -> bool:
        """True where the model keeps failing."""
        return self.calls >= KEEPS_FAILING

    def again(self, failure: Failure) -> Outage:
        """The same with one more failure."""
        return Outage(failure, self.since_s, self.calls + 1)

    def sentence(self, model: str) -> str:
        """``mini has refused its key since 2026-12-21 07:06:12 UTC: 60 of 60 calls. ...``"""
        since, calls = formatting.moment(self.since_s), f"{self.calls:,}"
        return f"{model} {self.latest.what} since {since}: {calls} of {calls} calls. {self.latest.remedy}"


def sentences(routes: Iterable[Mapping[str, Outage]]) -> tuple[str, ...]:
    """One for each model that keeps failing in any of the routes."""
    found: dict[str, Outage] = {}
    for outages in routes:
        for model, outage in outages.items():
            other = found.get(model)
            if other is not None:  # two routes ask it
                calls, since_s = other.calls + outage.calls, min(other.since_s, outage.since_s)
                outage = Outage(outage.latest, since_s, calls)
            found[model] = outage
    return tuple(outage.sentence(model) for model, outage in found.items() if outage.is_lasting)

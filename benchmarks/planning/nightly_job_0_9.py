"""The nightly job of release 0.9.0. It runs only if that release is the installed one."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass, field
from importlib import import_module
from itertools import groupby
from typing import Any

from benchmarks.planning.misestimated import Hour, MisestimatedProject
from coe.report.reach import measure_reach
from coe.report.sums.totals import Totals
from coe.types.observations import Observations

evidence: Any = import_module("coe.scheduler.evidence")


@dataclass
class NightlyJob:
    """Like `nightly_job.NightlyJob`, but it reads the last day of each plan, and knows no test traffic."""

    project: MisestimatedProject
    versions: dict[str, str]
    observations: Observations = field(default_factory=Observations)
    _hours: list[Hour] = field(default_factory=list)

    shared_results = nullcontext

    def record(self, hour: Hour) -> None:
        """Add an hour to the ledger."""
        self._hours.append(hour)

    def update_models(self, versions: dict[str, str]) -> None:
        """Continue with new versions of the models, which have no timings."""
        self.versions = versions
        self.observations = Observations(reaches=self.observations.reaches)

    def check(self) -> None:
        """Update the measurements from the ledger."""
        by_plan = groupby(reversed(self._hours), key=lambda hour: id(hour.plan))
        traffic = [_last_day(list(hours)[:24]) for _, hours in by_plan]

        known, request = self.observations, self.project.request
        self.observations = Observations(
            timings=evidence.updated_timings(known.timings, traffic, request.profiles, self.versions),
            reaches=evidence.updated_reaches(known.reaches, traffic[0], request.sample),
        )

    def is_recommended(self, _plan: object, _running: object) -> bool:
        """Return True, since this job deploys every change of the fleet."""
        return True


def _last_day(hours: list[Hour]) -> Any:
    plan = hours[0].plan
    totals = Totals(len(plan.cascade.tiers))
    for hour in hours:
        totals.add_totals(hour.totals)

    busiest = max(hours, key=lambda hour: hour.totals.answered[-1])
    return evidence.ServedTraffic(plan, totals, hours[0].end_s, measure_reach(plan, busiest.totals))

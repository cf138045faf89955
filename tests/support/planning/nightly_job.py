"""The guide's nightly job on simulated hours, through the functions that `coe check` calls on a ledger."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from coe.ledger.report.summarise import summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.placement.automatic_target import Targets, automatic_targets
from coe.placement.baseline import cheapest_single_model
from coe.placement.corrections import batch_curves
from coe.placement.evidence import ServedTraffic
from coe.placement.plan_changes import is_needless, missing_evidence
from coe.placement.reach_evidence import has_seen_whole_cycle, updated_reaches
from coe.placement.schedule import peak_plan
from coe.placement.served_baseline import baseline_inputs, solve_baseline
from coe.placement.stored_timings import Estimates, current_timings
from coe.placement.timing_evidence import updated_timings
from coe.placement.trials import promising_type, untried_type, with_trial
from coe.types import Plan
from coe.types.batch_times import TimedBatch
from coe.types.observations import Observations
from coe.types.sums import RouterFacts
from tests.support.planning.misestimated import Hour, MisestimatedProject
from tests.support.planning.shared_results import shared_results


@dataclass
class NightlyJob:
    """A project's measurements and its ledger.

    Attributes:
        project: The project.
        versions: The `model_version` of its current models.
    """

    project: MisestimatedProject
    versions: dict[str, str]
    observations: Observations = field(default_factory=Observations)
    _hours: list[ServedTraffic] = field(default_factory=list)

    shared_results = staticmethod(shared_results)

    @property
    def _estimates(self) -> Estimates:
        return Estimates(self.project.request.profiles, self.versions)

    def record(self, hour: Hour) -> None:
        """Add an hour to the ledger. Its load test has sent the header."""
        totals = hour.totals
        if hour.tests is not None:
            totals.test_requests = hour.tests.requests
            totals.test_reach.update({tier: hour.tests.arrived(tier) for tier in range(len(totals.answered))})

        is_running = self._hours and self._hours[-1].plan is hour.plan
        facts = self._hours[-1].facts if is_running else self._facts_at_start(hour.plan)
        self._hours.append(ServedTraffic(hour.plan, totals, hour.end_s, facts=facts))

    def _facts_at_start(self, plan: Plan) -> RouterFacts:
        """Return the full batches that the replicas time after their warm-up, with 5% of noise."""
        rng = np.random.default_rng(len(self._hours))
        timed = (
            (curve.deployment, TimedBatch(round(curve.batch_sizes[-1]), curve.busy_s[-1] * rng.lognormal(0, 0.05)))
            for curve in batch_curves(plan, self.project.truth)
        )
        return RouterFacts(full_batches=tuple(timed))

    def update_models(self, versions: dict[str, str]) -> None:
        """Continue with new versions of the models."""
        self.versions = versions
        timings = current_timings(self.observations.timings, self._estimates)
        self.observations = self.observations.model_copy(update={"timings": timings})

    def check(self) -> None:
        """Update the measurements from the ledger."""
        known, sample = self.observations, self.project.request.sample
        self.observations = Observations(
            timings=updated_timings(known.timings, self._hours, self._estimates),
            reaches=updated_reaches(known.reaches, self._hours, sample).reaches,
            observed_rows="rows" if known.observed_rows or has_seen_whole_cycle(self._hours, sample) else "",
        )

    def is_recommended(self, plan: Plan, running: Plan) -> bool:
        """Return whether the job deploys a plan that changes the fleet."""
        if missing_evidence(plan, running, self._estimates.profiles):
            return False
        return not is_needless(plan, running, self.project.corrected(self.observations))

    def targets(self) -> Targets:
        """Return the targets of `target_utilization: auto`."""
        return automatic_targets(self.project.corrected(self.observations), self.observations)

    def run_trial(self, plan: Plan, running: Plan, **changes: Any) -> bool:
        """Measure the type that the check quotes, without noise. Return whether there is one."""
        request = replace(self.project.corrected(self.observations), **changes)
        estimates = self._estimates.profiles

        node_type = untried_type(plan, running, estimates)
        if node_type is None and (found := promising_type(plan, request, estimates)):
            node_type = found.node_type
        if node_type is None:
            return False

        device = request.prices.offer(node_type).accelerator
        measured = [profile for profile in self.project.truth.profiles if profile.accelerator == device]
        timings = with_trial(self.observations.timings, measured, self._estimates)
        self.observations = self.observations.model_copy(update={"timings": timings})
        return True

    def baselines_usd_per_hour(self, plan: Plan, ledger: LedgerTotals) -> tuple[float, float] | None:
        """Return the baseline of a report on some traffic, and that of a check for the same load."""
        request = replace(self.project.corrected(self.observations), is_price_only=False)
        plan = plan.model_copy(update={"baseline": peak_plan(request.for_cascades(plan.cascade)).baseline})
        inputs = baseline_inputs(plan, request)
        if inputs is None:
            return None

        report = summarised(plan, ledger, solver=partial(solve_baseline, inputs, plan))
        checked = cheapest_single_model(request.at_load(report.served.rate_per_s), [inputs.member])
        if checked is None or report.baseline is None or report.baseline.saved_usd is None:
            return None
        return (report.baseline.usd or 0.0) / report.window.hours, checked.allocation_usd_per_hour

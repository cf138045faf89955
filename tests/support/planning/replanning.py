"""Operates a drawn project for 30 virtual days with the guide's nightly job."""

from __future__ import annotations

import time
from collections.abc import Hashable
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from statistics import fmean
from typing import Any

from coe.errors import Infeasible
from coe.ledger.report.sums.totals import Totals
from coe.placement.evidence import REVISION, model_version
from coe.placement.fleet import cheapest_fleet
from coe.types import Plan
from coe.types.observations import Observations
from coe.types.sums import HOUR_S
from tests.support.planning.misestimated import DAYS, LOAD_TEST, Conditions, Hour, draw_month, draw_project
from tests.support.planning.nightly_job import NightlyJob

JOB_HOUR = 3
LOAD_TEST_S = 1200.0
WEEK_HOURS = 7 * 24


class Operation:
    """One project's month under one of `JOBS`.

    Raises:
        Infeasible: The estimates allow no plan.
    """

    def __init__(self, seed: int, job: str) -> None:
        self._seed = seed
        self._job_name = job
        self.project = draw_project(seed)
        self.month = draw_month(seed)
        self._revision = 0

        self.job = NightlyJob(self.project, self._versions())

        self._plans: dict[Hashable, Plan] = {}
        self._targets: dict[str, dict[str, float]] = {}
        self._without_trial: set[Hashable] = set()
        self._hours: dict[Hashable, Totals] = {}
        self._verdicts: dict[Hashable, bool] = {}
        self.plan = self._new_plan()
        self.harmful_hours: list[int] = []
        self.changes = 0
        self.trials = 0

    def run(self, days: int = DAYS) -> list[Plan]:
        """Serve and replan, and return the plan of each hour."""
        plans = []
        for hour in range(self.month.first_hour, 24 * days):
            if hour in self.month.updates:
                self._revision += 1
                self.job.update_models(self._versions())
                self._deploy(hour)
            if hour % 24 == JOB_HOUR:
                self._run_job(hour)

            self._serve(hour)
            plans.append(self.plan)
        return plans

    def meets_slo(self, plan: Plan) -> bool:
        """Return whether a plan meets its SLO at the peak of a working day."""
        if _fleet(plan) not in self._verdicts:
            self._verdicts[_fleet(plan)] = self.project.meets_slo(plan, self.month.peak_difficulty)
        return self._verdicts[_fleet(plan)]

    def _run_job(self, hour: int) -> None:
        if hour // 24 in self.month.fresh_clones:  # it has only what the service knows
            self.job.observations = self.plan.observations or Observations()

        known = self.job.observations
        self.job.check()
        if self.job.observations == known:
            return

        with suppress(Infeasible):
            self._run_trials()
            if self.job.is_recommended(self._new_plan(), self.plan):
                self._deploy(hour)

    def _deploy(self, hour: int) -> None:
        before = self.plan
        try:
            self.plan = self._new_plan()
        except Infeasible:  # The running plan stays.
            return

        if _fleet(before) == _fleet(self.plan) and (before.nodes, before.inputs) == (self.plan.nodes, self.plan.inputs):
            self.plan = before  # The job deploys only a change of the fleet.

        self.changes += before.nodes != self.plan.nodes
        if self.meets_slo(before) and not self.meets_slo(self.plan):
            self.harmful_hours.append(hour)

    def _run_trials(self) -> None:
        while self._job_name in ("trial", "auto") and self._inputs_key() not in self._without_trial:
            if self.job.run_trial(self._new_plan(), self.plan, **self._changes()):
                self.trials += 1
            else:
                self._without_trial.add(self._inputs_key())

    def _inputs_key(self) -> Hashable:
        """Return what a plan depends on, so that it is made only once."""
        observations = self.job.observations
        profiles = self.project.corrected(observations).profiles.profiles
        speeds = tuple((p.error_factor, *((t.latency_p50_s, t.latency_p99_s) for t in p.timings)) for p in profiles)
        return speeds, tuple((r.cascade.tiers, r.reach) for r in observations.reaches), repr(self._changes())

    def _changes(self) -> dict[str, Any]:
        if self._job_name != "auto":
            return {}

        key = self.job.observations.fingerprint()
        if key not in self._targets:
            self._targets[key] = self.job.targets()
        return {"member_targets": self._targets[key]}

    def _new_plan(self) -> Plan:
        observations = self.job.observations
        key = self._inputs_key()
        if key not in self._plans:
            self._plans[key] = self.project.plan(observations, **self._changes())

        inputs = {REVISION.format(name): str(self._revision) for name in self.job.versions}
        return self._plans[key].model_copy(update={"inputs": inputs, "observations": observations})

    def _versions(self) -> dict[str, str]:
        members = self.project.request.pool.members
        return {member.name: model_version(member, f"{member.sha256}{self._revision}") for member in members}

    def _serve(self, hour: int) -> None:
        totals = self._traffic(self.month.hours[hour], HOUR_S)

        tests = None
        if hour in self.month.load_tests:
            tests = self._traffic(LOAD_TEST, LOAD_TEST_S)
            totals = deepcopy(totals)
            totals.add_totals(tests)
        self.job.record(Hour(self.plan, totals, tests, (hour + 1) * HOUR_S))

    def _traffic(self, conditions: Conditions, seconds: float) -> Totals:
        key = _fleet(self.plan), conditions
        if key not in self._hours:
            self._hours[key] = self.project.totals(self.plan, conditions, self._seed, seconds)
        return self._hours[key]


def _fleet(plan: Plan) -> Hashable:
    return plan.cascade.tiers, tuple((p.deployment, p.replicas, p.share, p.batch_size) for p in plan.placements)


def operate(job: str, seed: int) -> dict[str, Any]:
    """Return one project's results. Its cost is relative to the plan that knows the peak and the times of all types."""
    started_s = time.process_time()
    try:
        operation = Operation(seed, job)
    except Infeasible:
        return {"seed": seed}

    project = operation.project
    sample = project.queries(operation.month.peak_difficulty)
    best = cheapest_fleet(replace(project.request, profiles=project.truth, sample=sample)).best
    if best is None:
        return {"seed": seed}

    with operation.job.shared_results():
        last_week = operation.run()[-WEEK_HOURS:]
    last_week_usd = fmean(plan.cost.usd_per_hour_allocation for plan in last_week)

    baselines = None
    if job == "trial":
        ledger = project.serve(operation.plan, Conditions(load=0.63), seed)
        baselines = operation.job.baselines_usd_per_hour(operation.plan, ledger)

    return {
        "seed": seed,
        "nodes": sum(best.solution.nodes.values()),
        "cost": last_week_usd / best.allocation_usd_per_hour,
        "harmful_hours": operation.harmful_hours,
        "meets_slo": operation.meets_slo(operation.plan),
        "usd_per_hour": last_week_usd,
        "too_small": fmean(not operation.meets_slo(plan) for plan in last_week),
        "changes": operation.changes,
        "trials": operation.trials,
        "baselines": baselines,
        "cpu_s": round(time.process_time() - started_s),
    }

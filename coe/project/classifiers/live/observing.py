"""Reads a project's ledger for `coe check`, and stores the measurements that its plans should use."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from coe.cascade.certificates import is_certified_on
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cost.fees import deployment_placements
from coe.errors import CoeError, Command
from coe.ledger import LedgerReader
from coe.ledger.reading import readers_by_plan
from coe.project.classifiers.live.refutation import live_evidence
from coe.project.classifiers.serve.plan_files import find_plan_file
from coe.project.classifiers.stages.observations import store_observations, stored_observations
from coe.project.classifiers.stages.pipeline import Stages
from coe.project.folder import ProjectFolder
from coe.project.ledgers import fetch_from_store
from coe.project.on_cluster import LEDGER, SERVED, collect, last_served, remote_ledger
from coe.report.findings.causes import TOLERATED_LOAD
from coe.report.pricing.timeline import is_stand_in
from coe.report.reach import Reach, measure_reach
from coe.report.sums.totals import NodeTime, Totals
from coe.report.sums.window import cut_span
from coe.scheduler.deployment_evidence import with_deployment_timings
from coe.scheduler.evidence import ServedTraffic, updated_reaches, updated_timings
from coe.storage import files
from coe.types import Plan
from coe.types.base import significant
from coe.types.billing import DAY_S
from coe.types.notes import Note
from coe.types.observations import Observations
from coe.types.records import NodeSpan
from coe.types.sums import HourSums

WINDOW_S = DAY_S
"""The end of each plan's ledger that is read. A whole day keeps the time of the check from changing its result."""
MIN_TRAFFIC_S = 30.0
"""Shorter traffic is a trial of the service, and no measurement."""
MIN_LOAD_S = 600.0
"""The part of an hour from which its load is compared with the planned one."""
MAX_PLANS = 20
STORE_TIMEOUT_S = 8.0
"""The time for which a check fetches from a remote store. The next one continues with the missing files."""


class _Recent(NamedTuple):
    """A plan's recent traffic, and the load of its busiest hour."""

    traffic: ServedTraffic
    peak_per_s: float


def observe_service(project: ProjectFolder, stages: Stages) -> list[Note]:
    """Fetch the project's ledger, and store what its plans should take from it.

    Returns:
        Warnings about a ledger that is out of reach, and about a load above the planned one.
    """
    warnings = list(_fetch_ledger(project))
    try:
        recent = list(_recent_traffic(project))
    except (CoeError, OSError):
        text = f"The ledger cannot be read, so the plan ignores its latest timings: {Command('report')}"
        return [*warnings, Note("ledger_unreadable", text)]

    stored = stored_observations(project.cache)
    if stored is None and (served := last_served(project.cache)) is not None and served.observations:
        store_observations(project.cache, served.observations)  # The service was deployed from another folder.
    if not recent:
        return warnings

    updated = _updated(stages, [entry.traffic for entry in recent])
    if updated != (stored or Observations()) and not _awaits_new_rows(project, stages, recent[0].traffic.plan):
        store_observations(project.cache, updated)
    return [*warnings, *_load_warnings(stages, recent[0].peak_per_s)]


def _updated(stages: Stages, traffic: Sequence[ServedTraffic]) -> Observations:
    timings = stages.timings
    profiles = timings.uncorrected_profiles()
    versions = timings.versions_for_speed()
    observed_timings = updated_timings(timings.observed_timings(), traffic, profiles, versions)

    deployments = stages.pricing.deployments
    seconds = {member.name: deployments.seconds(member) for member in deployments.members}
    observed_timings = with_deployment_timings(observed_timings, traffic[0], seconds, profiles, versions)

    reaches = stages.plans.observed_reaches()
    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)
    if is_certified_on(traffic[0].plan.cascade.unmonitored, sample):
        reaches = updated_reaches(reaches, traffic[0], sample)
    return Observations(timings=observed_timings, reaches=reaches)


def _awaits_new_rows(project: ProjectFolder, stages: Stages, served: Plan) -> bool:
    """Return whether audits refute the served certificate, and the project still has the rows behind it.

    A new plan could then move to another cascade of those rows, whose certificate no audit has refuted yet.
    """
    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)
    return is_certified_on(served.cascade.unmonitored, sample) and bool(live_evidence(project, served).refutation)


def _load_warnings(stages: Stages, peak_per_s: float) -> Iterator[Note]:
    planned_per_s = stages.requirements.load.peak_per_s
    if peak_per_s > TOLERATED_LOAD * planned_per_s:
        yield Note(
            "load_above_plan",
            f"The service's busiest recent hour had {significant(peak_per_s)} queries/s, but the plan is for "
            f"{significant(planned_per_s)}. To plan for the real load, write `load: ledger` in `promise`.",
        )


# --- Reading ---


def _fetch_ledger(project: ProjectFolder) -> Iterator[Note]:
    """Copy the ledger from the cluster and from the project's store. Yield a warning if one is out of reach."""
    is_on_this_machine = Path(remote_ledger(project)).expanduser().exists()
    may_be_deployed = project.cache.path(SERVED).exists() or is_on_this_machine or "RAY_ADDRESS" in os.environ

    try:
        if may_be_deployed:
            collect(project, is_optional=True)
    except Exception as error:  # Ray has many errors of its own, and a check needs no cluster.
        yield Note(
            "cluster_unreachable", f"The cluster's latest records are out of reach, so the plan ignores them: {error}"
        )

    try:
        fetch_from_store(project, project.cache.path(LEDGER), timeout_s=STORE_TIMEOUT_S)
    except (CoeError, OSError) as error:
        yield Note(
            "ledger_store_unreachable",
            f"The latest part of the ledger is out of reach, so the plan ignores it: {error}",
        )


def _recent_traffic(project: ProjectFolder) -> Iterator[_Recent]:
    """Yield the recent traffic of the latest plans that ran on their planned nodes, starting with the latest."""
    folder = project.cache.path(LEDGER)
    ledgers = readers_by_plan(folder) if folder.exists() else []

    for ledger in sorted(ledgers, key=lambda ledger: ledger.started_s, reverse=True)[:MAX_PLANS]:
        plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
        if not is_stand_in(plan) and (recent := _last_day(plan, ledger)) is not None:
            yield recent


def _last_day(plan: Plan, ledger: LedgerReader) -> _Recent | None:
    ledger.limit_sums_to((ledger.last_record_s - WINDOW_S, math.inf))
    sums = ledger.sums()

    hours = [hour for hour in sums.hours if hour.requests and hour.last_s > sums.extent_s[1] - WINDOW_S]
    if sum(hour.last_s - hour.first_s for hour in hours) < MIN_TRAFFIC_S:
        return None

    end_s = max(hour.last_s for hour in hours)
    replicas = _replica_time(plan, sums.spans, hours)
    traffic = ServedTraffic(plan, _totals(plan, hours), end_s, _peak_reach(plan, hours), sums.facts.simulated, replicas)

    loads_per_s = (_load_per_s(hour) for hour in hours if hour.last_s - hour.first_s >= MIN_LOAD_S)
    return _Recent(traffic, max(loads_per_s, default=0.0))


def _replica_time(plan: Plan, spans: Sequence[NodeSpan], hours: Sequence[HourSums]) -> dict[str, NodeTime]:
    """Return the recorded replicas of the user's deployments while there was traffic."""
    times = {str(placement.api): NodeTime() for placement in deployment_placements(plan)}
    for span in (span for span in spans if span.node_type in times):
        for part in filter(None, (cut_span(span, hour.first_s, hour.last_s) for hour in hours)):
            times[span.node_type].add(part)
    return times


def _totals(plan: Plan, hours: Sequence[HourSums]) -> Totals:
    totals = Totals(len(plan.cascade.tiers))
    for hour in hours:
        totals.add_hour(hour)
    return totals


def _peak_reach(plan: Plan, hours: Sequence[HourSums]) -> Reach | None:
    """Return the reach in the hour with the most escalations, which the fleet must carry, or else in all hours."""
    # `tighten` escalates answers that the cascade has accepted.
    hours = [
        hour for hour in hours if not (hour.auditing and (hour.auditing.withheld_percent or hour.auditing.strictness))
    ]

    by_hour = [(reach, hour) for hour in hours if (reach := measure_reach(plan, _totals(plan, [hour])))]
    if not by_hour:
        return measure_reach(plan, _totals(plan, hours))

    reach, _ = max(by_hour, key=lambda entry: entry[0].shares[-1] * _load_per_s(entry[1]))
    return reach


def _load_per_s(hour: HourSums) -> float:
    return hour.requests / max(MIN_LOAD_S, hour.last_s - hour.first_s)

"""Reads a project's ledger for `coe check`, and stores the measurements that its plans should use."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from coe.cascade.certificates import is_certified_on
from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cost.fees import deployment_placements
from coe.deploy.services.ledgers import fetch_from_store
from coe.deploy.services.on_cluster import collect, remote_ledger
from coe.errors import CoeError, Command
from coe.io.storage import files
from coe.ledger.reading import readers_by_plan
from coe.ledger.report.findings.causes import TOLERATED_LOAD
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.ledger.report.sums.window import cut_span
from coe.placement.deployment_evidence import with_deployment_timings
from coe.placement.evidence import HISTORY_S, MIN_TRAFFIC_S, ServedTraffic, latest, pooled
from coe.placement.reach_evidence import (
    WEEK_S,
    current_reaches,
    has_seen_whole_cycle,
    largest_burst_per_s,
    updated_reaches,
)
from coe.placement.stored_timings import current_timings
from coe.placement.timing_evidence import updated_timings
from coe.project.folder import ProjectFolder
from coe.project.load.ledger import planned_series
from coe.project.load.settings import LEDGER as LEDGER_LOAD
from coe.project.plan_files import find_plan_file
from coe.project.refutation import live_evidence
from coe.project.served_plan import SERVED, last_served
from coe.project.stages.observations import store_observations, stored_observations
from coe.project.stages.pipeline import Stages
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.base import significant
from coe.types.billing import DAY_S
from coe.types.notes import Note, with_code
from coe.types.observations import Observations
from coe.types.records import NodeSpan
from coe.types.sums import HOUR_S, HourSums, LedgerSums, union

MIN_LOAD_S = 600.0
"""The part of an hour from which its load is compared with the planned one."""
MAX_PLANS = 100
STORE_TIMEOUT_S = 8.0
"""The time for which a check fetches from a remote store. The next one continues with the missing files."""


def observe_service(project: ProjectFolder, stages: Stages) -> list[Note]:
    """Fetch the project's ledger, and store what its plans should take from it.

    Returns:
        Warnings about a ledger that is out of reach, and notes on the load and on the evidence that is still missing.
    """
    warnings = list(_fetch_ledger(project))
    try:
        hours = served_hours(project)
    except CoeError, OSError:
        text = f"The ledger cannot be read, so the plan ignores its latest timings: {Command('report')}"
        return [*warnings, Note("ledger_unreadable", text)]

    stored = stored_observations(project.cache)
    if stored is None and (served := last_served(project.cache)) is not None and served.observations:
        warnings += _try_to_store(project, served.observations)  # The service was deployed from another folder.
    if not hours:
        return warnings

    updated, waiting = _updated(stages, hours)
    if updated != (stored or Observations()) and not _awaits_new_rows(project, stages, hours[-1].plan):
        warnings += _try_to_store(project, updated)

    awaited = with_code("awaiting_evidence", [waiting, _awaited_load(project)])
    return [*warnings, *_load_warnings(stages, hours), *awaited]


def _try_to_store(project: ProjectFolder, observations: Observations) -> list[Note]:
    try:
        store_observations(project.cache, observations)
    except OSError as error:
        text = f"The ledger's latest measurements cannot be stored ({error.strerror}), so the plan ignores them."
        return [Note("ledger_unreadable", text)]
    return []


def _updated(stages: Stages, hours: Sequence[ServedTraffic]) -> tuple[Observations, str]:
    """Return the measurements to plan with, and a sentence on the escalations that are not believed yet."""
    estimates = stages.timings.estimates()
    timings = updated_timings(stages.timings.observed_timings(), hours, estimates)

    deployments = stages.pricing.deployments
    seconds = {member.name: deployments.seconds(member) for member in deployments.members}
    last_day = pooled([hour for hour in latest(hours, DAY_S) if hour.plan is hours[-1].plan])
    if last_day.duration_s >= MIN_TRAFFIC_S:
        timings = with_deployment_timings(timings, last_day, seconds, estimates.profiles, estimates.versions)

    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)
    reaches, waiting = updated_reaches(stages.plans.observed_reaches(), hours, sample)

    is_within_plan = _peak_per_s(latest(hours, WEEK_S)) <= TOLERATED_LOAD * stages.requirements.load.peak_per_s
    has_cycle = is_within_plan and (stages.plans.observed_rows() or has_seen_whole_cycle(hours, sample))

    scaling = stages.plans.project.file.service.scaling
    rows = stages.students.rows_fingerprint
    observations = Observations(
        timings=current_timings(timings, estimates),
        reaches=current_reaches(reaches, sample, rows),
        observed_rows=rows if has_cycle else "",
        burst_per_s=largest_burst_per_s(hours, stages.requirements.load.peak_per_s, scaling) if has_cycle else 0.0,
    )
    return observations, waiting


def _peak_per_s(hours: Sequence[ServedTraffic]) -> float:
    return max((hour.load_per_s for hour in hours if hour.duration_s >= MIN_LOAD_S), default=0.0)


def _awaited_load(project: ProjectFolder) -> str:
    settings = project.file.promise and project.file.promise.varying_load
    return planned_series(project.cache).waiting if settings and settings.file == LEDGER_LOAD else ""


def _awaits_new_rows(project: ProjectFolder, stages: Stages, served: Plan) -> bool:
    """Return whether audits refute the served certificate, and the project still has the rows behind it.

    No plan on those rows is approved then, so the check goes on describing the served one.
    """
    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)
    return is_certified_on(served.cascade.unmonitored, sample) and bool(live_evidence(project, served).refutation)


def _load_warnings(stages: Stages, hours: Sequence[ServedTraffic]) -> Iterator[Note]:
    peak_per_s = _peak_per_s(latest(hours, DAY_S))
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


def served_hours(project: ProjectFolder) -> list[ServedTraffic]:
    """Return the recent hours of all plans that ran on their planned nodes, in time order; none without traffic."""
    folder = project.cache.path(LEDGER)
    ledgers = readers_by_plan(folder) if folder.exists() else []
    ledgers = sorted(ledgers, key=lambda ledger: ledger.started_s)[-MAX_PLANS:]
    since_s = max((ledger.last_record_s for ledger in ledgers), default=0.0) - HISTORY_S

    hours: list[ServedTraffic] = []
    for ledger in (ledger for ledger in ledgers if ledger.last_record_s >= since_s):
        plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
        if not is_stand_in(plan):
            ledger.limit_sums_to((since_s, math.inf))
            hours += _hours_of(plan, ledger.sums().between(since_s, math.inf))

    has_traffic = sum(hour.duration_s for hour in hours if hour.totals.requests) >= MIN_TRAFFIC_S
    return sorted(hours, key=lambda hour: hour.end_s) if has_traffic else []


def _hours_of(plan: Plan, sums: LedgerSums) -> Iterator[ServedTraffic]:
    """Yield the hours in which a plan had queries, and then those in which it waited for some."""
    busy = [hour for hour in sums.hours if hour.requests]
    has_bursts = any(hour.burst_per_s is not None for hour in sums.hours)
    for hour in busy:
        totals = Totals(len(plan.cascade.tiers))
        totals.add_hour(hour)

        is_tightened = bool(hour.auditing and (hour.auditing.withheld_percent or hour.auditing.strictness))
        replicas = _replica_time(plan, sums.spans, hour)
        duration_s = hour.last_s - hour.first_s
        burst_per_s = (hour.burst_per_s or 0.0) if has_bursts else None
        yield ServedTraffic(plan, totals, hour.last_s, duration_s, sums.facts, is_tightened, replicas, burst_per_s)

    busy_starts_s = {hour.start_s for hour in busy}
    for start_s, end_s in union((span.start_s, span.end_s) for span in sums.spans):
        for number in range(math.ceil(start_s / HOUR_S), math.floor(end_s / HOUR_S)):
            if number * HOUR_S not in busy_starts_s:
                yield ServedTraffic(plan, Totals(len(plan.cascade.tiers)), (number + 1) * HOUR_S, facts=sums.facts)


def _replica_time(plan: Plan, spans: Sequence[NodeSpan], hour: HourSums) -> dict[str, NodeTime]:
    """Return the recorded replicas of the user's deployments while there was traffic."""
    times = {str(placement.api): NodeTime() for placement in deployment_placements(plan)}
    for span in (span for span in spans if span.node_type in times):
        if (part := cut_span(span, hour.first_s, hour.last_s)) is not None:
            times[span.node_type].add(part)
    return times

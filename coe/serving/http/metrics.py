"""The router's figures for Prometheus, in its text format, read from the running sums on each request.

Every sample has the label `router`, since each router of a service reports its own figures; sums over routers are the service's,
because each counts its part of the rent. What was planned is the whole service's at every router. Tiers count from 1, as in
reports.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import get_args

from prometheus_client.core import HistogramMetricFamily, Metric

from coe.io.web.prometheus import Readings, as_text, counter, families, gauge
from coe.ledger import LedgerState
from coe.ledger.report.live.types import LiveView, ObservedStartup
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.serving.http.text_counts import LONG_TEXTS, REJECTED_TEXTS, TRUNCATED_TEXTS
from coe.serving.pending_alerts import OverdueReplicas
from coe.types.causes import losses
from coe.types.shift import SignalKind

PROC = Path("/proc/self")
OF_CALLS = ("tier", "member", "node_type")

METRICS = {
    # Requests
    "coe_requests_total": counter(
        "Completed queries. degraded: answered with a missing vote. fallback: answered by a tier that had escalated the"
        " query. failed: rejected or not answered.",
        "status",
    ),
    "coe_request_latency_promise_seconds": gauge("The latency SLO of the plan."),
    "coe_request_latency_promise_quantile": gauge("The quantile to which the latency SLO applies."),
    "coe_plan_info": gauge("The plan being served.", "plan", "fingerprint"),
    "coe_planned_routers": gauge("Planned number of routers."),
    "coe_alarms": gauge("Active alerts. /live.json has the details."),
    "coe_alerts": gauge("Active alerts of the whole service, by kind and by model or deployment.", "kind", "subject"),
    "coe_startup_requests_total": counter(
        "Queries that got no answer while the models were loading for the first time."
    ),
    "coe_reduced_answers_total": counter("Answers of the cascade that is certified without some voters.", "without"),
    "coe_lost_answers_total": counter(
        "Rejected, failed and degraded queries, by cause and by the model or tier that it concerns.", "cause", "subject"
    ),
    # Tiers
    "coe_tier_arrivals_total": counter("Answered queries that reached a tier.", "tier"),
    "coe_escalations_total": counter("Queries that a tier escalated.", "tier"),
    "coe_agreement_ratio": gauge("Share of a tier's incoming queries that it answered in the last minute.", "tier"),
    "coe_agreement_planned_ratio": gauge(
        "Share of a tier's incoming queries that it answered during calibration.", "tier"
    ),
    "coe_queue_length": gauge("Queries waiting in a tier's queue.", "tier"),
    # Members
    "coe_votes_total": counter(
        "Model votes by outcome. missing: the call was late, failed or was canceled. saved: the call was skipped because"
        " the query was already decided.",
        *OF_CALLS,
        "status",
    ),
    "coe_calls_total": counter("Model calls. Each call carries one batch.", *OF_CALLS, "status"),
    "coe_unpriced_requests_total": counter(
        "Requests to hosted models that timed out or were interrupted. The provider may have billed them, but they are"
        " excluded from all cost metrics.",
        *OF_CALLS,
    ),
    "coe_truncated_texts_total": counter("Texts that a model read only in part, because of its token limit.", "member"),
    "coe_overflowed_items_total": counter(
        "Items that overflowed in 16 bits, and were computed again in float32.", "member"
    ),
    "coe_rejected_texts_total": counter(
        "Texts that `long_texts` rejected, by the model whose limit they exceed.", "member"
    ),
    "coe_long_texts_total": counter("Texts longer than the certificate covers, by reference model.", "member"),
    "coe_busy_seconds_total": counter("Time that replicas were busy, in seconds.", *OF_CALLS),
    "coe_member_cost_usd_total": counter("Usage cost in USD by model: busy time and API fees.", *OF_CALLS),
    "coe_model_slowdown_ratio": gauge(
        "Measured time of a model as a multiple of the planned one. Absent until it has had enough calls.",
        "member",
        "node_type",
    ),
    # Replanning
    "coe_replanning_needed": gauge("1 if the measured speeds or escalations need a new plan for the SLO."),
    "coe_replanning_monthly_savings_usd": gauge("Rough savings in USD per month that a new plan would bring."),
    # Nodes
    "coe_nodes": gauge("Nodes that are being billed, for the whole service.", "node_type"),
    "coe_overdue_replicas": gauge(
        "Replicas that have waited for a node for longer than one takes to start, for the whole service.",
        "member",
        "node_type",
    ),
    "coe_node_start_seconds": gauge("Median start-up time of the latest nodes. Absent before the first.", "node_type"),
    # Dollars
    "coe_cost_usd_total": counter(
        "Cumulative cost in USD. usage: busy time and API fees. allocation: rented capacity, busy or idle, and API fees.",
        "cost_basis",
    ),
    "coe_hourly_cost_usd": gauge("Cost in USD per hour over the last minute.", "cost_basis"),
    "coe_planned_hourly_cost_usd": gauge("Planned cost in USD per hour, for all routers together.", "cost_basis"),
    "coe_cost_usd_per_1k": gauge("Cost in USD per 1,000 queries over the last minute.", "cost_basis"),
    "coe_cost_saved_usd": gauge(
        "Cumulative savings in USD against the planned cost of the baseline. Decreases while the cascade is more expensive.",
        "baseline",
        "cost_basis",
    ),
    "coe_traffic_shift": gauge(
        "1 if the first tier's escalations, classes or confidences differ from the certification rows. This proves no"
        " loss of accuracy.",
        "signal",
    ),
    # Audits
    "coe_audits_total": counter(
        "Queries sampled for a shadow audit. same, differs: compared with the last tier's answer. failed: the last tier did"
        " not answer. skipped: no budget or time was left.",
        "outcome",
    ),
    "coe_audit_cost_usd_total": counter("Cost of audits in USD, included in the usage cost."),
    "coe_audit_disagreement_ratio": gauge(
        "Share of all queries that the last tier answers differently: the rate and bounds in the latest audits.",
        "bound",
    ),
    "coe_certificate_drift": gauge("1 if audits detect drift from the calibration data."),
    "coe_certificate_broken": gauge(
        "1 if audits contradict the certificate. Applies only to certificates that bound disagreement."
    ),
    "coe_audit_strictness": gauge("Percentage of early answers that `tighten` escalates; 0 with the planned gates."),
    # The ledger
    "coe_ledger_records_total": counter(
        "Ledger records. lost: could not be written and no longer fit in memory.", "status"
    ),
    "coe_ledger_bytes_total": counter("Bytes written to the ledger."),
    "coe_ledger_files_total": counter("Ledger files, including deleted ones."),
    "coe_ledger_files_deleted_total": counter("Ledger files deleted after keep_days."),
    "coe_ledger_write_errors_total": counter("Failed ledger writes. Most of their records are written later."),
    "coe_ledger_records_waiting": gauge("Records waiting to be written."),
    "coe_ledger_last_write_timestamp_seconds": gauge(
        "Unix time of the last ledger write. Absent before the first write."
    ),
    # The process
    "coe_router_tasks": gauge("Tasks in the router's event loop, including those of requests in flight."),
    "coe_router_resident_bytes": gauge("Resident memory of the router process."),
    "coe_router_open_files": gauge("Open files and connections."),
    "coe_router_calls_total": counter(
        "Model calls by transport: directly to a replica, or through Ray Serve, which is slower.", "way"
    ),
    "coe_router_cpu_seconds_total": counter("CPU time of the router."),
}
"""Every metric but the histogram of latencies."""


def exposition(running: RunningTotals, view: LiveView) -> bytes:
    """The text that Prometheus scrapes; `view` is that of `running`."""
    readings = [*_requests(running, view), *_tiers(view), *_members(view), *_dollars(view), *_audits(view)]
    readings += _replanning(view)
    readings += _shift(view)
    return as_text([_latencies(running, view.router), *families(METRICS, readings, router=view.router)])


def fleet_exposition(
    running: RunningTotals,
    overdue: Mapping[str, OverdueReplicas],
    router: str,
    startups: Iterable[ObservedStartup] = (),
) -> bytes:
    """Return the metrics of the service's nodes, and of the replicas that have none."""
    waiting = {(placement.label, placement.node_type): 0 for placement in running.plan.placements}
    waiting |= {(name.partition("@")[0], entry.node_type): entry.replicas for name, entry in overdue.items()}

    readings: Readings = [
        ("coe_nodes", running.node_counts()),
        ("coe_overdue_replicas", waiting),
        ("coe_node_start_seconds", {startup.node_type: startup.median_s for startup in startups}),
    ]
    return as_text(families(METRICS, readings, router=router))


def _latencies(running: RunningTotals, router: str) -> Metric:
    histogram = HistogramMetricFamily(
        "coe_request_latency_seconds", "Time from a query's arrival at the router to its answer.", labels=("router",)
    )
    total = running.total()
    bounds = [
        ("+Inf" if bound == float("inf") else repr(bound), float(n)) for bound, n in total.answers_within().items()
    ]
    histogram.add_metric((router,), bounds, sum_value=total.latency_sum_s)
    return histogram


def _requests(running: RunningTotals, view: LiveView) -> Readings:
    everything, total = view.window("all"), running.total()
    degraded, fallback = total.degraded, sum(total.fallback)
    by_status = {
        "ok": everything.answers - degraded,
        "degraded": degraded - fallback,
        "fallback": fallback,
        "failed": everything.failed,
    }
    yield "coe_requests_total", by_status
    yield "coe_lost_answers_total", {tuple(cause): queries for cause, queries in losses(total.causes).items()}
    yield "coe_startup_requests_total", total.starting
    yield "coe_reduced_answers_total", {outage.label: total.without[outage.label] for outage in running.plan.outages}
    yield "coe_request_latency_promise_seconds", view.promised_s
    yield "coe_request_latency_promise_quantile", view.quantile
    yield "coe_plan_info", {(view.plan, view.plan_fingerprint): 1}
    yield "coe_planned_routers", running.plan.router.replicas
    yield "coe_alarms", len(view.alarms)
    yield "coe_alerts", Counter((alert.kind, alert.subject) for alert in view.alerts)


def _tiers(view: LiveView) -> Readings:
    everything, minute = view.window("all").tiers, view.window("minute").tiers
    yield "coe_tier_arrivals_total", {_number(t.tier): t.arrivals for t in everything}
    yield "coe_escalations_total", {_number(t.tier): t.escalations for t in everything}
    yield "coe_agreement_ratio", {_number(t.tier): t.agreement for t in minute}
    yield "coe_agreement_planned_ratio", {_number(t.tier): t.agreement_planned for t in minute}
    yield "coe_queue_length", {_number(tier): waiting for tier, waiting in enumerate(view.waiting)}


def _members(view: LiveView) -> Readings:
    rows = {(_number(c.tier), c.member, c.node_type): c for c in view.window("all").calls}
    votes: dict[tuple[str, ...], float] = {}
    calls: dict[tuple[str, ...], float] = {}
    for labels, row in rows.items():
        votes |= {
            (*labels, "ok"): row.ok_items,
            (*labels, "missing"): row.items - row.ok_items,
            (*labels, "saved"): row.saved_items,
        }
        lost = row.late + row.failed + row.cancelled
        calls |= {
            (*labels, "ok"): row.calls - lost,
            (*labels, "late"): row.late,
            (*labels, "failed"): row.failed,
            (*labels, "cancelled"): row.cancelled,
        }
    yield "coe_votes_total", votes
    yield "coe_calls_total", calls
    yield "coe_unpriced_requests_total", {labels: row.unpriced for labels, row in rows.items()}
    yield "coe_busy_seconds_total", {labels: row.busy_s for labels, row in rows.items()}
    yield "coe_member_cost_usd_total", {labels: row.usd for labels, row in rows.items()}


def _dollars(view: LiveView) -> Readings:
    everything, minute = view.window("all").costs, view.window("minute").costs
    yield "coe_cost_usd_total", {c.basis: c.usd for c in everything}
    yield "coe_hourly_cost_usd", {c.basis: c.usd_per_hour for c in minute}
    yield "coe_planned_hourly_cost_usd", {c.basis: c.usd_per_hour_planned * view.routers for c in minute}
    yield "coe_cost_usd_per_1k", {c.basis: c.usd_per_1k for c in minute}
    if view.baseline is not None:
        saved = {(view.baseline, c.basis): c.saved_usd for c in everything}
        yield "coe_cost_saved_usd", saved


def _replanning(view: LiveView) -> Readings:
    advice = view.replanning
    yield "coe_model_slowdown_ratio", {(speed.member, speed.node_type): speed.slowdown for speed in view.speeds}
    yield "coe_replanning_needed", advice is not None and advice.is_needed
    yield "coe_replanning_monthly_savings_usd", 0.0 if advice is None else advice.saved_usd_per_month


def _shift(view: LiveView) -> Readings:
    if view.shift is not None:
        yield "coe_traffic_shift", {kind: int(kind in view.shift.signals) for kind in get_args(SignalKind)}


def _audits(view: LiveView) -> Readings:
    """The metrics of audits, if there are any."""
    audits = view.audits
    if audits is None:
        return
    by_outcome = {
        "same": audits.observed - audits.differing,
        "differs": audits.differing,
        "failed": audits.failed,
        "skipped": audits.skipped,
    }
    by_bound = {
        "seen": audits.rate,
        "low": audits.low,
        "high": audits.high,
        "promised": audits.promised,
        "alarm": audits.alarm_above,
    }
    yield "coe_audits_total", by_outcome
    yield "coe_audit_cost_usd_total", audits.usd
    yield "coe_audit_disagreement_ratio", by_bound
    yield "coe_certificate_drift", audits.verdict == "drift"
    yield "coe_certificate_broken", audits.is_broken
    yield "coe_audit_strictness", audits.strictness


def _number(tier: int) -> str:
    return str(tier + 1)


def ledger_notes(state: LedgerState | None) -> tuple[str, ...]:
    """Notes about problems of the ledger; none where all is well or there is no ledger."""
    if state is None:
        return ()
    notes = []
    if state.write_error:
        notes.append(f"The ledger cannot be written ({state.write_error}); {state.waiting:,} records are waiting.")
    if state.lost:
        notes.append(
            f"{state.lost:,} ledger records were lost; the totals here include them, but `coe report` will not."
        )
    if state.archive_error:
        notes.append(
            f"The ledger cannot be copied to service.ledger.parquet ({state.archive_error}); its local files are kept."
        )
    return tuple(notes)


def ledger_exposition(state: LedgerState | None, router: str) -> bytes:
    """The metrics of the ledger in text format; empty where there is none."""
    return b"" if state is None else as_text(families(METRICS, _ledger(state), router=router))


def _ledger(state: LedgerState) -> Readings:
    yield "coe_ledger_records_total", {"written": state.written, "lost": state.lost}
    yield "coe_ledger_bytes_total", state.bytes
    yield "coe_ledger_files_total", state.parts
    yield "coe_ledger_files_deleted_total", state.deleted
    yield "coe_ledger_write_errors_total", state.errors
    yield "coe_ledger_records_waiting", state.waiting
    yield "coe_ledger_last_write_timestamp_seconds", state.last_write_s


def process_exposition(tasks: int, router: str, calls: Mapping[str, int] | None = None, proc: Path = PROC) -> bytes:
    """The metrics of this process in text format.

    tasks: number on the event loop.   calls: member calls so far by transport.   proc: the folder with Linux's process data;
    elsewhere memory and files are unknown.
    """
    return as_text(families(METRICS, _process(tasks, calls or {}, proc), router=router))


def overflow_exposition(overflowed: Mapping[str, int], router: str) -> bytes:
    """Return the metric of the items that overflowed, from their number by model."""
    return as_text(families(METRICS, [("coe_overflowed_items_total", overflowed)], router=router))


def _process(tasks: int, calls: Mapping[str, int], proc: Path) -> Readings:
    yield "coe_router_tasks", tasks
    with suppress(OSError):
        pages = int((proc / "statm").read_text().split()[1])
        yield "coe_router_resident_bytes", pages * os.sysconf("SC_PAGE_SIZE")
        yield "coe_router_open_files", len(list((proc / "fd").iterdir()))
    yield "coe_router_calls_total", calls
    yield "coe_truncated_texts_total", TRUNCATED_TEXTS
    yield "coe_rejected_texts_total", REJECTED_TEXTS
    yield "coe_long_texts_total", LONG_TEXTS
    yield "coe_router_cpu_seconds_total", time.process_time()


def merged(texts: Iterable[bytes]) -> bytes:
    """Several routers' metrics as one text. Prometheus' format wants the samples of a metric in one place, under one heading."""
    found: dict[bytes, tuple[list[bytes], list[bytes]]] = {}
    for text in texts:
        name = b""
        for line in text.splitlines():
            if line.startswith(b"# "):
                name = line.split(b" ", 3)[2]
            heading, samples = found.setdefault(name, ([], []))
            if not line.startswith(b"# "):
                samples.append(line)
            elif line not in heading:
                heading.append(line)
    return b"".join(line + b"\n" for lines in found.values() for part in lines for line in part)

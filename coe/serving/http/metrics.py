"""The router's figures for Prometheus, in its text format, read from the running sums on each request.

Every sample has the label `router`, since each router of a service reports its own figures; sums over routers are the service's,
because each counts its part of the rent. What was planned is the whole service's at every router. Tiers count from 1, as in
reports.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from coe.ledger import LedgerState
from coe.report.audits import Audited
from coe.report.live_types import LiveView
from coe.report.running_totals import RunningTotals
from coe.web.prometheus import as_text

Labels = tuple[str, ...]


def exposition(running: RunningTotals, view: LiveView) -> bytes:
    """The text that Prometheus scrapes; `view` is that of `running`."""
    return as_text(_of_plan(running, view))


def _of_plan(running: RunningTotals, view: LiveView) -> Iterator[Metric]:
    """The metrics in the order of their names' parts: requests, tiers, members, dollars, audits."""
    yield from _requests(running, view)
    yield from _tiers(view)
    yield from _members(view)
    yield from _dollars(view)
    yield from _audits(view)


def _requests(running: RunningTotals, view: LiveView) -> Iterator[Metric]:
    everything, total = view.window("all"), running.total()
    degraded, fallback = sum(total.degraded), sum(total.fallback)
    yield _counter(
        "coe_requests_total",
        "Queries that have come to their end. degraded: answered with a vote missing. fallback: answered by a tier that had"
        " passed the query on. failed: refused, or not answered.",
        view,
        ("status",),
        {
            ("ok",): everything.answers - degraded,
            ("degraded",): degraded - fallback,
            ("fallback",): fallback,
            ("failed",): everything.failed,
        },
    )
    histogram = HistogramMetricFamily(
        "coe_request_latency_seconds", "From a query's arrival at the router to its answer.", labels=("router",)
    )
    bounds = [("+Inf" if bound == float("inf") else repr(bound), float(n)) for bound, n in running.within()]
    histogram.add_metric((view.router,), bounds, sum_value=running.latency_sum_s)
    yield histogram
    yield _gauge("coe_request_latency_promise_seconds", "What the plan promises.", view, (), {(): view.promised_s})
    yield _gauge(
        "coe_request_latency_promise_quantile",
        "The share of queries that it is promised to.",
        view,
        (),
        {(): view.quantile},
    )
    yield _gauge(
        "coe_plan_info",
        "The plan that is served.",
        view,
        ("plan", "fingerprint"),
        {(view.plan, view.plan_fingerprint): 1},
    )
    yield _gauge(
        "coe_planned_routers", "Routers that the service should have.", view, (), {(): running.plan.router.replicas}
    )
    yield _gauge(
        "coe_alarms",
        "Things that an operator should look into; /live.json says what.",
        view,
        (),
        {(): len(view.alarms)},
    )


def _tiers(view: LiveView) -> Iterator[Metric]:
    everything, minute = view.window("all").tiers, view.window("minute").tiers
    of_tier = ("tier",)
    yield _counter(
        "coe_tier_arrivals_total",
        "Answered queries that came as far as a tier.",
        view,
        of_tier,
        {(_number(t.tier),): t.arrivals for t in everything},
    )
    yield _counter(
        "coe_escalations_total",
        "Queries that a tier passed on.",
        view,
        of_tier,
        {(_number(t.tier),): t.escalations for t in everything},
    )
    yield _gauge(
        "coe_agreement_ratio",
        "Share of the queries that arrived at a tier in the last minute that it answered.",
        view,
        of_tier,
        {(_number(t.tier),): t.agreement for t in minute if t.agreement is not None},
    )
    yield _gauge(
        "coe_agreement_planned_ratio",
        "The same as calibrated.",
        view,
        of_tier,
        {(_number(t.tier),): t.agreement_planned for t in minute if t.agreement_planned is not None},
    )
    yield _gauge(
        "coe_queue_length",
        "Queries that wait before a tier.",
        view,
        of_tier,
        {(_number(tier),): waiting for tier, waiting in enumerate(view.waiting)},
    )


def _members(view: LiveView) -> Iterator[Metric]:
    calls = view.window("all").calls
    names = ("tier", "member", "node_type")
    of = {(_number(c.tier), c.member, c.node_type): c for c in calls}
    votes: dict[Labels, float] = {}
    made: dict[Labels, float] = {}
    for labels, row in of.items():
        votes |= {
            (*labels, "ok"): row.ok_items,
            (*labels, "missing"): row.items - row.ok_items,
            (*labels, "saved"): row.saved_items,
        }
        lost = row.late + row.failed + row.cancelled
        made |= {
            (*labels, "ok"): row.calls - lost,
            (*labels, "late"): row.late,
            (*labels, "failed"): row.failed,
            (*labels, "cancelled"): row.cancelled,
        }
    yield _counter(
        "coe_votes_total",
        "Votes that members were asked for. missing: the call was late, failed or cancelled. saved: never asked for, because"
        " early decisions had settled the query.",
        view,
        (*names, "status"),
        votes,
    )
    yield _counter("coe_calls_total", "Calls of members; each carries a batch.", view, (*names, "status"), made)
    yield _counter(
        "coe_unpriced_requests_total",
        "Requests to hosted models that timed out or were cut off: their provider may have billed them, and no dollars here"
        " include them.",
        view,
        names,
        {labels: row.unpriced for labels, row in of.items()},
    )
    yield _counter(
        "coe_busy_seconds_total",
        "Busy seconds of replicas.",
        view,
        names,
        {labels: row.busy_s for labels, row in of.items()},
    )
    yield _counter(
        "coe_member_cost_usd_total",
        "Usage dollars by member: busy time and fees.",
        view,
        names,
        {labels: row.usd for labels, row in of.items()},
    )


def _dollars(view: LiveView) -> Iterator[Metric]:
    basis = ("cost_basis",)
    everything, minute = view.window("all").costs, view.window("minute").costs
    yield _counter(
        "coe_cost_usd_total",
        "Dollars so far. usage: busy time and fees. allocation: what is rented, busy or not, and fees.",
        view,
        basis,
        {(c.basis,): c.usd for c in everything},
    )
    yield _gauge(
        "coe_hourly_cost_usd",
        "Dollars per hour over the last minute.",
        view,
        basis,
        {(c.basis,): c.usd_per_hour for c in minute},
    )
    yield _gauge(
        "coe_planned_hourly_cost_usd",
        "Dollars per hour as planned, for all routers together.",
        view,
        basis,
        {(c.basis,): c.usd_per_hour_planned * view.routers for c in minute},
    )
    yield _gauge(
        "coe_cost_usd_per_1k",
        "Dollars per 1,000 queries over the last minute.",
        view,
        basis,
        {(c.basis,): c.usd_per_1k for c in minute if c.usd_per_1k is not None},
    )
    if view.baseline is not None:
        saved: dict[Labels, float] = {
            (view.baseline, c.basis): c.saved_usd for c in everything if c.saved_usd is not None
        }
        text = "Dollars saved so far against the best single model as planned; falls while the cascade is dearer."
        yield _gauge("coe_cost_saved_usd", text, view, ("baseline", "cost_basis"), saved)
        older = "The same as coe_cost_saved_usd, under the name of 0.2, which is that of a counter."
        yield _gauge("coe_cost_saved_usd_total", older, view, ("baseline", "cost_basis"), saved)


def _audits(view: LiveView) -> Iterator[Metric]:
    """The metrics of audits, if there are any."""
    audits: Audited | None = view.audits
    if audits is None:
        return
    yield _counter(
        "coe_audits_total",
        "Queries chosen for a shadow audit. same, differs: by the last tier's answer. failed: it did not answer."
        " skipped: no money or no time.",
        view,
        ("outcome",),
        {
            ("same",): audits.observed - audits.differing,
            ("differs",): audits.differing,
            ("failed",): audits.failed,
            ("skipped",): audits.skipped,
        },
    )
    yield _counter(
        "coe_audit_cost_usd_total", "Dollars spent on audits, part of the usage.", view, (), {(): audits.usd}
    )
    yield _gauge(
        "coe_audit_disagreement_ratio",
        "Share of all queries on which the last tier answers differently: seen, and its anytime-valid bounds.",
        view,
        ("bound",),
        {
            **({} if audits.rate is None else {("seen",): audits.rate}),
            ("low",): audits.low,
            ("high",): audits.high,
            **({} if audits.promised is None else {("promised",): audits.promised}),
            ("alarm",): audits.alarm_above,
        },
    )
    yield _gauge(
        "coe_certificate_drift",
        "1 where audits contradict what was calibrated.",
        view,
        (),
        {(): audits.verdict == "drift"},
    )
    yield _gauge(
        "coe_certificate_broken",
        "1 where audits contradict the certificate itself, which they can where it claims disagreement.",
        view,
        (),
        {(): audits.is_broken},
    )
    yield _gauge(
        "coe_audit_strictness",
        "Steps by which early tiers decide more strictly than planned, because of drift.",
        view,
        (),
        {(): audits.strictness},
    )


def _number(tier: int) -> str:
    return str(tier + 1)


def _counter(name: str, text: str, view: LiveView, names: Labels, values: dict[Labels, float]) -> Metric:
    family = CounterMetricFamily(name, text, labels=("router", *names))
    for labels, value in values.items():
        family.add_metric((view.router, *labels), float(value))
    return family


def _gauge(name: str, text: str, view: LiveView, names: Labels, values: dict[Labels, float]) -> Metric:
    family = GaugeMetricFamily(name, text, labels=("router", *names))
    for labels, value in values.items():
        family.add_metric((view.router, *labels), float(value))
    return family


def ledger_notes(state: LedgerState | None) -> tuple[str, ...]:
    """Notes about problems of the ledger; none where all is well or there is no ledger."""
    if state is None:
        return ()
    notes = []
    if state.says:
        notes.append(f"The ledger cannot be written ({state.says}); {state.waiting:,} records wait.")
    if state.lost:
        notes.append(f"{state.lost:,} records are lost to the ledger; the sums here have them, `coe report` will not.")
    if state.not_archived:
        notes.append(f"The ledger cannot be copied to service.ledger.parquet ({state.not_archived}); its files stay.")
    return tuple(notes)


def ledger_exposition(state: LedgerState | None, router: str) -> bytes:
    """The metrics of the ledger in text format; empty where there is none."""
    return b"" if state is None else as_text(_metrics(state, router))


def _metrics(state: LedgerState, router: str) -> Iterator[Metric]:
    """Records, bytes, files, failures, and the time of the last write."""
    of_router = ("router",)
    records = CounterMetricFamily(
        "coe_ledger_records_total",
        "Records of the ledger. lost: they could not be written and did not fit into memory any more.",
        labels=(*of_router, "status"),
    )
    records.add_metric((router, "written"), state.written)
    records.add_metric((router, "lost"), state.lost)
    yield records
    for name, text, value in (
        ("coe_ledger_bytes_total", "Bytes of the ledger.", state.bytes),
        ("coe_ledger_files_total", "Files of the ledger, deleted ones included.", state.parts),
        (
            "coe_ledger_files_deleted_total",
            "Old files of the folder that were deleted as keep_days says.",
            state.deleted,
        ),
        (
            "coe_ledger_write_errors_total",
            "Writes that failed; most of what they carried is written later.",
            state.errors,
        ),
    ):
        counter = CounterMetricFamily(name, text, labels=of_router)
        counter.add_metric((router,), value)
        yield counter
    for name, text, gauge_value in (
        ("coe_ledger_records_waiting", "Records that wait to be written.", float(state.waiting)),
        (
            "coe_ledger_last_write_timestamp_seconds",
            "When something was last written, in seconds since 1970; absent where nothing was.",
            state.last_write_s,
        ),
    ):
        gauge = GaugeMetricFamily(name, text, labels=of_router)
        if gauge_value is not None:
            gauge.add_metric((router,), gauge_value)
        yield gauge


PROC = Path("/proc/self")


def process_exposition(tasks: int, router: str, calls: Mapping[str, int] | None = None, proc: Path = PROC) -> bytes:
    """The metrics of this process in text format.

    tasks: number on the event loop.   calls: member calls so far by transport.   proc: the folder with Linux's process data;
    elsewhere memory and files are unknown.
    """
    values = {"coe_router_tasks": ("Tasks of the router's event loop, those of requests under way included.", tasks)}
    try:
        pages = int((proc / "statm").read_text().split()[1])
        values["coe_router_resident_bytes"] = ("Memory of the router's process.", pages * os.sysconf("SC_PAGE_SIZE"))
        values["coe_router_open_files"] = ("Open files and connections.", len(list((proc / "fd").iterdir())))
    except OSError:
        pass
    used = CounterMetricFamily("coe_router_cpu_seconds_total", "Processor time of the router.", labels=("router",))
    used.add_metric((router,), time.process_time())
    return as_text([*_gauges(values, router), _ways(calls or {}, router), used])


def _ways(calls: Mapping[str, int], router: str) -> Metric:
    """The number of member calls by transport."""
    text = "Calls of members: straight to a replica, or through Serve, which takes longer."
    family = CounterMetricFamily("coe_router_calls_total", text, labels=("router", "way"))
    for way, count in calls.items():
        family.add_metric((router, way), count)
    return family


def _gauges(values: dict[str, tuple[str, int]], router: str) -> Iterator[Metric]:
    """Each value as a gauge."""
    for name, (text, value) in values.items():
        gauge = GaugeMetricFamily(name, text, labels=("router",))
        gauge.add_metric((router,), value)
        yield gauge

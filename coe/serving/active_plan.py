"""A plan in service, with its router core, its ledger and its live totals.

A router has one active plan, and briefly two during a live change of plan.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median_high
from typing import TYPE_CHECKING

import numpy as np

from coe.cost.capacity import decoding_threads
from coe.cost.model import usd_per_busy_s
from coe.errors import Unavailable
from coe.io.data.images import ImageFile
from coe.io.data.lengths import length_function
from coe.io.web.clock import now_s
from coe.ledger import LedgerLimits
from coe.ledger.answered_sample import AnsweredSampler
from coe.ledger.input_sample import InputSampler, SampleExpiry
from coe.ledger.report.findings.monitoring import shift_alert
from coe.router.audits import AuditSampler
from coe.router.balancing import ROUTER
from coe.router.certified_length import certified_length, skips_early_tiers
from coe.router.cold_start import ColdTiers
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.decision_counter import DecisionCounter
from coe.router.demand import DemandMeter
from coe.router.queries import (
    AnswersCallback,
    CostTracker,
    LateReply,
    LoadTestItems,
    ModelFailed,
    NoReplica,
    Overloaded,
    Unanswered,
)
from coe.router.sample_answers import SampleAnswers, has_free_idle_time
from coe.router.scaling import deployed_placements
from coe.router.work import mean_length
from coe.serving.background_jobs import BackgroundJob, JobSupervisor
from coe.serving.cluster_snapshot import Cluster
from coe.serving.cluster_watch import ClusterWatch
from coe.serving.drift_state import DriftMemory, FolderStore
from coe.serving.episodes import EpisodeLog
from coe.serving.http.text_counts import LONG_TEXTS, TRUNCATED_TEXTS
from coe.serving.ledgers import open_ledger
from coe.serving.live_totals import LiveTotals
from coe.serving.readiness import Readiness
from coe.serving.recorder import Recorder, drop_dead_nodes
from coe.serving.replica_discovery import EVERY_S
from coe.serving.router_config import RouterSettings
from coe.serving.shared_suspects import SharedSuspects
from coe.serving.shared_totals import SharedTotals
from coe.serving.startup import Startup
from coe.serving.surroundings import ClusterView, ModelAccess, ReplicaNodes
from coe.types import Plan
from coe.types.batch_times import TimedBatch
from coe.types.records import Answer, Record
from coe.types.sums import HOUR_S, RouterFacts

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

log = logging.getLogger("coe.router")

FLUSH_INTERVAL_S = 0.5
"""The time between flushes of the ledger, which is the most that a killed router loses."""

EXCHANGE_INTERVAL_PER_PEER_S = 0.1
"""The time between exchanges of totals, per peer. A router makes at most ten calls a second, however many there are."""

AUDIT_SETTINGS_INTERVAL_S = 3600.0
"""The time after which the audit settings are recorded again, since older ledger files may have been deleted."""

UNREAD_QUERY = "unread"
DRAIN_POLL_INTERVAL_S = 0.05
MAX_ERROR_CHARS = 300

SERVE_MESSAGE_BYTES = 4 * 2**20
"""Serve's default limit on the size of a message."""

MAX_BATCH_FRACTION = 0.9
"""The fraction of a message that a batch may fill. The rest is left for overhead."""


class ActivePlan:
    """Answers queries with a plan, and accounts for them. `start` needs an event loop, but the constructor does not.

    Args:
        plan: The plan to serve.
        models: The access to its models.
        settings: The router's settings. By default, the fleet is fixed and there is no ledger.
        cluster: The router's view of the cluster. By default, it is alone.
        sampler: The audit sampler for this plan; None disables audits.
        tracer: Creates spans for queries; None disables tracing.
        clock: Returns the time in seconds.
        sample_seed: The seed of the sample of inputs; None draws one.

    Attributes:
        totals: The live totals, for pages and metrics.
        readiness: Knows which tiers can answer.
        suspects: The inputs that may have hung or crashed a replica, behind any router.
        demand: Measures the work for autoscaling; None for a fixed fleet.
        jobs: The queues and the other background jobs of this plan.
    """

    def __init__(
        self,
        plan: Plan,
        models: ModelAccess,
        settings: RouterSettings | None = None,
        cluster: ClusterView | None = None,
        *,
        sampler: AuditSampler | None = None,
        tracer: Tracer | None = None,
        clock: Callable[[], float] = now_s,
        sample_seed: int | None = None,
    ) -> None:
        self.plan = plan
        self._models = models
        self._settings = settings or RouterSettings()
        self._cluster = cluster or ClusterView()
        self._sampler = sampler
        self._clock = clock

        self._peer_ids: Collection[str] = ()
        self._episodes = EpisodeLog()
        self._failure_counts: Counter[str] = Counter()  # by deployment
        self._last_errors: dict[str, tuple[float, str]] = {}  # member -> (time, message) of its last exception
        self._full_batches: dict[str, set[TimedBatch]] = defaultdict(set)  # by deployment, one for each replica

        # Accounting.
        self.totals = self._build_totals()
        self._recorder = self._open_recorder()
        self._startup = Startup(self._recorder.started_s, self._is_starting, clock)
        self._reader = self._cluster.new_reader()
        self._watch = None if self._reader is None else self._attach_watch(self._reader)

        # Routing.
        scaling = self._settings.scaling
        self._placements = deployed_placements(plan, scaling)
        self.readiness = self._build_readiness()
        self.suspects = SharedSuspects(plan.pool, self._cluster.send_suspects, clock)
        self.demand = None if scaling is None else DemandMeter(plan, scaling)
        self._decisions = None if plan.answer_profile is None else DecisionCounter(plan.answer_profile)
        context = self._router_context(tracer)
        self._core = self._build_core(context)

        # Monitoring.
        self._inputs: InputSampler | AnsweredSampler | None = None
        self._sample_expiry: SampleExpiry | None = None
        self._attach_input_sample(sample_seed, context)
        self._drift = self._restore_drift_state()
        self._check_for_shift()

        self.jobs = JobSupervisor(self._background_jobs())

    def _build_totals(self) -> LiveTotals:
        totals = LiveTotals(
            self.plan,
            self._clock,
            self._cluster.router_name,
            waiting=self._queue_lengths,
            ledger=lambda: self._recorder.ledger,
            raised=self._recent_errors,
        )
        if self._settings.has_peers:
            audits = None if self._sampler is None else self._sampler.audits
            totals.shared = SharedTotals(totals.running, self._cluster.router_id, repr(audits))
        return totals

    def _open_recorder(self) -> Recorder:
        ledger = open_ledger(self.plan, self._settings.ledger_dir, self._settings.ledger, self._clock)
        recorder = Recorder(self.plan, ledger, self._clock, self.totals.record)
        recorder.note_sizes(self._cluster.initial_nodes)
        if self.plan.router.shares_node:
            recorder.note_router_nodes([self._cluster.node_id], self._cluster.head)
        return recorder

    def _attach_watch(self, reader: Cluster) -> ClusterWatch:
        watch = ClusterWatch(self.plan, self._settings.scaling, reader, self._recorder, self._clock)
        self.totals.pending = watch.pending
        self.totals.startups = watch.startups
        return watch

    def _build_readiness(self) -> Readiness:
        return Readiness(
            self.plan.cascade,
            [(member, p.deployment) for p in self._placements for member in p.members],
            time.monotonic,
            self.plan.outages,
            allows_degraded=not self.plan.workload.rejects_degraded,
        )

    def _build_core(self, context: RouterContext) -> RouterCore:
        core = RouterCore(self.plan.cascade, self._placements, context, self._sampler)
        if core.audits is not None:
            self._recorder.record(core.audits.sampler.settings_record(self._clock()))

        # A call to an empty overflow deployment would wait for a node, so it gets none until its replicas are known.
        for placement in self.plan.placements:
            if placement.is_overflow and self._settings.scaling is not None:
                core.resize(placement.deployment, 0)
        return core

    def _restore_drift_state(self) -> DriftMemory | None:
        audits = self._core.audits
        if audits is None and self._decisions is None:
            return None

        ledger_dir = self._settings.ledger_dir
        folder_store = None if ledger_dir is None else FolderStore(ledger_dir)
        stores = [store for store in (folder_store, self._cluster.drift_store) if store is not None]

        drift = DriftMemory(self.totals, None if audits is None else audits.controller, stores, self._clock)
        self.totals.drift_state_alerts = drift.alerts
        return drift

    def _attach_input_sample(self, seed: int | None, context: RouterContext) -> None:
        """Sample the inputs if the settings ask for it. Otherwise, let earlier samples expire."""
        if self._settings.ledger_dir is None:
            return

        folder = Path(self._settings.ledger_dir).expanduser()
        if not self._settings.ledger.input_rows:
            self._sample_expiry = SampleExpiry(folder)
            return

        self._inputs = self._start_sample(folder, self._settings.ledger, seed, context)
        self.totals.samples_inputs = True
        self.totals.input_sample_alerts = self._inputs.alerts

    def _start_sample(
        self, folder: Path, limits: LedgerLimits, seed: int | None, context: RouterContext
    ) -> InputSampler | AnsweredSampler:
        """Return the sample of inputs. With a history, it gets the reference model's answers from the core."""
        rng = random.Random(seed)
        if not limits.history_rows:
            return InputSampler(folder, self.plan.pool, limits, self._clock(), rng)

        is_answering = has_free_idle_time(self.plan, context)
        sample = AnsweredSampler(folder, self.plan, limits, self._clock(), rng, is_answering=is_answering)

        core = self._core
        core.sample_answers = SampleAnswers(self.plan, sample, core.tiers[-1], core.audits, context)
        return sample

    def _router_context(self, tracer: Tracer | None) -> RouterContext:
        plan = self.plan
        models = self._models
        scaling = self._settings.scaling

        tracing = None
        if tracer is not None:
            from coe.serving.tracing import QueryTracing

            tracing = QueryTracing(tracer, self._clock)

        prices = {p.deployment: usd_per_busy_s(plan.offer(p.node_type), p.billed_share) for p in plan.all_placements}
        free_deployments = [p.deployment for p in plan.all_placements if p.api is not None and plan.api(p.api).is_free]
        has_work_curves = any(p.work_by_length for p in plan.all_placements)
        max_length = certified_length(plan)
        planned_length = mean_length(plan)

        return RouterContext(
            plan.pool.classes,
            wait_s=plan.workload.batch_wait_s,
            latency_s=plan.workload.latency_s,
            slow_tiers=plan.slow_tiers,
            backlog_s=plan.backlog_s,
            reach=plan.stats.reach,
            scales=plan.scales,
            version=plan.short_fingerprint,
            routers=plan.router.replicas,
            hedge_after=plan.workload.hedge_after,
            rejects_degraded=plan.workload.rejects_degraded,
            waits_for_slow_calls=plan.workload.waits_for_slow_calls,
            bars_items=plan.workload.restarts_hung_replicas,
            outages=plan.outages,
            is_starting=self._is_starting,
            batch_bytes=_max_batch_bytes(),
            round_trip_s=plan.round_trip_s,
            link_usd={p.deployment: p.link_traffic.usd for p in plan.placements if p.link_traffic is not None},
            item_length=length_function(plan.pool) if has_work_curves or max_length or planned_length else None,
            mean_length=planned_length,
            certified_length=max_length,
            skips_early_tiers=bool(max_length) and skips_early_tiers(plan),
            on_long_texts=lambda count: LONG_TEXTS.update({plan.workload.reference: count}),
            decoding_s=_decoding_estimate(plan),
            decoding_threads=_decoding_threads(plan),
            call=models.call,
            withdraw=models.withdraw,
            on_overdue=models.on_overdue,
            running_replicas=models.running_replicas,
            suspects=self.suspects.by_member,
            share_suspects=self.suspects.share,
            clock=self._clock,
            record=self._record if tracing is None else tracing.recording(self._record),
            on_call_failure=self._on_call_failure,
            on_call_success=self.readiness.answered,
            on_reply_from_node=self._recorder.note_node,
            on_simulated_reply=self._note_simulated,
            on_full_batch=self._note_full_batch,
            on_test_queries=self._recorder.count_test_reach,
            on_first_decision=None if self._decisions is None else self._decisions.add,
            listener=tracing,
            costs=CostTracker(prices, TRUNCATED_TEXTS, self.totals.overflowed),
            free_deployments=free_deployments,
            demand=self.demand,
            cold_tiers=None if scaling is None else ColdTiers(plan, scaling, models.has_replica, models.request_start),
        )

    def _background_jobs(self) -> Iterator[BackgroundJob]:
        core = self._core

        # A queue that has crashed may have lost track of its batches, which only a new router can repair.
        for number, tier in enumerate(core.tiers, start=1):
            yield BackgroundJob(f"queue of tier {number}", tier.run, tolerated_crashes=0)

        yield BackgroundJob("ledger", self._flush_periodically)
        if core.sample_answers is not None and core.sample_answers.is_free:
            yield BackgroundJob("sample answers", core.sample_answers.run)
        if self._drift is not None:
            yield BackgroundJob("drift state", self._drift.save_periodically)

        if self._settings.scaling is not None:
            yield BackgroundJob("replica counts", partial(self._models.watch_replica_counts, core.resize))
        if self._reader is not None:
            yield BackgroundJob("dead nodes", partial(drop_dead_nodes, self._recorder, self._reader.alive_nodes))
        if self._watch is not None:
            yield BackgroundJob("cluster watch", self._watch.run)

        if self._settings.has_peers:
            yield BackgroundJob("peer routers", self._track_peers)
            yield BackgroundJob("shared totals", self._exchange_totals_periodically)
            yield BackgroundJob("shared suspects", self._share_suspects_periodically)

    # --- The router's interface ---------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the background jobs, unless they are already running. The first query does so too."""
        self.jobs.start()

    @property
    def router_count(self) -> int:
        """The number of running routers, including this one."""
        return len(self._peer_ids) + 1

    @property
    def obtainable_replicas(self) -> Mapping[str, int]:
        """The most replicas of each deployment for which the cluster cannot add a node."""
        return {} if self._watch is None else self._watch.shortages.obtainable

    @property
    def started_s(self) -> float:
        """The time from which the nodes are billed to this plan."""
        return self._recorder.started_s

    async def predict(self, items: Mapping[str, np.ndarray], timeout_s: float) -> list[Answer | Unanswered]:
        """Answer items. See `RouterCore.predict`."""
        self._on_request(items)
        return await self._core.predict(items, timeout_s=timeout_s)

    def submit(self, items: Mapping[str, np.ndarray], timeout_s: float, on_answers: AnswersCallback) -> None:
        """Answer items through a callback. See `RouterCore.submit`."""
        self._on_request(items)
        self._core.submit(items, timeout_s, on_answers)

    def _on_request(self, items: Mapping[str, np.ndarray]) -> None:
        self.jobs.start()
        if isinstance(items, LoadTestItems):
            self._recorder.count_test_requests(len(items))
            return

        self._recorder.count_client_requests(len(items), self.router_count)
        if self._inputs is not None:
            self._inputs.offer(items, self._clock())

    def record_rejection(self, error: Overloaded) -> None:
        """Record a request that was rejected unread, as one query."""
        self._core.record_rejections([UNREAD_QUERY], error)

    def count_queries(self, team: str, queries: int, usd: float | None) -> None:
        """Add queries and their cost to a team's share of the bill."""
        self._recorder.count_queries(team, queries, usd)

    def hand_over(self, at_s: float, successor: ActivePlan | None = None) -> None:
        """Stop auditing, and stop billing nodes at `at_s`, when the next plan takes them over."""
        if self._core.audits is not None:
            self._core.audits.close()
        if self._core.sample_answers is not None:
            self._core.sample_answers.close()
        self._recorder.stop_billing_nodes(at_s)

        if successor is not None:
            self.suspects.hand_over(successor.suspects)
        if self._drift is not None:
            self._drift.hand_over(None if successor is None else successor._drift)

    async def retire(self) -> None:
        """Answer the remaining queries, then close. Call `hand_over` first."""
        while not self._core.is_idle:
            await asyncio.sleep(DRAIN_POLL_INTERVAL_S)
        await self.close()

    async def close(self) -> None:
        """Cancel the calls in flight, and finish the ledger."""
        self.jobs.stop()
        await self._core.close()
        self._recorder.close()
        if self._inputs is not None:
            self._inputs.close(self._clock())
        if self._drift is not None:
            self._drift.close()
        if self._watch is not None:
            await self._watch.close()

    # --- The other routers --------------------------------------------------------------------------------------------

    async def _track_peers(self) -> None:
        replicas: ReplicaNodes = {}
        while True:
            previous = replicas
            with suppress(Exception):  # the controller may be restarting, which `ConnectionPool` logs
                replicas = await asyncio.to_thread(self._cluster.running)

            if replicas is not previous and ROUTER in replicas:
                self._set_peers(replicas[ROUTER].keys() - {self._cluster.router_id})
                self._note_nodes(replicas)

            await asyncio.sleep(EVERY_S)

    def _set_peers(self, peer_ids: Collection[str]) -> None:
        """Split the replicas, the rent and the budget equally with the other routers."""
        self._peer_ids = peer_ids
        self.suspects.peers = peer_ids
        self._core.set_router_count(self.router_count)
        self.totals.share_with(self.router_count)

    def _note_nodes(self, replicas: ReplicaNodes) -> None:
        """Bill all nodes in use, including those that only other routers call."""
        self_hosted = {p.deployment for p in self.plan.all_placements if p.api is None}
        for deployment in replicas.keys() & self_hosted:
            for node in replicas[deployment].values():
                self._recorder.note_node(deployment, node)

        if self._settings.scaling is not None or self.plan.router.shares_node:
            self._recorder.note_router_nodes(replicas[ROUTER].values(), self._cluster.head)

    async def _exchange_totals_periodically(self) -> None:
        assert self.totals.shared is not None
        while True:
            await asyncio.sleep(max(EVERY_S, EXCHANGE_INTERVAL_PER_PEER_S * len(self._peer_ids)))
            await self.totals.exchange(self._peer_ids, self._cluster.fetch_totals)

            if self._drift is not None:
                self._drift.adopt_shared_debt()

    async def _share_suspects_periodically(self) -> None:
        """Inform new routers and those that did not respond, and pass on what is not urgent."""
        while True:
            await asyncio.sleep(EVERY_S)
            await self.suspects.share()

    # --- Records and alerts -------------------------------------------------------------------------------------------

    async def _flush_periodically(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due_s = loop.time() + FLUSH_INTERVAL_S
            await asyncio.sleep(FLUSH_INTERVAL_S)
            self._core.diagnosis.on_timer(self._clock(), loop.time() - due_s)

            self._note_startup()
            self._note_device_alerts()
            self._note_tenants()
            self._check_for_shift()
            self._repeat_audit_settings()
            self._recorder.flush()
            if self._inputs is not None:
                self._inputs.maintain(self._clock(), self.totals.service_audits.drift_since_s)
            if self._sample_expiry is not None:
                self._sample_expiry.maintain(self._clock())

    def _record(self, record: Record) -> None:
        if not self._startup.is_past:
            record = self._startup.mark(record)
        if type(record) is Answer and record.cause:
            self._episodes.note(record)
        self._recorder.record(record)

    def _note_simulated(self, deployment: str) -> None:
        facts = self.totals.running.facts
        if deployment not in facts.simulated:
            self._store_facts(replace(facts, simulated=(*facts.simulated, deployment)))

    def _note_full_batch(self, deployment: str, batch: TimedBatch) -> None:
        if batch in self._full_batches[deployment]:
            return

        self._full_batches[deployment].add(batch)
        medians = tuple((name, median_high(batches)) for name, batches in self._full_batches.items())
        self._store_facts(replace(self.totals.running.facts, full_batches=medians))

    def _note_startup(self) -> None:
        if not self._startup.is_past:
            self._startup.update()
            self._store_facts(replace(self.totals.running.facts, startup=self._startup.period))

    def _note_device_alerts(self) -> None:
        """Store the alerts on replicas' GPUs, which concern the bill even after the replicas have stopped."""
        facts = self.totals.running.facts
        texts = {alert.text for alert in self.totals.self_check_alerts() if alert.kind == "device"}
        if not texts.issubset(facts.device_alerts):
            self._store_facts(replace(facts, device_alerts=tuple(sorted(texts.union(facts.device_alerts)))))

    def _note_tenants(self) -> None:
        facts = self.totals.running.facts
        if not self._recorder.tenants.issubset(facts.tenants):
            self._store_facts(replace(facts, tenants=tuple(sorted(self._recorder.tenants.union(facts.tenants)))))

    def _check_for_shift(self) -> None:
        """Pass the first tier's latest decisions to the shift alert, and log and store any change of its state."""
        monitor = self.totals.service_shift
        if monitor is None or self._decisions is None:
            return

        self.totals.count_decisions(self._decisions.take())
        facts = self.totals.running.facts
        status = monitor.status
        if status == facts.shift:
            return

        was_firing = facts.shift is not None and facts.shift.since_s is not None
        if status.since_s is not None and not was_firing:
            log.warning("%s", shift_alert(self.plan, status, has_audits=self._sampler is not None))
        elif status.since_s is None and was_firing:
            log.warning("The shift alert has cleared: the queries resemble the certification rows again.")
        self._store_facts(replace(facts, shift=status))

    def _store_facts(self, facts: RouterFacts) -> None:
        self.totals.running.facts = facts
        self._recorder.store_facts(facts)

    def _is_starting(self) -> bool:
        """Return whether a model has yet to load for the first time."""
        starting = self._models.starting()
        return bool(starting and self.readiness.loading(starting))

    def _repeat_audit_settings(self) -> None:
        settings = self.totals.running.audits.settings
        if self._sampler is None or settings is None:
            return

        if self._clock() - settings.at_s >= AUDIT_SETTINGS_INTERVAL_S:
            self._recorder.record(self._sampler.settings_record(self._clock(), settings.withheld_percent))

    def _on_call_failure(self, deployment: str, error: Exception) -> None:
        """Count a failed call, and log each deployment's first failure and every hundredth."""
        self.readiness.failed(deployment)

        is_model_error = not isinstance(error, LateReply | NoReplica | OSError | Unavailable)
        if is_model_error:
            placement = next(p for p in self.plan.all_placements if p.deployment == deployment)
            members = [error.member] if isinstance(error, ModelFailed) else list(placement.cost_shares())
            message = str(error).strip() or type(error).__name__
            last_line = message.splitlines()[-1]
            self._last_errors |= dict.fromkeys(members, (self._clock(), last_line[:MAX_ERROR_CHARS]))

        self._failure_counts[deployment] += 1
        count = self._failure_counts[deployment]
        if count == 1 or count % 100 == 0:
            log.warning("failed call number %d to %s: %s", count, deployment, error)

    def _recent_errors(self) -> dict[str, str]:
        """Return each member's last exception, if it was raised within the hour that the dashboard shows."""
        since_s = self._clock() - HOUR_S
        return {member: error for member, (at_s, error) in self._last_errors.items() if at_s >= since_s}

    def _queue_lengths(self) -> list[int]:
        return [tier.queue_length for tier in self._core.tiers]


def _decoding_estimate(plan: Plan) -> Callable[[np.ndarray], float] | None:
    """Return the function that gives the decoding time of a parsed item, or None if the items are not image files."""
    if not plan.pool.is_picture:
        return None

    is_fast = all(plan.pool.member(name).preprocessing == "fast" for name in plan.cascade.members)

    def estimate(item: np.ndarray) -> float:
        file = item[0]
        if not isinstance(file, ImageFile):
            return 0.0
        return file.fast_decoding_s if is_fast else file.decoding_s

    return estimate


def _decoding_threads(plan: Plan) -> dict[str, int]:
    """Return the number of threads in which the replicas of each deployment decode images."""
    on_gpus = [p for p in plan.all_placements if p.api is None and plan.device(p).accelerators_per_node]
    return {p.deployment: decoding_threads(plan.device(p), p.share) for p in on_gpus}


def _max_batch_bytes() -> float:
    """Return the largest batch that fits the message limit with which Serve was started."""
    message_bytes = int(os.environ.get("RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH", SERVE_MESSAGE_BYTES))
    return MAX_BATCH_FRACTION * message_bytes

"""The router: the Serve deployment that takes queries from clients and answers them with the active plan.

    client -> Frontend -> ActivePlan -> ServeModels -> the replicas of `coe.serving.member`

`Frontend` speaks HTTP, gRPC and Serve's handles. `ActivePlan` runs the cascade and keeps the ledger. `ServeModels`
sends the batches. The router connects them, replaces the plan when Serve changes it, and supervises background jobs.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Mapping
from typing import Any

import numpy as np
from fastapi import FastAPI, Response
from ray.serve.handle import DeploymentHandle

from coe.io.web.clock import now_s
from coe.router.audits import AuditSampler
from coe.router.queries import AnswersCallback, Overloaded, Unanswered
from coe.serving.active_plan import ActivePlan
from coe.serving.background_jobs import BackgroundJob, JobSupervisor
from coe.serving.cluster import capabilities
from coe.serving.cluster.serve_options import ingress
from coe.serving.gpu_control import GpuControl
from coe.serving.gpu_packing import GpuPacking
from coe.serving.http.frontend import Frontend
from coe.serving.http.metrics import merged
from coe.serving.http.protocol import Service
from coe.serving.http.v2.rpc import V2Methods
from coe.serving.live_totals import Told
from coe.serving.logs import write_to_serves_log
from coe.serving.open_requests import OpenRequests
from coe.serving.replica_discovery import Addressable
from coe.serving.router_config import LiveConfig, RouterSettings, check_live_change
from coe.serving.self_check_alerts import SelfCheckAlerts
from coe.serving.serve_cluster import ServeCluster, check_deployment_names
from coe.serving.serve_models import ServeModels
from coe.serving.shared_suspects import SuspectNews
from coe.serving.shared_totals import TotalsRequest
from coe.serving.telemetry import provider_of
from coe.serving.work_report import WorkReport
from coe.types.records import Answer

log = logging.getLogger("coe.router")

RETIRE_TIMEOUT_S = 1.0
"""The time that a stopping router waits for earlier plans to answer their last queries."""


class BoundRouter(Addressable):
    """The router for calls through a handle, which can be part of the user's application.

    Args:
        config: The plan and the audits to start with.
        settings: Everything that only a restart can change.
        handles: A handle for each deployment of the plan.
    """

    def __init__(self, config: LiveConfig, settings: RouterSettings, handles: Mapping[str, DeploymentHandle]) -> None:
        write_to_serves_log()
        check_deployment_names(handles)

        self._settings = settings
        self._tracer_provider = provider_of(settings.tracing, os.environ)
        self._tracer = None if self._tracer_provider is None else self._tracer_provider.get_tracer("coe")

        self._cluster = ServeCluster()
        self._models = ServeModels(config.plan, handles, settings, self._cluster)
        self._self_checks = SelfCheckAlerts(self._cluster.running, self._cluster.fetch_self_check)
        self._work_report = None if settings.scaling is None else WorkReport(settings.scaling)

        self._open_requests = OpenRequests(now_s)
        self._initial_plan = config.plan
        self._config = config
        self._active = self._build_active_plan(config)
        self._retiring: set[asyncio.Task[None]] = set()

        self._frontend = self._build_frontend()
        self._jobs = JobSupervisor(self._background_jobs())

    def _build_active_plan(self, config: LiveConfig) -> ActivePlan:
        sampler = None
        if config.audits is not None:
            sampler = AuditSampler(config.audits, config.plan, np.random.default_rng(), now_s())

        active = ActivePlan(
            config.plan, self._models, self._settings, self._cluster, sampler=sampler, tracer=self._tracer
        )
        active.totals.self_check_alerts = self._self_checks.alerts
        active.totals.open_requests = self._open_requests
        return active

    def _build_frontend(self) -> Frontend:
        service = Service(
            self._active.plan,
            access=self._settings.access,
            clients=self._settings.clients,
            ask=self._answer,
            is_alive=self._probe_liveness,
            missing=self._reasons_not_ready,
            unavailable_tiers=self._unavailable_tiers,
            totals=self._active.totals,
            calls=self._models.call_counts,
            record_rejection=self._record_rejection,
        )
        all_metrics = self._all_metrics if self._settings.has_peers else None
        return Frontend(service, self._count_queries, all_metrics, self._tracer)

    def _background_jobs(self) -> list[BackgroundJob]:
        """Return the jobs that outlast changes of plan. The active plan has its own."""
        cluster = self._cluster
        packing = GpuPacking(cluster.router_id, cluster.replicas, GpuControl(cluster.application, cluster.prefix))

        jobs = [
            BackgroundJob("connections", self._models.maintain_connections),
            BackgroundJob("startup watch", self._models.watch_startup),
            BackgroundJob("self-checks", lambda: self._self_checks.run(lambda: self._active.plan)),
        ]
        if capabilities.REPLICA_MOVES.is_available:
            jobs.append(BackgroundJob("GPU packing", packing.run))
        return jobs

    # --- Called by the user's deployments -----------------------------------------------------------------------------

    async def predict(
        self,
        items: Any,
        *,
        token: str | None = None,
        timeout_s: float | None = None,
        details: bool = False,
        probabilities: bool = False,
        top_k: int | None = None,
        partial: bool = False,
        test: bool = False,
    ) -> dict[str, Any]:
        """Classify items for another deployment: ``serve.get_app_handle(name).predict.remote(items)``.

        Args:
            items: A list, array or DataFrame with one input per item, or the body of a request to `/predict`.
            token: The caller's token, if the service has tokens.
            timeout_s: The seconds after which each item gets the best answer so far.
            details: Whether to add each item's cost.
            probabilities: Whether to add each item's class probabilities.
            top_k: The number of most probable classes to add for each item.
            partial: Whether an item with an invalid input gets an `error` instead of failing the call.
            test: Whether this is test traffic, which is billed and timed, but not sampled, audited or planned for.

        Returns:
            The body that `/predict` responds with: ``{"answers": [...]}``.

        Raises:
            InvalidInput: An argument or the token is invalid. No model was called.
            NotAnswered: The service is overloaded, the caller is over a limit, or no model answered an item.
        """
        return await self._frontend.handle_api.predict(
            items,
            token=token,
            timeout_s=timeout_s,
            details=details,
            probabilities=probabilities,
            top_k=top_k,
            partial=partial,
            test=test,
        )

    async def metrics(self) -> str:
        """Return the text of `/metrics`, for an application that has its own ingress."""
        return merged(await self._all_metrics()).decode()

    async def dashboard(self, page: str = "", query: str = "", headers: Mapping[str, str] | None = None) -> Response:
        """Return the dashboard or one of its pages, for an application that has its own ingress.

        Args:
            page: The path below the dashboard, such as `metrics` or `report`.
            query: The request's query string.
            headers: The request's headers, which carry its token if the service has tokens.
        """
        return await self._frontend.fetch_page(page, query, headers or {})

    # --- Called by the frontend ---------------------------------------------------------------------------------------

    def _submit(self, items: Mapping[str, np.ndarray], timeout_s: float, on_answers: AnswersCallback) -> None:
        self._open_requests.submit(self._active.submit, items, timeout_s, on_answers)

    async def _answer(self, items: Mapping[str, np.ndarray], timeout_s: float) -> list[Answer | Unanswered]:
        with self._open_requests.one_more(len(items)):
            return await self._active.predict(items, timeout_s)

    def _record_rejection(self, error: Overloaded) -> None:
        self._active.record_rejection(error)

    def _count_queries(self, team: str, queries: int, usd: float | None) -> None:
        self._active.count_queries(team, queries, usd)

    def _probe_liveness(self) -> bool:
        self._models.connect()  # a router that is probed is about to get traffic
        return not self._job_failures()

    def _reasons_not_ready(self) -> list[str]:
        starting = self._models.poll_starting()
        return self._active.readiness.blocking(starting, self._models.absent(), self._settings.readiness)

    def _unavailable_tiers(self) -> list[str]:
        return self._active.readiness.missing(self._models.absent())

    async def _all_metrics(self) -> list[bytes]:
        metrics = await self._cluster.fetch_metrics() if self._settings.has_peers else []
        return metrics or [await self.own_metrics()]

    # --- Called by the other routers ----------------------------------------------------------------------------------

    async def totals_after(self, request: TotalsRequest) -> Told:
        """Return the part of this router's totals that the caller does not have yet."""
        return self._active.totals.tell(request)

    async def take_suspects(self, news: SuspectNews) -> bool:
        """Learn which inputs may have hung or crashed a replica behind another router."""
        self._active.suspects.take(news)
        return True

    async def own_metrics(self) -> bytes:
        """Return this router's metrics to the router that is being scraped."""
        return self._active.totals.metrics(len(asyncio.all_tasks()), self._models.call_counts())

    # --- Called by Ray Serve ------------------------------------------------------------------------------------------

    async def reconfigure(self, user_config: dict[str, Any] | None, rank: Any = None) -> None:
        """Serve the plan in `user_config`. Serve calls this method at startup, and whenever the config changes.

        Args:
            user_config: The plan and its audits. If it is empty, the router returns to the plan that it started with.
            rank: Unused. Serve calls a method that has this parameter even after `user_config` was removed.

        Raises:
            InvalidInput: The plan has other classes, or deployments that are not running. Serve then reports the
                change as failed, and the old plan stays active.
        """
        del rank

        config = LiveConfig(self._initial_plan, self._config.audits).overridden_by(user_config)
        if not config.is_equivalent_to(self._config):
            await self._switch_to(config)

        self._jobs.start()
        self._active.start()

    async def _switch_to(self, config: LiveConfig) -> None:
        """Send new queries to a new plan, while the old one answers those that it has accepted."""
        plan = config.plan
        running = await asyncio.to_thread(self._cluster.replicas.refresh)
        check_live_change(self._active.plan, plan, self._models.undeployed(plan, running))

        old = self._active
        new = self._build_active_plan(config)
        self._models.switch_to(plan, running)
        self._frontend.switch_to(plan, new.totals)
        self._config = config
        self._active = new
        log.warning("the plan is now %s (%s)", plan.name, plan.fingerprint()[:12])

        old.hand_over(new.started_s, new)
        retirement = asyncio.create_task(old.retire())
        self._retiring.add(retirement)
        retirement.add_done_callback(self._retiring.discard)

    async def record_autoscaling_stats(self) -> dict[str, float]:
        """Report the work that has arrived so far to the autoscaling policies."""
        active = self._active
        if self._work_report is None or active.demand is None:
            return {}

        self._work_report.add(active.demand.take_work(now_s()), now_s())
        self._work_report.check_ceilings(active.plan, active.router_count)
        active.totals.ceiling_alerts = self._work_report.ceiling_alerts
        return self._work_report.for_serve(active.plan, time.process_time(), active.obtainable_replicas)

    def check_health(self) -> None:
        """Raise if restarting a background job is not enough, so that Serve replaces this router."""
        if failures := self._job_failures():
            raise RuntimeError("; ".join(failures))

    def _job_failures(self) -> list[str]:
        return self._jobs.failures() + self._active.jobs.failures()

    async def __del__(self) -> None:
        """Stop the jobs, cancel the calls in flight, and finish the ledger."""
        self._jobs.stop()

        await self._active.close()
        if self._retiring:
            await asyncio.wait(self._retiring, timeout=RETIRE_TIMEOUT_S)
        self._models.close()

        if self._tracer_provider is not None:
            await asyncio.to_thread(self._tracer_provider.shutdown)  # exports the remaining spans


@ingress
class Router(BoundRouter, V2Methods):
    """The router as the ingress of its own application, for HTTP and gRPC too."""

    def __serve_build_asgi_app__(self) -> FastAPI:
        """Build this replica's web application. Ray Serve calls this method at startup."""
        return self._frontend.install_ingress(self._submit)

    def _build_frontend(self) -> Frontend:
        frontend = super()._build_frontend()
        self._rpc = frontend.rpc
        return frontend

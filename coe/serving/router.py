"""The router: the Serve ingress that accepts requests and answers them with the active plan."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import os
import time
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any

import numpy as np
import ray
from fastapi import FastAPI, Response
from ray import serve
from ray.serve.handle import DeploymentHandle

from coe.cluster.deployment_names import name_conflict, prefix_of
from coe.data.lengths import length_function
from coe.errors import InvalidInput, Problem, Unavailable
from coe.ledger import LedgerLimits
from coe.router.audits import AuditSampler
from coe.router.cold_start import ColdTiers, deployments_allowed_at_zero
from coe.router.demand import DemandMeter
from coe.router.fleet import needs_fleet_policy
from coe.router.queries import AnswersCallback, MemberReply, Unanswered
from coe.router.scaling import deployed_placements
from coe.serving.active_plan import ActivePlan, Peers
from coe.serving.cluster_reader import ClusterReader
from coe.serving.gpu_control import GpuControl
from coe.serving.gpu_packing import GpuPacking
from coe.serving.http.bound_pages import fetch_page
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.handle_api import HandleApi
from coe.serving.http.metrics import merged
from coe.serving.http.protocol import Service
from coe.serving.http.v2.rpc import V2Methods, V2Rpc
from coe.serving.http.web import application
from coe.serving.live_totals import Told
from coe.serving.logs import write_to_serves_log
from coe.serving.readiness import ReadinessRule, Starting
from coe.serving.replica_discovery import EVERY_S, Replicas, alive_nodes, running_replicas, unhealthy_deployments
from coe.serving.scaling_policy import ROUTER
from coe.serving.self_check_alerts import SelfCheckAlerts
from coe.serving.shared_totals import TotalsRequest
from coe.serving.telemetry import provider_of
from coe.serving.transport import Address, ConnectionPool
from coe.serving.work_report import WorkReport
from coe.types import Access, Audits, Placement, Plan, Scaling, Tracing
from coe.types.clients import ClientSettings
from coe.types.records import Answer
from coe.utils.private_api import unchecked_handle, with_configured_transport
from coe.web.access import AccessPolicy
from coe.web.access_log import access_logger
from coe.web.clock import now_s
from coe.web.serve_bypass import ServeBypass
from coe.web.web_server import tune_web_server

log = logging.getLogger("coe.router")

CONTROL_CALL_TIMEOUT_S = 2.0
"""The time that a replica has to report its address, or a router its totals."""

METRICS_TIMEOUT_S = 1.0
"""The time that all routers together have to report their metrics for a scrape."""


class BoundRouter:
    """The router for calls through a handle, which can be part of the user's application.

    `coe.serving.app` builds it, and provides the plan, the limits and a handle per deployment.
    """

    def __init__(
        self,
        plan: Plan,
        ledger_dir: str | None,
        handles: Mapping[str, DeploymentHandle],
        access: Access,
        scaling: Scaling | None = None,
        ledger_limits: LedgerLimits | None = None,
        tracing: Tracing | None = None,
        audits: Audits | None = None,
        max_routers: int = 1,
        readiness: ReadinessRule = "first_tier",
        clients: ClientSettings | None = None,
    ) -> None:
        write_to_serves_log()
        tune_web_server(DirectProtocol)
        _check_deployment_names(handles)

        self._deployed_plan = plan
        self._ledger_dir = ledger_dir
        self._ledger_limits = ledger_limits
        self._scaling = scaling
        self._audits = audits
        self._readiness_rule = readiness
        self._tracer_provider = provider_of(tracing, os.environ)

        # This replica's view of the Serve application.
        self._app_name = serve.get_replica_context().app_name
        self._replica_id = serve.get_replica_context().replica_id.unique_id
        self._prefix = prefix_of(serve.get_replica_context().deployment)
        self._discovery = Replicas(self._app_name, self._prefix)
        self._handles = {name: by_value(handle) for name, handle in handles.items()}
        self._self_checks = SelfCheckAlerts(self._discovery.running, self._fetch_self_check)
        self._self_check_task: asyncio.Task[None] | None = None
        self._packing_task: asyncio.Task[None] | None = None

        # The other routers.
        self._peers = None
        self._routers_handle = None
        if max_routers > 1:
            self._peers = Peers(self._replica_id, self._fetch_peer_totals)
            self._routers_handle = by_value(serve.get_deployment_handle(self._prefix + ROUTER, self._app_name))

        # Autoscaling.
        self._work_report = None if scaling is None else WorkReport(scaling)
        self._start_requests: dict[str, asyncio.Task[None]] = {}

        # The active plan and its connections, which `reconfigure` replaces.
        self._pool = self._new_connection_pool(plan)
        self._pool_task: asyncio.Task[None] | None = None
        self._active = self._new_active_plan(plan, audits)
        self._retire_tasks: set[asyncio.Task[None]] = set()

        self._starting = Starting(
            handles.keys() - deployments_allowed_at_zero(plan, scaling),
            lambda: self._only_callable(self._running_replicas()),
            standbys=_deployments_of_required_models(plan, scaling) & deployments_allowed_at_zero(plan, scaling),
            unhealthy=lambda: unhealthy_deployments(self._app_name, self._prefix),
        )
        self._startup_task: asyncio.Task[None] | None = None

        # The interfaces for clients.
        self._service = Service(
            self._active.plan,
            access=access,
            ask=self._answer,
            is_alive=self._start_and_check_alive,
            missing=self._missing_for_readiness,
            unavailable_tiers=lambda: self._active.readiness.missing(self._absent_deployments()),
            totals=self._active.totals,
            calls=lambda: self._pool.calls,
            clients=clients or ClientSettings(),
        )
        self._access_policy = AccessPolicy(access, time.monotonic, self._count_queries)
        self._rpc, self._handle_api = self._new_rpc_apis(access)

    def _new_connection_pool(self, plan: Plan) -> ConnectionPool:
        return ConnectionPool(
            _directly_called_deployments(plan, self._scaling),
            self._discovery.running,
            self._fetch_addresses,
            self._call_by_serve,
            router=self._replica_id,
            item_length=length_function(plan.pool),
        )

    def _new_active_plan(self, plan: Plan, audits: Audits | None) -> ActivePlan:
        tracing = None
        if self._tracer_provider is not None:
            from coe.serving.tracing import QueryTracing

            tracing = QueryTracing(self._tracer_provider.get_tracer("coe"), now_s)

        sampler = None
        if audits is not None:
            sampler = AuditSampler(audits, plan, np.random.default_rng(), now_s())

        autoscaled = []
        demand = None
        cold_tiers = None
        if self._scaling is not None:
            autoscaled = [p.deployment for p in deployed_placements(plan, self._scaling)]
            demand = DemandMeter(plan, self._scaling)
            cold_tiers = ColdTiers(plan, self._scaling, self._has_replica, self._request_start)

        cluster = ClusterReader(self._app_name, self._prefix)
        active = ActivePlan(
            plan,
            ledger_dir=self._ledger_dir,
            call=self._pool.call,
            withdraw=self._pool.withdraw,
            router=serve.get_replica_context().replica_tag,
            followed=autoscaled,
            limits=self._ledger_limits,
            tracing=tracing,
            sampler=sampler,
            alive_nodes=alive_nodes,
            running=self._discovery.running,
            peers=self._peers,
            node=ray.get_runtime_context().get_node_id(),
            cluster=cluster,
            drift_store=cluster,
            scaling=self._scaling,
            demand=demand,
            cold_tiers=cold_tiers,
            is_starting=self._is_starting,
        )
        active.totals.self_check_alerts = self._self_checks.alerts
        return active

    def _new_rpc_apis(self, access: Access) -> tuple[V2Rpc, HandleApi]:
        """Build the APIs for gRPC and for Serve handles."""
        access_log = access_logger() if access.access_log else None
        arguments = (self._service, self._access_policy, access_log, time.monotonic)
        if self._tracer_provider is None:
            return V2Rpc(*arguments), HandleApi(*arguments)

        from coe.serving.tracing import TracedHandleApi, TracedRpc

        tracer = self._tracer_provider.get_tracer("coe")
        return TracedRpc(*arguments, tracer=tracer), TracedHandleApi(*arguments, tracer=tracer)

    # --- Queries ------------------------------------------------------------------------------------------------------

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

        Returns:
            The body that `/predict` responds with: ``{"answers": [...]}``.

        Raises:
            InvalidInput: An argument or the token is invalid. No model was called.
            NotAnswered: The service is overloaded, the caller is over a limit, or no model answered an item.
        """
        return await self._handle_api.predict(
            items,
            token=token,
            timeout_s=timeout_s,
            details=details,
            probabilities=probabilities,
            top_k=top_k,
            partial=partial,
        )

    async def metrics(self) -> str:
        """Return the text of `/metrics`, for an application that has its own ingress."""
        parts = [await self.own_metrics()] if self._routers_handle is None else await self._collect_metrics()
        return merged(parts).decode()

    async def dashboard(self, page: str = "", query: str = "", headers: Mapping[str, str] | None = None) -> Response:
        """Return the dashboard or one of its pages, for an application that has its own ingress.

        Args:
            page: The path below the dashboard, such as `metrics` or `report`.
            query: The request's query string.
            headers: The request's headers, which carry its token if the service has tokens.
        """
        return await fetch_page(self._pages, page, query, headers or {})

    @cached_property
    def _pages(self) -> FastAPI:
        all_metrics = None if self._routers_handle is None else self._collect_metrics
        return application(self._service, policy=self._access_policy, all_metrics=all_metrics)

    async def _answer(self, items: Mapping[str, np.ndarray], timeout_s: float) -> list[Answer | Unanswered]:
        self._start_pool()
        return await self._active.predict(items, timeout_s)

    def _submit(self, items: Mapping[str, np.ndarray], timeout_s: float, on_answers: AnswersCallback) -> None:
        self._start_pool()
        self._active.submit(items, timeout_s, on_answers)

    def _count_queries(self, team: str, queries: int, usd: float | None) -> None:
        self._active.count_queries(team, queries, usd)

    # --- The models' replicas -----------------------------------------------------------------------------------------

    def _start_pool(self) -> None:
        """Start connecting to the replicas. This waits for the first request, because it needs the event loop."""
        if self._pool_task is None:
            self._pool_task = asyncio.ensure_future(self._pool.maintain_connections())

    def _running_replicas(self) -> Mapping[str, Collection[str]]:
        """Return the IDs of this application's running replicas, by deployment."""
        return running_replicas(self._app_name, self._prefix)

    def _only_callable(self, running: Mapping[str, Collection[str]]) -> Mapping[str, Collection[str]]:
        """Return `running` without the deployments whose calls the connection pool would still reject."""
        return {name: replicas for name, replicas in running.items() if self._has_replica(name)}

    async def _fetch_addresses(self, deployment: str) -> list[Address | None]:
        """Fetch the addresses of the replicas that are not connected yet, with None for one that reports none."""
        router_host = ray.util.get_node_ip_address()
        requests = [
            self._discovery.ask(deployment, replica, "address", router_host, timeout_s=CONTROL_CALL_TIMEOUT_S)
            for replica in self._pool.missing_replicas(deployment)
        ]
        addresses: list[Address | None] = await asyncio.gather(*requests)
        return addresses

    async def _fetch_self_check(self, deployment: str, replica: str) -> dict[str, str] | None:
        alerts: dict[str, str] | None = await self._discovery.ask(
            deployment, replica, "self_check_alerts", timeout_s=CONTROL_CALL_TIMEOUT_S
        )
        return alerts

    async def _call_by_serve(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        """Send a batch through Serve's handle."""

        async def call() -> MemberReply:
            try:
                reply: MemberReply = await self._handles[placement.deployment].predict.remote(batch)
            except ray.exceptions.RayActorError as error:  # not an error of the model
                raise ConnectionResetError("the replica has stopped") from error
            return reply

        # Serve would cancel the call with the request in the current context, but the batch serves other requests too.
        task = asyncio.create_task(call(), context=contextvars.Context())
        if self._scaling is not None and placement.api is None and needs_fleet_policy(self._active.plan, self._scaling):
            await self._cancel_if_stranded(task, placement.deployment)
        return await task

    async def _cancel_if_stranded(self, call: asyncio.Task[MemberReply], deployment: str) -> None:
        """Wait for a call, but give up on it if its deployment has no replica when the SLO is over.

        While a call is queued for such a deployment, Serve skips its policy, which could then not withdraw replicas.
        """
        plan = self._active.plan
        timeout_s = max([plan.workload.latency_s, *plan.slow_tiers.values()])
        try:
            while not call.done():
                await asyncio.wait([call], timeout=timeout_s)
                if not call.done() and not self._has_replica(deployment):
                    raise Unavailable(f"{deployment} has no replica")
        finally:
            call.cancel()

    # --- The other routers --------------------------------------------------------------------------------------------

    async def totals_after(self, request: TotalsRequest) -> Told:
        """Return this router's totals to another router, which calls this method by name."""
        return self._active.totals.tell(request)

    async def _fetch_peer_totals(self, router: str, request: TotalsRequest) -> Told:
        totals: Told = await self._discovery.ask(
            ROUTER, router, "totals_after", request, timeout_s=CONTROL_CALL_TIMEOUT_S
        )
        return totals

    async def own_metrics(self) -> bytes:
        """Return this router's metrics to the router that is being scraped, which calls this method by name."""
        return self._active.totals.metrics(len(asyncio.all_tasks()), self._pool.calls)

    async def _collect_metrics(self) -> list[bytes]:
        """Collect the metrics of all routers that respond in time, or this router's if none does."""
        assert self._routers_handle is not None
        try:
            broadcast = self._routers_handle.broadcast("own_metrics")
            results = await broadcast.results_async(timeout_s=METRICS_TIMEOUT_S, return_exceptions=True)
        except Exception as error:  # a router may have died with its node
            log.warning("cannot collect metrics from all routers: %s", error or type(error).__name__)
            results = []

        metrics = [result for result in results if isinstance(result, bytes)]
        return metrics or [await self.own_metrics()]

    # --- Live changes of plan -----------------------------------------------------------------------------------------

    async def reconfigure(self, config: dict[str, Any] | None, rank: Any = None) -> None:
        """Switch to the plan in `user_config` without a restart. The old plan still answers its earlier queries.

        Serve calls this method when the deployment's config changes.

        Args:
            config: The `user_config`. If it is empty, the router returns to the plan that it was deployed with.
            rank: Unused. Serve calls a method that has this parameter even after `user_config` was removed.

        Raises:
            InvalidInput: The plan has other classes, or deployments that are not running. Serve then reports the
                change as failed, and the old plan stays active.
        """
        del rank

        # Serve also calls this method at startup, so a failed self-check is reported before the first query.
        if self._self_check_task is None:
            self._self_check_task = asyncio.ensure_future(self._self_checks.run(lambda: self._active.plan))

        if self._startup_task is None:
            watching = self._starting.watch(lambda: self._only_callable(self._discovery.running()), EVERY_S)
            self._startup_task = asyncio.ensure_future(watching)

        if self._packing_task is None:
            packing = GpuPacking(self._replica_id, self._discovery, GpuControl(self._app_name, self._prefix))
            self._packing_task = asyncio.ensure_future(packing.run(lambda: self._active.plan))

        # A router that joins others gets its full load at once, and one that autoscales must follow the cluster.
        if self._peers is not None or self._scaling is not None:
            self._start_and_check_alive()

        plan = _plan_from_config(config) or self._deployed_plan
        audits = _audits_from_config(config or {}, self._audits)
        if plan.fingerprint() == self._active.plan.fingerprint() and audits == self._audits:
            return

        added = {p.deployment for p in deployed_placements(plan, self._scaling)} - self._handles.keys()
        running = await asyncio.to_thread(self._running_replicas)
        required = added - deployments_allowed_at_zero(plan, self._scaling)
        _validate_live_change(plan, self._deployed_plan, required | (added - running.keys()), running)

        old_pool = self._pool
        if added:
            self._add_deployments(plan, added)
        self._switch_to(self._new_active_plan(plan, audits), old_pool)
        self._audits = audits

    def _add_deployments(self, plan: Plan, added: Collection[str]) -> None:
        """Create handles for new deployments, and a new connection pool that includes them."""
        for name in added:
            self._handles[name] = by_value(unchecked_handle(self._prefix + name, self._app_name))

        self._discovery.forget()
        if self._pool_task is not None:
            self._pool_task.cancel()

        self._pool = self._new_connection_pool(plan)
        self._pool_task = None
        self._start_pool()

    def _switch_to(self, new: ActivePlan, old_pool: ConnectionPool) -> None:
        """Send new queries to `new`, and retire the old plan in the background."""
        old = self._active
        self._active = new
        old.hand_over(new.started_s, new)
        if self._peers is not None or self._scaling is not None:
            new.start()

        self._service.plan = new.plan
        self._service.totals = new.totals
        if DirectProtocol.routes is not None:
            DirectProtocol.routes.parse_head.cache_clear()
        log.warning("the plan is now %s (%s)", new.plan.name, new.plan.fingerprint()[:12])

        task = asyncio.ensure_future(self._retire(old, old_pool))
        self._retire_tasks.add(task)
        task.add_done_callback(self._retire_tasks.discard)

    async def _retire(self, old: ActivePlan, old_pool: ConnectionPool) -> None:
        await old.retire()
        if old_pool is not self._pool:
            old_pool.close()

    # --- Autoscaling, health and shutdown -----------------------------------------------------------------------------

    async def record_autoscaling_stats(self) -> dict[str, float]:
        """Report the work that has arrived so far to the autoscaling policies. Serve calls this method by name."""
        active = self._active
        if self._work_report is None or active.demand is None:
            return {}

        self._work_report.add(active.demand.take_work(now_s()), now_s())
        self._work_report.check_ceilings(active.plan, active.router_count)
        active.totals.ceiling_alerts = self._work_report.ceiling_alerts
        return self._work_report.for_serve(active.plan, time.process_time(), active.obtainable_replicas)

    def _has_replica(self, deployment: str) -> bool:
        return self._pool.has_replica(deployment)

    def _request_start(self, deployment: str) -> None:
        """Queue a call to a deployment at zero, because the policy `ongoing` sees only the calls that Serve counts."""
        if self._scaling is None or self._scaling.policy != "ongoing" or deployment in self._start_requests:
            return

        async def call() -> None:
            try:
                await self._handles[deployment].address.remote(ray.util.get_node_ip_address())
            except Exception as error:  # the next query tries again
                log.warning("%s did not start: %s", deployment, error)
            finally:
                del self._start_requests[deployment]

        self._start_requests[deployment] = asyncio.create_task(call(), context=contextvars.Context())

    def _start_and_check_alive(self) -> bool:
        """Start the background tasks if necessary, and return whether all of them are running."""
        self._active.start()
        self._start_pool()
        return self._is_alive

    @property
    def _is_alive(self) -> bool:
        """Whether no background task has stopped."""
        return self._active.is_alive and (self._pool_task is None or not self._pool_task.done())

    def _missing_for_readiness(self) -> list[str]:
        """Return the reasons why the router is not ready."""
        return self._active.readiness.blocking(self._starting.look(), self._absent_deployments(), self._readiness_rule)

    def _is_starting(self) -> bool:
        """Return whether a model has yet to load for the first time. Every escalation asks, so this does not block."""
        starting = self._starting.deployments
        return bool(starting and self._active.readiness.loading(starting))

    def _absent_deployments(self) -> set[str]:
        """Return the deployments that lack a replica. One at zero does not, since only a query can start it."""
        if self._scaling is None:
            return set(self._starting.lost)

        required = _deployments_of_required_models(self._active.plan, self._scaling)
        return {deployment for deployment in required if not self._has_replica(deployment)}

    def check_health(self) -> None:
        """Raise if the queues have stopped, so that Ray Serve restarts this router."""
        if not self._is_alive:
            raise RuntimeError("the router's queues have stopped")

    async def __del__(self) -> None:
        """Cancel the calls in flight, and finish the ledger. Serve calls this method on shutdown."""
        if self._pool_task is not None:
            self._pool_task.cancel()
        if self._self_check_task is not None:
            self._self_check_task.cancel()
        if self._packing_task is not None:
            self._packing_task.cancel()
        if self._startup_task is not None:
            self._startup_task.cancel()
        for request in self._start_requests.values():
            request.cancel()

        await self._active.close()
        if self._retire_tasks:
            await asyncio.wait(self._retire_tasks, timeout=1.0)
        self._pool.close()

        if self._tracer_provider is not None:
            await asyncio.to_thread(self._tracer_provider.shutdown)  # exports the remaining spans


@serve.ingress()  # without an app, because each replica builds one from its own methods
class Router(BoundRouter, V2Methods):
    """The router as the ingress of its own application, for HTTP and gRPC too."""

    def __serve_build_asgi_app__(self) -> FastAPI:
        """Build this replica's web application. Ray Serve calls this method by name."""
        all_metrics = None if self._routers_handle is None else self._collect_metrics
        submit = self._submit if self._tracer_provider is None else None  # spans need the ASGI middleware
        api = application(self._service, policy=self._access_policy, all_metrics=all_metrics, submit=submit)
        DirectProtocol.routes = api.direct_routes

        if self._tracer_provider is not None:
            from coe.serving.tracing import Traced

            api.entry = Traced(api.entry, tracer=self._tracer_provider.get_tracer("coe"))

        bypass = ServeBypass(api.entry, api.direct_routes)
        api.entry = bypass
        DirectProtocol.bypass = bypass
        return api


def _check_deployment_names(handles: Mapping[str, DeploymentHandle]) -> None:
    """Raise `InvalidInput` if Ray Serve has renamed a deployment, since its name now leads to another one."""
    names = {ROUTER: serve.get_replica_context().deployment}
    names |= {name: handle.deployment_name for name, handle in handles.items()}

    prefix = prefix_of(names[ROUTER])
    if taken := [prefix + name for name, actual in names.items() if prefix + name != actual]:
        raise name_conflict(taken[0])


def _plan_from_config(config: dict[str, Any] | None) -> Plan | None:
    """Return the plan in a `user_config`, or None if the config is empty."""
    if not config:
        return None
    if set(config) - {"audits", "is_bound"} != {"plan"}:
        raise InvalidInput(Problem("user_config", "must have one key, 'plan', besides 'audits'", ", ".join(config)))
    return Plan.model_validate(config["plan"])


def _audits_from_config(config: dict[str, Any], current: Audits | None) -> Audits | None:
    """Return the audits in a `user_config`, or the current ones if it does not mention any."""
    if "audits" not in config:
        return current
    return None if config["audits"] is None else Audits.model_validate(config["audits"])


def _validate_live_change(
    plan: Plan, deployed: Plan, added: Collection[str], running: Mapping[str, Collection[str]]
) -> None:
    """Raise `InvalidInput` if a router that was started with `deployed` cannot serve `plan`.

    Args:
        plan: The new plan.
        deployed: The plan that the router was started with.
        added: The new deployments of `plan` that must have a running replica.
        running: The IDs of the running replicas, by deployment.
    """
    reasons = []
    if plan.pool.model_dump(exclude={"members"}) != deployed.pool.model_dump(exclude={"members"}):
        reasons.append("classes or inputs differ")
    reasons += [f"{name} is not deployed" for name in sorted(added) if not running.get(name)]

    if reasons:
        rule = f"cannot be applied without a restart: {'; '.join(reasons)}"
        raise InvalidInput(Problem("user_config: plan", rule, remedy="deploy it: coe up"))


def _deployments_of_required_models(plan: Plan, scaling: Scaling | None) -> set[str]:
    """Return all deployments of the models that may not be scaled to zero."""
    may_be_zero = deployments_allowed_at_zero(plan, scaling)
    required_models = {p.member for p in plan.placements if p.deployment not in may_be_zero}
    return {p.deployment for p in deployed_placements(plan, scaling) if p.member in required_models}


def _directly_called_deployments(plan: Plan, scaling: Scaling | None) -> list[str]:
    """Return the deployments that are called without Serve's handles."""
    if scaling is not None and scaling.policy == "ongoing":
        return []  # this policy scales by the calls that Serve counts
    return [p.deployment for p in deployed_placements(plan, scaling) if p.api is None]


def by_value(handle: DeploymentHandle) -> DeploymentHandle:
    """Return a handle that sends arrays and replies inline as plain pickles, as the throughput settings require.

    Serve chooses a handle's transport in the process that creates it, which may be a driver without those settings.
    """
    return with_configured_transport(handle, request_serialization="pickle", response_serialization="pickle")

"""The Ray Serve application of a plan: a router, and one deployment for each model and instance type.

    router --+-- small@g4dn.xlarge     tier 1
             +-- other@g4dn.xlarge     tier 1
             +-- large@g6.xlarge       tier 2

This module turns the plan's decisions into Serve's options. `coe.serving.router` and `coe.serving.member` have the code
that the replicas run. A Serve config names `coe.serving.app:build` as its `import_path`, with `CascadeArgs` as `args`.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the type of the builder's argument, not at its name.

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel, ConfigDict, field_validator
from ray.serve import Application, Deployment

from coe.cost.capacity import in_flight
from coe.io.storage.migrations import migrate
from coe.router.scaling import deployed_placements
from coe.serving.cluster.keeper import keeper_of
from coe.serving.cluster.labels import hosted_options, replica_options
from coe.serving.cluster.nodes import HEAD, Matching, Places
from coe.serving.cluster.replica_memory import requested_bytes
from coe.serving.cluster.serve_options import deployment_of, retry_after_options
from coe.serving.cluster.vcpu_replicas import max_replicas_per_node, stays_on_head
from coe.serving.cluster.versions import versioned
from coe.serving.deployment_replica import DeploymentReplica
from coe.serving.http.protocol import ROUTER_QUEUE
from coe.serving.member import HostedReplica, MemberReplica
from coe.serving.occupancy import connected_nodes
from coe.serving.readiness import ReadinessRule
from coe.serving.router import BoundRouter, Router
from coe.serving.router_config import LiveConfig, RouterSettings, item_format
from coe.serving.scaling_policy import ROUTER, member_options, router_options
from coe.serving.serve_models import longest_call_s, longest_slo_s
from coe.types import Access, Audits, LedgerLimits, Offer, Placement, Plan, Scaling, Tracing
from coe.types.clients import ClientSettings

MEMBER_QUEUE = 8
"""The fewest batches that a model's replica accepts at once. A router sends two, and more across a slow link."""

RETRY_S = 2.0
"""The `Retry-After` of Serve's proxy while no router runs."""

HEALTH_CHECK_S = 2.0
"""The time between health checks of a model's replica. Serve replaces it after three failures."""

SHUTDOWN_S = 10.0
"""The time that a stopping replica has to finish its work. Batches take far less."""

SHUTDOWN_POLL_S = 0.2
"""The time between checks of whether it has finished."""

HEAD_SHARE = 0.001
"""The amount of the head node's resource that a replica requests in order to run there."""


class CascadeArgs(BaseModel):
    """Arguments of the application in `serve.yaml`."""

    model_config = ConfigDict(extra="forbid")

    plan: Plan
    code: dict[str, str] = {}
    """The URI of each deployment's package of code and weights. Those without one use the application's."""
    runtime_envs: dict[str, dict[str, Any]] = {}
    """The rest of each deployment's `runtime_env`; see `coe.deploy.package_reuse`."""
    ledger_dir: str | None = None
    """Folder on the router's node; None keeps no ledger."""
    ledger: LedgerLimits = LedgerLimits()
    """Limits for the size and age of its files."""
    tracing: Tracing | None = None
    """The destination of OpenTelemetry's spans; None leaves it to OpenTelemetry's environment variables."""
    access: Access = Access()
    """Clients, limits, and the access log."""
    scaling: Scaling | None = None
    """The autoscaling settings; None keeps the planned replicas."""
    starts_at_plan: bool = False
    """Whether autoscaled models start with the planned replicas, to take over the load of another cluster."""
    max_routers: int = 1
    """The most routers that `scaling` may ask for, if that is more than the plan has."""
    audits: Audits | None = None
    """Shadow audits of early answers by the last tier; None for none."""
    readiness: ReadinessRule = "first_tier"
    """The tiers that must be able to answer for `/readyz` to return 200."""
    clients: ClientSettings = ClientSettings()
    """The settings for clients of OpenAI's and Hugging Face's APIs."""
    machines: tuple[Offer, ...] = ()
    """The project's instance types that the plan does not use, so that their nodes are not mistaken for the plan's."""

    @field_validator("plan", mode="before")
    @classmethod
    def _migrate_plan(cls, plan: object) -> object:
        return migrate(plan, "serve.yaml") if isinstance(plan, dict) else plan

    @property
    def router_limit(self) -> int:
        """The most routers that can run at once."""
        return max(self.plan.router.replicas, self.max_routers)

    @property
    def router_settings(self) -> RouterSettings:
        """The arguments that a router reads only at startup."""
        shared = {name: value for name, value in self if name in RouterSettings.model_fields}
        return RouterSettings(**shared, has_peers=self.router_limit > 1)


def build(args: CascadeArgs) -> Application:
    """Build the application for a plan, on the nodes of the connected cluster if there is one."""
    return application_on(args, Matching(args.plan, connected_nodes(args.plan.name), args.machines))


def application_on(
    args: CascadeArgs,
    places: Places,
    logging: dict[str, Any] | None = None,
    build_id: str = "",
    *,
    is_bound: bool = False,
    prefix: str = "",
) -> Application:
    """Build the application for a plan on given nodes.

    Args:
        args: The plan and the service's settings.
        places: The nodes.
        logging: Serve's `logging_config`, if no file gives one.
        build_id: A value that makes Serve register the autoscaling policies again if it changes.
        is_bound: Whether it is part of the user's application, which has its own ingress.
        prefix: The prefix of the deployments' names; see `coe.serving.cluster.deployment_names`.
    """
    builder = _ApplicationBuilder(args, places, logging, build_id, is_bound, prefix)

    # Serve starts replicas in this order. With the largest shares first, none has to be preempted.
    placements = sorted(deployed_placements(args.plan, args.scaling), key=lambda p: -p.reserved_share)
    models = {placement.deployment: builder.bind_model(placement) for placement in placements}
    keeper = keeper_of(args.code.values(), on_head=args.scaling is not None, prefix=prefix)

    return builder.bind_router(models | keeper)


@dataclass(frozen=True)
class _ApplicationBuilder:
    """Builds the deployments of one application. `application_on` describes the attributes."""

    args: CascadeArgs
    places: Places
    logging: dict[str, Any] | None
    build_id: str
    is_bound: bool
    prefix: str

    def bind_router(self, handles: dict[str, Application]) -> Application:
        """Return the router, which gets a handle to each of the other deployments."""
        args = self.args
        plan = args.plan
        config = LiveConfig(plan, args.audits)
        settings = args.router_settings

        deployment = self._deployment(
            BoundRouter if self.is_bound else Router,
            ROUTER,
            self._router_resources(),
            restarts_on=[item_format(plan), settings.model_dump(mode="json"), self.is_bound],
            user_config=config.to_user_config(is_bound=self.is_bound),
            max_ongoing_requests=ROUTER_QUEUE,
            max_replicas_per_node=plan.router.per_node if plan.router.shares_node and settings.has_peers else None,
            **retry_after_options(RETRY_S),
            **router_options(plan, args.scaling, args.router_limit, self.build_id),
        )
        return deployment.bind(config, settings, handles)

    def bind_model(self, placement: Placement) -> Application:
        """Return the deployment that runs a placement's models, or that calls a model which runs elsewhere."""
        plan = self.args.plan
        if placement.api is None:
            restarts_if_hung = plan.workload.restarts_hung_replicas
            deployment = self._model_deployment(MemberReplica, placement, restarts_on=[restarts_if_hung])
            return deployment.bind(
                plan.pool,
                placement,
                plan.python_path,
                plan.device(placement),
                longest_slo_s(plan),
                restarts_if_hung=restarts_if_hung,
            )

        price = plan.api(placement.api)
        call_settings = [price.model_dump(mode="json"), placement.calls_at_once, placement.batch_size]
        if placement.calls_deployment:
            timeout_s = longest_call_s(plan)
            deployment = self._model_deployment(DeploymentReplica, placement, restarts_on=[call_settings, timeout_s])
            return deployment.bind(plan.pool, placement, price, plan.python_path, timeout_s)

        deployment = self._model_deployment(HostedReplica, placement, restarts_on=[call_settings])
        return deployment.bind(plan.pool, placement, price, plan.python_path)

    def _model_deployment(self, replica: type, placement: Placement, restarts_on: Sequence[object] = ()) -> Deployment:
        args = self.args
        plan = args.plan
        models = [plan.pool.member(name).model_dump(mode="json") for name in placement.members]
        round_trip_s = plan.round_trip_s.get(placement.deployment, 0.0)

        options = member_options(plan, placement, args.scaling, self.build_id, starts_at_plan=args.starts_at_plan)
        if placement.api is None:
            options["health_check_period_s"] = HEALTH_CHECK_S

        return self._deployment(
            replica,
            placement.deployment,
            self._model_resources(placement),
            restarts_on=[item_format(plan, with_examples=False), plan.python_path, *models, *restarts_on],
            max_ongoing_requests=max(MEMBER_QUEUE, in_flight(placement, 1, round_trip_s)),
            max_replicas_per_node=max_replicas_per_node(plan, placement, args.scaling),
            **options,
        )

    def _deployment(
        self, replica: type, name: str, resources: dict[str, Any], restarts_on: Sequence[object], **options: Any
    ) -> Deployment:
        """Return a deployment with the options that all have in common.

        Args:
            replica: The class that its replicas run.
            name: Its name, without the prefix.
            resources: The actor options that decide where a replica runs.
            restarts_on: What replicas read only at startup, besides their code.
            **options: Further options of `serve.deployment`.
        """
        if self.logging is not None:
            options["logging_config"] = self.logging

        deployment = deployment_of(replica).options(
            name=self.prefix + name,
            ray_actor_options=self._actor_options(name, resources),
            graceful_shutdown_wait_loop_s=SHUTDOWN_POLL_S,
            graceful_shutdown_timeout_s=SHUTDOWN_S,
            **options,
        )
        return versioned(deployment, self.args.code.get(name), *restarts_on)

    def _actor_options(self, name: str, resources: dict[str, Any]) -> dict[str, Any]:
        options = dict(resources)

        runtime_env = dict(self.args.runtime_envs.get(name, {}))
        if name in self.args.code:
            runtime_env["working_dir"] = self.args.code[name]
        if runtime_env:
            options["runtime_env"] = runtime_env

        # On a developer's machine, the CPUs stay free for the user's deployments, which request one each by default.
        if self.is_bound and not isinstance(self.places, Matching):
            options["num_cpus"] = 0
        return options

    def _router_resources(self) -> dict[str, Any]:
        return self.places.router_options(self.args.router_limit, self.args.scaling)

    def _model_resources(self, placement: Placement) -> dict[str, Any]:
        """Return the actor options that put a replica on its instance type, with its share of a device."""
        plan = self.args.plan
        scaling = self.args.scaling
        offer = plan.device(placement)
        on_instance_type = {"label_selector": self.places.selector(placement.node_type)}

        if placement.api is None:
            options = replica_options(offer, placement.reserved_share) | on_instance_type
        elif scaling is not None and HEAD in self._router_resources().get("resources", {}):
            # On a worker, the client of a hosted model would keep the node from being released.
            options = {"num_cpus": 0, "num_gpus": 0, "resources": {HEAD: HEAD_SHARE}}
        else:
            options = hosted_options(offer) | on_instance_type

        if stays_on_head(plan, placement, scaling) and self.places.includes_head(placement.node_type):
            options["resources"] = {HEAD: HEAD_SHARE}
        if isinstance(self.places, Matching) and (memory := requested_bytes(placement, self.places, scaling)):
            options["memory"] = memory
        return options

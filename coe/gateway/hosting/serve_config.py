"""The `serve.yaml` of a gateway with the servers of its plan."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from coe.deploy.ray_llm import llm_application
from coe.deploy.services.rollout import environment
from coe.errors import InvalidInput, Problem
from coe.gateway.config import GatewayConfig, Rental
from coe.gateway.hosting.plan import served_models
from coe.gateway.project.config import gateway_config
from coe.gateway.project.deployment import gateway_file
from coe.gateway.project.served_entries import rent_usd_per_hour
from coe.members.servers.command import named_files
from coe.members.servers.server import ServerSpec
from coe.members.servers.status import Endpoint, ServerStatus
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.serving.cluster.applications import GATEWAY
from coe.serving.cluster.node_groups import ALL_ADDRESSES, LOOPBACK, LOOPBACKS
from coe.serving.llm_servers.replica import ServerDeployment
from coe.types.access import address
from coe.types.servers import ServerPlan

WITH_SERVERS = "coe.gateway.app:build_with_servers"


def serve_file(
    project: ProjectFolder, plan: ServerPlan, *, code: str, folder: str, tokens: str | None = None
) -> dict[str, Any]:
    """The content for a cluster without the project's folder.

    code: the URI of the project's files.   folder, tokens: the gateway's state and its file of tokens, on the head.
    """
    config = gateway_config(project)
    access = config.access if tokens is None else config.access.model_copy(update={"tokens": tokens})
    config = config.model_copy(update={"folder": folder, "access": access})
    return routes_file(project, config, plan, plan.name, {"working_dir": code, **environment()})


def routes_file(
    project: ProjectFolder,
    config: GatewayConfig,
    plan: ServerPlan,
    name: str,
    runtime_env: Mapping[str, Any],
    code: Mapping[str, str] | None = None,
    *,
    is_here: bool = False,
) -> dict[str, Any]:
    """The content, with the gateway's application first.

    code: deployment -> the URI of its files; None where `runtime_env` has them all.   is_here: all runs on this machine.
    """
    config = _with_rents(config, plan)
    of_ray = list(_of_ray_llm(project, config, plan, name))
    fixed = tuple(status for _, statuses in of_ray for status in statuses)
    config = config.model_copy(update={"rental": Rental(plan=plan, fixed=fixed)})
    content = gateway_file(project, config, name, runtime_env, (code or {}).get(GATEWAY))
    application, servers = content["applications"][0], _deployments(project, config, plan, code, is_here=is_here)
    application["import_path"] = WITH_SERVERS
    application["args"]["servers"] = [each.model_dump(mode="json", exclude_defaults=True) for each in servers]
    content["applications"] += [entry for entry, _ in of_ray]
    return content


def files_of_servers(project: ProjectFolder, plan: ServerPlan) -> dict[str, list[str]]:
    """Deployment -> the project's files that its command names, where there are any."""
    named = {name: named_files(project.folder, model.serve or "") for name, model in served_models(project).items()}
    return {each.deployment: named[each.model] for each in plan.placements if named[each.model]}


def _with_rents(config: GatewayConfig, plan: ServerPlan) -> GatewayConfig:
    rents = {each.model: {"usd_per_hour": rent_usd_per_hour(plan, each.model)} for each in plan.placements}
    models = {name: model.model_copy(update=rents.get(name)) for name, model in config.models.items()}
    return config.model_copy(update={"models": models})


def _deployments(
    project: ProjectFolder, config: GatewayConfig, plan: ServerPlan, code: Mapping[str, str] | None, *, is_here: bool
) -> Iterator[ServerDeployment]:
    for name, model in served_models(project).items():
        entry = config.models[name]
        served_as = entry.openai if "openai" in project.file.models[name] else None  # else the command says it
        for placement in plan.of(name) if model.serve else ():
            yield ServerDeployment(
                spec=ServerSpec(model=model, placement=placement, served_as=served_as, version=entry.server or ""),
                folder=None if code is None else str(project.folder.resolve()),
                code=(code or {}).get(placement.deployment),
                shares_cpus=is_here,
            )


def _of_ray_llm(
    project: ProjectFolder, config: GatewayConfig, plan: ServerPlan, owner: str
) -> Iterator[tuple[dict[str, Any], list[ServerStatus]]]:
    """Each application of Ray Serve LLM, with its replicas as the gateway is to see them: all behind Serve's proxy."""
    settings = project.file.service
    proxy = address(LOOPBACK if settings.host == ALL_ADDRESSES else settings.host, settings.port)
    for name, model in served_models(project).items():
        for placement in plan.of(name) if model.ray_llm else ():
            if settings.host not in LOOPBACKS and not settings.access.anyone:
                rule = f"would accept unauthenticated requests at {settings.host}, because Ray Serve LLM does not check tokens"
                remedy = 'write serve: "vllm serve MODEL --port {port}" instead, or remove service.host'
                raise InvalidInput(Problem(f"{FILE}: models.{name}.ray_llm", rule, remedy=remedy))
            application = llm_application(owner, model, placement, plan.offer(placement.node_type))
            url, entry = f"http://{proxy}{application['route_prefix']}/v1", config.models[name]
            status = ServerStatus(model=name, node_type=placement.node_type, version=entry.server or "", state="ready")
            endpoints = (Endpoint(url=url, served_as=entry.openai, key=str(n)) for n in range(placement.replicas))
            yield application, [status.model_copy(update={"endpoint": each}) for each in endpoints]

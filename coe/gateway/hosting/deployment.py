"""`coe up` for a gateway with self-hosted servers."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Mapping
from typing import Any

from coe.cost import machines
from coe.deploy.ray_llm import CLAIMED_CPUS, bring_companions, check_llm_config
from coe.deploy.server_status import ServerWatch
from coe.deploy.services.rollout import change_to, missing_nodes_remedy, no_cluster
from coe.errors import Command, Unavailable
from coe.gateway.hosting.plan import served_models, server_plan
from coe.gateway.hosting.serve_config import files_of_servers, routes_file
from coe.gateway.project.deployment import GatewayRollout
from coe.gateway.project.served_entries import SERVED_PLAN
from coe.io.storage import files
from coe.project.code_packages import packages
from coe.project.file import FILE
from coe.project.folder import Notify, ProjectFolder
from coe.project.running import RunningService
from coe.serving.cluster import applications, service
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import fleet_here
from coe.serving.llm_servers.replica import LOGS
from coe.types import Fleet, FleetNode
from coe.types.servers import ServerPlan


class ServersRollout(GatewayRollout):
    """One deployment of a gateway and the servers of its plan. It is done when every server has generated a token."""

    def __init__(self, project: ProjectFolder, *, local: bool, notify: Notify) -> None:
        named = project.file.machines
        super().__init__(project, local=local or named == (machines.LAPTOP,) or machines.is_here(named), notify=notify)
        self.plan = server_plan(project, local=self.is_local)
        routes_file(project, self.config, self.plan, project.name, {})  # refuses what cannot be served
        for name, model in served_models(project).items():
            if model.ray_llm is not None:
                check_llm_config(f"{FILE}: models.{name}.ray_llm", model.ray_llm)

    @property
    def _machines(self) -> Counter[str]:
        """Node type -> the machines that the servers need."""
        return Counter({each.offer.node_type: each.count for each in self.plan.machines})

    def _fleet(self) -> Fleet:
        """A head has no GPU; where the servers need none either, one node is enough."""
        claimed = CLAIMED_CPUS * sum(model.replicas for model in served_models(self.project).values() if model.ray_llm)
        nodes = [
            FleetNode(
                offer=m.offer.model_copy(update={"vcpus": max(m.offer.vcpus, claimed)}), count=m.count, cpu_share=1.0
            )
            for m in self.plan.machines
            if m.count
        ]
        if [node.count for node in nodes] == [1] and not nodes[0].offer.accelerators_per_node:
            return fleet_here(nodes[0].offer)
        head = super()._fleet()
        return head.model_copy(update={"nodes": (*head.nodes, *nodes)})

    def _no_cluster(self) -> str:
        return no_cluster(self._machines)

    def _check_cluster(self) -> None:
        super()._check_cluster()
        if missing := self._machines - service.node_types():
            raise Unavailable(missing_machines(self.plan, missing, service.unlabelled_nodes()))

    def _code(self) -> dict[str, str]:
        named = {} if self.is_local else files_of_servers(self.project, self.plan)
        return super()._code() | (packages(self.project, "cluster", named, self.notify) if named else {})

    def _serve_file(self, name: str, runtime_env: Mapping[str, Any]) -> dict[str, Any]:
        return routes_file(self.project, self.config, self.plan, name, runtime_env, self._code(), is_here=self.is_local)

    def _change_to(self, deployed: Mapping[str, Any], state: RunningService) -> RunningService:
        """Deploy a new version, and roll back if a server does not start."""
        self.notify(f"deploying the gateway and {_in_a_line(self.plan, is_here=self.is_local)}")
        applications.start_serve(deployed)
        first, *companions = deployed["applications"]
        own, before = {**deployed, "applications": [first]}, applications.deployed(state.application)
        bring_companions(deployed, companions, self.notify)
        try:
            state = change_to(
                self.project, own, state, self.notify, ServerWatch(state.application, self.notify).is_working
            )
        except Unavailable as error:
            why = error.reason  # without the advice on who answers, since a gateway always does
            if before:
                applications.send(dataclasses.replace(applications.built(own), deployments=before))
            then = "Rolled back to the previous version. " if before else ""
            raise Unavailable(f"{why}\n{then}Fix the cause, then run: {Command('up')}") from None
        files.write(self.project.cache.path(SERVED_PLAN), self.plan)
        return state


def _in_a_line(plan: ServerPlan, *, is_here: bool) -> str:
    servers = ", ".join(f"{each.replicas} x {each.model} on {each.node_type}" for each in plan.placements)
    rent = f"${plan.usd_per_hour:.3f} per hour, busy or idle{' (an estimate; nothing is rented)' if is_here else ''}"
    return f"{servers}: {rent}. Logs: {LOGS if is_here else 'see the Ray Serve replica logs'}"


def missing_machines(plan: ServerPlan, nodes: Mapping[str, int], unlabelled: Mapping[str, str]) -> str:
    """The message that names the machines to add. unlabelled: addresses of those without a type -> their accelerators."""
    wanted = ", ".join(f"{count} x {node_type}" for node_type, count in nodes.items())
    if unlabelled:
        left = [node_type for node_type, count in nodes.items() for _ in range(count)]
        lines = []
        for address, accelerator in unlabelled.items():
            fitting = (n for n in left if plan.offer(n).accelerators_per_node == 0 and not accelerator)
            same = (n for n in left if accelerator and plan.offer(n).accelerator.lower() == accelerator.lower())
            if (likely := next(same, next(fitting, None))) is not None:
                left.remove(likely)
            line = "not in this plan" if likely is None else f"--labels {NODE_TYPE_LABEL}={likely}"
            lines.append(f"{address} ({accelerator or 'no accelerator'}): {line}")
        more = f"; and {len(lines) - 8} more" if len(lines) > 8 else ""
        return (
            f"the Ray cluster is missing planned nodes: {wanted}. Some of its nodes have an unknown instance type: "
            f"restart Ray on them with the matching label. {'; '.join(lines[:8])}{more}"
        )
    return f"the Ray cluster is missing planned nodes: {wanted}. {missing_nodes_remedy()}"

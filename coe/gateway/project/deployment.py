"""`coe up` for a gateway: one replica on the head of a Ray cluster."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from coe.deploy.flow import stop_conflicts
from coe.deploy.ray_llm import end_companions
from coe.deploy.services.identity import Intent
from coe.deploy.services.other_applications import announce_start, announce_update, find_place
from coe.deploy.services.resolution import resolve_service
from coe.deploy.services.rollout import CONFIG, change_to, cluster_here, environment, refuse_taken_ports, service_of
from coe.deploy.services.shared_serve import join_serve
from coe.deploy.services.stop_requests import watch_requests
from coe.errors import Command, Unavailable
from coe.gateway.config import GatewayConfig, serve_entry
from coe.gateway.project.access_notes import access_notes
from coe.gateway.project.config import complete_config
from coe.gateway.project.prompts import who_gets_prompts
from coe.io.storage import files
from coe.project.code_packages import packages
from coe.project.folder import Notify, ProjectFolder
from coe.project.offers import offer_here
from coe.project.running import RunningService
from coe.serving.cluster import local_cluster, service
from coe.serving.cluster.applications import FOLDER_ENV, GATEWAY
from coe.serving.cluster.cancellation import cancellable
from coe.serving.cluster.connection import connected
from coe.serving.cluster.local_cluster import fleet_here
from coe.serving.cluster.node_groups import check_reached
from coe.types import Fleet

HEAD_HERE = offer_here("gateway", 1, 0.0, "this machine", "2026-01-01")
LONGEST_REPLY_S = 1800.0


def gateway_file(
    project: ProjectFolder, config: GatewayConfig, name: str, runtime_env: Mapping[str, Any], code: str | None = None
) -> dict[str, Any]:
    """The content of a gateway's `serve.yaml`. code: the URI of the functions that its routes name."""
    settings = project.file.service
    application = serve_entry(config, name, settings.route_prefix)
    application["runtime_env"] = dict(runtime_env)
    own_code = {} if code is None else {"runtime_env": {"working_dir": code}}
    application["deployments"][0]["ray_actor_options"] = service.ON_HEAD | own_code
    http = {"host": settings.host, "port": settings.port, "request_timeout_s": LONGEST_REPLY_S}
    return {"proxy_location": "HeadOnly", "http_options": http, "applications": [application]}


class GatewayRollout:
    """One deployment of a gateway. Self-hosted servers extend its steps. Keys are read from the head's environment."""

    def __init__(self, project: ProjectFolder, *, local: bool, notify: Notify) -> None:
        """Raises `InvalidInput` for every mistake that can be found without a cluster."""
        self.project, self.notify, self.config = project, notify, complete_config(project)
        check_reached(project.file.service.host)
        self.is_local = local or local_cluster.current(project.cache.folder) is not None

    def run(self, address: str | None, *, replace: bool) -> RunningService:
        """Deploy, and return when the gateway answers."""
        if self.is_local:
            refuse_taken_ports(self.project)
            with cluster_here(self.project, self._fleet(), self.notify) as own:
                return self._deploy(own, replace=replace)
        address = address or os.environ.get("RAY_ADDRESS")
        if address is None:
            raise Unavailable(self._no_cluster())
        return self._deploy(address, replace=replace)

    def _deploy(self, address: str, *, replace: bool) -> RunningService:
        project = self.project
        project.cache.make_folder()
        with cancellable(watch_requests(project)), connected(address):
            self._check_cluster()
            identity = resolve_service(project, Intent("deploy", lambda name: Command("up", "--name", name), address))
            mount = find_place(project, identity, address, project.file.service.route_prefix, replace=replace)
            announce_update(identity, self.notify)
            announce_start(identity, mount.route_prefix, self.notify)
            stop_conflicts(mount, self.notify)

            name = mount.name
            deployed = self._serve_file(name, environment(**{FOLDER_ENV: str(project.folder.resolve())}))
            join_serve(project, deployed, address, replace=replace, notify=self.notify, needs_http=True)
            state = service_of(deployed, address, "gateway", owns_cluster=self.is_local)
            for note in (who_gets_prompts(self.config), *access_notes(self.config)):
                self.notify(note)
            state = self._change_to(deployed, state)
            end_companions(name, deployed["applications"])
        files.write_text(project.cache.path(CONFIG), files.to_yaml(deployed))
        return state

    def _fleet(self) -> Fleet:
        """The Ray nodes to start on this machine."""
        return fleet_here(HEAD_HERE)

    def _no_cluster(self) -> str:
        return (
            f"no Ray cluster is specified (RAY_ADDRESS); to run the gateway on this machine: {Command('up', '--local')}"
        )

    def _check_cluster(self) -> None:
        """Raise `Unavailable` where the head is another machine: keys, tokens and evidence are read and written here."""
        if there := service.head():
            remedy = (
                f"copy this folder to {there} and run `coe up` there, or run the gateway here: "
                f"{Command('up', '--local')}"
            )
            raise Unavailable(
                "the gateway must run on the node that has its project folder, but this cluster's head node is "
                f"{there}; {remedy}"
            )

    def _code(self) -> dict[str, str]:
        """Deployment -> the URI of its files."""
        texts = [text for route in self.config.read_routes().values() for text in (route.judge, route.answers)]
        functions = [text for text in texts if isinstance(text, str) and ":" in text]
        return packages(self.project, "gateway", {GATEWAY: functions}, self.notify) if functions else {}

    def _serve_file(self, name: str, runtime_env: Mapping[str, Any]) -> dict[str, Any]:
        return gateway_file(self.project, self.config, name, runtime_env, self._code().get(GATEWAY))

    def _change_to(self, deployed: Mapping[str, Any], state: RunningService) -> RunningService:
        self.notify("deploying the gateway")
        return change_to(self.project, deployed, state, self.notify)

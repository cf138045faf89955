"""The result of reading a project for one of the application builders."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from ray.serve import Application

from coe.deploy.http_proxy import RESTART, HttpProxy, proxy_of
from coe.deploy.package_reuse import RuntimeEnv, reuse_packages, running_envs, submitted_envs, with_kept_envs
from coe.errors import InvalidInput, Problem, Unavailable
from coe.serving.app import CascadeArgs, application_on
from coe.serving.cluster import node_notes
from coe.serving.cluster.deployment_names import with_prefix
from coe.serving.cluster.nodes import Matching, Places
from coe.serving.occupancy import connected_nodes, match_connected


def places_for(args: CascadeArgs) -> Matching:
    """Match a saved plan to the connected cluster's nodes."""
    return match_connected(args.plan, connected_nodes(args.plan.name), args.machines, args.scaling)


def check_nodes(matching: Matching, notify: Callable[[str], None], *, waits: bool) -> None:
    """Describe how a saved plan matches the nodes. Raise `Unavailable` if they cannot run it, unless replicas wait."""
    node_notes.check_nodes(matching, notify, waits=waits)


@dataclass(frozen=True)
class Blueprint:
    """Everything needed to build a cascade's application, on any node and without the project's folder."""

    args: CascadeArgs
    places: Places
    config: dict[str, Any] | None = None
    """The Serve config that the project asks for; None if a config file has already started Ray Serve with it."""
    name: str | None = None
    """The application name, if the project states one."""
    route_prefix: str | None = None
    """The route prefix, if the project states one."""
    digests: Mapping[str, str] = field(default_factory=dict)
    """A digest of each deployment's content, if it is known."""

    def as_update_of(self, application: str, default_env: RuntimeEnv | None = None) -> Blueprint:
        """Return a copy that restarts none of an application's unchanged deployments; see `reuse_packages`."""
        changes = reuse_packages(self.args.plan, self.args.code, self.digests, running_envs(application), default_env)
        return replace(self, args=self.args.model_copy(update=changes))

    def as_bound_update(self, application: str, prefix: str) -> Blueprint:
        """Return a copy that restarts no unchanged model of a cascade that is bound on the connected cluster."""
        running: Mapping[str, RuntimeEnv] = {}
        with suppress(Unavailable):  # a Ray Serve that cannot list its applications
            running = with_prefix(prefix, running_envs(application))
        changes = reuse_packages(self.args.plan, self.args.code, self.digests, running)

        # Any other deployment must inherit the `runtime_env` of the user's application.
        models = [name for name in changes["code"] if "@" in name and name in self.args.code]
        code = self.args.code | {name: changes["code"][name] for name in models}
        envs = {name: changes["runtime_envs"][name] for name in models}
        return replace(self, args=self.args.model_copy(update={"code": code, "runtime_envs": envs}))

    def with_envs_of(self, application: str, prefix: str = "") -> Blueprint:
        """Return a copy that keeps the environment variables and packages of a running application."""
        envs = with_kept_envs(self.args.runtime_envs, with_prefix(prefix, submitted_envs(application)))
        return replace(self, args=self.args.model_copy(update={"runtime_envs": envs}))

    def application(self, build_id: str = "", *, is_bound: bool = False, prefix: str = "") -> Application:
        """Build the application. See `application_on` for the arguments."""
        logging = None if self.config is None else self.config["applications"][0].get("logging_config")
        return application_on(self.args, self.places, logging, build_id, is_bound=is_bound, prefix=prefix)

    def check_proxy(self, proxy: HttpProxy) -> None:
        """Raise `InvalidInput` if a running proxy exposes the service without tokens, or hides it from its clients."""
        proxy.check_access(self.args.access)
        if self.config is None or not proxy.is_enabled:
            return

        wanted = proxy_of(self.config)
        if wanted.is_exposed and not proxy.is_exposed:
            rule = f"must be {wanted.host}, as coe.yaml requires"
            remedy = f"remove `service.host` from coe.yaml, or {RESTART} `serve start --http-host {wanted.host}`"
            raise InvalidInput(Problem("http_options.host", rule, proxy.host, remedy))

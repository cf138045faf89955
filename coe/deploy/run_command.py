"""`serve run coe.serve:app` on a cluster that other applications may use.

Ray's command deploys under the name `default`, which replaces any application of that name, and it shuts down all of
Ray Serve on Ctrl-C or an error. It calls the builder first, so the builder deploys the application here and ends the
command.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click
from click.core import ParameterSource

from coe.deploy.blueprint import Blueprint
from coe.deploy.flow import Log, Mount, choose_mount, deploy_and_wait, stop_conflicts
from coe.deploy.http_proxy import proxy_of, running_proxy
from coe.errors import InvalidInput, Problem, Unavailable
from coe.serving.cluster import applications
from coe.serving.cluster.applications import Served

WATCH_TIMEOUT_MS = 200


@dataclass(frozen=True)
class RunCommand:
    """The options of a `serve run` command that names a builder."""

    import_path: str
    arguments: tuple[str, ...] = ()
    name: str | None = None
    """The value of `--name`, if it was typed."""
    route_prefix: str | None = None
    """The value of `--route-prefix`, if it was typed."""
    address: str | None = None
    is_blocking: bool = True
    reload_folder: str | None = None
    """The folder that `--reload` watches."""

    def text(self, *arguments: str, name: str | None = None, route_prefix: str | None = None) -> str:
        """Return the command line, with further builder arguments, or with another name or route prefix."""
        flags = {
            "--address": self.address,
            "--name": name or self.name,
            "--route-prefix": route_prefix or self.route_prefix,
        }
        words = ["serve", "run", self.import_path, *self.arguments, *arguments]
        words += [word for flag, value in flags.items() if value is not None for word in (flag, value)]
        if not self.is_blocking:
            words.append("--non-blocking")
        return shlex.join(words)


def current_command(builder: str) -> RunCommand | None:
    """Return this process's `serve run` command if it names the builder `coe.serve:<builder>` directly."""
    context = click.get_current_context(silent=True)
    if context is None or "blocking" not in context.params:
        return None

    options = context.params
    if options["config_or_import_path"].replace(":", ".") != f"coe.serve.{builder}":
        return None
    if options["reload"] and not options["blocking"]:
        raise click.ClickException("The --non-blocking option conflicts with the --reload option.")
    if options["runtime_env"] or options["runtime_env_json"]:
        raise click.ClickException(
            f"coe.serve:{builder} cannot apply --runtime-env or --runtime-env-json. Write `runtime_env` in a Serve "
            f"config file with `import_path: coe.serve:{builder}`, and run that file."
        )

    typed = {
        key: value for key, value in options.items() if context.get_parameter_source(key) != ParameterSource.DEFAULT
    }
    return RunCommand(
        import_path=options["config_or_import_path"],
        arguments=tuple(options["arguments"]),
        name=typed.get("name"),
        route_prefix=typed.get("route_prefix"),
        address=typed.get("address"),
        is_blocking=options["blocking"],
        reload_folder=(options["working_dir"] or options["app_dir"]) if options["reload"] else None,
    )


def mount_for_command(
    command: RunCommand,
    blueprint: Blueprint,
    running: Mapping[str, Served],
    name: str,
    *,
    is_update: bool,
    replace: bool,
) -> Mount:
    """Choose the route prefix: from the flags, else from the project, else one that is free.

    Args:
        command: The command line.
        blueprint: The project.
        running: The cluster's applications by name.
        name: The application's name.
        is_update: Whether the application of that name already runs the service.
        replace: Whether applications with the same name or route prefix may be deleted.

    Raises:
        Unavailable: If another application has the name, or a route prefix that was asked for.
    """
    project = blueprint.args.plan.name
    ours = [name] if is_update else []
    route_prefix = command.route_prefix or blueprint.route_prefix
    mount = choose_mount(running, ours, name=name, route_prefix=route_prefix, project=project, replace=replace)

    route = mount.route_prefix
    if not route.startswith("/") or (route != "/" and route.endswith("/")) or set(route) & set("{}"):
        rule = "must start with /, and must not end with / or contain braces"
        raise InvalidInput(
            Problem("--route-prefix", rule, route, f"run: {command.text(route_prefix=mount.free_route)}")
        )
    if mount.replaced and not replace:
        raise Unavailable(_conflict_message(command, mount))
    return mount


def _conflict_message(command: RunCommand, mount: Mount) -> str:
    conflicts = [
        f"another application is named {other}"
        if other == mount.name
        else f"the application {other} uses the route {mount.route_prefix}"
        for other in mount.replaced
    ]
    route = mount.free_route if mount.route_owner else mount.route_prefix
    return (
        f"{', and '.join(conflicts)}. Nothing was changed.\n"
        f"To run both:\n  {command.text(name=mount.free_name, route_prefix=route)}\n"
        f"To stop and replace {' and '.join(mount.replaced)}:\n  {command.text('replace=true')}"
    )


def _override_notes(command: RunCommand, blueprint: Blueprint) -> Iterator[str]:
    if command.name and blueprint.name not in (None, command.name):
        yield f"--name {command.name} overrides the project's name, {blueprint.name}"
    if command.route_prefix and blueprint.route_prefix not in (None, command.route_prefix):
        yield f"--route-prefix {command.route_prefix} overrides the project's {blueprint.route_prefix}"


class ForegroundApplication:
    """The one application that a `serve run` command deploys, updates and deletes."""

    def __init__(self, command: RunCommand, log: Log) -> None:
        self._command = command
        self._log = log
        self._has_started_serve = False
        self._name: str | None = None
        """Set once this command is responsible for the application."""
        self._plan: Mapping[str, Any] | None = None

    def deploy(
        self,
        blueprint: Blueprint,
        mount: Mount,
        *,
        wait_for_nodes: bool,
        begin: Callable[[], None] = lambda: None,
        finish: Callable[[], None] = lambda: None,
    ) -> str:
        """Deploy or update the application, and return its URL when it answers. Without a proxy, the URL is empty.

        `begin` is called after all checks, just before the first change, and `finish` once the application answers.
        If `finish` fails, an application that ran before is left running, as after any other failed update.
        """
        assert blueprint.config is not None
        if running_proxy() is None:
            self._has_started_serve = True
            applications.start_serve(blueprint.config)

        proxy = proxy_of(applications.serve_details())
        blueprint.check_proxy(proxy)
        for note in (
            *_override_notes(self._command, blueprint),
            *mount.notes,
            *proxy.notes(proxy_of(blueprint.config)),
        ):
            self._log(note)

        begin()
        stop_conflicts(mount, self._log)

        plan = blueprint.args.plan.model_dump(mode="json", exclude_none=True)
        if mount.name not in applications.applications():
            self._name = mount.name
            self._plan = plan

        url = proxy.url(mount.route_prefix)
        blueprint = blueprint.as_update_of(mount.name)
        application = applications.mounted(blueprint.application(), mount.name, mount.route_prefix)
        deploy_and_wait(
            application,
            url,
            self._log,
            command=self._command.text(),
            needs_room=not wait_for_nodes,
            is_working=lambda: wait_for_nodes,
        )

        self._plan = plan
        finish()

        self._name = mount.name
        return url

    def run(self, deploy: Callable[[], None]) -> None:
        """Call `deploy`, and wait for Ctrl-C if the command blocks. With `--reload`, call it again after every edit."""
        if self._command.reload_folder is None:
            deploy()
            while self._command.is_blocking:
                time.sleep(10)
            return

        import watchfiles

        ignored = watchfiles.DefaultFilter(ignore_dirs=[*watchfiles.DefaultFilter.ignore_dirs, ".coe"])
        watcher = watchfiles.watch(
            self._command.reload_folder, watch_filter=ignored, rust_timeout=WATCH_TIMEOUT_MS, yield_on_timeout=True
        )

        # The watcher starts when it is first read. It must not miss the edits during the first deployment.
        next(watcher)
        deploy()

        for _ in filter(None, watcher):
            try:
                deploy()
            except Exception as error:  # the folder may be in the middle of an edit
                self._log(f"Error: {error}")

    def delete(self) -> None:
        """Delete the application, unless it was running before an unfinished update or has been deployed again since.

        Ray Serve is shut down only if this command started it and no application is left.
        """
        if self._name is None and not self._has_started_serve:
            return

        served = applications.applications().get(self._name or "")
        if self._name is not None and served is not None:
            if served.plan == self._plan or not served.has_deployments:
                self._log(f"stopping {self._name}")
                applications.end(self._name)
            else:
                self._log(f"{self._name} keeps running, because another command has deployed it since")

        if self._has_started_serve and not applications.applications():
            applications.end_serve()

"""Application builders for Ray Serve.

    serve run coe.serve:app project=FOLDER

`app` plans a project and serves it. `planned` serves the plan inside the `serve.yaml` that `coe plan --write` writes.

If a builder is named on the command line, Ray calls it in the process of `serve run` (see `coe.deploy.run_command`).
If a config file names it, Ray calls it in a task on any node (see `coe.deploy.config_updates`).
"""

# Do not add `from __future__ import annotations`: Ray Serve needs the class of a builder's argument, not a string.

import dataclasses
import os
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click
import ray
import yaml
from pydantic import BaseModel, ConfigDict, Field, model_validator
from ray.serve import Application
from ray.serve.exceptions import RayServeException
from ray.serve.schema import ServeApplicationSchema

from coe.deploy import config_updates
from coe.deploy.blueprint import Blueprint, check_nodes, places_for
from coe.deploy.build import WRITTEN_IMPORT_PATH
from coe.deploy.flow import Mount
from coe.deploy.http_proxy import running_proxy
from coe.deploy.image import PROJECT, PROJECT_URI
from coe.deploy.node_copies import is_same_on_all_nodes
from coe.deploy.package_reuse import package_digests
from coe.deploy.run_command import ForegroundApplication, RunCommand, current_command, mount_for_command
from coe.deploy.services.foreground import record_foreground
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.other_applications import announce_start, announce_update, warn_of_second_fleet
from coe.deploy.services.registry import find_entry
from coe.deploy.services.resolution import identify_plan
from coe.deploy.services.service_record import history_on_head
from coe.deploy.services.written_folder import approve_in_project
from coe.deploy.user_application import target_application
from coe.errors import CoeError, Command, InvalidInput, Problem, Unavailable
from coe.project.approval import Approved, approve
from coe.project.fleet_file import is_fleet
from coe.project.folder import ProjectFolder
from coe.project.running import without_http
from coe.project.services import naming_application
from coe.serving.app import CascadeArgs
from coe.serving.cluster import applications, capabilities, service
from coe.serving.cluster.connection import connect, is_autoscaled, start_here
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.node_groups import FOLDER, TOKENS, TOKENS_THERE
from coe.serving.cluster.package import MAX_BYTES, USE_BUCKET, is_too_large, upload_readable
from coe.serving.cluster.served_plans import is_ready_with
from coe.types import Plan

if TYPE_CHECKING:
    from coe.deploy.commands import Classifiers
    from coe.deploy.fleets.tenancy import Tenant
    from coe.deploy.up.deployment import Deployment


class ProjectArgs(BaseModel):
    """The arguments of `coe.serve:app`."""

    model_config = ConfigDict(extra="forbid")

    project: str = "."
    """The project folder. Like `import_path`, a relative path is resolved from where `serve run` was started."""
    local: bool = False
    """Run every model on one machine; costs are then estimates. Implied if no Ray cluster is running."""
    wait_for_nodes: bool = False
    """Deploy even if nodes are missing, and let replicas wait for them. Implied on Kubernetes and after `ray up`."""
    version: str | int | float | None = None
    """For config files: reread the project only if this value changes. By default, every `serve deploy` reads it."""
    replace: bool = False
    """For `serve run coe.serve:app`: stop the applications that have this one's name or route prefix."""


class PlannedArgs(CascadeArgs):
    """The arguments of `coe.serve:planned`."""

    folder: str | None = None
    """The folder that `coe plan --write` wrote, with the models in `project/`. None if `runtime_env` has them."""
    digests: dict[str, str] = Field(default_factory=dict)
    """Without a `folder`, a digest of each deployment's content, by which unchanged models are recognized."""
    wait_for_nodes: bool = False
    """As for `coe.serve:app`."""
    version: str | int | float | None = None
    """Any value; a new one makes Ray Serve call the builder again."""
    replace: bool = False
    """As for `coe.serve:app`."""

    @model_validator(mode="before")
    @classmethod
    def _read_written_args(cls, values: Any) -> Any:
        """Complete the arguments of `serve run coe.serve:planned folder=FOLDER` from the folder's `serve.yaml`."""
        if not isinstance(values, dict) or "plan" in values or current_command("planned") is None:
            return values

        folder = values.get("folder", ".")
        with _one_line_errors():
            written = _read_written_config(folder)["applications"][0]["args"]
        return {**written, **values, "folder": folder}


@dataclasses.dataclass(frozen=True)
class _SavedPlan:
    """The `PlanSource` of a cluster folder. `approve_in_project` considers its project's evidence."""

    args: PlannedArgs
    project: None = None
    log: None = None

    @property
    def plan(self) -> Plan:
        return self.args.plan


def app(args: ProjectArgs) -> Application:
    """Build a project's application: certify its cascade, plan the placement, and match it to the cluster's nodes."""
    with _one_line_errors():
        if (entry := config_updates.find_entry("app", args)) is not None:
            if args.version is None:
                config_updates.rebuild_with_version()
            return config_updates.finish_build(_build_on_head(partial(_update_project, args, entry)))

        if (command := current_command("app")) is not None:
            _run_project(command, args)
        return _build_project(args).application()


def planned(args: PlannedArgs) -> Application:
    """Build the application of a saved plan, and upload its models to the nodes unless they already have them."""
    with _one_line_errors():
        if (entry := config_updates.find_entry("planned", args)) is not None:
            blueprint = _build_on_head(partial(_build_plan, _approve_saved(args, entry.name)))
            config_updates.check_entry(blueprint, entry)
            return config_updates.finish_build(config_updates.prepare_update(blueprint, entry, _notify))

        if (command := current_command("planned")) is not None:
            _run_plan(command)
        return _build_plan(_approve_saved(args, target_application())).application()


def _deploying(
    args: ProjectArgs, *, is_config: bool, command: RunCommand | None = None, tenant: Tenant | None = None
) -> AbstractContextManager[Deployment]:
    """Enter the deployment sequence for the project or for one of its fleet, after connecting to the cluster."""
    from coe.deploy.commands import Classifiers

    kind = _open_classifiers(args) if tenant is None else Classifiers(tenant)
    _connect(args)

    needs_nodes = not _waits_for_nodes(args)
    intent = None if command is None else _intent_of(command)
    return kind.deploying(
        is_local=args.local, needs_nodes=needs_nodes, is_config=is_config, notify=_notify, intent=intent
    )


def _open_classifiers(args: ProjectArgs) -> Classifiers:
    from coe.cli.consent import ask_before_deploying
    from coe.deploy.commands import Classifiers
    from coe.opening import kind_of

    folder = _project_folder(args)
    if is_fleet(folder):
        rule = "lists several projects, but a builder returns one application"
        remedy = f"run: {shlex.join(['serve', 'run', 'coe.serve:app', f'project={folder}'])}"
        raise InvalidInput(Problem(str(folder / "coe.yaml"), rule, remedy=remedy))

    ask_before_deploying(folder)
    kind = kind_of(ProjectFolder(folder))
    if not isinstance(kind, Classifiers):
        remedy = f"serve it with: {Command('up')}"
        raise InvalidInput(Problem(str(folder / "coe.yaml"), "describes an LLM gateway", remedy=remedy))
    return kind


def _project_folder(args: ProjectArgs) -> Path:
    return _find_folder([args.project], "coe.yaml", "args.project")


def _connect(args: ProjectArgs) -> None:
    """Connect on the command line, where Ray Serve has not yet. Without a cluster, every model runs here."""
    if not ray.is_initialized():
        has_cluster = _connect_or_start_ray()
        args.local = args.local or not has_cluster


def _intent_of(command: RunCommand) -> Intent:
    without_route = dataclasses.replace(command, route_prefix=None)  # a proposed update must not move its application
    return Intent(
        "deploy",
        command_for=lambda name: without_route.text(name=name),
        address=command.address or default_address(),
        route_prefix=command.route_prefix,
        is_serve_run=True,
        is_builder=True,
        is_temporary=(command.address or default_address()) in (None, "local"),
    )


def _update_project(args: ProjectArgs, entry: ServeApplicationSchema) -> Blueprint | None:
    """Carry out `serve deploy`, up to the result of `prepare_update`."""
    with naming_application(entry.name), _deploying(args, is_config=True) as deployment:
        _join_proxy(deployment.blueprint)
        config_updates.check_entry(deployment.blueprint, entry)

        deployment.begin(entry.route_prefix)
        blueprint = config_updates.prepare_update(deployment.blueprint, entry, _notify)
        if blueprint is None and is_ready_with(entry.name, deployment.blueprint.args.plan.fingerprint()):
            deployment.finish(entry.name)
        else:
            deployment.hand_over()
        return blueprint


def _build_project(args: ProjectArgs) -> Blueprint:
    """Plan the project for the user's own code, which may or may not pass the application to Ray Serve."""
    with naming_application(target_application()), _deploying(args, is_config=True) as deployment:
        _join_proxy(deployment.blueprint)
        deployment.hand_over()
        return deployment.blueprint


def _join_proxy(blueprint: Blueprint) -> None:
    """Start Ray Serve with the project's options, or check those that it runs with."""
    assert blueprint.config is not None
    if (proxy := running_proxy()) is None:
        applications.start_serve(blueprint.config)
    else:
        blueprint.check_proxy(proxy)


def _approve_saved(args: PlannedArgs, application: str | None) -> Approved[_SavedPlan]:
    """Approve a saved plan against its project, and the head node's record of the application that it would update."""
    application = application or args.plan.name
    approve_in_project(args.plan, args.folder, application)

    entry = find_entry(args.plan.name, application) if ray.is_initialized() else None
    return approve(_SavedPlan(args), "service", history_on_head(entry, _notify))


def _build_plan(approved: Approved[_SavedPlan]) -> Blueprint:
    """Match a saved plan to the cluster's nodes, and upload its models."""
    args = approved.source.args
    capabilities.warn_of_public_apis(_notify)
    matching = places_for(args)
    check_nodes(matching, _notify, waits=_waits_for_nodes(args))

    if args.folder is not None:
        args = _upload_models(args, Path(args.folder))

    blueprint = Blueprint(args, matching, digests=args.digests)
    if (proxy := running_proxy()) is not None:
        blueprint.check_proxy(proxy)
    return blueprint


def _run_project(command: RunCommand, args: ProjectArgs) -> NoReturn:
    """Carry out `serve run coe.serve:app`."""
    if is_fleet(folder := _project_folder(args)):
        _run_fleet(command, args, folder)

    foreground = ForegroundApplication(command, _notify)
    _run_in_foreground(foreground, partial(_deploy_project, command, args, None, foreground))


def _run_fleet(command: RunCommand, args: ProjectArgs, folder: Path) -> NoReturn:
    from coe.cli.consent import ask_first
    from coe.deploy.fleets.foreground import ForegroundFleet

    foreground = ForegroundFleet(folder, command, _notify)

    def deploy() -> None:
        ask_first(folder)
        _connect(args)
        deploy_one = partial(_deploy_project, command, args)
        foreground.deploy_each(deploy_one, is_local=args.local, needs_nodes=not _waits_for_nodes(args))

    _run_in_foreground(foreground, deploy)


def _deploy_project(
    command: RunCommand, args: ProjectArgs, tenant: Tenant | None, foreground: ForegroundApplication
) -> None:
    with (
        naming_application(command.name),
        _deploying(args, is_config=False, command=command, tenant=tenant) as deployment,
    ):
        project = deployment.packaged.source.project
        blueprint = deployment.blueprint

        mount = _mount(command, blueprint, deployment.identity, replace=args.replace)
        begin = partial(deployment.begin, mount.route_prefix, mount.replaced)
        finish = partial(deployment.finish, mount.name)
        url = foreground.deploy(blueprint, mount, wait_for_nodes=_waits_for_nodes(args), begin=begin, finish=finish)

        if _intent_of(command).is_temporary:
            record_foreground(project.cache, url)

    _notify_ready(mount.name, url)


def _run_plan(command: RunCommand) -> NoReturn:
    """Carry out `serve run coe.serve:planned`."""
    foreground = ForegroundApplication(command, _notify)

    def deploy() -> None:
        # With `--reload`, the folder may have been written again since Ray parsed the arguments.
        args = PlannedArgs.model_validate(dict(argument.split("=", 1) for argument in command.arguments))
        folder = args.folder or "."
        config = _read_written_config(folder)
        entry = config["applications"][0]
        if "runtime_env" in entry:
            rule = "has a runtime_env, which Ray Serve accepts only from the file"
            raise InvalidInput(Problem("serve.yaml", rule, remedy="run: serve run --non-blocking serve.yaml"))

        if not ray.is_initialized():
            _connect_or_start_ray()

        identity = identify_plan(args.plan.name, entry["name"], command.name, _intent_of(command))
        approved = _approve_saved(args, identity.service.application)
        blueprint = dataclasses.replace(
            _build_plan(approved), config=config, name=entry["name"], route_prefix=entry["route_prefix"]
        )
        mount = _mount(command, blueprint, identity, replace=args.replace)

        announce_update(identity, _notify)
        announce_start(identity, mount.route_prefix, _notify)
        warn_of_second_fleet(identity, args.plan, mount.replaced, _intent_of(command), _notify)
        url = foreground.deploy(blueprint, mount, wait_for_nodes=_waits_for_nodes(args))
        _notify_ready(mount.name, url)

    _run_in_foreground(foreground, deploy)


def _mount(command: RunCommand, blueprint: Blueprint, identity: Identity, *, replace: bool) -> Mount:
    name = identity.service.application
    is_update = identity.served is not None
    if identity.keeps_route_from(blueprint.route_prefix):
        blueprint = dataclasses.replace(blueprint, route_prefix=None)
    return mount_for_command(
        command, blueprint, applications.applications(), name, is_update=is_update, replace=replace
    )


def _run_in_foreground(foreground: ForegroundApplication, deploy: Callable[[], None]) -> NoReturn:
    """Deploy an application and end the command. Ctrl-C or an error deletes that application only."""
    try:
        foreground.run(deploy)
    except KeyboardInterrupt:
        foreground.delete()
    except Exception:
        foreground.delete()
        raise
    raise click.exceptions.Exit


def _notify_ready(name: str, url: str) -> None:
    _notify(f"Application '{name}' is ready at {url}/" if url else without_http(name))


def _build_on_head[Result](build: Callable[[], Result]) -> Result:
    """Call `build` on the head node, which has the project's folder."""
    if service.is_on_head():
        return build()

    result: Result | str = ray.get(ray.remote(_result_or_message).options(**service.ON_HEAD).remote(build))
    if isinstance(result, str):
        raise Unavailable(result)
    return result


def _result_or_message[Result](build: Callable[[], Result]) -> Result | str:
    """Return the message of an error instead of raising it, because Ray would add a traceback."""
    try:
        return build()
    except CoeError as error:
        return str(error)


def _read_written_config(folder: str) -> dict[str, Any]:
    """Return the Serve config that `coe plan --write` wrote to a folder."""
    path = _find_folder([folder], "serve.yaml", "folder") / "serve.yaml"
    try:
        config: dict[str, Any] = yaml.safe_load(path.read_text(encoding="utf-8"))
        is_written = {entry["import_path"] for entry in config["applications"]} == {WRITTEN_IMPORT_PATH}
    except yaml.YAMLError, UnicodeDecodeError, KeyError, TypeError:
        is_written = False

    if not is_written:
        remedy = "run `coe plan --write cluster` in the project, and pass folder=cluster"
        raise InvalidInput(Problem(str(path), "must be a plan of classifiers from `coe plan --write`", remedy=remedy))
    if len(config["applications"]) > 1:
        remedy = f"run: {shlex.join(['serve', 'run', str(path)])}"
        raise InvalidInput(Problem(str(path), "has several applications, but a builder returns one", remedy=remedy))
    return config


def _waits_for_nodes(args: ProjectArgs | PlannedArgs) -> bool:
    return args.wait_for_nodes or is_autoscaled()


def _upload_models(args: PlannedArgs, written_folder: Path) -> PlannedArgs:
    """Upload the models in a folder from `coe plan --write`, and return arguments that point to them and the tokens."""
    # The folder may have been copied since it was written, so look in the usual places too.
    folder = _find_folder([str(written_folder), FOLDER, written_folder.name, "."], PROJECT, "args.folder")
    subfolder = "" if args.plan.tenancy is None else f"/{args.plan.name}"
    models = folder / f"{PROJECT}{subfolder}"

    if folder == Path(FOLDER) and capabilities.NODE_FOLDERS.is_available and is_same_on_all_nodes(models):
        uri = PROJECT_URI + subfolder
    elif is_too_large(models):
        capabilities.NODE_FOLDERS.require(str(models), f"over {MAX_BYTES // 2**20} MiB", USE_BUCKET)
        rule = f"must be at most {MAX_BYTES // 2**20} MiB to be uploaded through Ray"
        remedy = f"copy {folder} to {FOLDER} on every node, or use a bucket: `service: {{code: s3://bucket/coe}}`"
        raise InvalidInput(Problem(str(models), rule, remedy=remedy))
    else:
        uri = upload_readable(models, _notify)

    digests = package_digests(args.plan, models)
    tokens = str(folder / TOKENS) if args.access.tokens == TOKENS_THERE else args.access.tokens
    access = args.access.model_copy(update={"tokens": tokens})
    return args.model_copy(update={"code": dict.fromkeys(digests, uri), "digests": digests, "access": access})


def _find_folder(candidates: list[str], marker: str, key: str) -> Path:
    """Return the first candidate folder that contains `marker`.

    Relative paths are resolved against `sys.path` first, because Ray adds the directory in which `serve run` was
    started to the import path of its tasks.

    Raises:
        InvalidInput: No candidate contains it. The error names the argument `key`.
    """
    roots = [Path(entry) for entry in sys.path if not Path(entry).is_relative_to(sys.prefix)]
    roots.append(Path.cwd())

    for candidate in candidates:
        for root in roots:
            folder = root / Path(candidate).expanduser()
            if (folder / marker).exists():
                return folder.resolve()

    rule = f"must be a folder with {marker} on {os.uname().nodename}, where the project is read"
    raise InvalidInput(Problem(key, rule, candidates[0], "copy the folder to that node and pass its absolute path"))


def _connect_or_start_ray() -> bool:
    """Connect to the cluster that `serve run` is about to use, or start Ray here. Return whether a cluster existed."""
    context = click.get_current_context(silent=True)
    address = (context and context.params.get("address")) or default_address()
    if address is None or address == "local":
        start_here()
        return False

    connect(address)
    return True


@contextmanager
def _one_line_errors() -> Iterator[None]:
    """Convert a `CoeError` to an error that the `serve` command and `serve status` show without a traceback."""
    try:
        yield
    except CoeError as error:
        if click.get_current_context(silent=True) is not None:
            raise click.ClickException(str(error)) from None
        raise RayServeException(str(error)) from None


def _notify(text: str) -> None:
    print(text, file=sys.stderr, flush=True)

"""Application builders for Ray Serve.

    serve run coe.serve:app project=FOLDER

`app` plans a project and serves it. `planned` serves the plan inside the `serve.yaml` that `coe plan --write` writes. Ray calls a
builder in the process of `serve run` when it is named on the command line, and in a task on the cluster when a file names it.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the type of a builder's argument, not at its name.

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import ray
from pydantic import BaseModel, ConfigDict
from ray.serve import Application
from ray.serve.exceptions import RayServeException

from coe.deploy import service
from coe.deploy.connection import connect, start_here
from coe.deploy.image import PROJECT, PROJECT_URI
from coe.deploy.local_cluster import default_address
from coe.deploy.node_groups import FOLDER, TOKENS, TOKENS_THERE
from coe.deploy.package import MAX_BYTES, upload
from coe.errors import CoeError, InvalidInput, Problem, Unavailable
from coe.serving.app import CascadeArgs, build
from coe.serving.scaling_policy import ROUTER


class ProjectArgs(BaseModel):
    """The arguments of `coe.serve:app`."""

    model_config = ConfigDict(extra="forbid")

    project: str = "."
    """The project folder. Like `import_path`, a relative path is resolved from where `serve run` was started."""
    local: bool = False
    """Run every model on one machine; costs are then estimates. Implied if no Ray cluster is running."""
    wait_for_nodes: bool = False
    """Deploy even though nodes are missing, and let replicas wait for them. Implied on Kubernetes and after `ray up`."""


class PlannedArgs(CascadeArgs):
    """The arguments of `coe.serve:planned`."""

    folder: str | None = None
    """The folder that `coe plan --write` wrote, with the models in `project/`; None where `runtime_env` brings them."""
    wait_for_nodes: bool = False
    """As for `coe.serve:app`."""


def app(args: ProjectArgs) -> Application:
    """Build a project's application: certify its cascade, plan the placement, and match it to the cluster's nodes."""
    from coe.cli.consent import ask_first
    from coe.project.folder import ProjectFolder
    from coe.project.opening import kind_of

    with _one_line_errors():
        folder = _found([args.project], "coe.yaml", "args.project")
        ask_first(folder)
        kind, is_local = kind_of(ProjectFolder(folder)), args.local
        if not ray.is_initialized():  # on the command line, before Ray Serve connects
            is_local = not _joined_cluster() or is_local
        return kind.application(is_local=is_local, needs_nodes=not (args.wait_for_nodes or _is_autoscaled()), tell=_say)


def planned(args: PlannedArgs) -> Application:
    """Build the application of a saved plan, and upload its models to the nodes unless they already have them."""
    with _one_line_errors():
        matching = service.matching(args.plan, args.machines)
        if matching.missing() and not (args.wait_for_nodes or _is_autoscaled()):
            raise Unavailable(matching.shortage())
        for note in matching.assumptions():
            _say(note)
        return build(args if args.folder is None else _with_models(args, Path(args.folder)))


def _with_models(args: PlannedArgs, written: Path) -> CascadeArgs:
    """The arguments with the models and tokens of a written folder, which may have been copied since."""
    folder = _found([str(written), FOLDER, written.name, "."], PROJECT, "args.folder")
    if folder == Path(FOLDER):  # `ray up` and the image put it on every node
        uri = PROJECT_URI
    elif sum(path.stat().st_size for path in (folder / PROJECT).rglob("*")) > MAX_BYTES:
        rule = f"must be at most {MAX_BYTES // 2**20} MiB to be uploaded through Ray"
        raise InvalidInput(Problem(str(folder / PROJECT), rule, remedy=f"copy {folder} to {FOLDER} on every node"))
    else:
        uri = upload(folder / PROJECT)
    tokens = str(folder / TOKENS) if args.access.tokens == TOKENS_THERE else args.access.tokens
    code = dict.fromkeys([ROUTER, *(placement.deployment for placement in args.plan.placements)], uri)
    return args.model_copy(update={"code": code, "access": args.access.model_copy(update={"tokens": tokens})})


def _found(names: list[str], content: str, key: str) -> Path:
    """The first of these folders that has `content`. Ray puts the folder of `serve run` on the import path of its tasks."""
    starts = [*(Path(path) for path in sys.path if not Path(path).is_relative_to(sys.prefix)), Path.cwd()]
    for folder in (start / Path(name).expanduser() for name in names for start in starts):
        if (folder / content).exists():
            return folder.resolve()
    rule = f"must be a folder with {content} on {os.uname().nodename}, where Ray builds the application"
    raise InvalidInput(Problem(key, rule, names[0], "copy the folder to that node and pass its absolute path"))


def _joined_cluster() -> bool:
    """Connect to the cluster that `serve run` is about to use. Where there is none, start Ray here and return False."""
    context = click.get_current_context(silent=True)
    address = (context and context.params.get("address")) or default_address()
    if address is not None and address != "local":
        connect(address)
        return True
    start_here()
    return False


def _is_autoscaled() -> bool:
    """True on clusters that add nodes when replicas ask for them: KubeRay's, and those of `ray up`."""
    launched = Path("~/ray_bootstrap_config.yaml").expanduser()
    is_launched = launched.is_file() and "available_node_types" in launched.read_text(encoding="utf-8")
    return is_launched or "KUBERNETES_SERVICE_HOST" in os.environ


@contextmanager
def _one_line_errors() -> Iterator[None]:
    """Turn our errors into those that the `serve` command and `serve status` show without a traceback."""
    try:
        yield
    except CoeError as error:
        is_command = click.get_current_context(silent=True) is not None
        raise (click.ClickException if is_command else RayServeException)(str(error)) from None


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)

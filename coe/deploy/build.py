"""`serve.yaml` and the folder of cluster files from a plan, checked before they are written.

Ray's own schemas are not enough: Serve's lets misspelt keys pass, and that of cluster files leaves out the clouds' fields. So
both files are checked here, too.
"""

from __future__ import annotations

import json
import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, Literal

import jsonschema
import numpy as np
import ray
from ray.serve.schema import ServeDeploySchema

import coe
from coe.cost.formatting import served_cascade
from coe.deploy.image import PROGRAM, PROJECT, PROJECT_URI, for_installed_ray
from coe.deploy.image import WRITTEN_IMPORT_PATH as WRITTEN_IMPORT_PATH
from coe.deploy.manifests.cluster_files import NAMES, RAY_SERVICE, cluster_files, code_uri, comment, first_line
from coe.deploy.manifests.kept_plan import written_service
from coe.deploy.manifests.kuberay import check_ray_service
from coe.deploy.manifests.updates import restart_notes
from coe.deploy.package_reuse import package_digests
from coe.deploy.wheel import WHEEL, write_wheel
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import to_yaml, write_atomically, write_text
from coe.members.code import check_unchanged
from coe.router.admission import proxy_timeout_s
from coe.router.audits import AuditSampler
from coe.serving.cluster import capabilities
from coe.serving.cluster.labels import NODE_TYPE_LABEL, SERVE_ENV, replica_options
from coe.serving.cluster.node_groups import (
    FOLDER,
    LOOPBACKS,
    MARK,
    TOKENS,
    TOKENS_THERE,
    ClusterSetup,
    check_guarded,
    gate_digests,
    gate_files,
)
from coe.serving.cluster.package import IN_IMAGE, MARKER
from coe.serving.http.v2.messages import SERVICER
from coe.serving.readiness import ReadinessRule
from coe.serving.scaling_policy import ROUTER
from coe.types import Access, Audits, BearerTokens, LedgerLimits, Offer, Plan, Scaling, Tracing
from coe.types.clients import ClientSettings
from coe.types.hardware import provenance
from coe.types.servers import AnyPlan, ServerPlan

IMPORT_PATH = "coe.serving.app:build"
APPLICATION = "coe"


def serve_config(
    plan: Plan,
    *,
    ledger_dir: str | None,
    access: Access | None = None,
    scaling: Scaling | None = None,
    audits: Audits | None = None,
    ledger: LedgerLimits | None = None,
    tracing: Tracing | None = None,
    host: str = "127.0.0.1",
    port: int = 8000,
    grpc_port: int | None = None,
    package: str | None = None,
    code: Mapping[str, str] | None = None,
    folder: Path | None = None,
    name: str = APPLICATION,
    route_prefix: str = "/",
    is_everywhere: bool = False,
    logs: Literal["text", "json"] = "text",
    machines: Sequence[Offer] = (),
    readiness: ReadinessRule = "first_tier",
    clients: ClientSettings | None = None,
) -> dict[str, Any]:
    """The configuration for `serve run`. It holds the whole plan; the only other files it needs are weights and a ledger folder.

    package: URI of the members' code and weights, which Ray unpacks on every node; None where every node has them already.
    code: deployment -> URI of what it needs alone, in place of `package`.
    folder: where they are on this machine, by default the plan's `python_path`.
    name: the application's in Ray Serve. route_prefix: the path below which it answers.
    is_everywhere: a proxy on every machine, so that clients have an address left when the head is lost.
    logs: `json` for one JSON object a line.
    grpc_port: the port for gRPC; None for none.
    machines: further instance types that nodes of the cluster may have.
    readiness: the tiers that must be able to answer for `/readyz` to return 200.
    clients: the settings for clients of OpenAI's and Hugging Face's APIs.

    Raises `InvalidInput` for hosted models without a price in the plan, for node types that cannot be labels, for two equal
    ports, for a service that other machines can reach without a token, and for audits that do not fit this plan; `Stale` for
    members that have changed since the plan was made.
    """
    for member in plan.pool.members:
        check_unchanged(member, folder or Path(plan.python_path or "."))
    if audits is not None:
        AuditSampler(audits, plan, np.random.default_rng(0), 0.0)  # refuses what the router would refuse
    if grpc_port == port:
        rule, remedy = "must differ from the HTTP port", "choose another port"
        raise InvalidInput(Problem("service.grpc_port", rule, str(grpc_port), remedy))
    if host not in LOOPBACKS:
        check_guarded(access or Access(), "service.host", f"{host} is reachable from other hosts")
    if grpc_port is not None:
        check_guarded(access or Access(), "service.grpc_port", "Ray Serve listens for gRPC on all interfaces")
    timeout_s = proxy_timeout_s(plan.workload.latency_s)
    for placement in plan.placements:
        if placement.api is not None:
            plan.api(placement.api)  # refuses a call that could not be billed
    routers = _max_routers(scaling, host)
    client_args = {} if clients is None else clients.model_dump(mode="json", exclude_defaults=True)
    config: dict[str, Any] = {
        "proxy_location": "EveryNode" if is_everywhere else "HeadOnly",
        "http_options": {"host": host, "port": port, "request_timeout_s": timeout_s},
        **({} if grpc_port is None else {"grpc_options": grpc_options(grpc_port, timeout_s)}),
        "applications": [
            {
                "name": name,
                "route_prefix": route_prefix,
                "import_path": IMPORT_PATH,
                **({} if package is None else {"runtime_env": {"working_dir": package}}),
                # a log line per request and per member call costs a twentieth of the router's time, even if it is dropped, as
                # below WARNING; `service.access` has a better log
                "logging_config": {"enable_access_log": False, "log_level": "WARNING"}
                | ({"encoding": "JSON"} if logs == "json" else {}),
                # Serve restarts a deployment when this key first appears; later changes of its `user_config` need no restart
                "deployments": [{"name": ROUTER}],
                "args": {
                    "plan": plan.model_dump(mode="json", exclude_none=True),
                    **({} if code is None else {"code": dict(code)}),
                    **({} if ledger_dir is None else {"ledger_dir": _on_the_router(ledger_dir)}),
                    **({} if ledger is None else {"ledger": ledger.model_dump(mode="json", exclude_none=True)}),
                    **({} if tracing is None else {"tracing": tracing.model_dump(mode="json", exclude_none=True)}),
                    **({} if access is None else {"access": access.model_dump(mode="json", exclude_none=True)}),
                    **({} if scaling is None else {"scaling": scaling.model_dump(mode="json")}),
                    **({} if readiness == "first_tier" else {"readiness": readiness}),
                    **({"clients": client_args} if client_args else {}),
                    **({"max_routers": routers} if routers > plan.router.replicas else {}),
                    **({} if audits is None else {"audits": audits.model_dump(mode="json", exclude_none=True)}),
                    **(
                        {"machines": [o.model_dump(mode="json", exclude_none=True) for o in machines]}
                        if machines
                        else {}
                    ),
                },
            }
        ],
    }
    _check_keys(config, ServeDeploySchema, "serve.yaml")
    ServeDeploySchema.model_validate(for_installed_ray(config))
    for placement in plan.placements:
        replica_options(plan.offer(placement.node_type), placement.share)  # refuses labels that Ray would not take
    return config


def _max_routers(scaling: Scaling | None, host: str) -> int:
    """Return the number of routers that the settings allow. The plan's number applies if it is higher."""
    if scaling is None:
        return 1
    if scaling.max_routers is not None:
        return scaling.max_routers

    # A router that starts on another node could not be reached on the loopback interface.
    if host in LOOPBACKS or not isinstance(scaling.max_replicas, int):
        return 1
    return scaling.max_replicas


def _on_the_router(folder: str) -> str:
    """A folder of this machine by its full path; one that begins with ~ is in the home on the router's node."""
    return folder if folder.startswith("~") else str(Path(folder).resolve())


def grpc_options(port: int, timeout_s: float) -> dict[str, Any]:
    """The part of `serve.yaml` that turns on gRPC. Serve's reflection only finds services in protobuf's default pool."""
    return {
        "port": port,
        "grpc_servicer_functions": [SERVICER],
        "request_timeout_s": timeout_s,
        **({"enable_reflection": False} if capabilities.GRPC_REFLECTION.is_available else {}),
    }


def header(plan: AnyPlan) -> str:
    """Comment lines for the top of `serve.yaml`: the plan it deploys, and the nodes that the cluster needs."""
    settings = "\n".join(f"  {name}={shlex.quote(value)}" for name, value in SERVE_ENV.items())
    needed = "\n".join(f"  {n.count} x {n.node_type}" for n in plan.nodes)
    if isinstance(plan, ServerPlan):
        what = f"{', '.join(each.deployment for each in plan.placements)}: ${plan.usd_per_hour:.3f} per hour"
    elif plan.tenancy is not None:
        what = f"Nodes shared in the fleet {plan.tenancy.fleet}"
    else:
        what = f"{served_cascade(plan.cascade)}: ${plan.cost.usd_per_hour_allocation:.3f} per hour"
        what += f" at {plan.workload.rate_per_s:g} queries/s"
    if isinstance(plan, ServerPlan):
        nodes = f"each with the label {NODE_TYPE_LABEL}=<node type>"
        why = (
            "Set these environment variables on every node before Ray starts (Ray Serve cannot set them from this file)"
        )
    else:
        nodes = f"identified by their GPUs and CPUs or by the label {NODE_TYPE_LABEL}=<node type>"
        why = "To reach the planned throughput, set these environment variables on every node before Ray starts"
    return (
        f"{what}.\n"
        f"Prices: {provenance(plan.offers)}\n"
        f"Plan: {plan.fingerprint()}\n"
        f"Run it with: serve run serve.yaml\n"
        f"This stops all applications deployed from another config file, including other users'. `coe up` does not.\n"
        f"The cluster needs these nodes, {nodes}:\n{needed}\n"
        f"{why}:\n{settings}"
    )


def _written_serve_file(
    plan: AnyPlan, config: dict[str, Any], folder: Path, project: Path | None, *, has_models: bool
) -> str:
    """The folder's `serve.yaml`. Unlike `rayservice.yaml`, it also runs where no image or launcher brings the files."""
    lines, applications = header(plan).splitlines(), config["applications"]
    if isinstance(plan, Plan):
        applications = [{**application, "import_path": WRITTEN_IMPORT_PATH} for application in applications]
        for application in applications:
            if has_models:
                application.pop("runtime_env")
                application["args"] = {"folder": str(folder.resolve()), **application["args"]}
            elif project is not None and not code_uri(config).startswith(IN_IMAGE):
                application["args"] = {"digests": package_digests(plan, project), **application["args"]}

        if has_models:
            lines += [
                "This file works on `ray start`, `ray up` and KubeRay clusters that have coe installed on every node.",
                f"The head node needs this folder at args.folder, at {FOLDER}, or in the working directory of `serve run`.",
            ]
        if has_models and any(each["args"].get("access", {}).get("tokens") == TOKENS_THERE for each in applications):
            lines.append(f"Routers on other nodes need {TOKENS} at the same path as on the head node.")
    elif has_models:
        lines.append(
            f"On nodes that you start yourself, first copy this folder to {FOLDER}. `ray up` and the image do that for you."
        )
    written = {**config, "applications": applications}
    return first_line(plan, "Ray Serve config for serve run and serve deploy") + comment(*lines) + to_yaml(written)


def setup_here(*, machine_image: str | None = None, is_traced: bool = False, redis: str | None = None) -> ClusterSetup:
    """The versions of Ray and Python on this machine."""
    return ClusterSetup(
        ray_version=ray.__version__,
        python=f"py{sys.version_info.major}{sys.version_info.minor}",
        machine_image=machine_image,
        is_traced=is_traced,
        redis=redis,
    )


def write_folder(
    plan: AnyPlan,
    config: dict[str, Any],
    folder: Path,
    setup: ClusterSetup,
    project: Path | None = None,
    clients: BearerTokens | None = None,
) -> tuple[str, ...]:
    """Write `serve.yaml` (of `config`), the cluster files and the gate files of a plan to `folder`, which is created if need be;
    also the program, and the models of `project` where the service looks for them here.
    clients: who may ask, where the service looks for its tokens beside these files.

    Returns notes for the reader. Files that we wrote for an earlier plan and that this one does not have are removed. Raises
    `InvalidInput` for a plan that no cluster file can express, for gates that are missing and for files of others that would be
    overwritten, and `Stale` for gates that have changed; nothing is written then.
    """
    found = cluster_files(plan, config, setup, project, written_service(folder / RAY_SERVICE))
    gate_files_here = gate_paths(plan) if isinstance(plan, Plan) else {}
    if found.launcher is not None:
        check_launcher(found.launcher)
    if found.service is not None:
        check_ray_service(found.service)
    has_models = project is not None and code_uri(config) == PROJECT_URI
    texts = {"serve.yaml": _written_serve_file(plan, config, folder, project, has_models=has_models), **found.texts}
    if clients is not None:
        texts[TOKENS] = first_line(plan, "client tokens; this file is not copied into the image") + to_yaml(
            clients.model_dump(mode="json")
        )
    copies = {PROGRAM: Path(coe.__file__).parent}
    copies |= {PROJECT: project} if project is not None and has_models else {}
    if others := [name for name in (*texts, *copies) if (folder / name).exists() and not _is_ours(folder / name)]:
        rule = "would be overwritten, but was not generated by coe"
        remedy = "choose a new folder, or move the existing files"
        raise InvalidInput(Problem(str(folder / name), rule, remedy=remedy) for name in others)
    update_notes = tuple(restart_notes(folder, texts))
    folder.mkdir(parents=True, exist_ok=True)
    (folder / WHEEL).parent.mkdir(exist_ok=True)
    write_atomically(folder / WHEEL, lambda file: write_wheel(file, FOLDER))
    for name, text in texts.items():
        write_text(folder / name, text, is_secret=name == TOKENS)
    for name, path in gate_files_here.items():
        content = path.read_bytes()
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        write_atomically(folder / name, lambda file, content=content: file.write(content))  # type: ignore[misc]
    for name, source in copies.items():
        shutil.rmtree(folder / name, ignore_errors=True)
        (folder / name).mkdir(0o700)  # until the copies have their modes; `copytree` then sets the folder's
        write_text(folder / name / MARKER, first_line(plan, "this folder is regenerated each time"))
        shutil.copytree(source, folder / name, ignore=shutil.ignore_patterns("__pycache__", MARKER), dirs_exist_ok=True)
    gone = [name for name in NAMES if name not in texts and _is_ours(folder / name)]
    for name in gone:
        (folder / name).unlink()
    copied = (
        [f"gate files, which every node needs on its import path: {', '.join(gate_files_here)}"]
        if gate_files_here
        else []
    )
    return (
        *found.notes,
        *update_notes,
        *copied,
        *(f"removed {folder / name}, which belonged to another plan" for name in gone),
    )


def _is_ours(path: Path) -> bool:
    """True for a file or folder that an earlier call has written."""
    file = path / MARKER if path.is_dir() else path
    return file.is_file() and file.read_bytes().startswith(MARK.encode())


def gate_paths(plan: Plan) -> dict[str, Path]:
    """Gate file as the cascade names it -> its path: beside the pool, or where the service would look for it here.

    Raises `InvalidInput` for a name that means another place on other machines and for a file that is absent or no gate, `Stale`
    for one that has changed since, `Unavailable` without safetensors.
    """
    from coe.methods.gates import load, located

    outside = [name for name in gate_files(plan) if not _travels(name)]
    if outside:
        rule = "must be a relative path inside the working directory, which differs on other nodes"
        remedy = "use such a path in the cascade file, then calibrate and plan again"
        raise InvalidInput(Problem(f"gate '{name}'", rule, remedy=remedy) for name in outside)
    paths = {}
    for name, digest in gate_digests(plan):
        beside = Path(plan.python_path) / name
        path = beside if plan.python_path and beside.is_file() else located(name)
        load(f"{path}#{digest}")  # refuses any file but the certified one
        paths[name] = path
    return paths


def _travels(name: str) -> bool:
    path = PurePosixPath(name)
    return name != "" and not path.is_absolute() and ".." not in path.parts and not name.startswith("~")


def check_launcher(data: dict[str, Any]) -> None:
    """Refuse a cluster file that Ray's own schema (``ray/autoscaler/ray-schema.json``) refuses."""
    path = Path(ray.__file__).parent / "autoscaler" / "ray-schema.json"
    schema = json.loads(path.read_text(encoding="utf-8"))
    try:
        jsonschema.validate(data, schema)
    except jsonschema.ValidationError as error:
        where = ".".join(str(part) for part in error.absolute_path) or "cluster file"
        raise InvalidInput(Problem(where, "does not match Ray's cluster config schema", error.message)) from None


def _check_keys(value: Any, schema: Any, where: str) -> None:
    """Refuse keys that Ray Serve's schema does not know and Serve itself would ignore."""
    known = set(schema.model_fields)
    for key, inner in value.items():
        if key not in known:
            raise InvalidInput(
                Problem(f"{where}: {key}", "is not a Ray Serve key", remedy=f"known: {', '.join(known)}")
            )
        nested = _nested_schema(schema.model_fields[key].annotation)
        if nested is not None:
            for number, part in enumerate(inner if isinstance(inner, list) else [inner]):
                _check_keys(part, nested, f"{where}: {key}[{number}]" if isinstance(inner, list) else f"{where}: {key}")


def _nested_schema(annotation: Any) -> Any:
    """The schema class inside an annotation like ``List[X]`` or ``Optional[X]``, or None."""
    for candidate in (annotation, *getattr(annotation, "__args__", ())):
        if hasattr(candidate, "model_fields"):
            return candidate
    return None

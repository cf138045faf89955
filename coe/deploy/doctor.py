"""A check of the installation and the cluster, with findings about likely problems, for use before the first deployment.

It never changes anything. Without a cluster it reports on this machine alone.
"""

from __future__ import annotations

import math
import os
import platform
import shlex
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Any, Literal

import ray

from coe.cost.pods import describe_price, is_divisible
from coe.deploy import gpu_check
from coe.deploy.gpu_check import GpuReport, tried_gpus
from coe.deploy.manifests.systemd import LINK_OUTAGE, SUPERVISE, remote_node_types
from coe.errors import Command, InvalidInput
from coe.io.storage import files
from coe.io.web.open_files import PROXY_DEFAULT, PROXY_ENV
from coe.members.devices.local_hardware import cpu_name, listed_gpus
from coe.serving.cluster import capabilities
from coe.serving.cluster.applications import applications
from coe.serving.cluster.autoscaler import read_autoscaler
from coe.serving.cluster.connection import connected
from coe.serving.cluster.labels import ACCELERATOR_LABEL, CPU_SHARE_ENV, SERVE_ENV
from coe.serving.cluster.node_notes import ENLARGE_NODES
from coe.serving.cluster.node_types import declared_offer
from coe.serving.cluster.nodes import Matching, Node
from coe.serving.cluster.pending import next_step
from coe.serving.cluster.pending_replicas import pending_deployments
from coe.serving.cluster.proxy_files import proxy_fallback
from coe.serving.cluster.service import Rollout, ask, head, json_object, rollout
from coe.serving.cluster.small_nodes import memory_warnings, obstacles
from coe.serving.inventory import read_nodes
from coe.types import FrozenModel, Offer, Plan
from coe.types.base import significant
from coe.types.load_limits import LoadLimit, load_limits
from coe.utils.release import release_id

REQUIRED = ("ray", "uvicorn", "numpy", "scipy", "pydantic", "protobuf")
EXTRAS = ("torch", "safetensors", "scikit-learn")
"""Optional packages that some kinds of models need."""

WITHOUT = "Ray Serve is much slower, fails on large batches, or loses queries when a router fails"
"""The consequences of running a service without `SERVE_ENV`."""
SUPERVISOR_ENV = ("INVOCATION_ID", "KUBERNETES_SERVICE_HOST", "SUPERVISOR_ENABLED")
"""The variables that systemd, Kubernetes and supervisord give to their processes."""
TASK_TIMEOUT_S = 30.0
NEAR = 0.8
"""The share of a limit from which a load is a finding."""
STARTUP_TOLERANCE = 0.2
"""The relative difference between the observed and the assumed start-up time of nodes that is no finding."""


class Finding(FrozenModel):
    """A likely problem, and its remedy."""

    level: Literal["problem", "hint"]
    text: str
    remedy: str


class NodeReport(FrozenModel):
    """One node of the cluster."""

    node_type: str
    """The type in the node's label; empty for a node without one."""
    address: str
    is_head: bool
    cpus: float
    gpus: float
    accelerators: tuple[str, ...]
    cpu_share: str | None
    """The share of a core that stands in for an accelerator; set on simulated nodes."""
    versions: dict[str, str]
    """Package -> its version on the node; empty where the node did not answer."""
    missing_settings: tuple[str, ...]
    """Settings for throughput that its environment lacks."""
    connections: int = PROXY_DEFAULT
    """The most connections of its proxy."""
    is_supervised: bool = True
    """Whether systemd, Kubernetes or supervisord has started Ray there, as far as is known."""
    tried: tuple[GpuReport, ...] = ()
    """Its GPUs, each after one operation; none where they are simulated."""
    gpu_model: str = ""
    """The exact model of an unlabeled node's GPUs, if it is known."""
    priced_as: str = ""
    """Its share of its instance type and its price, if the project's plan has that type."""


class DoctorReport(FrozenModel):
    """The findings of `examine`."""

    machine: str
    versions: dict[str, str]
    """Package -> version here, "missing" for an optional one that is not installed."""
    address: str | None
    nodes: tuple[NodeReport, ...] = ()
    service: str = ""
    """The address of the service that was looked at, and how many of its models are ready."""
    findings: tuple[Finding, ...] = ()
    next_limit: str = ""
    """The first part of the plan to be full, and the load at which it is."""
    gpus: tuple[GpuReport, ...] = ()
    """Those of this machine, where no cluster was looked at."""

    @property
    def is_healthy(self) -> bool:
        """True where there are no findings worse than a hint."""
        return all(finding.level != "problem" for finding in self.findings)

    @property
    def text(self) -> str:
        """The report for people."""
        lines = [f"machine   {self.machine}", f"versions  {_listed(self.versions)}"]
        lines += [f"cluster   {self.address}, {len(self.nodes)} nodes" if self.address else "cluster   not checked"]
        kinds = Counter(_node_line(node) for node in self.nodes)
        lines += [f"          {count} × {line}" for line, count in kinds.items()]
        gpus = Counter(
            str(gpu) for gpu in (*self.gpus, *(gpu for node in self.nodes for gpu in node.tried)) if gpu.facts
        )
        lines += [f"GPU       {count} × {line}" for line, count in gpus.items()]
        lines += [f"service   {self.service}"] if self.service else []
        lines += [f"limit     {self.next_limit}"] if self.next_limit else []
        lines += [f"{finding.level:8}  {finding.text}; {finding.remedy}" for finding in self.findings]
        return "\n".join(lines if self.findings else [*lines, "no problems found"]) + "\n"


def _listed(versions: dict[str, str]) -> str:
    return ", ".join(f"{name} {version}" for name, version in versions.items())


def _node_line(node: NodeReport) -> str:
    name = node.node_type or f"unlabeled ({node.address})"
    accelerators = f", {node.gpus:g} × {node.gpu_model or ', '.join(node.accelerators) or 'GPU'}" if node.gpus else ""
    simulated = f", simulated by {node.cpu_share} of a core each" if node.cpu_share and node.gpus else ""
    price = f", priced as {node.priced_as}" if node.priced_as else ""
    return f"{name}: {node.cpus:g} CPUs{accelerators}{simulated}{' (head)' if node.is_head else ''}{price}"


def examine(
    address: str | None = None,
    *,
    url: str | None = None,
    logs: str = "Ray's logs",
    served_as: Callable[[], str] = lambda: "",
    plan_file: Path | None = None,
    plan: Plan | None = None,
    machines: Sequence[Offer] = (),
) -> DoctorReport:
    """Look at this machine and, where `address` is given, at every node of the Ray cluster there.

    url: a service on that cluster, to look at as well. logs: the place of its logs, for remedies. served_as: finds the name of
    its application there, if it is served. plan_file: has the plan whose next limit is told, unless one is served on its own
    machines. plan: is matched to the nodes, which may also be of the types in `machines`.
    Raises `Unavailable` where no cluster answers at `address`.
    """
    versions = _versions()
    nodes: tuple[NodeReport, ...] = ()
    found, state = list[Finding](), ""
    limit = None
    if address is not None:
        with connected(address):
            live = read_nodes()
            matching = None if plan is None else Matching(plan, live, machines)
            nodes = _nodes(live, matching)
            if url is not None and not (name := served_as()):
                state = f"{url}, gone"
                text = f"the cluster no longer serves this project, which `coe up` started at {url}"
                found = [
                    Finding(
                        level="problem", text=text, remedy=f"check who else uses the cluster, then run: {Command('up')}"
                    )
                ]
            elif url is not None:
                now, served = rollout(name), applications()[name]
                release, limit = served.release, _limit_in_service(served.plan, nodes)
                state = f"{url}, {now.failure or now}; deployed by {_describe_release(release)}"
                view = _live_view(url)
                found = [*_other_release(release), *_findings_of_service(url, now, logs)]
                found += [*_findings_of_dashboard(view, logs, limit), *_pending_replicas(name, view)]
        found += _findings_there(nodes, versions, is_serving=url is not None)
        found += _unsupervised_sites(plan_file, nodes)
        found += () if matching is None else _small_nodes(matching)
    gpus = tried_gpus(len(listed_gpus())) if address is None else ()
    found += _gpu_findings("this machine", gpus)
    return DoctorReport(
        gpus=gpus,
        machine=f"{os.cpu_count()} × {cpu_name()}, {platform.system()} {platform.machine()}",
        versions=versions,
        address=address,
        nodes=nodes,
        service=state,
        findings=(*_findings_here(versions), *found),
        next_limit=_planned_limit(plan_file) if limit is None else str(limit),
    )


def _limit_in_service(data: Mapping[str, Any] | None, nodes: tuple[NodeReport, ...]) -> LoadLimit | None:
    """The next limit of a served plan; None without one, and where it runs on other machines than it was made for."""
    with suppress(ValueError):
        plan = Plan.model_validate(data)
        if plan.router.utilisation is not None:
            connections = [node.connections for node in nodes if node.node_type == plan.router.node_type]
            return load_limits(plan, min(connections, default=None))[0]
    return None


def _unsupervised_sites(plan_file: Path | None, nodes: tuple[NodeReport, ...]) -> Iterator[Finding]:
    """Yield a finding for the nodes behind a link on which nothing seems to restart Ray."""
    with suppress(InvalidInput, OSError):
        remote = () if plan_file is None else remote_node_types(files.read(plan_file, Plan))
        if exposed := [node for node in nodes if node.node_type in remote and not node.is_supervised]:
            text = f"{_which(exposed)} without a supervisor: {LINK_OUTAGE}"
            yield Finding(level="hint", text=text, remedy=SUPERVISE)


def _small_nodes(matching: Matching) -> Iterator[Finding]:
    """Yield a finding for each node type that declares less than the plan's replicas need."""
    for text in (*obstacles(matching), *memory_warnings(matching)):
        remedy = f"a deployment with the project's data places the models again; if they do not fit, {ENLARGE_NODES}"
        yield Finding(level="hint", text=text.removesuffix("."), remedy=remedy)


def _planned_limit(path: Path | None) -> str:
    with suppress(InvalidInput, OSError):
        if path is not None:
            return f"on the nodes of the latest plan, {load_limits(files.read(path, Plan))[0]}"
    return ""


def _versions() -> dict[str, str]:
    """The version of `coe` on this machine, and those of the packages that it needs or can use."""
    found = {
        "python": platform.python_version(),
        "coe": release_id(),
    }  # nodes may have `coe` as a folder, not installed
    for package in (*REQUIRED, *EXTRAS):
        try:
            found[package] = metadata.version(package)
        except metadata.PackageNotFoundError:
            found[package] = "missing"
    return found


def _findings_here(versions: dict[str, str]) -> list[Finding]:
    missing = [package for package in EXTRAS if versions[package] == "missing"]
    return [
        *_untested_versions("this machine", versions),
        *_missing_capabilities(versions["ray"]),
        *(
            Finding(level="hint", text=f"{package} is not installed", remedy=f"pip install {package}")
            for package in missing
        ),
    ]


def _untested_versions(where: str, versions: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a finding if Ray's version is outside the range whose private APIs are tested."""
    version = versions.get("ray", "missing")
    if version != "missing" and not capabilities.is_tested(version):
        text = f"ray {version} on {where} is untested, so coe uses public APIs: {capabilities.PUBLIC_API_LOSS}"
        yield Finding(level="hint", text=text, remedy=capabilities.private_api_remedy())


def _missing_capabilities(ray_version: str) -> Iterator[Finding]:
    for capability in capabilities.missing_capabilities():
        text = f"on Ray {ray_version}, {capability.loss}"
        yield Finding(level="hint", text=text, remedy=f"upgrade to Ray {capability.since} or later")


# --- The service ------------------------------------------------------------------------------------------------------


def _describe_release(release: str) -> str:
    return f"coe {release}" if release else "an unknown release of coe"


def _other_release(release: str) -> Iterator[Finding]:
    """A finding where another release of `coe` runs than is installed here."""
    if release != release_id():
        text = f"the service still runs {_describe_release(release)}, but {release_id()} is installed here"
        yield Finding(level="hint", text=text, remedy=f"to deploy it, run: {Command('up')}")


def _findings_of_service(url: str, now: Rollout, logs: str) -> Iterator[Finding]:
    """Yield the problems that Ray Serve and the service's readiness report."""
    remedy = f"check {logs}, fix the cause, then run: {Command('up')}"
    for member in now.waiting:
        yield Finding(level="problem", text=f"{member} is missing replicas", remedy=remedy)

    status, body = ask(f"{url}/readyz", from_head=head() != "")
    missing = "; ".join(json_object(body).get("missing", ()))
    if status != 200:
        yield Finding(level="problem", text=f"{url} is not ready: {missing or body}", remedy=remedy)
    elif missing:
        yield Finding(level="problem", text=f"{url} cannot answer escalated queries: {missing}", remedy=f"check {logs}")


def _live_view(url: str) -> dict[str, Any]:
    """Return the dashboard's data, which may be a gateway's; empty if it needs a token."""
    status, body = ask(f"{url}/live.json", from_head=head() != "")
    return json_object(body) if status == 200 else {}


def _findings_of_dashboard(view: Mapping[str, Any], logs: str, limit: LoadLimit | None) -> Iterator[Finding]:
    """Yield a load that is near its limit, the dashboard's alerts, and the observed start-up times."""
    minute: dict[str, Any] = next((window for window in view.get("windows", ()) if window.get("name") == "minute"), {})
    load_per_s = minute.get("rate_per_s", 0.0) * view.get("routers", 1)
    if limit is not None and load_per_s >= NEAR * limit.rate_per_s:
        share = load_per_s / limit.rate_per_s
        text = f"the load is {significant(load_per_s)}/s, {share:.0%} of the load at which {limit.what}"
        yield Finding(level="hint", text=text, remedy=limit.remedy)

    for alarm in (*view.get("alarms", ()), *filter(None, [view.get("problem")])):
        yield Finding(level="problem", text=alarm.removesuffix("."), remedy=f"for details, check {logs}")

    if shift := view.get("shift_alert"):
        text, _, remedy = shift.partition(". Next: ")
        yield Finding(level="hint", text=text, remedy=remedy)

    for startup in view.get("startups", ()):
        if not math.isclose(startup["median_s"], startup["assumed_s"], rel_tol=STARTUP_TOLERANCE):
            remedy = f"for better forecasts and alerts, set it to {startup['median_s']:.0f}"
            yield Finding(level="hint", text=startup["text"].removesuffix("."), remedy=remedy)


def _pending_replicas(application: str, view: Mapping[str, Any]) -> list[Finding]:
    """Return a finding for each deployment whose replicas have no node, unless the dashboard has that alert.

    This asks Ray directly, so it also works for a service that has tokens or no running router.
    """
    reported = {alert["subject"] for alert in view.get("alerts", ()) if alert["kind"] == "pending_replicas"}
    return [
        Finding(
            level="problem" if deployment.is_infeasible else "hint",
            text=f"{deployment.model} has pending replicas, which may be waiting for {deployment.need}",
            remedy=f"next: {next_step(is_infeasible=deployment.is_infeasible)}",
        )
        for deployment in pending_deployments(application, read_autoscaler())
        if deployment.name not in reported
    ]


# --- The cluster ------------------------------------------------------------------------------------------------------


def _nodes(alive: Sequence[Node], matching: Matching | None) -> tuple[NodeReport, ...]:
    """Every living node, with the environment that a task finds there."""
    tasks = [_task_on(node.id, look_around) for node in alive]
    ray.wait(tasks, num_returns=len(tasks), timeout=TASK_TIMEOUT_S)
    found = {
        node.id: _node(node, _result(task), _price(node, matching)) for node, task in zip(alive, tasks, strict=True)
    }
    real = {key: math.ceil(n.gpus) for key, n in found.items() if n.gpus and n.versions and n.cpu_share is None}
    trials = {key: _task_on(key, tried_gpus, count) for key, count in real.items()}
    if trials:
        ray.wait([*trials.values()], num_returns=len(trials), timeout=max(real.values()) * gpu_check.TIMEOUT_S)
    silent = (GpuReport(problems={"Python": "the GPU test did not run; see Ray's logs"}),)
    tried = {key: _result(task) or silent for key, task in trials.items()}
    return tuple(node.model_copy(update={"tried": tried.get(key, ())}) for key, node in found.items())


def _task_on(node_id: str, function: Callable[..., object], *arguments: object) -> Any:
    """A task on that node, which takes none of its resources."""
    strategy = ray.util.scheduling_strategies.NodeAffinitySchedulingStrategy(node_id, soft=False)
    return ray.remote(function).options(num_cpus=0, scheduling_strategy=strategy, max_retries=0).remote(*arguments)


def look_around() -> tuple[dict[str, str], dict[str, str]]:
    """The versions of packages, and the relevant environment variables."""
    names = (CPU_SHARE_ENV, PROXY_ENV, *SERVE_ENV, *SUPERVISOR_ENV)
    environment = {name: os.environ[name] for name in names if name in os.environ}
    return _versions(), proxy_fallback() | environment  # a node without HAProxy must not be told to enable it


def _result(task: Any) -> Any:
    """The result of a task, or None where it has not come back or could not run."""
    try:
        return ray.get(task, timeout=0)
    except ray.exceptions.RayError:
        return None


def _price(node: Node, matching: Matching | None) -> str:
    """Return what a node pays of its instance type; empty if that is unknown, or is no real machine."""
    offer = None if matching is None else matching.offer_of(node)
    if matching is None or offer is None or not is_divisible(offer):
        return ""
    return describe_price(declared_offer(matching, node, offer))


def _node(node: Node, seen: tuple[dict[str, str], dict[str, str]] | None, priced_as: str = "") -> NodeReport:
    versions, environment = seen if seen is not None else ({}, dict.fromkeys(SERVE_ENV, ""))
    return NodeReport(
        node_type=node.node_type,
        address=node.address,
        is_head=node.is_head,
        cpus=node.cpus,
        gpus=node.gpus,
        accelerators=tuple(sorted({node.accelerator, *node.accelerator_resources} - {""})),
        gpu_model=node.gpu_model,
        priced_as=priced_as,
        cpu_share=environment.get(CPU_SHARE_ENV),
        versions=versions,
        missing_settings=tuple(name for name in SERVE_ENV if name not in environment),
        is_supervised=seen is None or any(name in environment for name in SUPERVISOR_ENV),
        connections=int(environment.get(PROXY_ENV, PROXY_DEFAULT)),
    )


def _findings_there(nodes: tuple[NodeReport, ...], here: dict[str, str], *, is_serving: bool = False) -> list[Finding]:
    """Problems of the cluster, each once, with the nodes that have it. is_serving: a service runs there, so it has its nodes."""
    found = []
    if unknown := [n for n in nodes if n.gpus and not (n.gpu_model or n.accelerators or n.node_type)]:
        text = f"{_which(unknown)} with GPUs of an unknown type, so no model is placed there"
        found.append(Finding(level="problem", text=text, remedy=f"ray start --labels {ACCELERATOR_LABEL}=T4"))
    found += dict.fromkeys(each for n in nodes for each in _gpu_findings(n.node_type or n.address, n.tried))
    silent = [n for n in nodes if not n.versions]
    if silent:
        text = f"{_which(silent)} did not run a task within {TASK_TIMEOUT_S:.0f} s"
        found.append(
            Finding(level="problem", text=text, remedy="check that coe is installed there, and see Ray's logs")
        )
    for setting, value in SERVE_ENV.items():
        lacking = [n for n in nodes if setting in n.missing_settings]
        if lacking:
            text = f"{_which(lacking)} started without {setting}: {WITHOUT}"
            remedy = f"set {setting}={shlex.quote(value)} before `ray start` (head and workers)"
            found.append(Finding(level="problem", text=text, remedy=remedy))
    for package in ("python", "ray", "coe"):
        other = [n for n in nodes if n.versions and n.versions.get(package) != here[package]]
        if other:
            there = ", ".join(sorted({n.versions[package] for n in other}))
            text = f"{_which(other)} with {package} {there}, while this machine has {here[package]}"
            found.append(Finding(level="problem", text=text, remedy="install the same version everywhere"))
    found += _untested_on_nodes(nodes, here)
    if nodes and not is_serving and not any(n.cpus or n.gpus for n in nodes):
        text = "no node of the cluster offers CPUs or GPUs to run models on"
        found.append(Finding(level="problem", text=text, remedy="add a node, or start Ray without --num-cpus=0"))
    return found


def _untested_on_nodes(nodes: tuple[NodeReport, ...], here: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a finding for each untested version on the nodes, except those already reported for this machine."""
    versions = {node.versions["ray"] for node in nodes if "ray" in node.versions}
    for version in sorted(versions - {here.get("ray")}):
        affected = [node for node in nodes if node.versions.get("ray") == version]
        yield from _untested_versions(_which(affected), {"ray": version})


def _gpu_findings(where: str, gpus: tuple[GpuReport, ...]) -> list[Finding]:
    """A problem for a GPU that no library can use, and a hint for one that only some can, or that is not free."""
    found = (
        Finding(
            level="hint" if gpu.is_usable else "problem",
            text=f"{library} cannot use a GPU on {where}, so models that need it cannot start there",
            remedy=reason,
        )
        for gpu in gpus
        for library, reason in gpu.problems.items()
    )
    occupied = (
        Finding(level="hint", text=f"on {where}, {text}", remedy=remedy)
        for gpu in gpus
        for text, remedy in gpu.occupancy.items()
    )
    return list(dict.fromkeys((*found, *occupied)))


def _which(nodes: list[NodeReport]) -> str:
    kinds = Counter(n.node_type or n.address for n in nodes)
    return f"{len(nodes)} node{'s' if len(nodes) > 1 else ''} ({', '.join(kinds)})"

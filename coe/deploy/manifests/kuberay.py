"""`rayservice.yaml`: the plan as a RayService of KubeRay, for `kubectl apply`.

The fields are those of KubeRay 1.5.1 to 1.7: `labels` of a group came with 1.5, whose operator refuses them among
`rayStartParams`, and `authOptions` with 1.5.1. `coe plan --write` checks the file against the schemas of KubeRay and Kubernetes
that are recorded in ``kuberay.schema.yaml`` and ``pod-template.schema.yaml``.
"""

from __future__ import annotations

import hashlib
import json
import math
from functools import lru_cache
from pathlib import Path
from typing import Any

import jsonschema
import referencing
import yaml
from jsonschema.exceptions import best_match

from coe.cost.mig import mig_profile
from coe.cost.node_room import usable_gib
from coe.deploy.image import for_installed_ray, own_image
from coe.deploy.manifests import Fields, InvalidSetting, provider_names, without_none
from coe.deploy.manifests.mesh import FixedPorts
from coe.deploy.manifests.node_selection import node_selection
from coe.deploy.manifests.pod_settings import (
    HEAD_PROTECTION,
    LEDGER_MOUNT,
    RAY_GROUP,
    RAY_HOME,
    SERVICE_LABEL,
    api_keys_secret,
    hub_secret,
    ledger_claim,
    pod_selector,
    security_context,
)
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import to_yaml
from coe.router.scaling import Bounds
from coe.serving.cluster.labels import node_cpus, node_labels
from coe.serving.cluster.node_groups import (
    ALL_ADDRESSES,
    TOKENS,
    TOKENS_THERE,
    ClusterSetup,
    NodeGroup,
    api_keys,
    check_guarded,
    cluster_groups,
    cluster_name,
    environment,
    node_groups,
    slugs,
)
from coe.serving.cluster.replica_memory import MEMORY_LABEL, declared_bytes
from coe.types import Access, Offer, Plan, Scaling
from coe.types.billing import cost_tags
from coe.types.servers import AnyPlan

KUBERAY = "1.5.1"
"""The oldest KubeRay whose custom resource has all these fields."""

REQUESTED = 2 / 3
"""Share of a node's CPUs and memory that its pod asks for: over a half, so that no second pod fits on it, and less than
Kubernetes leaves to pods on the smallest nodes."""

AUTOSCALER_MILLICPUS = 500
AUTOSCALER_MIB = 512
"""The requests of the container that KubeRay adds to the head pod for the autoscaler."""

DRAIN_ENV = "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"
"""The time for which `ray start --block` drains its node after SIGTERM."""
SPOT_GRACE_S = {provider_names.AWS: 110, provider_names.GCP: 15, provider_names.AZURE: 25}
"""The time that a pod has after its spot node's interruption notice."""
REPLICA_START_S = 60
"""The time allowed for a replica to start on the node that replaces a drained one."""
SHUTDOWN_S = 2
"""The part of a grace period that is left for Ray to stop its processes."""

GRPC = "serve-grpc"
"""Ports whose names begin with ``serve-`` are part of KubeRay's service since its pull request 4558 (March 2026)."""
Ports = dict[str, int]
HEAD_PORTS: Ports = {"gcs-server": 6379, "dashboard": 8265, "client": 10001}
"""The ports on which Ray listens at the head."""

EXPORT_MIG_UUIDS = "export CUDA_VISIBLE_DEVICES=$(nvidia-smi -L | grep -o 'MIG-[^)]*' | paste -sd, -)"
"""KubeRay runs this before `ray start`. Ray would otherwise assign indices, but CUDA selects MIG slices by UUID."""
TOKENS_VOLUME = "tokens"
TOKENS_FOLDER = "/home/ray/access"
"""Where pods have the Secret with the file of tokens; Kubernetes renews it there when the Secret changes."""

REVISION_LABEL = "coe.dev/revision"
"""The label of the head pod that changes with the Serve config or the node counts; see `_revision`."""
REVISION_DIGITS = 12
DELETION_DELAY_S = 420
"""How long a replaced cluster stays if it exports its ledger: one export interval of five minutes, and time to upload."""


def ray_service(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup) -> Fields:
    """The RayService of a plan, `serve` being the configuration from `coe.deploy.build.serve_config`.

    Pods are bound to an offer's nodes by machine type and market where we know the offer's provider, else by our own node label,
    which the nodes' owner has to set. Raises `InvalidInput` for plans that it cannot express, and where no Kubernetes resource is
    known for an accelerator.
    """
    groups = cluster_groups(plan, setup)
    problems = [
        Problem(f"offer {g.offer.node_type}: accelerator", "has no known Kubernetes resource name", g.offer.accelerator)
        for g in groups
        if g.offer.accelerators_per_node and provider_names.device_resource(g.offer) is None
    ]
    if problems:
        raise InvalidInput(problems)
    for application in serve.get("applications", ()):
        access = Access.model_validate(application["args"].get("access", {}))
        check_guarded(access, "access", "the pods are reachable from the whole Kubernetes cluster")
    ports, secret = service_ports(serve), tokens_secret(plan, serve)
    _check_settings(plan, setup, ports)
    keys = slugs([g.offer.node_type for g in groups])
    is_autoscaled = any(group.more for group in groups)
    head: Fields = {
        "labels": node_labels(groups[0].offer) | MEMORY_LABEL,
        "rayStartParams": _start_params(plan, groups[0].offer, setup, is_head=True),
        "template": _pod(plan, groups[0], setup, ports, is_head=True, secret=secret, has_sidecar=is_autoscaled),
    }
    serve_config = to_yaml(for_installed_ray({**serve, **_in_a_pod(serve)}))
    head["template"]["metadata"]["labels"][REVISION_LABEL] = _revision(serve_config, groups)

    workers = [
        _workers(plan, g, key, setup, ports, secret) for key, g in zip(keys, groups, strict=True) if g.workers or g.more
    ]
    cluster = {
        "rayVersion": setup.ray_version,
        "authOptions": {"mode": "token"},  # KubeRay makes a token for each cluster, and gives it to all its pods
        "gcsFaultToleranceOptions": _fault_tolerance(plan, setup),
        "enableInTreeAutoscaling": True if is_autoscaled else None,
        "autoscalerOptions": _autoscaler_options(setup) if is_autoscaled else None,
        "headGroupSpec": head,
        "workerGroupSpecs": workers,
    }
    spec = {
        # An operator with ENABLE_ZERO_DOWNTIME=false would otherwise run a new plan on the old nodes.
        "upgradeStrategy": {"type": "NewCluster"},
        "rayClusterDeletionDelaySeconds": DELETION_DELAY_S if ledger_archive(serve) else None,
        "serveConfigV2": serve_config,
        "rayClusterConfig": without_none(cluster),
    }
    return {
        "apiVersion": "ray.io/v1",
        "kind": "RayService",
        "metadata": {"name": cluster_name(plan), "labels": cost_tags(plan.name, setup.tags)},
        "spec": without_none(spec),
    }


def _check_settings(plan: AnyPlan, setup: ClusterSetup, ports: Ports) -> None:
    """Raise `InvalidSetting` for options of `service.kubernetes` that do not fit the service."""
    if setup.kubernetes.ledger_volume is not None and not isinstance(plan, Plan):
        rule = "is only for classifier services, because two gateways cannot share their folder during an upgrade"
        remedy = "remove it, and set service.ledger.parquet to a bucket"
        raise InvalidSetting(Problem("service.kubernetes.ledger_volume", rule, remedy=remedy))

    taken = FixedPorts.of(plan, setup).by_name().values() if setup.kubernetes.fixed_ports else ()
    for name, port in ports.items():
        if port in taken:
            key = "service.grpc_port" if name == GRPC else "service.port"
            rule = "is one of the ports that service.kubernetes.fixed_ports gives to Ray"
            raise InvalidSetting(Problem(key, rule, str(port), "choose another port"))


def _autoscaler_options(setup: ClusterSetup) -> Fields:
    """Return the autoscaler's settings. Only v2 understands label selectors."""
    idle_s = (setup.scaling or Scaling()).node_idle_s
    options = {"version": "v2", "idleTimeoutSeconds": math.ceil(idle_s), "securityContext": security_context(setup)}
    return without_none(options)


def _grace_period_s(offer: Offer, setup: ClusterSetup) -> int | None:
    """Return the time in which a worker pod drains, or None for the defaults of Kubernetes and Ray (30 s).

    Ray Serve keeps a draining node's replicas until their replacements run, or until shortly before this time is over.
    """
    if offer.market == "spot" and provider_names.provider(offer) in SPOT_GRACE_S:
        return SPOT_GRACE_S[provider_names.provider(offer)]
    return None if setup.scaling is None else math.ceil(setup.scaling.start_s_of(offer)) + REPLICA_START_S


def _revision(serve_config: str, groups: tuple[NodeGroup, ...]) -> str:
    """Return a hash of the changes that need a new cluster, but for which KubeRay would keep the running one.

    KubeRay ignores new node counts, adds appended worker groups in place, and sends a new Serve config to the running
    cluster, where Serve stops each replica before it starts the replacement. Any change to the head pod's labels
    starts a zero-downtime upgrade instead.
    """
    counts = [(group.offer.node_type, group.count, group.more) for group in groups]
    digest = hashlib.sha256(json.dumps([serve_config, counts]).encode()).hexdigest()

    # The letter keeps YAML parsers from reading a value such as 1234e5678901 as a number.
    return f"r{digest[:REVISION_DIGITS]}"


def ledger_archive(serve: dict[str, Any]) -> str:
    """Return the location to which routers export their ledgers, or an empty string if there is none."""
    return next((str(a["args"].get("ledger", {}).get("parquet", "")) for a in serve.get("applications", ())), "")


def service_ports(serve: dict[str, Any]) -> Ports:
    """The ports of the service by the names that KubeRay looks for: ``serve``, and ``serve-`` with the purpose.

    Raises `InvalidInput` for a port that Ray itself uses on the head.
    """
    grpc = serve.get("grpc_options")
    ports = {"serve": serve["http_options"]["port"], **({} if grpc is None else {GRPC: grpc["port"]})}
    for name, port in ports.items():
        if port in HEAD_PORTS.values():
            rule = f"is used by Ray on the head node: {', '.join(f'{n} {p}' for n, p in HEAD_PORTS.items())}"
            raise InvalidSetting(
                Problem("service.grpc_port" if name == GRPC else "service.port", rule, str(port), "choose another port")
            )
    return ports


def tokens_secret(plan: AnyPlan, serve: dict[str, Any]) -> str | None:
    """The name of the Secret for the file of tokens beside the cluster files; None where the service has no such file."""
    named = (app["args"].get("access", {}).get("tokens") for app in serve.get("applications", ()))
    return f"{cluster_name(plan)}-tokens" if TOKENS_THERE in named else None


def redis_secret(plan: AnyPlan) -> str:
    """The name of the Secret whose key ``password`` opens the Redis, where it wants one."""
    return f"{cluster_name(plan)}-redis"


def _fault_tolerance(plan: AnyPlan, setup: ClusterSetup) -> Fields | None:
    if setup.redis is None:
        return None
    password = {"name": redis_secret(plan), "key": "password", "optional": True}
    return {"redisAddress": setup.redis, "redisPassword": {"valueFrom": {"secretKeyRef": password}}}


def _in_a_pod(serve: dict[str, Any]) -> dict[str, Any]:
    """The configuration for pods: Kubernetes reaches a pod at its address, and its probes expect a proxy on every worker."""
    changed = {"proxy_location": "EveryNode", "http_options": {**serve["http_options"], "host": ALL_ADDRESSES}}
    applications = []
    for application in serve.get("applications", ()):
        # Every pod has our label, so the instance types that the plan does not use must not start an upgrade.
        args = {key: value for key, value in application["args"].items() if key != "machines"}
        application = {**application, "args": args}

        access = application["args"].get("access", {})
        if access.get("tokens") == TOKENS_THERE:
            args = {**application["args"], "access": {**access, "tokens": f"{TOKENS_FOLDER}/{TOKENS}"}}
            application = {**application, "args": args}
        if "scaling" in application["args"]:  # KubeRay switches all traffic as soon as the initial replicas run
            application = {**application, "args": {**application["args"], "starts_at_plan": True}}
        applications.append(application)
    return {**changed, "applications": applications} if applications else changed


def by_own_label(plan: AnyPlan) -> tuple[str, ...]:
    """Node types whose nodes must carry our own label in Kubernetes, since their offers name no machine that we know."""
    offers = (group.offer for group in node_groups(plan) if provider_names.instance(group.offer) is None)
    return tuple(dict.fromkeys(offer.part_of or offer.machine_type for offer in offers))


def can_divide_machines(plan: AnyPlan) -> bool:
    """Return whether each GPU type of a machine has a Kubernetes resource of its own, as MIG slices do."""
    parts = [group.offer for group in node_groups(plan) if group.offer.part_of]
    resources = {(part.part_of, name) for part in parts if (name := provider_names.device_resource(part))}
    return len(resources) == len(parts)


def _workers(
    plan: AnyPlan, group: NodeGroup, name: str, setup: ClusterSetup, ports: Ports, secret: str | None
) -> Fields:
    return {
        "groupName": name,
        "replicas": _initial_workers(plan, group),
        "minReplicas": group.workers,
        "maxReplicas": group.workers + group.more,
        "labels": node_labels(group.offer),
        "rayStartParams": _start_params(plan, group.offer, setup, is_head=False),
        "template": _pod(plan, group, setup, ports, is_head=False, secret=secret),
    }


def _initial_workers(plan: AnyPlan, group: NodeGroup) -> int:
    """Return the workers that a new cluster starts with: those of the plan, within the group's range."""
    planned = sum(nodes.count for nodes in plan.nodes if nodes.node_type == group.offer.node_type)
    return Bounds(group.workers, group.workers + group.more).clamp(planned - group.is_head)


def _start_params(plan: AnyPlan, offer: Offer, setup: ClusterSetup, *, is_head: bool) -> dict[str, str]:
    """Return the options of `ray start`. Ray counts the offer's resources, not the pod's requests."""
    params = {"dashboard-host": "0.0.0.0"} if is_head else {}
    params["num-cpus"] = str(node_cpus(offer))
    if offer.accelerators_per_node:
        params["num-gpus"] = str(offer.accelerators_per_node)
    params["memory"] = str(declared_bytes(offer, is_head=is_head))

    if setup.kubernetes.fixed_ports:
        params |= FixedPorts.of(plan, setup).start_params()
    return params


def _pod(
    plan: AnyPlan,
    group: NodeGroup,
    setup: ClusterSetup,
    ports: Ports,
    *,
    is_head: bool,
    secret: str | None,
    has_sidecar: bool = False,
) -> Fields:
    """The pod of a node. All list the service's ports, since KubeRay takes these from the head and sends requests to any pod."""
    offer = group.offer
    listed = {**(HEAD_PORTS if is_head else {}), **ports}
    grace_s = None if is_head else _grace_period_s(offer, setup)
    claim = ledger_claim(plan, setup) if group.is_head else None  # Routers run on the head's instance type.

    mounts: list[Fields] = []
    volumes: list[Fields] = []
    if secret:
        mounts.append({"name": TOKENS_VOLUME, "mountPath": TOKENS_FOLDER, "readOnly": True})
        volumes.append({"name": TOKENS_VOLUME, "secret": {"secretName": secret}})
    if claim:
        mounts.append(LEDGER_MOUNT)
        volumes.append({"name": LEDGER_MOUNT["name"], "persistentVolumeClaim": {"claimName": claim}})

    container = {
        "name": "ray-head" if is_head else "ray-worker",
        "image": own_image(plan, setup),
        "args": [EXPORT_MIG_UUIDS] if mig_profile(offer.accelerator) else None,
        "env": _environment(plan, setup, grace_s, is_head=is_head),
        "ports": [{"containerPort": port, "name": name} for name, port in listed.items()],
        "resources": _resources(offer, setup, has_sidecar=has_sidecar),
        "securityContext": security_context(setup),
        "volumeMounts": mounts or None,
    }
    spec = {
        "containers": [without_none(container)],
        "enableServiceLinks": False,  # a Service named vllm would set VLLM_PORT, with which vLLM does not start
        "volumes": volumes or None,
        "securityContext": {"fsGroup": RAY_GROUP, "fsGroupChangePolicy": "OnRootMismatch"} if claim else None,
        "terminationGracePeriodSeconds": grace_s,
        **node_selection(offer, {SERVICE_LABEL: cluster_name(plan)}, setup.kubernetes),
    }
    metadata = {
        "labels": {**pod_selector(plan), **cost_tags(plan.name, setup.tags)},
        "annotations": HEAD_PROTECTION if is_head and setup.kubernetes.protect_head else None,
    }
    return {"metadata": without_none(metadata), "spec": without_none(spec)}


def _environment(plan: AnyPlan, setup: ClusterSetup, grace_s: int | None, *, is_head: bool) -> list[Fields]:
    variables = environment(plan, is_head=is_head)
    if grace_s is not None:
        variables[DRAIN_ENV] = str(grace_s - SHUTDOWN_S)
    if setup.kubernetes.fixed_ports:
        variables |= FixedPorts.of(plan, setup).environment()
    if setup.kubernetes.ledger_volume is not None:
        variables["HOME"] = RAY_HOME  # The ledger is below it, whichever user the image has.

    entries: list[Fields] = [{"name": name, "value": value} for name, value in variables.items()]
    if setup.uses_hub:
        token = {"name": hub_secret(plan), "key": "token", "optional": True}
        entries.append({"name": "HF_TOKEN", "valueFrom": {"secretKeyRef": token}})
    for key in api_keys(plan):
        entries.append({"name": key, "valueFrom": {"secretKeyRef": {"name": api_keys_secret(plan), "key": key}}})
    return entries


def _resources(offer: Offer, setup: ClusterSetup, *, has_sidecar: bool) -> Fields:
    """Return a pod's requests and limits. With the node's usable memory as the limit, Ray acts before the kubelet."""
    limit_mib = int(1024 * usable_gib(offer))
    millicpus = int(1000 * REQUESTED * offer.vcpus)
    memory_mib = min(limit_mib, int(1024 * REQUESTED * offer.memory_gib))
    if has_sidecar:  # the whole pod must still fit on a small node
        millicpus = max(millicpus - AUTOSCALER_MILLICPUS, millicpus // 4)
        memory_mib = max(memory_mib - AUTOSCALER_MIB, memory_mib // 4)

    disk = f"{setup.kubernetes.ephemeral_storage_gib}Gi"
    requests = {"cpu": f"{millicpus}m", "memory": f"{memory_mib}Mi", "ephemeral-storage": disk}
    limits = {"memory": f"{limit_mib}Mi"}
    if (device := provider_names.device_resource(offer)) is not None:
        limits[device] = str(offer.accelerators_per_node)
    return {"requests": requests, "limits": limits}


SCHEMAS = {"coe:kuberay": "kuberay.schema.yaml", "coe:pod-template": "pod-template.schema.yaml"}


def check_ray_service(data: dict[str, Any]) -> None:
    """Refuse a RayService with an unknown field, a missing one, or a value of another type. Raises `InvalidInput`."""
    error = best_match(_validator().iter_errors(data))
    if error is not None:
        where = ".".join(str(part) for part in error.absolute_path) or "RayService"
        raise InvalidInput(Problem(where, "does not match KubeRay's RayService schema", error.message[:300]))


@lru_cache(maxsize=1)
def _validator() -> Any:
    folder = Path(__file__).parent
    found = {
        name: yaml.load(
            (folder / file).read_text(encoding="utf-8"), Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader)
        )
        for name, file in SCHEMAS.items()
    }
    resources = [(name, referencing.Resource.from_contents(schema)) for name, schema in found.items()]
    registry: Any = referencing.Registry().with_resources(resources)
    return jsonschema.Draft202012Validator(found["coe:kuberay"], registry=registry)

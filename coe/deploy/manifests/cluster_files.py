"""The cluster files of a plan as texts, with notes on their use."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

import coe
from coe.cost import accelerators
from coe.deploy.hub_weights import HUB_MODELS, REQUIRE_ENV, hub_members
from coe.deploy.image import (
    INSTALL_SERVERS,
    PROGRAM,
    PROJECT,
    PROJECT_URI,
    SERVERS,
    Needs,
    content_tag,
    dockerfile,
    is_in_project_folder,
    own_image,
    requirements_text,
    servers_text,
)
from coe.deploy.manifests import Fields, InvalidSetting
from coe.deploy.manifests.budgets import BUDGET, describe_drains, disruption_objects
from coe.deploy.manifests.cloud_access import AWS_ACCESS, GCP_ACCESS, aws_access, google_access
from coe.deploy.manifests.kept_plan import with_kept_plan
from coe.deploy.manifests.kuberay import (
    GRPC,
    HEAD_PORTS,
    KUBERAY,
    can_divide_machines,
    ledger_archive,
    ray_service,
    service_ports,
)
from coe.deploy.manifests.kubernetes_notes import check_lasting_state, kubernetes_notes, usage_lines
from coe.deploy.manifests.kustomization import KUSTOMIZATION, KUSTOMIZE_CONFIG, kustomization, kustomize_config
from coe.deploy.manifests.launcher import launcher, needs_token
from coe.deploy.manifests.load_balancer import LOAD_BALANCER, load_balancer
from coe.deploy.manifests.mesh import MESH_SERVICE, mesh_service
from coe.deploy.manifests.pod_settings import LEDGER_VOLUME, new_ledger_claim
from coe.deploy.manifests.systemd import HEAD_UNIT, WORKER_UNIT, head_unit, worker_unit
from coe.deploy.wheel import WHEEL
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import PortableDumper
from coe.members.devices.assignment import LEAST_DRIVER
from coe.router.scaling import ceiling_usd_per_hour
from coe.serving.cluster.gpu_packages import IMAGE_HOST, build_warnings, packages_on_gpus, planned_gpus
from coe.serving.cluster.hub_token import token_steps
from coe.serving.cluster.node_groups import (
    FOLDER,
    MARK,
    TOKENS,
    ClusterSetup,
    NodeGroup,
    check_no_api_keys,
    check_one_site,
    check_whole_machines,
    cluster_groups,
    cluster_name,
    extras,
    gate_digests,
    gate_files,
    node_groups,
    router_shares_gpu_node,
)
from coe.serving.cluster.package import IN_IMAGE
from coe.types import Plan, Scaling
from coe.types.billing import REPORT_SETTINGS
from coe.types.hardware import provenance
from coe.types.quotas import exceeded_limits, family_limits
from coe.types.servers import AnyPlan

RAY_SERVICE = "rayservice.yaml"
NAMES = (
    "serve.yaml",
    "aws.yaml",
    "gcp.yaml",
    RAY_SERVICE,
    KUSTOMIZATION,
    KUSTOMIZE_CONFIG,
    LEDGER_VOLUME,
    MESH_SERVICE,
    HUB_MODELS,
    BUDGET,
    LOAD_BALANCER,
    HEAD_UNIT,
    WORKER_UNIT,
    "Dockerfile",
    "requirements.txt",
    SERVERS,
    TOKENS,
    REPORT_SETTINGS,
    AWS_ACCESS,
    GCP_ACCESS,
)
"""Every file that may be written, except gate files."""

_BUCKETS = ("s3://", "gs://")
DRIVER = max(LEAST_DRIVER.values())
"""The driver for the CUDA that torch, ONNX Runtime and vLLM are built for."""


@dataclass(frozen=True)
class ClusterFiles:
    """The texts of cluster files by name, notes for the reader, and the data of the launcher file and of rayservice.yaml."""

    texts: dict[str, str]
    notes: tuple[str, ...]
    launcher: dict[str, Any] | None
    service: dict[str, Any] | None


def cluster_files(
    plan: AnyPlan,
    serve: dict[str, Any],
    setup: ClusterSetup,
    project: Path | None = None,
    written_service: Fields | None = None,
) -> ClusterFiles:
    """Every cluster file that the plan allows, `serve` being the content of its serve.yaml. `project` has the models' files.

    `written_service` is the RayService that the files replace; see `coe.deploy.manifests.kept_plan`.

    A launcher file needs one cloud that we know, rayservice.yaml accelerators that Kubernetes knows; where one is left out a note
    says why. Raises `InvalidInput` for a plan that no cluster file can express, and for options that do not fit it.
    """
    if setup.redis is not None and "://" in setup.redis:
        rule = "must be host:port in cluster files, which pass it to the Ray head node; only gateways accept a URL"
        raise InvalidInput(Problem("service.redis", rule, setup.redis))
    scaling = _scaling(serve) if isinstance(plan, Plan) else None
    setup = replace(setup, max_routers=(scaling and scaling.max_routers) or 1, scaling=scaling)
    setup = replace(setup, packages_bring_cuda=_packages_bring_cuda(plan))
    from_hub = hub_members(plan, project)
    setup = replace(setup, uses_hub=bool(from_hub) or _has_servers(plan))
    notes = [*_router_notes(plan, setup), *_quota_notes(plan, setup)]

    is_kubernetes_only = False
    try:
        check_whole_machines(plan)
    except InvalidInput as error:
        if not can_divide_machines(plan):
            notes += _left_out("the files for ray up, Kubernetes and systemd", error)
            return ClusterFiles({}, tuple(notes), None, None)
        notes += _left_out("the files for ray up and systemd", error)
        is_kubernetes_only = True

    texts = {}
    if setup.report_settings:
        texts[REPORT_SETTINGS] = first_line(plan, "settings for coe report in this folder") + setup.report_settings

    packages, servers, recipe = _image(plan, serve, setup, project)
    notes += [f"requirements.txt and Dockerfile: {text}" for _, text in build_warnings(plan, project, setup.trial)]
    if servers:
        texts[SERVERS] = first_line(plan, "packages of the LLM servers, installed in a separate environment") + servers
    texts["requirements.txt"] = first_line(plan, "packages that the nodes need in addition to Ray") + packages
    listing = to_blocks([member.model_dump(mode="json", exclude_defaults=True) for member in from_hub])
    if from_hub:
        texts[HUB_MODELS] = first_line(plan, "Hugging Face models that the Dockerfile downloads") + listing
    if not setup.content:
        folders = [Path(coe.__file__).parent, *([project] if project and code_uri(serve) == PROJECT_URI else [])]
        inputs = [packages + servers, recipe, str(gate_digests(plan)), setup.report_settings]
        inputs += [listing] if from_hub else []
        setup = replace(setup, content=content_tag(inputs, folders))
    head = first_line(plan, "container image for rayservice.yaml") + comment(*_image_use(plan, setup))
    texts["Dockerfile"] = head + recipe

    launched = deployed = None
    try:
        check_one_site(plan)
        check_no_api_keys(plan)
        launched = None if is_kubernetes_only else launcher(plan, setup)
    except InvalidInput as error:
        notes += _left_out("aws.yaml and gcp.yaml", error)
    if launched is not None:
        provider = launched["provider"]
        launched["setup_commands"] += [INSTALL_SERVERS] if SERVERS in texts else []
        texts[_launcher_name(provider)] = _launcher_text(plan, launched, serve, setup)
        texts |= _access_text(plan, provider)
        notes += _launcher_notes(plan, provider, setup, code_uri(serve))
    if written_service is not None:  # leaving it out would delete the file, and GitOps would then delete the service
        check_lasting_state(plan, serve, setup)
    try:
        check_one_site(plan)
        service = ray_service(plan, serve, setup)
        check_lasting_state(plan, serve, setup)
        deployed = service
    except InvalidInput as error:
        notes += _left_out("rayservice.yaml", error)
    else:
        kept = with_kept_plan(serve, written_service)
        if kept is not None and ray_service(plan, kept, setup) == written_service:
            deployed = written_service
            notes.append(f"{RAY_SERVICE}: only estimates and explanations changed, so it keeps its plan and cluster")
        texts |= _kubernetes_texts(plan, serve, setup, deployed)
        notes += kubernetes_notes(plan, serve, setup)
    if not is_kubernetes_only:
        texts[HEAD_UNIT] = first_line(plan, "systemd unit for the Ray head node") + head_unit(plan, setup)
        texts[WORKER_UNIT] = first_line(plan, "systemd unit for Ray worker nodes") + worker_unit(plan)
    code = code_uri(serve)
    if code.startswith(IN_IMAGE) and code != PROJECT_URI:
        notes.append(
            f"service.code: every node's image must contain {code.removeprefix(IN_IMAGE)}; the images in these files do not"
        )
    if ledger_archive(serve).startswith(_BUCKETS):
        notes.append(
            f"service.ledger.parquet: give the router nodes a role with write access to {ledger_archive(serve)}"
        )
    return ClusterFiles(texts, tuple(notes), launched, deployed)


def _scaling(serve: dict[str, Any]) -> Scaling | None:
    """Return the autoscaling settings in a Serve config."""
    settings = (application["args"].get("scaling") for application in serve.get("applications", ()))
    return next((Scaling.model_validate(entry) for entry in settings if entry is not None), None)


def _router_notes(plan: AnyPlan, setup: ClusterSetup) -> Iterator[str]:
    """Yield a note on the nodes that `max_routers` rents, or on the reason why it rents none."""
    routers = node_groups(plan, setup.max_routers)[0]
    node_type = routers.offer.node_type
    per_node = plan.router.per_node if isinstance(plan, Plan) else 1

    if routers.more:
        usd = routers.more * routers.offer.usd_per_hour
        yield f"service.scaling.max_routers: up to {routers.more} more {node_type} are rented, ${usd:.3f} per hour"
    elif router_shares_gpu_node(plan) and setup.max_routers > per_node * routers.count:
        each = "one" if per_node == 1 else per_node
        yield (
            f"service.scaling.max_routers: routers are limited to the plan's {routers.count} x {node_type}, "
            f"{each} on each, because another would rent a GPU node for ${routers.offer.usd_per_hour:.3f} per hour; "
            "for more routers, plan for a higher load"
        )


def _quota_notes(plan: AnyPlan, setup: ClusterSetup) -> Iterator[str]:
    """Yield a note on each family quota that the node groups could exceed together."""
    groups = cluster_groups(plan, setup)
    largest = {group.offer.node_type: group.count + group.more for group in groups}
    is_enforced = setup.scaling is not None and setup.scaling.policy == "reach" and setup.max_routers == 1

    for limit in exceeded_limits(family_limits(group.offer for group in groups), largest):
        effect = "the service keeps their sum within it" if is_enforced else "the cloud refuses nodes beyond it"
        yield (
            f"quotas: cluster files can limit only each node group, and their maximums add up to "
            f"{limit.needed(largest)} {limit.quota.unit}; the quota is {limit.quota}, and {effect}"
        )


def _image(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup, project: Path | None) -> tuple[str, str, str]:
    """The packages of the nodes' image, those of its servers, and its Dockerfile."""
    needed = [*extras(plan), *setup.extras]
    needed += [*(["tracing"] if setup.is_traced else []), *(["parquet"] if ledger_archive(serve) else [])]
    copied = [PROGRAM, *([PROJECT] if code_uri(serve) == PROJECT_URI else []), *gate_files(plan)]
    copied += [WHEEL, REPORT_SETTINGS] if setup.report_settings else [WHEEL]
    copied += [HUB_MODELS] if _downloads_weights(plan, setup) else []
    needs = _needs(plan, serve, project)
    servers = servers_text(project, needs)
    return (
        requirements_text(needed, project, needs),
        servers,
        dockerfile(_base(plan, setup), copied, has_servers=bool(servers), needs_compiler=setup.packages_bring_cuda),
    )


def _downloads_weights(plan: AnyPlan, setup: ClusterSetup) -> bool:
    """Return whether the Dockerfile downloads models. LLM servers download their own."""
    return setup.uses_hub and isinstance(plan, Plan) and any(m.traits.loads_hub_model for m in plan.pool.members)


def _has_servers(plan: AnyPlan) -> bool:
    """Return whether commands start language-model servers on the nodes."""
    return not isinstance(plan, Plan) or any(member.traits.is_server for member in plan.pool.members)


def _packages_bring_cuda(plan: AnyPlan) -> bool:
    """Return whether the plan has models on GPU nodes, and all of them get CUDA from their Python packages."""
    if not isinstance(plan, Plan):
        return False

    on_gpus = [name for p in plan.placements for name in p.members if plan.device(p).accelerators_per_node]
    return bool(on_gpus) and all(plan.pool.member(name).traits.is_network for name in on_gpus)


def _needs(plan: AnyPlan, serve: dict[str, Any], project: Path | None) -> Needs:
    if not isinstance(plan, Plan):
        return Needs(has_servers=True, ray_llm=any("llm_configs" in a["args"] for a in serve.get("applications", ())))
    placed = [plan.pool.member(name) for placement in plan.placements for name in placement.members]
    return Needs(
        onnx_on_gpu="onnxruntime" in packages_on_gpus(plan, project),
        exports=any(m.traits.loads_torch_module and m.engine in ("onnxruntime", "tensorrt") for m in placed),
        has_servers=_has_servers(plan),
        gpus=tuple(planned_gpus(plan)),
    )


def _capabilities(plan: AnyPlan) -> list[float]:
    """The compute capabilities of the plan's NVIDIA GPUs."""
    return [gpu.capability for gpu in planned_gpus(plan) if gpu.capability is not None]


def _base(plan: AnyPlan, setup: ClusterSetup) -> str:
    return setup.gpu_image if any(_gpus(plan)) else setup.cpu_image


def _build_command(plan: AnyPlan, setup: ClusterSetup) -> str:
    """Return the command that builds and pushes the image. By default, an ARM laptop would build for ARM."""
    image = own_image(plan, setup).partition("@")[0]  # a digest cannot be assigned
    weights = f" --build-arg {REQUIRE_ENV}=1" if _downloads_weights(plan, setup) else ""
    return f"docker build --platform linux/{IMAGE_HOST}{weights} -t {image} . && docker push {image}"


def _image_use(plan: AnyPlan, setup: ClusterSetup) -> Iterator[str]:
    """Instructions for building the image and pinning its base image."""
    base = _base(plan, setup)
    name = base.partition(":")[0]
    yield f"  {_build_command(plan, setup)}"
    if _downloads_weights(plan, setup):
        yield "For a private or gated Hugging Face model, set HF_TOKEN and add --secret id=HF_TOKEN."
    yield f"To pin the base image, add --build-arg BASE={name}@sha256:... with the digest that this command prints:"
    yield f"  docker buildx imagetools inspect {base} --format '{{{{.Manifest.Digest}}}}'"


def code_uri(serve: dict[str, Any]) -> str:
    """The place from which a `serve.yaml` takes code and weights; empty where every node has them on its import path."""
    uri = next((str(a["runtime_env"]["working_dir"]) for a in serve.get("applications", ()) if "runtime_env" in a), "")
    return PROJECT_URI if is_in_project_folder(uri) else uri


def first_line(plan: AnyPlan, what: str) -> str:
    """A comment line that names a file's purpose and its plan."""
    return f"{MARK}{plan.fingerprint()[:12]} ({plan.name}): {what}\n"


def comment(*lines: str) -> str:
    """Lines as YAML comments."""
    return "".join(f"# {line}\n" for line in lines)


def _left_out(what: str, error: InvalidInput) -> list[str]:
    """Notes on the reasons why a file is left out. Raises `error` where a setting is wrong."""
    if isinstance(error, InvalidSetting):
        raise error
    return [f"skipped {what}: {p}" for p in error.problems]


def _bill(plan: AnyPlan, setup: ClusterSetup) -> Iterator[str]:
    groups = cluster_groups(plan, setup)
    if any(group.more for group in groups):
        yield from _autoscaled_bill(groups, _ceiling_usd_per_hour(plan, setup))
    else:
        rented = ", ".join(f"{n.count} x {n.node_type}" for n in plan.nodes)
        usd_per_hour = plan.cost.usd_per_hour_allocation if isinstance(plan, Plan) else plan.usd_per_hour
        yield f"Rents {rented}: ${usd_per_hour:.3f} per hour, excluding disks and network traffic."
    yield f"Prices: {provenance(plan.offers)}"


def _ceiling_usd_per_hour(plan: AnyPlan, setup: ClusterSetup) -> float:
    """Return the highest rent that the service asks for, including additional routers."""
    if not isinstance(plan, Plan) or setup.scaling is None or plan.tenancy is not None:
        return math.inf

    routers = node_groups(plan, setup.max_routers)[0]
    return ceiling_usd_per_hour(plan, setup.scaling) + routers.more * routers.offer.usd_per_hour


def _autoscaled_bill(groups: Sequence[NodeGroup], ceiling_usd: float) -> Iterator[str]:
    sizes = [f"{g.count} to {g.count + g.more}" if g.more else str(g.count) for g in groups]
    rented = ", ".join(f"{size} x {group.offer.node_type}" for size, group in zip(sizes, groups, strict=True))
    min_usd = sum(group.count * group.offer.usd_per_hour for group in groups)
    max_usd = min(ceiling_usd, min_usd + sum(group.more * group.offer.usd_per_hour for group in groups))

    yield f"Rents {rented}, depending on the load:"
    yield f"${min_usd:.3f} to ${max_usd:.3f} per hour, excluding disks and network traffic."


def _launcher_name(provider: Fields) -> str:
    return f"{provider['type']}.yaml"


def _launcher_text(plan: AnyPlan, data: Fields, serve: dict[str, Any], setup: ClusterSetup) -> str:
    ports, provider = service_ports(serve), data["provider"]
    tunnels = " ".join(f"-p {port}" for port in ports.values())
    file = _launcher_name(provider)
    head = first_line(plan, "Ray cluster launcher config for ray up")
    build = [f"  {_build_command(plan, setup)}"] if setup.built_image else []
    report = [f"  ray exec {file} 'coe report {FOLDER}'"] if setup.report_settings else []
    lines = [
        *_bill(plan, setup),
        *(token_steps(setup.hub_token) if setup.uses_hub or setup.hub_token else ()),
        "Run these commands in this folder, which is copied to every node:",
        *(
            [
                "  ray get-auth-token --generate > /dev/null    # once: creates the token required to run code on the cluster"
            ]
            * needs_token(setup)
        ),
        *_access_use(plan, provider, "once: network and permissions; only ADDRESS can use SSH"),
        *build,
        f"  ray up {file}",
        f"  ray exec {file} 'serve deploy {FOLDER}/serve.yaml'",
        f"  ray exec {file} 'serve status'",
        f"  ray attach {file} {tunnels}    # while attached, the service is at {_here(ports)}",
        *report,
        "To update the service, write this folder again. Without --no-restart, ray up would stop it:",
        *build,
        *(_access_use(plan, provider, "fills in the project again") if provider["type"] == "gcp" else ()),
        f"  ray up {file} --no-restart",
        f"  ray exec {file} 'serve deploy {FOLDER}/serve.yaml'",
        *_shutdown_use(file, setup),
    ]
    if provider["type"] == "gcp":
        lines.insert(0, f"{GCP_ACCESS} fills in provider.project_id, which ray up requires.")
    return head + comment(*lines) + to_blocks(data)


def _shutdown_use(file: str, setup: ClusterSetup) -> list[str]:
    """Return the instructions for shutting the cluster down."""
    if not setup.report_settings:
        return ["To shut down, which deletes the nodes' disks and any ledger on them:", f"  ray down {file}"]

    return [
        "To shut down, first copy the ledger here, because ray down deletes the nodes' disks:",
        f"  ray exec {file} 'serve shutdown --yes && coe report --all {FOLDER}'",
        f"  ray rsync-down {file} {FOLDER}/.coe/ .coe/",
        f"  ray down {file}",
        "  coe report --all",
    ]


def _access_text(plan: AnyPlan, provider: Fields) -> dict[str, str]:
    """The file that makes network and rights for a launcher file."""
    what = "network and permissions for the cluster's nodes"
    if provider["type"] == "gcp":
        return {GCP_ACCESS: first_line(plan, what) + google_access(plan, provider["region"])}
    return {AWS_ACCESS: first_line(plan, what) + to_blocks(aws_access(plan))}


def _access_use(plan: AnyPlan, provider: Fields, purpose: str) -> tuple[str, ...]:
    """Instructions for creating the network and permissions before the first start."""
    why = f"    # {purpose}"
    if provider["type"] == "gcp":
        return (f"  sh {GCP_ACCESS} PROJECT ADDRESS/32{why}",)
    stack = f"--region {provider['region']} --stack-name {cluster_name(plan)} --template-file {AWS_ACCESS}"
    return (
        f"  aws cloudformation deploy {stack} \\",
        f"    --capabilities CAPABILITY_IAM --parameter-overrides From=ADDRESS/32{why}",
    )


def _here(ports: dict[str, int]) -> str:
    """The local addresses at which tunnels reach the service."""
    grpc = f", gRPC at 127.0.0.1:{ports[GRPC]}" if GRPC in ports else ""
    return f"127.0.0.1:{ports['serve']}{grpc}"


def _launcher_notes(plan: AnyPlan, provider: Fields, setup: ClusterSetup, code: str) -> Iterator[str]:
    file = _launcher_name(provider)
    if code.startswith(_BUCKETS):
        yield f"{file}: the nodes have no bucket access; give them a role with read access to {code.rpartition('/')[0]}"
    if setup.built_image is not None:
        yield f"{file}: the nodes have no registry credentials; for a private image, add them to service.machine_image"
    groups = node_groups(plan)
    for pod in dict.fromkeys(group.offer for group in groups if group.offer.machine_share < 1):
        yield (
            f"{file}: rents a whole {pod.machine_type} for each {pod.node_type}, at {1 / pod.machine_share:.3g} times "
            "the planned price; to plan whole machines, list their types in `machines` without `cluster`"
        )
    if provider["type"] == "gcp":
        zone = provider["availability_zone"]
        yield f"{file}: provider.project_id is empty; {GCP_ACCESS} fills it in"
        yield f"{file}: zone {zone} may not offer the plan's accelerators; if so, change it throughout this file"
    if any(accelerators.is_slice(group.offer.accelerator) for group in groups):
        yield f"{file}: virtual GPUs need NVIDIA's GRID driver; set service.machine_image to an image with it"
    if setup.machine_image is not None and _capabilities(plan):
        yield f"{file}: service.machine_image must have NVIDIA's container toolkit and driver {DRIVER} or newer"
    elif min(_capabilities(plan), default=7.5) < 7.5:
        yield f"{file}: GPUs older than Turing need NVIDIA's proprietary driver; set service.machine_image to an image with it"
    if groups[0].offer.market == "spot":
        yield f"{file}: the head node is a spot instance, and the cluster stops if it is reclaimed"


def _gpus(plan: AnyPlan) -> Iterator[bool]:
    return (g.offer.accelerators_per_node > 0 for g in node_groups(plan))


def _kubernetes_texts(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup, service: Fields) -> dict[str, str]:
    """Return the files for Kubernetes, by name."""
    drivers = [f"GPU nodes need NVIDIA driver {DRIVER} or newer and the NVIDIA device plugin."]
    use = comment(*_bill(plan, setup), *usage_lines(plan, serve, setup), *(drivers if _capabilities(plan) else ()))
    budgets = "---\n".join(map(to_blocks, disruption_objects(plan, setup)))
    files = {
        RAY_SERVICE: (f"a RayService for KubeRay {KUBERAY} or newer", use + to_blocks(service)),
        BUDGET: ("limits on evictions", comment(*describe_drains(plan, setup)) + budgets),
    }

    if (claim := new_ledger_claim(plan, setup)) is not None:
        warning = comment("kubectl delete -k deletes this claim too. To keep the ledger, delete only the RayService.")
        files[LEDGER_VOLUME] = ("volume for the ledger", warning + to_blocks(claim))
    if setup.kubernetes.fixed_ports:
        listing = mesh_service(plan, setup, HEAD_PORTS | service_ports(serve))
        files[MESH_SERVICE] = ("all ports between the pods, for a service mesh", to_blocks(listing))

    files[KUSTOMIZATION] = ("entry point for kubectl apply -k .", to_blocks(kustomization(plan, serve, files)))
    files[KUSTOMIZE_CONFIG] = ("the fields of a RayService that overlays must change", to_blocks(kustomize_config()))

    if isinstance(plan, Plan) and (balancer := load_balancer(plan, serve, setup)):
        use = (
            f"Optional, for clients outside Kubernetes (billed by the cloud provider): kubectl apply -f {LOAD_BALANCER}"
        )
        files[LOAD_BALANCER] = ("load balancer for all routers", comment(use) + to_blocks(balancer))
    return {name: first_line(plan, purpose) + text for name, (purpose, text) in files.items()}


def to_blocks(data: Any) -> str:
    """YAML with key order kept, no aliases, texts of several lines as blocks, commands unbroken."""
    return yaml.dump(data, Dumper=_BlockDumper, sort_keys=False, allow_unicode=True, width=10_000)


class _BlockDumper(PortableDumper):
    """Writes multiline strings as blocks."""


def _text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style="|" if "\n" in text else None)


_BlockDumper.add_representer(str, _text)

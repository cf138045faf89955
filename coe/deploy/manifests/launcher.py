"""`aws.yaml` and `gcp.yaml`: the plan's nodes for Ray's cluster launcher, `ray up`.

The keys are those of ``ray/autoscaler/ray-schema.json``. It leaves `node_config` open, so the fields that we write there are
described here under the clouds' names: EC2 RunInstances and Compute Engine instances.insert, v1.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Literal

from packaging.version import Version
from pydantic import ConfigDict, Field
from pydantic.alias_generators import to_pascal

from coe.cluster.labels import accelerator_resource, node_cpus, node_labels
from coe.deploy.manifests import provider_names
from coe.deploy.manifests.cloud_access import google_account, launch_template
from coe.deploy.node_groups import (
    FOLDER,
    CamelCaseModel,
    ClusterSetup,
    NodeGroup,
    cluster_name,
    environment,
    node_groups,
    slugs,
)
from coe.errors import InvalidInput, Problem
from coe.types import Count, FrozenModel, Offer, PositiveCount
from coe.types.billing import DISK_GB, cost_tags, google_label
from coe.types.servers import AnyPlan

AUTH_TOKEN = "~/.ray/auth_token"
"""Where Ray looks for the token that lets a client run code on the cluster, on every machine."""
SHIPS_TOKEN = Version("2.61")
"""From this version on `ray up` itself makes a token where there is none, and brings it to every node."""

AWS_TAGGED = ("instance", "volume", "network-interface")
"""The parts of a machine that AWS bills separately; a public address is billed to its interface."""

GOOGLE_IMAGE = "projects/deeplearning-platform-release/global/images/family/common-cu128-ubuntu-2204-nvidia-570"
"""Google's image with Docker and NVIDIA's driver; it also boots machines without accelerators."""


# --- The clouds' own fields -------------------------------------------------------------------------------------------


class _Pascal(FrozenModel):
    model_config = ConfigDict(alias_generator=to_pascal, populate_by_name=True)


class AwsMarket(_Pascal):
    """EC2 `InstanceMarketOptions`."""

    market_type: Literal["spot"] = "spot"


class AwsVolume(_Pascal):
    """EC2 `Ebs`."""

    volume_size: PositiveCount
    volume_type: Literal["gp3"] = "gp3"


class AwsDevice(_Pascal):
    """EC2 `BlockDeviceMapping`."""

    device_name: str
    ebs: AwsVolume


class AwsTemplate(_Pascal):
    """EC2 `LaunchTemplateSpecification`. Ray takes security groups and the role from it before it would make its own."""

    launch_template_name: str


class AwsTag(_Pascal):
    """EC2 `Tag`."""

    key: str
    value: str


class AwsTags(_Pascal):
    """EC2 `TagSpecification`. Ray adds its own tags to those of the instance."""

    resource_type: str
    tags: tuple[AwsTag, ...]


class AwsNode(_Pascal):
    """The settings of an EC2 instance."""

    launch_template: AwsTemplate
    instance_type: str
    image_id: str | None = None
    block_device_mappings: tuple[AwsDevice, ...]
    instance_market_options: AwsMarket | None = None
    tag_specifications: tuple[AwsTags, ...] = ()


class GoogleDiskSource(CamelCaseModel):
    """Compute Engine `AttachedDiskInitializeParams`."""

    disk_size_gb: PositiveCount
    source_image: str
    labels: dict[str, str] | None = None


class GoogleDisk(CamelCaseModel):
    """Compute Engine `AttachedDisk`."""

    boot: bool = True
    auto_delete: bool = True
    type: Literal["PERSISTENT"] = "PERSISTENT"
    initialize_params: GoogleDiskSource


class GoogleScheduling(CamelCaseModel):
    """Compute Engine `Scheduling`: machines with accelerators cannot migrate, spot machines cannot be restarted."""

    on_host_maintenance: Literal["TERMINATE"] = "TERMINATE"
    automatic_restart: bool | None = None
    provisioning_model: Literal["SPOT"] | None = None
    instance_termination_action: Literal["DELETE"] | None = None


class GoogleAccelerator(CamelCaseModel):
    """Compute Engine `AcceleratorConfig`; Ray completes the name to a URL."""

    accelerator_type: str
    accelerator_count: PositiveCount


class GoogleAddress(CamelCaseModel):
    """Compute Engine `AccessConfig`: an address of its own, with which a machine fetches its image."""

    name: Literal["External NAT"] = "External NAT"
    type: Literal["ONE_TO_ONE_NAT"] = "ONE_TO_ONE_NAT"


class GoogleNetwork(CamelCaseModel):
    """Compute Engine `NetworkInterface`."""

    subnetwork: str
    access_configs: tuple[GoogleAddress, ...] = (GoogleAddress(),)


class GoogleTags(CamelCaseModel):
    """Compute Engine `Tags`, by which the firewall knows the head."""

    items: tuple[str, ...]


class GoogleAccount(CamelCaseModel):
    """Compute Engine `ServiceAccount`. Without one a machine may do nothing in the cloud."""

    email: str
    scopes: tuple[str, ...] = ("https://www.googleapis.com/auth/compute",)


class GoogleNode(CamelCaseModel):
    """The settings of a Compute Engine instance."""

    network_interfaces: tuple[GoogleNetwork, ...]
    tags: GoogleTags | None = None
    service_accounts: tuple[GoogleAccount, ...] | None = None
    machine_type: str
    disks: tuple[GoogleDisk, ...]
    guest_accelerators: tuple[GoogleAccelerator, ...] = ()
    scheduling: GoogleScheduling | None = None
    labels: dict[str, str] | None = None


# --- Ray's fields -----------------------------------------------------------------------------------------------------


class NodeDocker(FrozenModel):
    """The container of one node type."""

    worker_image: str


class NodeType(FrozenModel):
    """One entry of `available_node_types`."""

    resources: dict[str, Count]
    labels: dict[str, str]
    min_workers: Count
    max_workers: Count
    docker: NodeDocker | None = None
    initialization_commands: tuple[str, ...] = ()
    node_config: AwsNode | GoogleNode


class AwsProvider(FrozenModel):
    """`provider` for EC2."""

    type: Literal["aws"] = "aws"
    region: str
    cache_stopped_nodes: Literal[False] = False
    """False, so that `ray down` terminates machines; by default Ray only stops them, and their disks still cost money."""


class GoogleProvider(FrozenModel):
    """`provider` for Compute Engine. Ray refuses a file whose project is null."""

    type: Literal["gcp"] = "gcp"
    region: str
    availability_zone: str
    project_id: str | None


class Docker(FrozenModel):
    """The container that all nodes run in, with the network of the machine."""

    image: str
    head_image: str
    container_name: str = "coe"
    pull_before_run: bool = True
    run_options: tuple[str, ...] = ("--ulimit nofile=65536:65536", "--env RAY_AUTH_MODE=token")


class Auth(FrozenModel):
    """The user that Ray logs in as: that of the machine image."""

    ssh_user: str = "ubuntu"


class Launcher(FrozenModel):
    """A file for `ray up`."""

    cluster_name: str
    max_workers: Count
    provider: AwsProvider | GoogleProvider = Field(discriminator="type")
    auth: Auth = Auth()
    docker: Docker
    available_node_types: dict[str, NodeType]
    head_node_type: str
    file_mounts: dict[str, str]
    rsync_exclude: tuple[str, ...] = (".git", ".venv", ".coe", "__pycache__")
    setup_commands: tuple[str, ...]
    head_setup_commands: tuple[str, ...]
    worker_setup_commands: tuple[str, ...] = ()
    head_start_ray_commands: tuple[str, ...]
    worker_start_ray_commands: tuple[str, ...]

    def data(self) -> dict[str, Any]:
        """The file as it is written: the clouds' names, no unset fields except a project that is still to be filled in."""
        dumped: dict[str, Any] = self.model_dump(mode="json", by_alias=True, exclude_none=True)
        for node_type in dumped["available_node_types"].values():
            for empty in ("initialization_commands",):
                if not node_type[empty]:
                    del node_type[empty]
            if not node_type["node_config"].get("guestAccelerators", True):
                del node_type["node_config"]["guestAccelerators"]
        if isinstance(self.provider, GoogleProvider):
            dumped["provider"]["project_id"] = self.provider.project_id
        return dumped


def launcher(plan: AnyPlan, setup: ClusterSetup) -> Launcher:
    """The file for `ray up` on the cloud that offers all nodes of the plan.

    Raises `InvalidInput` with the reason why the plan cannot be launched: an offer without a cloud or machine type that we know,
    several clouds or regions, accelerators that the machine cannot have, a program that cannot be installed.
    """
    groups = node_groups(plan, setup.max_routers)
    cloud = _agreed(
        [provider_names.provider(g.offer) for g in groups], groups, "provider", (provider_names.AWS, provider_names.GCP)
    )
    region = _agreed([provider_names.region(g.offer) or "" for g in groups], groups, "region", None)
    problems = [p for g in groups for p in _problems(g.offer, cloud)]
    if problems:
        raise InvalidInput(problems)
    workers = sum(g.workers + g.more for g in groups)
    # a type of their own: Ray's autoscaler counts the head among the `min_workers` of its type
    if groups[0].workers or groups[0].more:
        head, *others = groups
        groups = (replace(head, count=1, more=0), replace(head, count=head.workers, is_head=False), *others)
    keys = slugs([g.offer.node_type for g in groups])
    return Launcher(
        cluster_name=cluster_name(plan),
        max_workers=workers,
        provider=_provider(cloud, region, setup),
        docker=Docker(image=setup.cpu_image, head_image=_image(groups[0].offer, setup)),
        available_node_types={k: _node_type(plan, g, cloud, setup) for k, g in zip(keys, groups, strict=True)},
        head_node_type=keys[0],
        file_mounts={
            FOLDER: ".",
            **({plan.python_path: plan.python_path} if plan.python_path else {}),
            **({AUTH_TOKEN: AUTH_TOKEN} if needs_token(setup) else {}),
        },
        setup_commands=() if setup.image else (f"pip install -r {FOLDER}/requirements.txt",),
        head_setup_commands=(_CLOUD_LIBRARY[cloud],),
        head_start_ray_commands=_start(
            plan, "--head --port=6379 --autoscaling-config=~/ray_bootstrap_config.yaml", is_head=True
        ),
        worker_start_ray_commands=_start(plan, "--address=$RAY_HEAD_IP:6379"),
    )


def needs_token(setup: ClusterSetup) -> bool:
    """True where the file has to name the token's file, which must be there before `ray up`."""
    return Version(setup.ray_version) < SHIPS_TOKEN


def _agreed(values: Sequence[str], groups: Sequence[NodeGroup], key: str, known: tuple[str, ...] | None) -> str:
    """The one value that all offers share."""
    for value, group in zip(values, groups, strict=True):
        if not value or (known is not None and value not in known):
            rule = f"must name {'a cloud that we can launch on: ' + ' or '.join(known) if known else 'its region'}"
            found = getattr(group.offer, key) or "nothing"
            raise InvalidInput(Problem(f"offer {group.offer.node_type}: {key}", rule, found))
    if len(set(values)) > 1:
        found = ", ".join(sorted(set(values)))
        raise InvalidInput(Problem(f"offers: {key}", "must be the same for all nodes of one cluster", found))
    return values[0]


def _problems(offer: Offer, cloud: str) -> list[Problem]:
    where = f"offer {offer.node_type}"
    machine = provider_names.instance(offer)
    if machine is None:
        example = "m7i.xlarge" if cloud == provider_names.AWS else "n2-standard-4"
        rule = f"must name a machine type of its provider, like {example}"
        return [Problem(f"{where}: instance_type", rule, offer.instance_type or offer.node_type)]
    if offer.market == "owned":
        return [Problem(f"{where}: market", "must be rented: what is owned cannot be launched", offer.market)]
    if cloud == provider_names.GCP and offer.accelerators_per_node and not provider_names.google_built_in(machine):
        if not provider_names.google_attaches(machine):
            rule = "must come with its accelerators or be an n1, to which they are attached"
            return [Problem(f"{where}: instance_type", rule, machine)]
        if provider_names.google_accelerator(offer) is None:
            known = ", ".join(provider_names.GOOGLE_ACCELERATORS)
            return [Problem(f"{where}: accelerator", "has no name at Google that we know", offer.accelerator, known)]
    return []


def _provider(cloud: str, region: str, setup: ClusterSetup) -> AwsProvider | GoogleProvider:
    if cloud == provider_names.AWS:
        return AwsProvider(region=region)
    return GoogleProvider(region=region, availability_zone=zone(region, setup), project_id=setup.project)


def zone(region: str, setup: ClusterSetup) -> str:
    """The zone in `setup`, else the region's zone b, which every region of Google's has."""
    if setup.zone is None:
        return f"{region}-b"
    if not setup.zone.startswith(f"{region}-"):
        raise InvalidInput(Problem("zone", f"must be in the plan's region, {region}", setup.zone))
    return setup.zone


def _image(offer: Offer, setup: ClusterSetup) -> str:
    return setup.gpu_image if offer.accelerators_per_node else setup.cpu_image


def _node_type(plan: AnyPlan, group: NodeGroup, cloud: str, setup: ClusterSetup) -> NodeType:
    offer = group.offer
    gpus = offer.accelerators_per_node
    waits = gpus and cloud == provider_names.GCP
    return NodeType(
        resources={
            "CPU": node_cpus(offer),
            **({"GPU": gpus, accelerator_resource(offer.accelerator): gpus} if gpus else {}),
        },
        labels=node_labels(offer),
        min_workers=group.workers,
        max_workers=group.workers + group.more,
        docker=NodeDocker(worker_image=_image(offer, setup)) if gpus else None,
        initialization_commands=("timeout 600 bash -c 'until nvidia-smi; do sleep 5; done'",) if waits else (),
        node_config=(_aws_node if cloud == provider_names.AWS else _google_node)(plan, group, setup),
    )


def _aws_node(plan: AnyPlan, group: NodeGroup, setup: ClusterSetup) -> AwsNode:
    offer = group.offer
    tags = tuple(AwsTag(key=key, value=value) for key, value in cost_tags(plan.name, setup.tags).items())
    return AwsNode(
        launch_template=AwsTemplate(launch_template_name=launch_template(plan, is_head=group.is_head)),
        instance_type=str(provider_names.instance(offer)),
        image_id=setup.machine_image,
        block_device_mappings=(AwsDevice(device_name="/dev/sda1", ebs=AwsVolume(volume_size=DISK_GB)),),
        instance_market_options=AwsMarket() if offer.market == "spot" else None,
        tag_specifications=tuple(AwsTags(resource_type=kind, tags=tags) for kind in AWS_TAGGED),
    )


def _google_node(plan: AnyPlan, group: NodeGroup, setup: ClusterSetup) -> GoogleNode:
    offer, name = group.offer, cluster_name(plan)
    machine = str(provider_names.instance(offer))
    gpus = offer.accelerators_per_node
    attached = (
        provider_names.google_accelerator(offer) if gpus and not provider_names.google_built_in(machine) else None
    )
    labels = {google_label(key): google_label(value) for key, value in cost_tags(plan.name, setup.tags).items()}
    source = GoogleDiskSource(disk_size_gb=DISK_GB, source_image=setup.machine_image or GOOGLE_IMAGE, labels=labels)
    spot = GoogleScheduling(automatic_restart=False, provisioning_model="SPOT", instance_termination_action="DELETE")
    return GoogleNode(
        network_interfaces=(GoogleNetwork(subnetwork=f"regions/{provider_names.region(offer)}/subnetworks/{name}"),),
        tags=GoogleTags(items=(f"{name}-head",)) if group.is_head else None,
        service_accounts=(GoogleAccount(email=google_account(plan, setup.project)),) if group.is_head else None,
        machine_type=machine,
        disks=(GoogleDisk(initialize_params=source),),
        guest_accelerators=(GoogleAccelerator(accelerator_type=attached, accelerator_count=gpus),) if attached else (),
        scheduling=spot if offer.market == "spot" else GoogleScheduling() if gpus else None,
        labels=labels,
    )


_CLOUD_LIBRARY = {
    provider_names.AWS: "pip install 'boto3>=1.4.8'",
    provider_names.GCP: "pip install google-api-python-client==1.7.8",
}
"""The autoscaler's libraries for the clouds' APIs, in the versions of Ray's own defaults."""


def _start(plan: AnyPlan, how: str, *, is_head: bool = False) -> tuple[str, ...]:
    """The commands that start Ray. Serve reads its settings when its processes start, so they are exported first."""
    exports = " ".join(f"{name}={shlex.quote(value)}" for name, value in environment(plan, is_head=is_head).items())
    return "ray stop", f"ulimit -n 65536; export {exports}; ray start {how} --object-manager-port=8076"

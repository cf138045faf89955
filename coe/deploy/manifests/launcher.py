"""`aws.yaml` and `gcp.yaml`: the plan's nodes for Ray's cluster launcher, `ray up`.

The keys are those of ``ray/autoscaler/ray-schema.json``. Those below `node_config` are the clouds' own: EC2 RunInstances and
Compute Engine instances.insert, v1.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace

from coe.deploy.image import INSTALL_COMPILER, INSTALL_PACKAGES, INSTALL_PROGRAM, own_image
from coe.deploy.manifests import Fields, provider_names, without_none
from coe.deploy.manifests.cloud_access import google_account, launch_template
from coe.errors import InvalidInput, Problem
from coe.serving.cluster import capabilities
from coe.serving.cluster.hub_token import TOKEN_THERE
from coe.serving.cluster.labels import accelerator_resource, node_cpus, node_labels
from coe.serving.cluster.node_groups import (
    FOLDER,
    ClusterSetup,
    NodeGroup,
    cluster_groups,
    cluster_name,
    environment,
    slugs,
)
from coe.serving.cluster.replica_memory import MEMORY_LABEL, declared_bytes
from coe.types import Offer
from coe.types.billing import DISK_GB, cost_tags, google_label
from coe.types.servers import AnyPlan

AUTH_TOKEN = "~/.ray/auth_token"
"""Where Ray looks for the token that lets a client run code on the cluster, on every machine."""

AWS_TAGGED = ("instance", "volume", "network-interface")
"""The parts of a machine that AWS bills separately; a public address is billed to its interface."""

GOOGLE_IMAGE = "projects/deeplearning-platform-release/global/images/family/common-cu129-ubuntu-2204-nvidia-580"
"""Google's image with NVIDIA's container toolkit and driver 580, but without Docker. It also boots CPU nodes."""

WAIT_FOR_DRIVER = "timeout 600 bash -c 'until nvidia-smi; do sleep 5; done'"
"""Google's image installs the driver during the first boot, and a container that starts before then gets no GPU."""

INSTALL_DOCKER = (
    "command -v docker || timeout --foreground 900 bash -c "
    "'until sudo apt-get update && sudo DEBIAN_FRONTEND=noninteractive apt-get install -y docker.io; do sleep 10; done'"
    " < /dev/null"
)
"""Retries, because the automatic updates after the first boot hold apt's locks."""

JOIN_DOCKER_GROUP = 'id -nG | grep -qw docker || (sudo usermod -aG docker "$(id -un)" && sleep 12)'
"""A new group applies only to new logins, and Ray reuses its SSH connection until that has been idle for 10 s."""

ADD_NVIDIA_RUNTIME = (
    "sudo docker info -f '{{.Runtimes}}' | grep -q nvidia-container-runtime || "
    "(sudo nvidia-ctk runtime configure --runtime=docker && sudo systemctl restart docker)"
)
"""Ray passes GPUs to a container only if this runtime is listed. Updates rerun this, and must not restart Docker."""

EXPOSE_GPUS = ("--env NVIDIA_VISIBLE_DEVICES=all", "--env NVIDIA_DRIVER_CAPABILITIES=compute,utility")
"""The variables that CUDA images set themselves. Only NVIDIA's runtime reads them."""

GOOGLE_HDD_SERIES = ("a2", "c2", "c2d", "e2", "m1", "m2", "n1", "n2", "n2d", "t2a", "t2d")
"""Machine series that support hard disks, which unpack an image slowly. Newer series default to SSDs."""

METADATA_URLS = {provider_names.AWS: "http://169.254.169.254", provider_names.GCP: "http://metadata.google.internal"}
HEAD_ADDRESS = "$RAY_HEAD_IP:6379"
SPOT_LOG = "/tmp/coe-spot-notice.log"


def launcher(plan: AnyPlan, setup: ClusterSetup) -> Fields:
    """The file for `ray up` on the cloud that offers all nodes of the plan.

    Raises `InvalidInput` with the reason why the plan cannot be launched: an offer without a cloud or machine type that we know,
    several clouds or regions, accelerators that the machine cannot have, a program that cannot be installed.
    """
    groups = cluster_groups(plan, setup)
    cloud = _agreed(
        [provider_names.provider(g.offer) for g in groups], groups, "provider", (provider_names.AWS, provider_names.GCP)
    )
    region = _agreed([provider_names.region(g.offer) or "" for g in groups], groups, "region", None)
    problems = [p for g in groups for p in _problems(g.offer, cloud)]
    if problems:
        raise InvalidInput(problems)
    workers = sum(g.workers + g.more for g in groups)
    has_spot_workers = any(g.offer.market == "spot" and (g.workers or g.more) for g in groups)
    # a type of their own: Ray's autoscaler counts the head among the `min_workers` of its type
    if groups[0].workers or groups[0].more:
        head, *others = groups
        groups = (replace(head, count=1, more=0), replace(head, count=head.workers, is_head=False), *others)
    keys = slugs([g.offer.node_type for g in groups])
    node_types = {key: _node_type(plan, group, cloud, setup) for key, group in zip(keys, groups, strict=True)}

    # The head runs only the top-level commands, and workers run those of their type.
    head_commands = node_types[keys[0]].pop("initialization_commands")
    gpu_options = EXPOSE_GPUS if setup.packages_bring_cuda else ()

    return {
        "cluster_name": cluster_name(plan),
        "max_workers": workers,
        **_autoscaler_options(setup, workers),
        "provider": _provider(cloud, region),
        "auth": {"ssh_user": "ubuntu"},
        "docker": {
            "image": _image(plan, setup, has_gpus=False),
            "head_image": _image(plan, setup, has_gpus=groups[0].offer.accelerators_per_node > 0),
            "container_name": "coe",
            "pull_before_run": True,
            "run_options": ["--ulimit nofile=65536:65536", "--env RAY_AUTH_MODE=token", *gpu_options],
        },
        "available_node_types": node_types,
        "head_node_type": keys[0],
        "file_mounts": {
            FOLDER: ".",
            **({plan.python_path: plan.python_path} if plan.python_path else {}),
            **({AUTH_TOKEN: AUTH_TOKEN} if needs_token(setup) else {}),
            **({TOKEN_THERE: setup.hub_token.path} if setup.hub_token else {}),
        },
        "rsync_exclude": [".git", ".venv", ".coe", "__pycache__"],
        "initialization_commands": head_commands,
        "setup_commands": _setup_commands(setup),
        "head_setup_commands": [_CLOUD_LIBRARY[cloud]],
        "worker_setup_commands": [],
        "head_start_ray_commands": _start(
            plan, setup, "--head --port=6379 --autoscaling-config=~/ray_bootstrap_config.yaml", is_head=True
        ),
        "worker_start_ray_commands": [
            *([watch_spot_notice(cloud, METADATA_URLS[cloud], HEAD_ADDRESS)] if has_spot_workers else []),
            *_start(plan, setup, f"--address={HEAD_ADDRESS}"),
        ],
    }


def _autoscaler_options(setup: ClusterSetup, max_workers: int) -> Fields:
    """Return the settings of the autoscaler, which is v2 unless `ray up` is told otherwise."""
    if setup.scaling is None:
        return {}

    # By default, a group can at most double in the time that a node takes to start.
    return {"idle_timeout_minutes": setup.scaling.node_idle_s / 60, "upscaling_speed": max(1, max_workers)}


def watch_spot_notice(cloud: str, metadata_url: str, ray_address: str) -> str:
    """Return the command that starts `coe.serving.cluster.spot_notice` so that it outlives the launcher's SSH session."""
    watcher = f"python -m coe.serving.cluster.spot_notice {cloud} {metadata_url} {ray_address}"
    return f"PYTHONPATH={FOLDER} nohup setsid --fork {watcher} < /dev/null >> {SPOT_LOG} 2>&1"


def needs_token(setup: ClusterSetup) -> bool:
    """True where the file has to name the token's file, which must be there before `ray up`."""
    return not capabilities.has_tokens_by_default(setup.ray_version)


def _agreed(values: Sequence[str], groups: Sequence[NodeGroup], key: str, known: tuple[str, ...] | None) -> str:
    """The one value that all offers share."""
    for value, group in zip(values, groups, strict=True):
        if not value or (known is not None and value not in known):
            rule = f"must name {'a supported cloud: ' + ' or '.join(known) if known else 'its region'}"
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
        rule = f"must name one of the provider's instance types, such as {example}"
        return [Problem(f"{where}: instance_type", rule, offer.instance_type or offer.node_type)]
    if offer.market == "owned":
        return [
            Problem(
                f"{where}: market", "must be a rental market, because owned hardware cannot be launched", offer.market
            )
        ]
    if cloud == provider_names.GCP and offer.accelerators_per_node and not provider_names.google_built_in(machine):
        if not provider_names.google_attaches(machine):
            rule = "must include its accelerators, or be an n1 type to which they can be attached"
            return [Problem(f"{where}: instance_type", rule, machine)]
        if provider_names.google_accelerator(offer) is None:
            known = ", ".join(provider_names.GOOGLE_ACCELERATORS)
            return [Problem(f"{where}: accelerator", "has no known name on Google Cloud", offer.accelerator, known)]
    return []


def _provider(cloud: str, region: str) -> Fields:
    if cloud == provider_names.AWS:
        # by default `ray down` only stops instances, and their disks still cost money
        return {"type": "aws", "region": region, "cache_stopped_nodes": False}
    return {"type": "gcp", "region": region, "availability_zone": _zone(region), "project_id": None}


def _zone(region: str) -> str:
    """Return the region's zone b, which every region of Google's has."""
    return f"{region}-b"


def _image(plan: AnyPlan, setup: ClusterSetup, *, has_gpus: bool) -> str:
    if setup.built_image is not None:
        return own_image(plan, setup)
    return setup.gpu_image if has_gpus else setup.cpu_image


def _initialization_commands(offer: Offer, cloud: str) -> list[str]:
    """Return the commands that prepare a host for Ray's container. They change nothing on a prepared host."""
    docker = [INSTALL_DOCKER, JOIN_DOCKER_GROUP]
    if provider_names.device_resource(offer) != "nvidia.com/gpu":
        return docker

    driver = [WAIT_FOR_DRIVER] if cloud == provider_names.GCP else []
    return [*driver, *docker, ADD_NVIDIA_RUNTIME]


def _setup_commands(setup: ClusterSetup) -> list[str]:
    """Return the commands that prepare a container. In an image built from the Dockerfile, they download nothing."""
    compiler = [INSTALL_COMPILER] if setup.packages_bring_cuda else []
    return [*compiler, INSTALL_PACKAGES, INSTALL_PROGRAM]


def _node_type(plan: AnyPlan, group: NodeGroup, cloud: str, setup: ClusterSetup) -> Fields:
    offer = group.offer
    gpus = offer.accelerators_per_node
    node_type = {
        "resources": {
            "CPU": node_cpus(offer),
            **({"GPU": gpus, accelerator_resource(offer.accelerator): gpus} if gpus else {}),
            "memory": declared_bytes(offer, is_head=group.is_head),
        },
        "labels": node_labels(offer) | (MEMORY_LABEL if group.is_head else {}),
        "min_workers": group.workers,
        "max_workers": group.workers + group.more,
        "docker": {"worker_image": _image(plan, setup, has_gpus=True)} if gpus else None,
        "initialization_commands": _initialization_commands(offer, cloud),
        "node_config": (_aws_node if cloud == provider_names.AWS else _google_node)(plan, group, setup),
    }
    return without_none(node_type)


def _aws_node(plan: AnyPlan, group: NodeGroup, setup: ClusterSetup) -> Fields:
    """An EC2 instance. Ray takes image, security groups and role from its launch template, and adds tags of its own."""
    tags = cost_tags(plan.name, setup.tags)
    node = {
        "LaunchTemplate": {"LaunchTemplateName": launch_template(plan, is_head=group.is_head)},
        "InstanceType": provider_names.instance(group.offer),
        "ImageId": setup.machine_image,
        "BlockDeviceMappings": [{"DeviceName": "/dev/sda1", "Ebs": {"VolumeSize": DISK_GB, "VolumeType": "gp3"}}],
        "InstanceMarketOptions": {"MarketType": "spot"} if group.offer.market == "spot" else None,
        "TagSpecifications": [
            {"ResourceType": kind, "Tags": [{"Key": key, "Value": value} for key, value in tags.items()]}
            for kind in AWS_TAGGED
        ],
    }
    return without_none(node)


def _google_node(plan: AnyPlan, group: NodeGroup, setup: ClusterSetup) -> Fields:
    """A Compute Engine instance. It needs a public address to pull its image; the firewall knows the head by its tag."""
    offer, name = group.offer, cluster_name(plan)
    machine = str(provider_names.instance(offer))
    gpus = offer.accelerators_per_node
    attached = (
        provider_names.google_accelerator(offer) if gpus and not provider_names.google_built_in(machine) else None
    )
    labels = {google_label(key): google_label(value) for key, value in cost_tags(plan.name, setup.tags).items()}
    source = {"diskSizeGb": DISK_GB, "sourceImage": setup.machine_image or GOOGLE_IMAGE, "labels": dict(labels)}
    if machine.partition("-")[0] in GOOGLE_HDD_SERIES:
        source["diskType"] = f"zones/{_zone(str(provider_names.region(offer)))}/diskTypes/pd-balanced"

    network = {
        "subnetwork": f"regions/{provider_names.region(offer)}/subnetworks/{name}",
        "accessConfigs": [{"name": "External NAT", "type": "ONE_TO_ONE_NAT"}],
    }
    account = {"email": google_account(plan), "scopes": ["https://www.googleapis.com/auth/compute"]}
    node = {
        "networkInterfaces": [network],
        "tags": {"items": [f"{name}-head"]} if group.is_head else None,
        "serviceAccounts": [account] if group.is_head else None,
        "machineType": machine,
        "disks": [{"boot": True, "autoDelete": True, "type": "PERSISTENT", "initializeParams": source}],
        "guestAccelerators": [{"acceleratorType": attached, "acceleratorCount": gpus}] if attached else None,
        "scheduling": _google_scheduling(offer),
        "labels": labels,
    }
    return without_none(node)


def _google_scheduling(offer: Offer) -> Fields | None:
    """Instances with accelerators cannot migrate, and spot instances cannot be restarted."""
    if offer.market == "spot":
        return {
            "onHostMaintenance": "TERMINATE",
            "automaticRestart": False,
            "provisioningModel": "SPOT",
            "instanceTerminationAction": "DELETE",
        }
    return {"onHostMaintenance": "TERMINATE"} if offer.accelerators_per_node else None


_CLOUD_LIBRARY = {
    provider_names.AWS: "pip install 'boto3>=1.4.8'",
    provider_names.GCP: "pip install google-api-python-client==1.7.8",
}
"""The autoscaler's libraries for the clouds' APIs, in the versions of Ray's own defaults."""


def _start(plan: AnyPlan, setup: ClusterSetup, how: str, *, is_head: bool = False) -> list[str]:
    """The commands that start Ray. Serve reads its settings when its processes start, so they are exported first."""
    exports = " ".join(f"{name}={shlex.quote(value)}" for name, value in environment(plan, is_head=is_head).items())
    if setup.hub_token:
        exports += f" HF_TOKEN_PATH={TOKEN_THERE}"
    return ["ray stop", f"ulimit -n 65536; export {exports}; ray start {how} --object-manager-port=8076"]

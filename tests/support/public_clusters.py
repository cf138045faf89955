"""The nodes that ten public KubeRay and `ray up` files declare, and a project that fills their GPUs.

KubeRay declares a container's limits, or its CPU request if it has no CPU limit. Its files name at most a GPU or a
family of instance types, so their machines are chosen here. Files for `ray up` name theirs, and get one worker per
GPU group.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from coe.cost.accelerators import canonical_name
from coe.cost.machines import find_listed
from coe.serving.cluster.nodes import Node, living
from tests.serving.cluster.nodes_case import node
from tests.support.gpu_project import write_gpu_project

GI, G = 2**30, 10**9


@dataclass(frozen=True)
class Gpu:
    """Ray's label for a GPU, and what `nvidia-smi` reports."""

    label: str
    name: str
    memory_mib: int

    @property
    def model(self):
        return canonical_name(self.name, self.memory_mib / 1024)


T4 = Gpu("T4", "Tesla T4", 15360)
L4 = Gpu("L4", "NVIDIA L4", 23034)
A10G = Gpu("A10G", "NVIDIA A10G", 23028)
V100 = Gpu("V100", "Tesla V100-PCIE-16GB", 16384)
A100_40 = Gpu("A100", "NVIDIA A100-SXM4-40GB", 40960)
A100_80 = Gpu("A100", "NVIDIA A100-SXM4-80GB", 81920)
H100 = Gpu("H100", "NVIDIA H100 80GB HBM3", 81559)


@dataclass(frozen=True)
class Group:
    """Equal nodes, and the share of its machine's list price that each should cost."""

    machine: str
    share: float
    cpus: int
    memory: int = 0
    gpu: Gpu | None = None
    gpus: int = 1
    count: int = 1

    @property
    def usd_per_hour(self):
        return self.count * self.share * find_listed(self.machine).usd_per_hour


CLUSTERS = {
    # github.com/ray-project/kuberay at feeaf72f, in ray-operator/config/samples. The head comes first.
    "ray-job.pytorch-image-classifier": [
        Group("gcp/e2-standard-4", 1 / 4, 1, 8 * G),
        Group("gcp/g2-standard-48", 1 / 4, 1, 8 * G, L4, count=4),
    ],
    "ray-service.deepseek": [
        Group("aws/m6i.4xlarge", 1 / 8, 2, 32 * GI),
        Group("aws/p5.48xlarge", 1, 24, 500 * GI, H100, gpus=8, count=2),
    ],
    "ray-service.high-throughput-llm": [
        Group("gcp/e2-standard-4", 1, 0, 8 * GI),
        Group("gcp/g2-standard-24", 1 / 2, 6, gpu=L4, count=4),
    ],
    "ray-service.llm-serve": [
        Group("gcp/e2-standard-4", 1, 0, 5 * GI),
        Group("gcp/g2-standard-96", 1 / 2, 32, 32 * GI, L4, gpus=4),
    ],
    "ray-service.stable-diffusion": [
        Group("aws/m6i.xlarge", 1 / 2, 2, 8 * GI),
        Group("aws/g4dn.12xlarge", 1 / 4, 4, 16 * GI, T4),
    ],
    # github.com/awslabs/ai-on-eks at 41a979e, in blueprints/inference and infra.
    "stable-diffusion-rayserve-gpu": [
        Group("aws/m6i.2xlarge", 1 / 4, 2, 16 * GI),
        Group("aws/g5.12xlarge", 1 / 4, 3, 14 * GI, A10G),
    ],
    "vllm-rayserve-gpu": [Group("aws/m5.xlarge", 1, 0, 12 * G), Group("aws/g5.4xlarge", 1, 10, 60 * G, A10G)],
    "jark-stack": [Group("aws/g5.2xlarge", 1, 2, 16 * GI, A10G)] * 2,
    # github.com/ray-project/ray-llm at 21e0b721, in deploy/ray.
    "aviary-cluster": [
        Group("aws/m5.xlarge", 1, 4),
        Group("aws/g5.12xlarge", 1, 48, gpu=A10G, gpus=4),
        Group("aws/p4d.24xlarge", 1, 96, gpu=A100_40, gpus=8),
        Group("aws/p4de.24xlarge", 1, 96, gpu=A100_80, gpus=8),
    ],
    # github.com/ray-project/ray at 17c085c3, in python/ray/autoscaler/azure. Its spot worker is taken as on demand.
    "example-gpu-docker": [Group("azure/Standard_NC6s_v3", 1, 6, gpu=V100)] * 2,
}


def logical_nodes(groups: list[Group]) -> list[Node]:
    """Return the nodes with Ray's own labels, after each has reported its GPU."""
    nodes = []
    for group in groups:
        for _ in range(group.count):
            name = f"worker{len(nodes)}" if nodes else "head"
            label, model = (group.gpu.label, group.gpu.model) if group.gpu else ("", "")
            (declared,) = living([node(name, label, cpus=group.cpus, gpus=group.gpus, memory=group.memory)])
            nodes.append(replace(declared, reported_gpu=model))
    return nodes


def machines_of(groups: list[Group]) -> list[str]:
    return list(dict.fromkeys(group.machine for group in groups))


def write_filling_project(folder, groups: list[Group], **settings):
    """Write a project whose large model has one replica on each GPU."""
    replicas = {}
    for group in groups:
        if group.gpu:
            replicas[group.gpu.model] = replicas.get(group.gpu.model, 0) + group.count * group.gpus

    on_gpus = {model: {1: "10 ms", 16: "40 ms"} for model in replicas}
    defaults = {
        "timings": {"small": {"core": {1: "0.2 ms", 16: "0.3 ms"}}, "large": {"core": {1: "20 s"}, **on_gpus}},
        "placement": {"large": [{"machine": model, "replicas": n, "share": 1} for model, n in replicas.items()]},
    }
    return write_gpu_project(folder, **defaults | settings)

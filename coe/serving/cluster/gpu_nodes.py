"""How to start Ray on a machine with several GPU types.

Ray gives a node one GPU type, that of the machine's first GPU, and hands out any of the node's GPUs. So each type needs
a node that sees only its own GPUs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coe.serving.cluster.labels import node_cpus, node_labels
from coe.types import Offer


def gpu_environment(device_ids: Sequence[str]) -> dict[str, str]:
    """Return the environment variables that restrict a node to some GPUs, given as `nvidia-smi` numbers them."""
    # By default, CUDA numbers GPUs from the fastest to the slowest.
    return {"CUDA_DEVICE_ORDER": "PCI_BUS_ID", "CUDA_VISIBLE_DEVICES": ",".join(device_ids)}


def start_commands(
    offers: Sequence[Offer], device_ids: Mapping[str, Sequence[str]] | None = None, *, head_address: str | None = None
) -> list[str]:
    """Return the shell commands that start one Ray node for each GPU type of a machine.

    Args:
        offers: One offer per GPU type.
        device_ids: The GPUs of each type, by accelerator. Without them, the commands have a placeholder.
        head_address: The address of the cluster to join. By default, the first command starts a head node.
    """
    commands = []
    for number, offer in enumerate(offers):
        gpus = device_ids[offer.accelerator] if device_ids else [f"INDEXES_OF_{offer.accelerator}"]
        variables = " ".join(f"{name}={value}" for name, value in gpu_environment(gpus).items())
        is_head = number == 0 and head_address is None
        role = "--head" if is_head else f"--address {head_address or '127.0.0.1:6379'}"
        labels = ",".join(f"{key}={value}" for key, value in node_labels(offer).items())
        resources = f"--num-cpus {node_cpus(offer)} --num-gpus {offer.accelerators_per_node}"
        commands.append(f"{variables} ray start {role} {resources} --labels {labels}")
    return commands

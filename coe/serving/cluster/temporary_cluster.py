"""The temporary Ray cluster of `coe plan --measure here`."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.members.devices import local_hardware
from coe.serving.cluster import local_cluster
from coe.serving.cluster.local_cluster import fleet_here
from coe.types import Offer


@contextmanager
def temporary_gpu_cluster(offers: Sequence[Offer]) -> Iterator[str]:
    """Start one Ray node for each local GPU type that one of the offers has, and yield the cluster's address.

    Raises:
        InvalidInput: This machine has no such GPU.
    """
    local_types = dict.fromkeys(gpu.accelerator for gpu in local_hardware.visible_gpus())
    nodes: dict[str, Offer] = {}
    for offer in offers:
        if offer.accelerators_per_node and offer.accelerator in local_types:
            single_gpu = offer.model_copy(update={"accelerators_per_node": 1, "market": "owned"})
            nodes.setdefault(offer.accelerator, single_gpu)

    if not nodes:
        rule = "needs a local GPU of a type in `machines`, and a model that can use it"
        remedy = (
            "for other machines, give the address of their Ray cluster. `coe check` already times models on this CPU"
        )
        raise InvalidInput(Problem("--measure here", rule, ", ".join(local_types) or "no GPU", remedy))

    with tempfile.TemporaryDirectory() as folder:
        state = local_cluster.up(fleet_here(*nodes.values()), Path(folder))
        try:
            yield state.address
        finally:
            local_cluster.down(Path(folder))

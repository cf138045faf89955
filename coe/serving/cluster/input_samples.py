"""Reads the routers' samples of inputs from the nodes of a Ray cluster, without storing a copy, and expires them."""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.ledger.input_sample import DRAFT_PATTERN, FILE_PATTERN, expired_names
from coe.serving.cluster.nodes import living

log = logging.getLogger("coe")


def fetch_sample_files(folder: str) -> dict[str, bytes]:
    """Return the content of each file by its path. This needs a connection to the cluster."""

    # Ray sends a local function along, so a node does not need this release of coe.
    def read(pattern: str) -> dict[str, bytes]:
        contents = {}
        for path in Path(folder).expanduser().glob(pattern):
            with suppress(FileNotFoundError):  # Its router has just deleted it.
                contents[str(path)] = path.read_bytes()
        return contents

    contents: dict[str, bytes] = {}
    for node in living(ray.nodes()):
        on_node = NodeAffinitySchedulingStrategy(node.id, soft=False)
        contents |= ray.get(ray.remote(read).options(num_cpus=0, scheduling_strategy=on_node).remote(FILE_PATTERN))
    return contents


def delete_expired_samples(folder: str, node_id: str, now_s: float) -> None:
    """Delete a node's expired samples, which remain if it no longer has a router. This needs a connection."""

    def list_names(pattern: str) -> list[str]:
        return [path.name for path in Path(folder).expanduser().glob(pattern)]

    def delete(names: list[str]) -> None:
        for name in names:
            (Path(folder).expanduser() / name).unlink(missing_ok=True)

    on_node = NodeAffinitySchedulingStrategy(node_id, soft=False)
    names = ray.get(ray.remote(list_names).options(num_cpus=0, scheduling_strategy=on_node).remote(DRAFT_PATTERN))
    if expired := expired_names(names, now_s):
        try:
            ray.get(ray.remote(delete).options(num_cpus=0, scheduling_strategy=on_node).remote(expired))
        except OSError as error:
            log.warning("cannot delete an expired sample of inputs: %s", error)

"""Reads the routers' samples of inputs from the nodes of a Ray cluster, without storing a copy."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.cluster.nodes import living
from coe.ledger.input_sample import FILE_PATTERN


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

"""Compares the copies of the models on a cluster's nodes.

`ray up --no-restart` copies new files to the head node and to later workers, but not to running workers.
"""

from __future__ import annotations

from pathlib import Path

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.deploy.image import content_tag
from coe.serving.cluster.nodes import living

TIMEOUT_S = 300.0


def is_same_on_all_nodes(folder: Path) -> bool:
    """Return whether all nodes of the connected cluster have the same files in a folder."""
    nodes = list(living(ray.nodes()))
    if len(nodes) == 1:
        return True

    task = ray.remote(content_tag)
    strategies = [NodeAffinitySchedulingStrategy(node.id, soft=True) for node in nodes]  # a node may be leaving
    digests = [task.options(num_cpus=0, scheduling_strategy=strategy).remote([], [folder]) for strategy in strategies]
    try:
        return len(set(ray.get(digests, timeout=TIMEOUT_S))) == 1
    except ray.exceptions.RayError:
        return False

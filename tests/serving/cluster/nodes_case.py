"""Ray nodes for tests that need no cluster."""

from __future__ import annotations

from coe.serving.cluster.labels import ACCELERATOR_LABEL
from coe.serving.cluster.nodes import HEAD


def node(
    name: str, gpu: str = "", *, cpus: int = 4, gpus: int = 1, labels: dict | None = None, **resources: float
) -> dict:
    """An entry of `ray.nodes()`."""
    own = {ACCELERATOR_LABEL: gpu} if gpu else {}
    resources |= {"CPU": cpus} | ({"GPU": gpus} if gpu else {}) | ({HEAD: 1} if name == "head" else {})
    return {
        "NodeID": name,
        "Alive": True,
        "NodeManagerAddress": name,
        "Labels": own | (labels or {}),
        "Resources": resources,
    }

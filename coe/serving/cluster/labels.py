"""Common names for cluster files, cluster, profiler, service and doctor: labels, resources, environment variables.

Does not import Ray, so that files for Ray can be written where Ray is not installed.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from coe.cost.accelerators import ray_type
from coe.errors import InvalidInput, Problem
from coe.types import Offer

NODE_TYPE_LABEL = "coe.dev/node-type"
"""The label that names a node's offer in the price list."""

ACCELERATOR_LABEL = "ray.io/accelerator-type"
"""Ray's own label for the accelerator of a node."""

CPU_SHARE_ENV = "COE_CPU_SHARE"
"""Share of one CPU core that stands in for one whole accelerator; only set on nodes whose accelerators are simulated."""

CALL_S_ENV = "COE_CALL_S"
"""Fixed seconds of every call on a simulated node."""


MAX_MESSAGE_BYTES = 512 * 2**20

PACKING_ENV = "RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY"

SERVE_ENV = {
    "RAY_SERVE_THROUGHPUT_OPTIMIZED": "1",
    "RAY_SERVE_ENABLE_HA_PROXY": "1",
    "RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH": str(MAX_MESSAGE_BYTES),
    # replicas that share an accelerator in the plan must share one in the cluster; spread out they need more nodes
    PACKING_ENV: "1",
    # a request whose router dies is sent to another one: predictions may be repeated, which Serve cannot know by itself
    "RAY_SERVE_HAPROXY_RETRY_ON": "conn-failure empty-response",
    # the proxy has only so many connections, and would leave one to a silent client for an hour
    "RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S": "30",
}
"""Settings for Serve. It reads them when its processes start, so they must be in the environment of every node."""

_LABEL_VALUE = re.compile(r"^[A-Za-z0-9]([A-Za-z0-9_.\-]{0,61}[A-Za-z0-9])?$")


def label_value(name: str) -> str:
    """`name`, if Ray accepts it as the value of a label; `InvalidInput` otherwise."""
    if not _LABEL_VALUE.fullmatch(name):
        rule = "must have at most 63 letters, digits, '-', '_' and '.', and begin and end with a letter or digit"
        raise InvalidInput(
            Problem(f"node type '{name}'", rule, remedy="rename it, because Ray uses it as a node label")
        )
    return name


def node_labels(offer: Offer) -> dict[str, str]:
    """The labels of a node of that offer."""
    labels = {NODE_TYPE_LABEL: label_value(offer.node_type)}
    if offer.accelerators_per_node:
        labels[ACCELERATOR_LABEL] = label_value(_in_ray(offer.accelerator))
    return labels


def accelerator_resource(accelerator: str) -> str:
    """Ray's custom resource for a node with that accelerator."""
    return f"accelerator_type:{_in_ray(accelerator)}"


def _in_ray(accelerator: str) -> str:
    """Ray's name where it has one: its libraries ask for no other."""
    return ray_type(accelerator) or accelerator.replace("+", ".")


def node_cpus(offer: Offer) -> int:
    """CPUs that a node of that offer declares to Ray."""
    return offer.declared_cpus


def replica_options(offer: Offer, share: float) -> dict[str, Any]:
    """Ray actor options of a replica that owns `share` of one device (an accelerator, else a vCPU) of a node of that offer, and
    runs only there."""
    wanted: dict[str, Any] = (
        {"num_cpus": 0, "num_gpus": share} if offer.accelerators_per_node else {"num_cpus": share, "num_gpus": 0}
    )
    return {**wanted, "label_selector": {NODE_TYPE_LABEL: label_value(offer.node_type)}}


def whole_node_options(offer: Offer) -> dict[str, Any]:
    """Ray actor options of a router, which has a node for itself."""
    options = replica_options(offer, 1.0)
    return options if offer.accelerators_per_node else {**options, "num_cpus": node_cpus(offer)}


def hosted_options(offer: Offer) -> dict[str, Any]:
    """Ray actor options of a replica that calls a hosted model from the router's node: it mostly waits, and needs no CPU."""
    return {"num_cpus": 0, "num_gpus": 0, "label_selector": {NODE_TYPE_LABEL: label_value(offer.node_type)}}


def is_encrypted(environment: Mapping[str, str] | None = None) -> bool:
    """True where Ray and Serve encrypt connections between processes. Replicas' own ports do not, so they stay closed then."""
    return (os.environ if environment is None else environment).get("RAY_USE_TLS", "").lower() in ("1", "true")


@dataclass(frozen=True)
class SimulatedDevice:
    """The speed of a simulated accelerator: a share of one CPU core, and a fixed time per call."""

    cpu_share: float
    call_s: float

    def seconds(self, core_s: float) -> float:
        """Seconds for a batch that takes `core_s` on one core."""
        return self.call_s + core_s / self.cpu_share


def simulated_device(environment: Mapping[str, str] | None = None) -> SimulatedDevice | None:
    """The accelerator of this node, if it is simulated; None on all other nodes.

    Raises `InvalidInput` where the variables have invalid values.
    """
    given = os.environ if environment is None else environment
    if CPU_SHARE_ENV not in given:
        return None
    cpu_share, call_s = _number(given[CPU_SHARE_ENV]), _number(given.get(CALL_S_ENV, "0"))
    if not 0 < cpu_share <= 1:
        raise InvalidInput(Problem(CPU_SHARE_ENV, "must be a number in (0, 1]", repr(given[CPU_SHARE_ENV])))
    if not 0 <= call_s < float("inf"):
        raise InvalidInput(Problem(CALL_S_ENV, "must be a non-negative number of seconds", repr(given[CALL_S_ENV])))
    return SimulatedDevice(cpu_share, call_s)


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return float("nan")

"""`mesh-service.yaml`: fixed ports between a service's pods, and the headless Service that lists them for Istio."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from coe.deploy.manifests import Fields
from coe.deploy.manifests.pod_settings import pod_selector
from coe.members.servers.ports import REPLICA_PORTS_ENV
from coe.router.scaling import deployed_placements, replica_bounds, replicas_per_node
from coe.serving.cluster.labels import node_cpus
from coe.serving.cluster.node_groups import ClusterSetup, cluster_groups, cluster_name
from coe.types import Plan
from coe.types.servers import AnyPlan

MESH_SERVICE = "mesh-service.yaml"

NODE_PORTS = {
    "node-manager-port": 6380,
    "object-manager-port": 6381,
    "runtime-env-agent-port": 6382,
    "dashboard-agent-grpc-port": 6383,
    "metrics-export-port": 8080,
    "dashboard-agent-listen-port": 52365,
}
"""The ports of every Ray node, by the option of `ray start`."""
FALLBACK_PROXY_PORTS = {"fallback-http": 8500, "fallback-grpc": 9500}
"""The ports of Serve's proxy on the head, which takes requests while no router runs."""
ROUTER_HTTP_PORTS = range(30000, 30016)
ROUTER_GRPC_PORTS = range(40000, 40016)
"""Serve gives a router the lowest port that has been free for a few minutes, so these allow for several restarts."""

_SERVE_PORTS = 1000
_FIRST_WORKER_PORT = 10002
_FIRST_REPLICA_PORT = 31001
_OTHER_PROCESSES = 32
"""An allowance for Serve's actors, the routers, and tasks such as that of `coe report`."""


@dataclass(frozen=True)
class FixedPorts:
    """The ports of Ray's worker processes, and those on which replicas take direct calls."""

    workers: range
    replicas: range

    @classmethod
    def of(cls, plan: AnyPlan, setup: ClusterSetup) -> FixedPorts:
        """Return enough ports for the fullest node, while all its replicas restart."""
        replicas = 2 * _max_replicas_on_a_node(plan, setup)

        # Ray starts one idle worker process for each CPU.
        cpus = max(node_cpus(group.offer) for group in cluster_groups(plan, setup))
        workers = replicas + cpus + _OTHER_PROCESSES

        return cls(
            workers=range(_FIRST_WORKER_PORT, _FIRST_WORKER_PORT + workers),
            replicas=range(_FIRST_REPLICA_PORT, _FIRST_REPLICA_PORT + replicas),
        )

    def start_params(self) -> dict[str, str]:
        """Return the options of `ray start`."""
        ports = NODE_PORTS | {"min-worker-port": self.workers[0], "max-worker-port": self.workers[-1]}
        return {option: str(port) for option, port in ports.items()}

    def environment(self) -> dict[str, str]:
        """Return the environment variables of every pod."""
        return {
            REPLICA_PORTS_ENV: f"{self.replicas[0]}-{self.replicas[-1]}",
            # Each replica's gRPC server has a random port, so handles must use Ray's own calls.
            "RAY_SERVE_USE_GRPC_BY_DEFAULT": "0",
            # Ray's own ranges differ between its versions.
            "RAY_SERVE_DIRECT_INGRESS_MIN_HTTP_PORT": str(ROUTER_HTTP_PORTS.start),
            "RAY_SERVE_DIRECT_INGRESS_MAX_HTTP_PORT": str(ROUTER_HTTP_PORTS.start + _SERVE_PORTS),
            "RAY_SERVE_DIRECT_INGRESS_MIN_GRPC_PORT": str(ROUTER_GRPC_PORTS.start),
            "RAY_SERVE_DIRECT_INGRESS_MAX_GRPC_PORT": str(ROUTER_GRPC_PORTS.start + _SERVE_PORTS),
        }

    def by_name(self) -> dict[str, int]:
        """Return all ports, except those that the pods' templates name."""
        ports = {option.removesuffix("-port"): port for option, port in NODE_PORTS.items()} | FALLBACK_PROXY_PORTS

        ranges = {"worker": self.workers, "replica": self.replicas}
        ranges |= {"router-http": ROUTER_HTTP_PORTS, "router-grpc": ROUTER_GRPC_PORTS}
        return ports | {f"{purpose}-{port}": port for purpose, numbers in ranges.items() for port in numbers}


def mesh_service(plan: AnyPlan, setup: ClusterSetup, named_ports: Mapping[str, int]) -> Fields:
    """Return the headless Service. Pods must reach each other before they are ready."""
    ports = {**named_ports, **FixedPorts.of(plan, setup).by_name()}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": f"{cluster_name(plan)}-mesh"},
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            "selector": pod_selector(plan),
            "ports": [{"name": name, "port": port, "appProtocol": "tcp"} for name, port in ports.items()],
        },
    }


def _max_replicas_on_a_node(plan: AnyPlan, setup: ClusterSetup) -> int:
    if not isinstance(plan, Plan):
        return sum(placement.replicas for placement in plan.placements)

    replicas: Counter[str] = Counter()
    for placement in deployed_placements(plan, setup.scaling):
        maximum = replica_bounds(plan, placement, setup.scaling).maximum
        replicas[placement.node_type] += min(maximum, replicas_per_node(plan, placement))
    return max(replicas.values())

"""`load-balancer.yaml`: the cloud's network load balancer before all proxies, as a Service of Kubernetes.

It is an internal one, since the service speaks plain HTTP.
"""

from __future__ import annotations

from typing import Any

from coe.deploy.manifests import provider_names
from coe.deploy.manifests.kuberay import service_ports
from coe.deploy.manifests.pod_settings import SERVICE_LABEL
from coe.serving.cluster.node_groups import ClusterSetup, cluster_name, node_groups
from coe.types import Plan
from coe.types.billing import cost_tags

LOAD_BALANCER = "load-balancer.yaml"
SERVES = {"ray.io/serve": "true"}
"""KubeRay's label of pods that take requests."""
AWS = "service.beta.kubernetes.io/aws-load-balancer-"
INTERNAL = {
    provider_names.AWS: {f"{AWS}type": "nlb", f"{AWS}internal": "true", f"{AWS}scheme": "internal"},
    provider_names.GCP: {"networking.gke.io/load-balancer-type": "Internal"},
    provider_names.AZURE: {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"},
}


def load_balancer(plan: Plan, serve: dict[str, Any], setup: ClusterSetup) -> dict[str, Any] | None:
    """The Service; None for one router, and for a provider whose load balancer might be a public one."""
    cloud = provider_names.provider(plan.offer(plan.router.node_type))
    router_nodes = node_groups(plan, setup.max_routers)[0]
    max_routers = min(max(plan.router.replicas, setup.max_routers), router_nodes.count + router_nodes.more)
    if max_routers == 1 or cloud not in INTERNAL:
        return None
    name, tags, annotations = cluster_name(plan), cost_tags(plan.name, setup.tags), dict(INTERNAL[cloud])
    if cloud == provider_names.AWS:
        annotations[f"{AWS}additional-resource-tags"] = ",".join(f"{key}={value}" for key, value in tags.items())
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": f"{name}-balancer", "labels": tags, "annotations": annotations},
        "spec": {
            "type": "LoadBalancer",
            "selector": {SERVICE_LABEL: name, **SERVES},
            "ports": [{"name": purpose, "port": port} for purpose, port in service_ports(serve).items()],
        },
    }

"""`disruption-budget.yaml`: the limits on evictions, and the controller that adapts them to an autoscaled fleet."""

from __future__ import annotations

from coe.deploy.image import own_image
from coe.deploy.manifests import Fields, without_none
from coe.deploy.manifests.node_selection import tolerations
from coe.deploy.manifests.pod_settings import pod_selector, security_context
from coe.serving.cluster.node_groups import FOLDER, ClusterSetup, cluster_groups, cluster_name, node_groups
from coe.types.servers import AnyPlan

BUDGET = "disruption-budget.yaml"
CONTROLLER_LABEL = "coe.dev/budget-controller"
RBAC = "rbac.authorization.k8s.io"


def disruption_objects(plan: AnyPlan, setup: ClusterSetup) -> list[Fields]:
    """Return the budgets, and the controller if there is one. No pod is in two budgets, which Kubernetes forbids.

    The number must be `minAvailable`, because `maxUnavailable` needs an owner with a `scale` subresource, which a
    RayCluster lacks. Without the controller it follows the smallest fleet, or it would block every drain at low load.
    """
    name = cluster_name(plan)
    settings = setup.kubernetes
    pods = sum(group.count for group in node_groups(plan, scaling=setup.scaling)) - settings.protect_head

    # A number in the file would make GitOps tools revert the controller's.
    limit = {} if settings.budget_controller else {"minAvailable": max(0, pods - 1)}
    selector = pod_selector(plan, "worker" if settings.protect_head else None)
    objects = [_budget(name, selector, **limit, unhealthyPodEvictionPolicy="AlwaysAllow")]

    if settings.protect_head:
        # Two heads exist during an upgrade, and neither may go.
        objects.append(_budget(f"{name}-head", pod_selector(plan, "head"), minAvailable=2))
    if settings.budget_controller:
        objects += [*_permissions(f"{name}-budget", name), _controller(f"{name}-budget", plan, setup)]
    return objects


def describe_drains(plan: AnyPlan, setup: ClusterSetup) -> list[str]:
    """Return the lines of the file's header."""
    settings = setup.kubernetes
    pod = "worker" if settings.protect_head else "pod"
    is_autoscaled = any(group.more for group in cluster_groups(plan, setup))

    lines = [f"Drains take one {pod} at a time."]
    if is_autoscaled and not settings.budget_controller:
        lines = [
            f"Drains take one {pod} of the smallest fleet at a time, and any number that autoscaling has added.",
            "To limit them at every size, set service.kubernetes.budget_controller to true.",
        ]

    if not settings.protect_head:
        return [*lines, "Evicting the head interrupts the service; set service.kubernetes.protect_head to forbid it."]
    return [*lines, "The head cannot be evicted. To move it, see the header of rayservice.yaml."]


def _budget(name: str, selector: dict[str, str], **limits: int | str) -> Fields:
    return {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": name},
        "spec": {**limits, "selector": {"matchLabels": selector}},
    }


def _permissions(name: str, budget: str) -> list[Fields]:
    """Return a service account that may read and change one budget."""
    rule = {
        "apiGroups": ["policy"],
        "resources": ["poddisruptionbudgets"],
        "resourceNames": [budget],
        "verbs": ["get", "patch"],
    }
    binding = {
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": name}],
    }
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}},
        {"apiVersion": f"{RBAC}/v1", "kind": "Role", "metadata": {"name": name}, "rules": [rule]},
        {"apiVersion": f"{RBAC}/v1", "kind": "RoleBinding", "metadata": {"name": name}, **binding},
    ]


def _controller(name: str, plan: AnyPlan, setup: ClusterSetup) -> Fields:
    """Return the controller's Deployment. It runs beside a head pod, whose node already has the image."""
    container = {
        "name": "controller",
        "image": own_image(plan, setup),
        "command": ["python", "-m", "coe.deploy.budget_controller"],
        "args": [cluster_name(plan)],
        "env": [{"name": "PYTHONPATH", "value": FOLDER}],
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}},
        "securityContext": security_context(setup),
    }
    beside_head = {
        "labelSelector": {"matchLabels": pod_selector(plan, "head")},
        "topologyKey": "kubernetes.io/hostname",
    }
    pod = {
        "serviceAccountName": name,
        "containers": [without_none(container)],
        "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [beside_head]}},
        "tolerations": tolerations(node_groups(plan)[0].offer) or None,
        "terminationGracePeriodSeconds": 1,
    }

    labels = {CONTROLLER_LABEL: cluster_name(plan)}
    template = {"metadata": {"labels": labels}, "spec": without_none(pod)}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": template},
    }

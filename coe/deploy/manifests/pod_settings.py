"""The labels, security settings, volumes and secrets of a service's pods."""

from __future__ import annotations

from coe.deploy.manifests import Fields
from coe.serving.cluster.node_groups import ClusterSetup, cluster_name
from coe.types.billing import cost_tags
from coe.types.servers import AnyPlan

SERVICE_LABEL = "coe.dev/service"
"""The label of a service's Ray pods. KubeRay's own name the Ray cluster, which changes with every upgrade."""
OWNER_LABEL = "coe.dev/rayservice"
"""Like `SERVICE_LABEL`, but Kustomize renames it with the RayService, so that two overlays can share a namespace."""
ROLE_LABEL = "ray.io/node-type"
"""KubeRay's label, with the value ``head`` or ``worker``."""

HEAD_PROTECTION = {"karpenter.sh/do-not-disrupt": "true", "cluster-autoscaler.kubernetes.io/safe-to-evict": "false"}

RAY_USER = 1000
RAY_GROUP = 100
RAY_HOME = "/home/ray"

LEDGER_VOLUME = "ledger-volume.yaml"
LEDGER_MOUNT = {"name": "ledger", "mountPath": f"{RAY_HOME}/.coe"}
_NEVER_PRUNE = {
    "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
    "kustomize.toolkit.fluxcd.io/prune": "disabled",
}


def pod_selector(plan: AnyPlan, role: str | None = None) -> dict[str, str]:
    """Return the labels of a service's Ray pods, or of only those with a role."""
    name = cluster_name(plan)
    return {SERVICE_LABEL: name, OWNER_LABEL: name, **({} if role is None else {ROLE_LABEL: role})}


def security_context(setup: ClusterSetup) -> Fields | None:
    """Return a container's settings for the Pod Security Standard `restricted`, or None if it need not meet that."""
    if not setup.kubernetes.restricted:
        return None

    return {
        "runAsNonRoot": True,
        "runAsUser": RAY_USER,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }


def hub_secret(plan: AnyPlan) -> str:
    """Return the name of the optional Secret whose key ``token`` is a Hugging Face token."""
    return f"{cluster_name(plan)}-hugging-face"


def api_keys_secret(plan: AnyPlan) -> str:
    """Return the name of the Secret that has the key of each hosted model, under the name of its variable."""
    return f"{cluster_name(plan)}-api-keys"


def ledger_claim(plan: AnyPlan, setup: ClusterSetup) -> str | None:
    """Return the name of the claim for the ledger, or None if there is none."""
    volume = setup.kubernetes.ledger_volume
    return None if volume is None else volume.claim or f"{cluster_name(plan)}-ledger"


def new_ledger_claim(plan: AnyPlan, setup: ClusterSetup) -> Fields | None:
    """Return the PersistentVolumeClaim for the ledger, or None if the files do not create one."""
    volume = setup.kubernetes.ledger_volume
    if volume is None or volume.storage_class is None:
        return None

    labels = cost_tags(plan.name, setup.tags)
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": ledger_claim(plan, setup), "labels": labels, "annotations": _NEVER_PRUNE},
        "spec": {
            "accessModes": ["ReadWriteMany"],
            "storageClassName": volume.storage_class,
            "resources": {"requests": {"storage": f"{volume.size_gib}Gi"}},
        },
    }

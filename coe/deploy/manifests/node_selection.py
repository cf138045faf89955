"""The rules that bind a pod to the Kubernetes nodes of its offer: instance type, market, zone and taints."""

from __future__ import annotations

from coe.cost.mig import mig_profile
from coe.deploy.manifests import Fields, provider_names, without_none
from coe.serving.cluster.labels import NODE_TYPE_LABEL, label_value
from coe.types import Offer
from coe.types.kubernetes import KubernetesSettings

INSTANCE_LABEL = "node.kubernetes.io/instance-type"
ZONE_LABEL = "topology.kubernetes.io/zone"
OS_LABEL = "kubernetes.io/os"
"""The kubelet sets it on every node."""
GKE_ACCELERATOR_LABEL = "cloud.google.com/gke-accelerator"
GKE_PARTITION_LABEL = "cloud.google.com/gke-gpu-partition-size"
NODE_GROUP_LABEL = "eks.amazonaws.com/capacityType"
"""The market of an EKS managed node group. EKS Auto Mode reserves the domain, and ignores pods that require it."""

SPOT_LABELS = {
    provider_names.AWS: {NODE_GROUP_LABEL: "SPOT", "karpenter.sh/capacity-type": "spot"},
    provider_names.GCP: {"cloud.google.com/gke-spot": "true"},
    provider_names.AZURE: {"kubernetes.azure.com/scalesetpriority": "spot"},
}
"""By provider, the labels of which a spot node has one. GKE and AKS use the same keys and values as taints."""

AKS_GPU_TAINT = {"key": "sku", "operator": "Equal", "value": "gpu"}
"""The taint that Azure's documentation puts on GPU node pools."""


def node_selection(offer: Offer, service_labels: dict[str, str], settings: KubernetesSettings) -> Fields:
    """Return the fields of a pod's spec that select its node. All pods of the service have `service_labels`."""
    affinity = _affinity(offer, is_auto_mode=settings.eks_auto_mode) or {}
    if settings.prefer_one_zone:
        affinity |= _zone_affinity(service_labels)

    fields = {
        "nodeSelector": _selector(offer),
        "affinity": affinity or None,
        "tolerations": tolerations(offer) or None,
    }
    return without_none(fields)


def tolerations(offer: Offer) -> list[Fields]:
    """Return the tolerations for the taints of GPU nodes and spot nodes."""
    provider = provider_names.provider(offer)

    taints = []
    if (device := provider_names.device_resource(offer)) is not None:
        taints.append({"key": device, "operator": "Exists"})
        if mig_profile(offer.accelerator) and device != provider_names.NVIDIA_GPU:
            taints.append({"key": provider_names.NVIDIA_GPU, "operator": "Exists"})
        if provider == provider_names.AZURE:
            taints.append(AKS_GPU_TAINT)
    if offer.market == "spot":
        labels = SPOT_LABELS.get(provider, {})
        taints += [{"key": key, "operator": "Equal", "value": value} for key, value in labels.items()]

    return [{**taint, "effect": "NoSchedule"} for taint in taints]


def _selector(offer: Offer) -> dict[str, str]:
    machine = provider_names.instance(offer)
    if machine is None:
        return {NODE_TYPE_LABEL: offer.part_of or offer.machine_type}
    if provider_names.provider(offer) == provider_names.AZURE:
        # A selector cannot accept either of two labels, so the affinity has them. Overlays add to this field.
        return {OS_LABEL: "linux"}

    selector = {INSTANCE_LABEL: machine}
    google = provider_names.google_accelerator(offer)
    if provider_names.provider(offer) == provider_names.GCP and google is not None:
        selector[GKE_ACCELERATOR_LABEL] = google
    if provider_names.is_on_gke(offer) and (profile := mig_profile(offer.accelerator)):
        selector[GKE_PARTITION_LABEL] = profile
    return selector


def _affinity(offer: Offer, *, is_auto_mode: bool) -> Fields | None:
    """Return a rule that keeps pods of spot offers on spot nodes, and others off those of the same instance type."""
    machine = provider_names.instance(offer)
    if machine is None:
        return None

    is_spot = offer.market == "spot"
    expressions = [
        {"key": key, "operator": "In" if is_spot else "NotIn", "values": [value]}
        for key, value in SPOT_LABELS[provider_names.provider(offer)].items()
        if not (is_auto_mode and key == NODE_GROUP_LABEL)
    ]

    # A node must match one term, with all its expressions.
    terms = [[expression] for expression in expressions] if is_spot else [expressions]

    # Self-managed clusters on Azure may lack the provider's labels. Ours includes the market.
    if provider_names.provider(offer) == provider_names.AZURE:
        terms = [[_has_label(INSTANCE_LABEL, machine), *term] for term in terms]
        terms.append([_has_label(NODE_TYPE_LABEL, label_value(offer.machine_type))])

    selector = {"nodeSelectorTerms": [{"matchExpressions": term} for term in terms]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": selector}}


def _zone_affinity(labels: dict[str, str]) -> Fields:
    """Return a preference for the zone of the pods with these labels. It is no requirement, as GPUs may run out."""
    term = {"topologyKey": ZONE_LABEL, "labelSelector": {"matchLabels": labels}}
    return {
        "podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term}]}
    }


def _has_label(key: str, value: str) -> Fields:
    return {"key": key, "operator": "In", "values": [value]}

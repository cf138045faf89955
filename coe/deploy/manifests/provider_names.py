"""Cloud providers' and Kubernetes' names for our machines and accelerators."""

from __future__ import annotations

import re

from coe.cost import accelerators
from coe.cost.mig import mig_profile, whole_gpu
from coe.types import Offer

AWS = "aws"
GCP = "gcp"
AZURE = "azure"
NVIDIA_GPU = "nvidia.com/gpu"

_INSTANCE = {
    AWS: re.compile(r"[a-z][a-z0-9-]*\.[a-z0-9-]+"),
    GCP: re.compile(r"[a-z][a-z0-9]*(-[a-z0-9]+)+"),
    AZURE: re.compile(r"Standard_[A-Z]+[0-9][A-Za-z0-9_-]*"),
}
_REGION = re.compile(r"[a-z]+(-[a-z]+)+-?[0-9]+")
"""Names of regions, such as ``us-east-1`` and ``us-central1``."""

GOOGLE_ACCELERATORS = {gpu.name: gpu.google_type for gpu in accelerators.ACCELERATORS if gpu.google_type}
"""Our name -> Google's, which is the same in Compute Engine and as the value of ``cloud.google.com/gke-accelerator``."""

_GOOGLE_BUILT_IN = re.compile(r"(a[2-4]|g[24])-")
"""Google's machine types with built-in accelerators; to others they are attached."""
_GOOGLE_ATTACHES = re.compile(r"n1-")


def provider(offer: Offer) -> str:
    """The provider in small letters; empty where the offer does not say."""
    return (offer.provider or "").lower()


def instance(offer: Offer) -> str | None:
    """The provider's name of the machine; None where the offer does not have it."""
    pattern = _INSTANCE.get(provider(offer))
    name = offer.instance_type or offer.node_type
    if provider(offer) == AZURE and offer.instance_type:
        name = _azure_size(name)
    return name if pattern is not None and pattern.fullmatch(name) else None


def _azure_size(name: str) -> str:
    """Return ``Standard_NC4as_T4_v3`` for the ``NC4as T4 v3`` of price lists. The dash in ``E4-2s`` belongs to it."""
    return "Standard_" + re.sub(r" |-(?=[A-Za-z])", "_", name).removeprefix("Standard_")


def region(offer: Offer) -> str | None:
    """The provider's name of the region; None where the offer does not have it."""
    return offer.region if _REGION.fullmatch(offer.region) else None


def known_accelerator(offer: Offer) -> accelerators.Accelerator | None:
    """The accelerator of our catalogue; None for others, and for a node without any."""
    if not offer.accelerators_per_node:
        return None
    return accelerators.find(offer.accelerator, offer.accelerator_memory_gib or None)


def google_accelerator(offer: Offer) -> str | None:
    """Google's name of the offer's accelerator; None where it is unknown."""
    found = whole_gpu(offer.accelerator) or known_accelerator(offer)
    return None if found is None else found.google_type


def google_built_in(machine_type: str) -> bool:
    """True for a machine type of Google's that comes with its accelerators."""
    return _GOOGLE_BUILT_IN.match(machine_type) is not None


def google_attaches(machine_type: str) -> bool:
    """True for a machine type of Google's to which accelerators can be attached."""
    return _GOOGLE_ATTACHES.match(machine_type) is not None


def is_on_gke(offer: Offer) -> bool:
    """Return whether an offer's pods run on Google Kubernetes Engine, which has its own device plugin."""
    return provider(offer) == GCP and instance(offer) is not None


def device_resource(offer: Offer) -> str | None:
    """The Kubernetes resource of the offer's accelerator; None where we do not know it."""
    if offer.accelerators_per_node and (profile := mig_profile(offer.accelerator)):
        return NVIDIA_GPU if is_on_gke(offer) else f"nvidia.com/mig-{profile}"

    maker = accelerators.maker_of(offer.accelerator) if offer.accelerators_per_node else None
    return {"NVIDIA": NVIDIA_GPU, "AMD": "amd.com/gpu"}.get(maker or "")

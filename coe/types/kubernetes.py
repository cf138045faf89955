"""Settings for the generated Kubernetes files."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import Field, model_validator

from coe.types.base import FrozenModel, PositiveCount

_ObjectName = Annotated[str, Field(pattern=r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$", max_length=253)]


class LedgerVolume(FrozenModel):
    """A volume for the ledger. Two clusters write to it during an upgrade, so it must be `ReadWriteMany`."""

    storage_class: _ObjectName | None = None
    """Storage class for a new claim, such as `efs-sc`, `standard-rwx` or `azurefile-csi`."""
    size_gib: PositiveCount = 100
    """Size of the new claim."""
    claim: _ObjectName | None = None
    """An existing PersistentVolumeClaim to use instead."""

    @model_validator(mode="after")
    def _has_one_source(self) -> Self:
        if (self.storage_class is None) == (self.claim is None):
            raise ValueError("needs either storage_class or claim, such as {storage_class: efs-sc}")
        return self


class KubernetesSettings(FrozenModel):
    """Options for the Kubernetes files of `coe plan --write`."""

    protect_head: bool = False
    """Forbid evictions of the head pod, which would interrupt the service. This blocks drains of its node."""
    budget_controller: bool = False
    """Run a small controller that lets drains take one pod at a time, however many the autoscaler has added. Applying
    it requires permission to create a Role.
    """
    ledger_volume: LedgerVolume | None = None
    """A volume on which a classifier service's ledger outlives its pods. Without it or a bucket in `ledger.parquet`,
    no `rayservice.yaml` is written. `null` accepts that each upgrade deletes the ledger.
    """
    restricted: bool = True
    """Run as user 1000 without privileges, as the Pod Security Standard `restricted` requires. Write `false` for an
    image that must run as root.
    """
    ephemeral_storage_gib: PositiveCount = 8
    """Local disk that each pod requests, for logs, downloads and the ledger."""
    fixed_ports: bool = False
    """Use only known ports between pods, and list them in a headless Service, as Istio's mutual TLS requires."""
    eks_auto_mode: bool = False
    """Omit the label of EKS managed node groups from node affinities. EKS Auto Mode ignores pods that name it."""
    prefer_one_zone: bool = False
    """Let pods prefer the zone of the service's other pods, because traffic between zones is billed."""

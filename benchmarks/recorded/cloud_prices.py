"""An alias of `coe.cost.sources.cloud_vm`."""

from coe.cost.sources.cloud_vm import read

__all__ = ["read"]

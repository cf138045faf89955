"""An alias of `coe.members.recorded.topk`."""

from coe.members.recorded.topk import read

__all__ = ["read"]

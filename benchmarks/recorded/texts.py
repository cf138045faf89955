"""An alias of `coe.members.recorded.texts`."""

from coe.members.recorded.texts import read

__all__ = ["read"]

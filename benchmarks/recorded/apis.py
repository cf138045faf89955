"""An alias of `coe.members.recorded.apis`."""

from coe.members.recorded.apis import read

__all__ = ["read"]

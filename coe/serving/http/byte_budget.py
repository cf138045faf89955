"""A router's budget for the bytes of the requests in flight.

A request claims its `Content-Length` before its body is kept, and the size of its items once they are parsed. Small
requests claim nothing, so that no client can lock them out. The tiers' queues bound their number.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from coe.router.queries import Item, Overloaded, holds_files
from coe.types import Access, Plan
from coe.types.causes import ROUTER_FULL, Cause

BUDGET_BYTES = 128 * 2**20
"""A quarter of the memory that a plan reserves for a router. A body is held twice while it is read."""
SMALL_BYTES = 32 * 2**10
RETRY_S = 1.0

_MAX_SPARED_BYTES = 32 * 2**20
"""A request must leave as much free as it takes, up to this amount, so that large ones leave room for medium ones."""


def budget_bytes(plan: Plan, access: Access) -> int:
    """Return the budget of one router. It holds two bodies of the largest size, and the planned load for one SLO."""
    workload = plan.workload
    item_bytes = 0 if workload.payload is None else workload.payload.item_bytes
    planned_bytes = item_bytes * workload.rate_per_s * workload.latency_s / plan.router.replicas
    return int(max(BUDGET_BYTES, 2 * access.max_body_bytes, planned_bytes))


class ByteBudget:
    """The bytes that all requests in flight have claimed.

    Args:
        limit_bytes: Returns the budget.
        on_rejection: Receives the error of each request that does not fit.
    """

    def __init__(self, limit_bytes: Callable[[], int], on_rejection: Callable[[Overloaded], None]) -> None:
        self.limit_bytes = limit_bytes
        self.on_rejection = on_rejection
        self.held_bytes = 0


class Claim:
    """The part of a budget that one request holds, until `release`."""

    def __init__(self, budget: ByteBudget) -> None:
        self._budget = budget
        self._bytes = 0

    def reserve(self, size_bytes: int) -> None:
        """Hold at least so many bytes, or raise `Overloaded`."""
        if size_bytes <= max(SMALL_BYTES, self._bytes):
            return

        others_bytes = self._budget.held_bytes - self._bytes
        if others_bytes + size_bytes + min(size_bytes, _MAX_SPARED_BYTES) > self._budget.limit_bytes():
            self.release()
            error = Overloaded(RETRY_S, Cause(ROUTER_FULL))
            self._budget.on_rejection(error)
            raise error

        self._hold(size_bytes)

    def hold_items(self, items: Iterable[Item]) -> None:
        """Hold the size of the parsed items instead of that of their body. Decoded images may exceed the budget."""
        size_bytes = sum(len(item[0]) if holds_files(item) else item.nbytes for item in items)
        self._hold(size_bytes if size_bytes > SMALL_BYTES else 0)

    def release(self) -> None:
        """Give all bytes back."""
        self._hold(0)

    def _hold(self, size_bytes: int) -> None:
        self._budget.held_bytes += size_bytes - self._bytes
        self._bytes = size_bytes

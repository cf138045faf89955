"""A router's budget for the bytes of the requests in flight.

A request claims room for its `Content-Length` before its body is kept, and the size of its items once they are parsed.
Those can be far larger: a text takes four bytes per character, and an image may become an array of pixels. Small
requests claim nothing, so that no client can lock them out. The tiers' queues bound their number.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from coe.errors import Problem
from coe.router.queries import Item, Overloaded, TooMuchWork, size_of
from coe.types import Access, Plan, Pool
from coe.types.causes import ROUTER_FULL, Cause

BUDGET_BYTES = 128 * 2**20
"""A quarter of the memory that a plan reserves for a router. A body is held twice while it is read."""
SMALL_BYTES = 32 * 2**10
RETRY_S = 1.0

_MAX_SPARED_BYTES = 32 * 2**20
"""A request must leave as much free as it takes, up to this amount, so that large ones leave room for medium ones."""
MAX_REQUEST_BYTES = BUDGET_BYTES - _MAX_SPARED_BYTES
"""The most that one request can claim of the smallest budget."""
_CHAR_BYTES = 4


def budget_bytes(plan: Plan, access: Access) -> int:
    """Return the budget of one router. It holds two bodies of the largest size, and the planned load for one SLO."""
    workload = plan.workload
    item_bytes = 0 if workload.payload is None else workload.payload.item_bytes
    planned_bytes = item_bytes * workload.rate_per_s * workload.latency_s / plan.router.replicas
    return int(max(BUDGET_BYTES, 2 * access.max_body_bytes, planned_bytes, 2 * _array_bytes(plan.pool)))


def _array_bytes(pool: Pool) -> int:
    """Return a bound on the size of an item that is an array, so that one always fits."""
    return (8 if pool.is_integer else 4) * math.prod(pool.input_shape) if pool.is_array else 0


def body_growth(pool: Pool) -> int:
    """Return the bytes to reserve for each byte of a body, until it is parsed."""
    return _CHAR_BYTES if pool.is_text or pool.is_record else 1


class ByteBudget:
    """The bytes that all requests in flight have claimed.

    Args:
        limit_bytes: Returns the budget.
        on_rejection: Receives the error of each request that does not fit.
        growth: The bytes to reserve for each byte of a body.
    """

    def __init__(
        self, limit_bytes: Callable[[], int], on_rejection: Callable[[Overloaded], None], growth: int = 1
    ) -> None:
        self.growth = growth
        self.limit_bytes = limit_bytes
        self.on_rejection = on_rejection
        self.held_bytes = 0

    @property
    def max_claim_bytes(self) -> int:
        """The most that a request can claim while no other holds anything."""
        limit_bytes = self.limit_bytes()
        return max(limit_bytes // 2, limit_bytes - _MAX_SPARED_BYTES)


class Claim:
    """The part of a budget that one request holds, until `release`."""

    def __init__(self, budget: ByteBudget) -> None:
        self._budget = budget
        self._bytes = 0

    def reserve(self, body_bytes: int) -> None:
        """Hold room for a body of at least this size, or raise `Overloaded`."""
        if body_bytes > SMALL_BYTES:
            self._grow_to(min(body_bytes * self._budget.growth, self._budget.max_claim_bytes))

    def hold_items(self, items: Iterable[Item]) -> None:
        """Hold the size of the parsed items instead of the room for their body.

        Raises:
            Overloaded: They do not fit now.
            TooMuchWork: They never would.
        """
        size_bytes = sum(map(size_of, items))
        if size_bytes <= SMALL_BYTES * self._budget.growth:
            self.release()
            return

        if size_bytes > (max_bytes := self._budget.max_claim_bytes):
            rule = f"must take at most {max_bytes} bytes once they are parsed"
            raise TooMuchWork(Problem("items", rule, f"{size_bytes} bytes", "send fewer items in a request"))

        self._grow_to(size_bytes)
        self._hold(size_bytes)

    def _grow_to(self, size_bytes: int) -> None:
        if size_bytes <= self._bytes:
            return

        others_bytes = self._budget.held_bytes - self._bytes
        if others_bytes + size_bytes + min(size_bytes, _MAX_SPARED_BYTES) > self._budget.limit_bytes():
            self.release()
            error = Overloaded(RETRY_S, Cause(ROUTER_FULL))
            self._budget.on_rejection(error)
            raise error.copy()

        self._hold(size_bytes)

    def release(self) -> None:
        """Give all bytes back."""
        self._hold(0)

    def _hold(self, size_bytes: int) -> None:
        self._budget.held_bytes += size_bytes - self._bytes
        self._bytes = size_bytes

"""Pins: the parts of a placement that a user has fixed. The planner chooses the rest."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from coe.placement.solver.columns import Column
from coe.types import Offer


@dataclass(frozen=True)
class Pin:
    """Restricts a member to some node types, and optionally fixes how it runs there.

    A member with pins runs nowhere else. Its pins have no node type in common.

    Attributes:
        member: The member's name.
        node_types: The node types on which it may run.
        replicas: The exact number of replicas on all these node types together; None leaves it to the planner.
        share: The share of one device that each replica owns. It is always set together with `replicas`.
        batch_size: The maximum batch size; None leaves it to the planner.
        on_vcpus: Whether the member uses the vCPUs of GPU nodes, and not their GPUs.
        shared: Whether it shares replicas with the members of its tier that are pinned alike; see `allows_sharing`.
        is_overflow: Whether an autoscaled plan uses these node types only when the member's other replicas are full.
    """

    member: str
    node_types: frozenset[str]
    replicas: int | None = None
    share: float | None = None
    batch_size: int | None = None
    on_vcpus: bool = False
    shared: bool | None = None
    is_overflow: bool = False

    @property
    def allows_sharing(self) -> bool:
        """Whether the replicas may hold other members too. By default, a fixed share is the member's own."""
        return self.share is None if self.shared is None else self.shared

    def allows(self, column: Column) -> bool:
        """Return whether the column runs this pin's member in a way that the pin permits."""
        return (
            column.member == self.member
            and column.offer.node_type in self.node_types
            and (column.on_vcpus == self.on_vcpus or not column.offer.accelerators_per_node)
            and self.share in (None, column.share)
            and self.batch_size in (None, column.batch_size)
        )


Pins = tuple[Pin, ...]


def allowed_columns(columns: Iterable[Column], pins: Pins) -> tuple[Column, ...]:
    """Return the columns that a pin allows, and all columns of members without pins."""
    pinned_members = {pin.member for pin in pins}
    return tuple(c for c in columns if c.member not in pinned_members or any(pin.allows(c) for pin in pins))


def pinned_elsewhere(members: Iterable[str], offers: Iterable[Offer], pins: Pins) -> tuple[str, ...]:
    """Return the members whose pins allow none of a cluster's offers."""
    node_types = {offer.node_type for offer in offers if not offer.for_routers}
    pinned = {pin.member for pin in pins}
    pinned_here = {pin.member for pin in pins if pin.node_types & node_types}
    return tuple(member for member in members if member in pinned - pinned_here)


def has_fixed_split(pins: Pins) -> bool:
    """Return whether several pins fix one member's replicas."""
    counted = [pin.member for pin in pins if pin.replicas]
    return len(counted) > len(set(counted))


def without_replica_counts(pins: Pins) -> Pins:
    """Return the pins with their numbers of replicas left open, for planning at another load."""
    return tuple(replace(pin, replicas=None) for pin in pins)

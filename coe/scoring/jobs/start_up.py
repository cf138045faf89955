"""The time that a job with a deadline allows for nodes to start."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from coe.types.jobs import Pass


@dataclass(frozen=True)
class StartUp:
    """The start-up times of a job's instance types. Nodes are billed while they start.

    Attributes:
        start_s: The time to start a node, by instance type.
        running: The number of nodes that already run, by instance type.
    """

    start_s: Mapping[str, float] = field(default_factory=dict)
    running: Mapping[str, int] = field(default_factory=dict)

    def wait_s(self, planned: Pass) -> float:
        """Return the time for which a pass waits for its nodes, if no pass precedes it."""
        needs_new_nodes = planned.rows > 0 and planned.nodes > self.running.get(planned.node_type, 0)
        return self.start_s.get(planned.node_type, 0.0) if needs_new_nodes else 0.0

    def add_to(self, passes: Sequence[Pass]) -> tuple[Pass, ...]:
        """Return consecutive passes with their waits. A pass takes over the nodes of the one before it."""
        delayed = []
        previous_nodes: dict[str, int] = {}
        for planned in passes:
            has_nodes = planned.nodes <= previous_nodes.get(planned.node_type, 0)
            delayed.append(planned if has_nodes else _delayed(planned, self.wait_s(planned)))
            if planned.rows:
                previous_nodes = {planned.node_type: planned.nodes}
        return tuple(delayed)


def _delayed(planned: Pass, wait_s: float) -> Pass:
    if not wait_s:
        return planned

    seconds = planned.seconds + wait_s
    return planned.model_copy(update={"seconds": seconds, "usd": planned.usd * seconds / planned.seconds})

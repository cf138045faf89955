"""Plans a scoring job: the cheapest way to run its passes, one after another, within a deadline.

Each pass has a list of options: an instance type with a number of nodes, or a hosted model's API. Choosing one option
per pass is a multiple-choice knapsack problem. It is solved exactly by dynamic programming over the passes, keeping
only the Pareto front of time and cost.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from coe.cost.model import SECONDS_PER_HOUR
from coe.types import Offer
from coe.types.jobs import BATCH_API, Pass

MAX_NODES = 256

BATCH_WINDOW_S = 24 * SECONDS_PER_HOUR
"""The time within which a provider's batch API completes a batch."""

RESERVE = 1.25
"""The factor by which passes may be slower than estimated, and still meet the deadline."""


class _Schedule(NamedTuple):
    """A choice of options for some passes, with the deadline that it needs and its cost."""

    seconds: float
    usd: float
    passes: tuple[Pass, ...]


def node_options(
    model: str, rows: int, offer: Offer, counts: Sequence[int], node_row_s: float, start_s: float, min_s: float
) -> list[Pass]:
    """Return the options for running a pass on one instance type.

    Args:
        model: The model's name.
        rows: The number of rows in the pass.
        offer: The instance type.
        counts: The numbers of nodes to consider; there is one option for each.
        node_row_s: The time that one node takes per row.
        start_s: The billed time before the first row.
        min_s: The time to read the rows, which more nodes do not shorten.
    """
    node_usd_per_s = offer.usd_per_hour / SECONDS_PER_HOUR
    options = []
    for nodes in counts:
        seconds = start_s + max(min_s, rows * node_row_s / nodes) if rows else 0.0
        usd = nodes * seconds * node_usd_per_s
        options.append(Pass(model=model, rows=rows, node_type=offer.node_type, nodes=nodes, seconds=seconds, usd=usd))
    return options


def required_deadline_s(passes: Sequence[Pass]) -> float:
    """Return the shortest deadline that these passes meet with their reserve.

    A batch API needs no reserve, because its window is already an upper limit.
    """
    return sum(pass_.seconds * (1.0 if pass_.node_type == BATCH_API else RESERVE) for pass_ in passes)


def cheapest_passes(options: Sequence[Sequence[Pass]], deadline_s: float = math.inf) -> tuple[Pass, ...] | None:
    """Choose one option per pass, for the lowest cost and then the shortest time; None if none meets the deadline."""
    front = [_Schedule(0.0, 0.0, ())]
    for pass_options in options:
        steps = [_Schedule(required_deadline_s([option]), option.usd, (option,)) for option in pass_options]
        steps = _pareto_front(steps, deadline_s)

        extended = [
            _Schedule(schedule.seconds + step.seconds, schedule.usd + step.usd, schedule.passes + step.passes)
            for schedule in front
            for step in steps
        ]
        front = _pareto_front(extended, deadline_s)
    return front[-1].passes if front else None


def cheapest_in_one_region(
    options: Sequence[Sequence[Pass]], offers: Sequence[Offer], deadline_s: float
) -> tuple[Pass, ...] | None:
    """Choose like `cheapest_passes`, but with all nodes in one region of one provider, so that they form a cluster."""
    region_of = {offer.node_type: (offer.provider, offer.region) for offer in offers if offer.provider}
    regions = dict.fromkeys(region_of.values()) or [("", "")]

    choices = []
    for region in regions:
        # APIs and nodes without a provider are available in every region.
        available = [
            [option for option in pass_options if region_of.get(option.node_type, region) == region]
            for pass_options in options
        ]
        passes = cheapest_passes(available, deadline_s)
        if passes:
            choices.append(passes)
    return min(choices, key=lambda passes: sum(pass_.usd for pass_ in passes), default=None)


def _pareto_front(schedules: Sequence[_Schedule], deadline_s: float) -> list[_Schedule]:
    """Return the schedules within the deadline that are cheaper than every faster one, fastest first."""
    front: list[_Schedule] = []
    for schedule in sorted(schedules, key=lambda schedule: (schedule.seconds, schedule.usd)):
        is_cheaper = not front or schedule.usd < front[-1].usd * (1 - 1e-9)
        if schedule.seconds <= deadline_s and is_cheaper:
            front.append(schedule)
    return front

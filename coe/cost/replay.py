"""The replay of a load on an autoscaled fleet. Forecasts and cost reports both price a load with it.

It is a fluid approximation of the service's policy (`coe.router.scaling`) and of the cloud, with three rules:

1. The fleet is sized for the highest load of the peak window, once the policy has had time to notice that load.
2. A node is billed from its request until it has been empty for `node_idle_s`.
3. A node joins the cluster its start-up time after its request.

The fleet starts with the size that the first step needs.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple, Self

import numpy as np

from coe.cost.peaks import peak_load, recent_max
from coe.types import FloatArray, IntArray, Scaling
from coe.types.loads import LoadCurve, RentSteps

STEP_S = 30.0
MAX_STEPS = 2_000_000
"""Longer traces are replayed in longer steps."""
COMPACTION_S = 300.0
"""The time after which Ray Serve moves the replicas of different models together, which empties a node."""


class NodeCounts(NamedTuple):
    """The nodes that are paid for in each step, and those of them that have finished starting."""

    billed: IntArray
    running: IntArray


@dataclass(frozen=True)
class SteppedLoad:
    """A load in steps that are short enough for the autoscaler's delays."""

    rate_per_s: FloatArray
    step_s: float

    @classmethod
    def of(cls, load: LoadCurve) -> Self:
        """Divide each bin into equal steps, so that every request is replayed exactly once."""
        wanted = math.ceil(load.bin_s / STEP_S)
        affordable = MAX_STEPS // len(load.rate_per_s)
        steps_per_bin = max(1, min(wanted, affordable))
        return cls(np.repeat(load.rate_per_s, steps_per_bin), load.bin_s / steps_per_bin)

    def steps(self, seconds: float) -> int:
        """Return the number of steps that a delay takes, rounded up."""
        return math.ceil(seconds / self.step_s - 1e-9)

    def sized_for_per_s(self, scaling: Scaling) -> FloatArray:
        """Return the load that the fleet is sized for in each step (rule 1)."""
        peak_per_s = peak_load(self.rate_per_s, self.step_s, scaling)
        noticed_step = np.arange(len(peak_per_s)) - self.steps(_reaction_s(scaling))
        return peak_per_s[np.maximum(0, noticed_step)]

    def node_counts(self, needed: IntArray, scaling: Scaling, start_s: float, *, is_shared: bool = False) -> NodeCounts:
        """Return the nodes that the cloud provides (rules 2 and 3).

        Args:
            needed: The nodes that the replicas occupy in each step.
            scaling: The autoscaling settings.
            start_s: The start-up time of a node.
            is_shared: Whether several models run on these nodes, so that they empty later.
        """
        idle_s = scaling.node_idle_s + (COMPACTION_S if is_shared else 0.0)
        billed = recent_max(needed, self.steps(idle_s))
        running = recent_min(billed, self.steps(start_s))
        return NodeCounts(billed, running)


def replay_rent(fleets: RentSteps, load: LoadCurve, scaling: Scaling, gpu_start_s: float | None = None) -> FloatArray:
    """Return the mean dollars per hour of the running nodes, for each bin of a load.

    Args:
        fleets: The sizes that the fleet can have, as a plan stores them.
        load: The load over time.
        scaling: The autoscaling settings.
        gpu_start_s: The start-up time of the fleet's GPU nodes, if it has any and that time is not `node_start_s`.
    """
    start_s = scaling.node_start_s if gpu_start_s is None else gpu_start_s
    max_rate_per_s, usd_per_hour = np.array(fleets).T
    stepped = SteppedLoad.of(load)

    # Each size contains the smaller ones, so its index rises and falls like a number of nodes.
    sufficient_size = np.searchsorted(max_rate_per_s, stepped.sized_for_per_s(scaling))
    needed_size = np.minimum(sufficient_size, len(fleets) - 1)
    running_size = stepped.node_counts(needed_size, scaling, start_s).running

    by_bin = usd_per_hour[running_size].reshape(len(load.rate_per_s), -1)  # (bins, steps per bin)
    mean_usd_per_hour: FloatArray = by_bin.mean(axis=1)
    return mean_usd_per_hour


def memory_s(scaling: Scaling) -> float:
    """Return an upper bound on the time for which a load still affects the fleet."""
    delays_s = (
        _reaction_s(scaling),
        scaling.effective_peak_window_s,
        scaling.node_idle_s + COMPACTION_S,
        max(scaling.node_start_s, scaling.effective_gpu_node_start_s),
    )
    return sum(delay_s + STEP_S for delay_s in delays_s)


def recent_min(counts: IntArray, steps: int) -> IntArray:
    """Return the smallest count of each step and the `steps` before it."""
    return -recent_max(-counts, steps)


def _reaction_s(scaling: Scaling) -> float:
    return scaling.look_back_s + scaling.upscale_delay_s

"""Adds up a network's operations, by the same rules for torch and for ONNX.

An operator without a formula is charged the arithmetic that a core does in its measured time. That is noisy, so it
applies only if such operators take much of the time. All other counts are the same on every machine.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from coe.cost.gpu_time import CORE_FLOPS_PER_S, Work

MIN_UNKNOWN_SHARE = 0.2
"""The share of the time from which unknown operators are charged."""
MIN_UNKNOWN_S = 0.001
"""Their least time in the counted batch. Anything shorter may be the overhead of the calls."""
RECOUNTS = 2


@dataclass
class Tally:
    """The totals over all passes through a network. See `Work` for the counts.

    Attributes:
        known_s: The time on a CPU of the operators that were counted.
        unknown_s: The time of each other operator.
    """

    passes: int = 0
    calls: float = 0.0
    weights: float = 0.0
    recurrent_steps: float = 0.0
    flops: float = 0.0
    depthwise_flops: float = 0.0
    activations: float = 0.0
    peak_activations: float = 0.0
    known_s: float = 0.0
    unknown_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    def add_recurrence(self, steps: int, layers: int, recurrent_weights: int) -> None:
        """Add the steps of recurrent layers, each direction being a layer. Every step reads their weights again."""
        self.recurrent_steps += steps * layers
        self.weights += (steps - 1) * recurrent_weights

    @property
    def charged_s(self) -> float:
        """The time of the unknown operators, or 0 if it is negligible."""
        unknown_s = sum(self.unknown_s.values())
        known_s = max(self.known_s, self.flops / CORE_FLOPS_PER_S)  # the caller may have skipped the products
        is_material = unknown_s >= max(MIN_UNKNOWN_S, MIN_UNKNOWN_SHARE * (known_s + unknown_s))
        return unknown_s if is_material else 0.0


def tally_work(count: Callable[[], Tally], items: int) -> Work:
    """Return the work of a network, from a function that passes so many items through it."""
    tally = count()
    for _ in range(RECOUNTS):  # a first call, or a busy machine, can make any operator look slow
        if tally.charged_s:
            tally = min(tally, count(), key=lambda counted: counted.charged_s)

    slowest_s = max(tally.unknown_s.values(), default=0.0)
    names = sorted(name for name, seconds in tally.unknown_s.items() if seconds >= MIN_UNKNOWN_SHARE * slowest_s)
    return Work(
        calls=tally.calls / tally.passes,
        weights=tally.weights / tally.passes,
        recurrent_steps=tally.recurrent_steps / tally.passes,
        flops=tally.flops / items,
        depthwise_flops=tally.depthwise_flops / items,
        activations=tally.activations / items,
        peak_activations=tally.peak_activations / items,
        unknown_flops=CORE_FLOPS_PER_S * tally.charged_s / items,
        unknown_operators=tuple(names) if tally.charged_s else (),
    )

"""Simulated audits for the drift alert, and hostile traffic for the controller behind `tighten`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import numpy as np

from coe.ledger.report.sums.drift import AuditCounts, DriftAlert
from coe.router.tightening import GateController

AUDITED = 0.02
EARLY = 0.95
THRESHOLD = 0.02


def alert_times(alert: DriftAlert, disagreement: float, audits: int, rng: np.random.Generator) -> Iterator[int]:
    """Feed audits to an alert, and yield their count each time it fires."""

    def add(observed: int, differing: int) -> None:
        early = observed + int(rng.negative_binomial(observed, AUDITED))
        answers = early + int(rng.negative_binomial(early, EARLY))
        alert.add(AuditCounts(0.0, 0.0, answers, early, observed, differing), THRESHOLD, may_clear=True)

    # Agreeing audits only lower the evidence, so a run of them can be added at once.
    count = 0
    while count < audits:
        agreeing = int(rng.geometric(disagreement / EARLY)) - 1
        if agreeing:
            add(agreeing, 0)

        was_firing = alert.since_s is not None
        add(1, 1)
        count += agreeing + 1
        if not was_firing and alert.since_s is not None:
            yield count


# --- The bound ---

HOSTILE_LIMIT = 0.002
"""A low limit and short runs leave the bound the least room."""
HOSTILE_QUERIES = 2000
MIN_PROBABILITY = 0.1


@dataclass(frozen=True)
class Adversary:
    """Traffic that watches the controller. Its differing answers always have the highest score so far.

    Attributes:
        differs: Whether the next answer differs, given the percentage that is withheld.
        probability: The next audit probability, given the same.
        hidden_audits: The number of differing audits whose results are held back.
    """

    differs: Callable[[int], bool] = lambda _percent: True
    probability: Callable[[int], float] = lambda _percent: MIN_PROBABILITY
    hidden_audits: int = 0


ADVERSARIES = {
    "every answer differs": Adversary(),
    "pauses before the gates close": Adversary(differs=lambda percent: percent < 90),
    "ten results always late": Adversary(hidden_audits=10),
    "changing audit probability": Adversary(probability=lambda percent: MIN_PROBABILITY if percent % 4 else 1.0),
}


def largest_excess(adversary: Adversary, rng: np.random.Generator) -> float:
    """Return the most differing answers beyond the limit at any time of one run."""
    controller = GateController(HOSTILE_LIMIT, rng, lambda _percent: None)
    in_flight: deque[float] = deque()
    excess = 0.0
    largest = 0.0

    for number, draw in enumerate(rng.random(HOSTILE_QUERIES).tolist()):
        differs = adversary.differs(controller.withheld_percent)
        probability = adversary.probability(controller.withheld_percent)
        is_served = not controller.withholds(0, (number if differs else 0,))
        controller.count_answer()

        if is_served and differs and draw < probability:
            in_flight.append(probability)
        if len(in_flight) > adversary.hidden_audits:
            controller.count_difference(in_flight.popleft())

        excess += (is_served and differs) - HOSTILE_LIMIT
        largest = max(largest, excess)

    return largest

"""The inputs of a simulated service: a plan, queries, and the conditions of its machines."""

from __future__ import annotations

from dataclasses import dataclass

from coe.types import Audits, FloatArray, IntArray, Plan, Profiles, Scenario
from coe.types.tables import PredictionTable


@dataclass(frozen=True)
class SimulationInputs:
    """One run. arrival_s: (queries,), rising seconds from 0.    item: (queries,), the row of `table` that each replays."""

    plan: Plan
    profiles: Profiles
    table: PredictionTable
    arrival_s: FloatArray
    item: IntArray
    scenario: Scenario
    audits: Audits | None
    seed: int
    warm_up_s: float

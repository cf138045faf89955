"""The record of a job that scores a table: its passes, its certificate and its result."""

from __future__ import annotations

from typing import Literal

from coe.types.base import Count, Fraction, FrozenModel, NotNegative, OpenFraction, PositiveCount
from coe.types.cascades import Cascade

API, BATCH_API = "API", "batch API"
"""The `node_type` of a hosted model's pass."""


class Pass(FrozenModel):
    """One model's run over the rows that reach it, with the estimated time and cost."""

    model: str
    rows: Count
    node_type: str
    nodes: Count = 0
    """0 for a hosted model."""
    seconds: NotNegative
    usd: NotNegative


class FirstTier(FrozenModel):
    """The cheap models of a table's cascade, chosen on the pilot sample. Their threshold is still open."""

    members: tuple[str, ...]
    rule: Literal["margin", "vote"]
    thresholds: tuple[float, ...]
    """The candidates, in the order in which they are tested: the strictest first."""
    sample_rows: PositiveCount
    """The size of the certification sample."""
    accepted: Fraction
    """The expected share of the rows that the tier answers."""


class TableCertificate(FrozenModel):
    """The result of the test that at most `max_differing` of a table's rows differ from the reference model's answers."""

    max_differing: OpenFraction
    confidence: OpenFraction
    accepted: Count
    """The rows that the first tier answers."""
    sampled: Count
    """The size of the certification sample."""
    differing: Count
    """The sampled rows that reach the threshold, and that the reference model answers differently."""


class Job(FrozenModel):
    """A job that scores a table. Its costs are in the ledger."""

    kind: Literal["job"] = "job"
    version: Literal[1] = 1
    id: str
    """A fingerprint of the table, the models and the guarantee."""
    table: str
    rows: Count
    reference: str
    started_s: float
    first_tier: FirstTier | None = None
    cascade: Cascade | None = None
    """None until the first tier has a threshold."""
    certificate: TableCertificate | None = None
    baseline_usd: NotNegative | None = None
    """The estimated cost of the reference model alone; None where it is unknown, or cannot meet the deadline."""
    output: str = ""
    output_stamp: str = ""
    """Size and modification time of the output; empty while the job is unfinished."""
    answered: tuple[Count, ...] = ()
    """The rows that each tier has answered."""
    errors: Count = 0

    @property
    def is_finished(self) -> bool:
        """True once the output is written."""
        return bool(self.output_stamp)

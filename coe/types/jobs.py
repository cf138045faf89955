"""The record of a job that scores a table: its passes, its certificate and its result."""

from __future__ import annotations

from typing import ClassVar, Literal

from coe.types.base import Count, ExtendedModel, Fraction, FrozenModel, NotNegative, OpenFraction, PositiveCount
from coe.types.cascades import Cascade
from coe.types.pool import Member
from coe.types.recall_losses import RecallLoss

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


class TierEvidence(FrozenModel):
    """Counts of random rows that the reference model has answered, by the first of a tier's thresholds they reach."""

    sampled: tuple[NotNegative, ...]
    """Rows of earlier jobs may count as fractions."""
    differing: tuple[NotNegative, ...]
    """Those among them that the tier answers differently."""


class KeptTier(FrozenModel):
    """A certified first tier that a job leaves for later jobs. They certify it again."""

    version: Literal[1] = 1
    tier: FirstTier
    """Its last threshold is the one that was certified when the tier was chosen."""
    students: tuple[Member, ...]
    """Those of its models that were trained."""
    max_differing: OpenFraction
    evidence: TierEvidence
    accepted: Fraction
    """The share of random rows that it answered when its students were new."""


class TableCertificate(ExtendedModel):
    """The result of the test that at most `max_differing` of a table's rows differ from the reference model's answers."""

    added: ClassVar[tuple[str, ...]] = ("recall_losses", "class_limits")
    max_differing: OpenFraction
    confidence: OpenFraction
    accepted: Count
    """The rows that the first tier answers."""
    sampled: Count
    """The size of the certification sample."""
    differing: Count
    """The sampled rows that reach the threshold, and that the reference model answers differently."""
    recall_losses: tuple[RecallLoss, ...] = ()
    """The rare classes of which the cascade misses much in the sample."""
    class_limits: tuple[tuple[str, OpenFraction], ...] = ()
    """Rare classes, each with the largest share of the reference model's answers with it that the cascade misses."""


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
    shares_answers: bool = False
    """Whether rows with equal items share one hosted answer. A stored job without this key finishes as it was planned."""
    reuses: Literal["nothing", "students", "tier"] = "nothing"
    """What the job takes from the last one: its students, or its whole first tier, which needs no pilot sample."""
    kept: KeptTier | None = None
    """The tier that it reuses."""
    draw: Count = 0
    """The number of earlier jobs. A job that builds on them draws its certification sample with this number."""
    settled_rows: Count = 0
    """The rows outside the pilot sample whose reference answers were stored when the first tier was chosen."""
    reused_rows: Count = 0
    """The rows whose reference answers an earlier job has paid for."""
    completed_passes: tuple[str, ...] = ()
    """The models that have answered all rows that reach them."""
    unpriced_usd: NotNegative = 0.0
    """The assumed price of the requests that the ledger cannot price. It counts toward the spending limit."""

    @property
    def is_finished(self) -> bool:
        """True once the output is written."""
        return bool(self.output_stamp)

"""The accuracy of the answers: compared with single models, the certificate's claim, and the offline cascade."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from coe.cascade.evaluate import CONFIDENCE, accuracy_interval, loss_mask, route
from coe.cascade.paired import excess_upper_bound
from coe.cost import formatting
from coe.ledger.report.findings.by_class import classes_served, mistakes_served
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.queries import Block, CompactQueries
from coe.ledger.report.types import (
    AccuracyLoss,
    AccuracyRow,
    ClassServed,
    Mismatch,
    Role,
)
from coe.types import BoolArray, Certificate, Claim, IntArray, Plan
from coe.types.tables import PredictionTable

EXAMPLES = 5


@dataclass(frozen=True)
class Quality:
    """The accuracy of the answers, as far as it is known.

    Attributes:
        rows: That of the cascade, the baseline and the reference model.
        loss: The loss that the certificate limits.
        on_balance: The loss that the accuracy target limits.
        mismatch: The answers that differ from the offline cascade's.
        observed: The accuracy on the labeled queries.
        by_tier: The same for the queries that each tier answered.
        audits: The results of the audits.
        classes: The recall of each class.
        mistakes_usd: The cost of misclassifications per query.
    """

    rows: tuple[AccuracyRow, ...] = ()
    loss: AccuracyLoss | None = None
    on_balance: AccuracyLoss | None = None
    mismatch: Mismatch | None = None
    observed: float | None = None
    by_tier: tuple[float | None, ...] | None = None
    audits: Audited | None = None
    classes: tuple[ClassServed, ...] = ()
    mistakes_usd: float | None = None


def judge(plan: Plan, asked: CompactQueries, table: PredictionTable | None, audits: Audited | None) -> Quality:
    """Compare the answers with their labels, and with the offline predictions in `table`."""

    def accuracy_of_tier(tier: int) -> float | None:
        return asked.accuracy_of(lambda block: block.tiers == tier)

    return Quality(
        rows=accuracy_rows(plan, asked, table),
        loss=loss_of(plan, asked, table),
        on_balance=lost_on_balance(plan, asked, table),
        mismatch=mismatch_of(plan, asked, table),
        observed=asked.accuracy,
        by_tier=tuple(map(accuracy_of_tier, range(len(plan.cascade.tiers)))),
        audits=audits,
        classes=classes_served(plan, asked, table, audits),
        mistakes_usd=mistakes_served(plan, asked),
    )


def accuracy_rows(plan: Plan, asked: CompactQueries, table: PredictionTable | None) -> tuple[AccuracyRow, ...]:
    """The accuracy of the cascade as served, and of the best single model and the reference on the same queries."""
    items = asked.count(lambda b: b.judged)
    if not items:
        return ()

    correct = asked.count(lambda b: b.judged & b.correct)
    rows = [_measured_row("cascade", "cascade", correct, items, "as served")]
    if plan.workload.is_label_free:  # The reference model agrees with itself.
        return tuple(rows)

    if plan.baseline is not None:
        planned = AccuracyRow(
            name=plan.baseline.member,
            role="best single model",
            accuracy=plan.baseline.accuracy,
            low=None,
            high=None,
            items=0,
            source="plan, certification split",
        )
        rows.append(_offline_row(planned.name, planned.role, asked, table) or planned)

    if reference := _offline_row(plan.workload.reference, "reference", asked, table):
        rows.append(reference)
    return tuple(rows)


def _offline_row(member: str, role: Role, asked: CompactQueries, table: PredictionTable | None) -> AccuracyRow | None:
    """Return a model's accuracy on the judged queries, or None if the table lacks its answers to them."""
    if table is None or member not in table.members or not asked.are_recorded():
        return None

    column = table.columns([member])[0]
    items = asked.count(lambda b: b.judged)
    correct = asked.count(lambda b: b.judged & (_recorded(column, b, table) == b.labels))
    return _measured_row(member, role, correct, items, "recorded answers to the same queries")


def _measured_row(name: str, role: Role, correct: int, items: int, source: str) -> AccuracyRow:
    low, high = accuracy_interval(correct, items)
    return AccuracyRow(name=name, role=role, accuracy=correct / items, low=low, high=high, items=items, source=source)


def _recorded(column: int, block: Block, table: PredictionTable) -> IntArray:
    """(queries,) recorded answers of a member, for queries in the table."""
    recorded: IntArray = table.answers[np.maximum(block.rows, 0), column]
    return recorded


def row_of(rows: Sequence[AccuracyRow], role: Role) -> AccuracyRow | None:
    return next((row for row in rows if row.role == role), None)


def loss_of(plan: Plan, asked: CompactQueries, table: PredictionTable | None) -> AccuracyLoss | None:
    """The rate at which the cascade was wrong where the certificate's reference is right."""
    certificate = plan.cascade.certificate
    if certificate is None:
        return None
    return _loss(asked, table, certificate.reference, certificate.claim, certificate.epsilon, certificate.delta)


def lost_on_balance(plan: Plan, asked: CompactQueries, table: PredictionTable | None) -> AccuracyLoss | None:
    """The accuracy that the cascade lost against the promise's reference on the same queries, certified or not."""
    work = plan.workload
    return _loss(asked, table, work.reference, "excess", work.max_accuracy_loss, work.delta)


def _loss(
    asked: CompactQueries, table: PredictionTable | None, reference: str, claim: Claim, epsilon: float, delta: float
) -> AccuracyLoss | None:
    """The claimed quantity as observed; None where the reference's answers to these queries are unknown."""
    if table is None or not asked.are_recorded() or reference not in table.members:
        return None

    column = table.columns([reference])[0]
    n = asked.count(lambda b: b.judged)
    lost = asked.count(lambda b: b.judged & _is_lost(claim, b, _recorded(column, b, table)))
    gained = (
        asked.count(lambda b: b.judged & loss_mask(_recorded(column, b, table), b.answers, b.labels))
        if claim == "excess"
        else 0
    )

    low, high = _rate_interval(claim, lost, gained, n)
    rate = (lost - gained) / n
    reached = "not contradicted" if low <= epsilon else "contradicted"
    return AccuracyLoss(
        reference=reference,
        epsilon=epsilon,
        delta=delta,
        items=n,
        claim=claim,
        losses=lost,
        gains=gained,
        rate=rate,
        low=low,
        high=high,
        verdict="held" if rate <= epsilon + 1e-12 else reached,
    )


def _is_lost(claim: Claim, block: Block, recorded: IntArray) -> BoolArray:
    """(queries,): True for the events that the certificate claims to be rare."""
    if claim == "disagreement":
        return np.asarray(block.answers != recorded, dtype=np.bool_)
    if claim == "error":
        return ~block.correct
    return loss_mask(block.answers, recorded, block.labels)


def _rate_interval(claim: Claim, lost: int, gained: int, n: int) -> tuple[float, float]:
    """Exact 95% interval of the claimed quantity."""
    if claim != "excess":
        return accuracy_interval(lost, n)
    tail = (1 - CONFIDENCE) / 2
    return -excess_upper_bound(gained, lost, n, tail), excess_upper_bound(lost, gained, n, tail)


def claimed(certificate: Certificate) -> str:
    """The claim of a certificate, without its confidence."""
    reference, epsilon = certificate.reference, certificate.epsilon
    if certificate.claim == "excess":
        by_class = f", and {certificate.recall_limits}" if certificate.classes else ""
        if epsilon < 0:
            return f"at least {formatting.points(-epsilon)} more accurate than {reference}{by_class}"
        return f"at most {formatting.points(epsilon)} less accurate than {reference}{by_class}"
    if certificate.claim == "error":
        return f"wrong on at most {formatting.percent(1 - (certificate.min_accuracy or 0.0))}"
    if certificate.claim == "disagreement":
        return f"differs from {reference} on at most {formatting.percent(epsilon)}"
    return f"wrong where {reference} is right on at most {formatting.percent(epsilon)}"


def observed_in_words(loss: AccuracyLoss) -> str:
    """The claimed quantity among the queries served, in words."""
    if loss.claim == "excess":
        change = f"{formatting.points(abs(loss.rate))} {'below' if loss.rate > 0 else 'above'}"
        return f"{loss.losses} lost, {loss.gains} gained of {loss.items}, {change}: {loss.verdict}"
    return f"{loss.losses} of {loss.items}, {formatting.percent(loss.rate, 2)}: {loss.verdict}"


def claim_in_words(plan: Plan) -> str:
    """The claim of the plan's certificate and its evidence, in words."""
    claim = plan.cascade.certificate
    if claim is None:
        return "none; the accuracy is not certified"
    counts = f"{claim.losses} of {claim.items} {claim.split} items"
    if claim.claim == "excess":
        counts = f"{claim.losses} lost and {claim.gains} gained of {claim.items} {claim.split} items"
    bound = f"upper bound {formatting.percent(claim.upper_bound, 2)}"
    if claim.epsilon < 0:
        bound = f"lower bound {formatting.points(-claim.upper_bound)}"
    of_queries = "" if claim.claim == "excess" else " of queries"
    return (
        f"with {formatting.percent(1 - claim.delta, 0)} confidence, {claimed(claim)}{of_queries} "
        f"({counts}, {bound}; {claim.method})"
    )


def mismatch_of(plan: Plan, asked: CompactQueries, table: PredictionTable | None) -> Mismatch | None:
    """Live answers that differ from the offline cascade on the same items, of those for which all voters were up."""
    if table is None:
        return None

    # The route of a borderline query depends on the load, and with a live share on the query's ID.
    offline = route(plan.cascade, table)
    is_fixed = route(plan.cascade.off_peak, table).tier == offline.tier
    if plan.cascade.live_share:
        shadowed = route(plan.cascade.model_copy(update={"live_share": 0.0}), table)
        live = route(plan.cascade.without_shadow, table)
        is_fixed = (live.tier == shadowed.tier) & (live.answer == shadowed.answer)

    compared = answers = tiers = 0
    examples: list[str] = []
    for block in asked.blocks():
        which = block.answered & ~block.degraded & ~block.is_reduced & (block.rows >= 0)
        which &= is_fixed[block.rows]
        rows = block.rows[which]
        other_answer = offline.answer[rows] != block.answers[which]
        other_tier = offline.tier[rows] != block.tiers[which]

        compared += len(rows)
        answers += other_answer.sum()
        tiers += other_tier.sum()
        examples += table.items[rows[other_answer | other_tier][: EXAMPLES - len(examples)]].tolist()

    if not compared:
        return None
    return Mismatch(compared=compared, answers=int(answers), tiers=int(tiers), examples=tuple(examples))

"""Refuses a multi-label model whose outputs would be matched with the labels by a wrong or guessed order."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from coe.cascade.recall import label_indicators
from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.data.labels import listed
from coe.members.checks.class_agreement import are_positions
from coe.members.checks.class_order import FEWEST_ROWS
from coe.members.checks.evidence import MIN_LABELS, Evidence
from coe.members.own_classes import names_its_labels
from coe.types import FloatArray, IntArray, Member
from coe.types.label_sets import label_sets

_MIN_JACCARD = 0.3
"""The overlap of outputs with labels from which they count as these labels."""


def check_label_order(evidence: Evidence) -> None:
    """Raise `InvalidInput` for an order of outputs that the labels or another model contradict, or that is a guess."""
    unnamed = [member for member in evidence.pool.members if _is_read_by_position(evidence, member)]
    if not unnamed:
        return

    truth = _true_labels(evidence)
    witness = _named_witness(evidence, unnamed) if truth is None else truth
    if witness is not None:
        _refuse_contradicted(evidence, unnamed, witness)

    _require_stated_order(evidence, unnamed, truth)
    if witness is None and evidence.reference is not None:
        _refuse_disagreement(evidence, unnamed, evidence.pool.member(evidence.reference))


def _true_labels(evidence: Evidence) -> FloatArray | None:
    """Return whether each row has each label, with NaN for an unlabeled row. None if too few rows have labels."""
    table = evidence.table
    sets = label_sets(table.classes)
    assert sets is not None

    is_labeled = evidence.labels >= 0
    if is_labeled.sum() < MIN_LABELS:
        return None

    if table.true_sets is not None:
        return table.true_sets.astype(np.float64)
    if sets.has_checksums:  # a class does not show its labels
        return None
    return _indicators(evidence, evidence.labels)


def _is_read_by_position(evidence: Evidence, member: Member) -> bool:
    if len(_outputs(member)) < 2 or names_its_labels(member, evidence.folder):
        return False
    return not member.traits.calls_function or evidence.reading(member).is_by_position


def _outputs(member: Member) -> tuple[str, ...]:
    assert member.label_outputs is not None
    return member.label_outputs.names


def _given_labels(evidence: Evidence, member: Member) -> FloatArray:
    return _indicators(evidence, evidence.answers(member.name))


def _indicators(evidence: Evidence, answers: IntArray) -> FloatArray:
    """Return whether each answer has each label, of shape (rows, labels). A missing answer is a row of NaN."""
    return np.where((answers >= 0)[:, np.newaxis], label_indicators(evidence.table, np.maximum(answers, 0)), np.nan)


def _named_witness(evidence: Evidence, unnamed: Sequence[Member]) -> FloatArray | None:
    """Return the labels that a model with named outputs gives, preferably the reference model."""
    named = [member for member in evidence.pool.members if member not in unnamed]
    if not named or evidence.reference is None:
        return None
    return _given_labels(evidence, max(named, key=lambda member: member.name == evidence.reference))


def _refuse_contradicted(evidence: Evidence, unnamed: Sequence[Member], truth: FloatArray) -> None:
    orders = {member.name: _likely_outputs(evidence, member, truth) for member in unnamed}
    wrong = [member for member in unnamed if orders[member.name] != _outputs(member)]
    if not wrong:
        return

    # The key orders the outputs of all these models, so it helps only if they have one order.
    key = evidence.order_key
    first = wrong[0]
    if key is not None and len(set(orders.values())) == 1:
        rule = f"must list the labels in the order of {first.name}'s outputs, which is not {listed(_outputs(first))}"
        raise InvalidInput(Problem(key.where, rule, remedy=key.propose(orders[first.name])))

    raise InvalidInput(
        Problem(
            model_location(member.name),
            f"identifies its labels by position, and its order is not {listed(_outputs(member))}",
            remedy=_column_remedy(_outputs(member), orders[member.name]),
        )
        for member in wrong
    )


def _require_stated_order(evidence: Evidence, unnamed: Sequence[Member], truth: FloatArray | None) -> None:
    key = evidence.order_key
    if key is None or key.is_settled:
        return

    for member in unnamed:
        outputs = _outputs(member)
        if are_positions(outputs):
            continue

        # An output that resembles a label may belong to a similar one that the project leaves out.
        has_unused = len(outputs) > len(evidence.pool.labels)
        if truth is None or has_unused or not _confirms(truth, _given_labels(evidence, member)):
            rule = f"must list the labels in the order of {member.name}'s outputs, which the data does not confirm"
            remedy = Remedy("list all of its labels in that order: ", key.propose(outputs))
            raise InvalidInput(Problem(key.where, rule, remedy=remedy))


def _refuse_disagreement(evidence: Evidence, unnamed: Sequence[Member], reference: Member) -> None:
    """Refuse two models without names of which either may be wrong."""
    for member in unnamed:
        order = _likely_outputs(evidence, member, _given_labels(evidence, reference))
        outputs = _outputs(member)
        if order == outputs:
            continue

        rule = "disagree on the order of their labels, and the data does not show which is right"
        remedy = (
            f"find the one that returns {listed(outputs)} in this order.\n"
            f"If it is {reference.name}, correct {member.name}: {_column_remedy(outputs, order)}\n"
            f"If it is {member.name}, correct {reference.name}: {_column_remedy(order, outputs)}"
        )
        raise InvalidInput(Problem(f"models '{member.name}' and '{reference.name}'", rule, remedy=remedy))


def _column_remedy(wanted: Sequence[str], order: Sequence[str]) -> str:
    columns = ", ".join(str(order.index(label)) for label in wanted)
    return f"call it from a function that returns its columns in the order of the data: [:, [{columns}]]"


def _likely_outputs(evidence: Evidence, member: Member, truth: FloatArray) -> tuple[str, ...]:
    """Return the label that each of a model's outputs seems to mean."""
    labels = evidence.pool.labels
    meant = _meant_labels(_given_labels(evidence, member), truth)
    return tuple(labels[meant[labels.index(name)]] if name in labels else name for name in _outputs(member))


def _meant_labels(given: FloatArray, truth: FloatArray) -> IntArray:
    """Return the label that each output means. Another order than its own must match at least twice as well."""
    from scipy.optimize import linear_sum_assignment

    shared, jaccard = _overlaps(given, truth)
    outputs, meant = linear_sum_assignment(jaccard + 1e-9 * np.eye(len(jaccard)), maximize=True)

    moved = outputs[outputs != meant]
    has_more_rows = shared[moved, meant[moved]].sum() >= shared[moved, moved].sum() + FEWEST_ROWS
    fits_twice = jaccard[moved, meant[moved]].sum() >= max(2 * jaccard[moved, moved].sum(), _MIN_JACCARD * len(moved))
    return np.asarray(meant if has_more_rows and fits_twice else outputs)


def _confirms(truth: FloatArray, given: FloatArray) -> bool:
    """Return whether every output resembles its own label, and more than any other."""
    _, jaccard = _overlaps(given, truth)
    own = jaccard.diagonal()
    return bool((own >= _MIN_JACCARD).all() and (own > (jaccard - np.diag(own)).max(axis=1)).all())


def _overlaps(given: FloatArray, truth: FloatArray) -> tuple[FloatArray, FloatArray]:
    """Return the shared rows and the Jaccard index of each output with each label."""
    is_known = ~np.isnan(given[:, 0] + truth[:, 0])
    given = given[is_known]
    truth = truth[is_known]

    shared = given.T @ truth
    return shared, shared / np.maximum(1, given.sum(axis=0)[:, np.newaxis] + truth.sum(axis=0) - shared)

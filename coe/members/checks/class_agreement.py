"""Decides which model has its classes in a wrong order, from the labels and from the other models."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy, gathered
from coe.members.checks.class_order import (
    FEWEST_ROWS,
    meant_classes,
    order_remedy,
    refuse_counted_from_zero,
    refuse_other_order,
)
from coe.members.checks.evidence import MIN_LABELS, Evidence
from coe.members.reading import Reading
from coe.types import BoolArray, IntArray, Member


def check_class_order(evidence: Evidence) -> None:
    """Raise `InvalidInput` for an order of classes that the labels or another model contradict, or that is a guess."""
    members = evidence.pool.members
    gathered(*(partial(_compare, evidence, member, evidence.labels) for member in members))
    if evidence.reference is None:
        return

    reference = evidence.pool.member(evidence.reference)
    others = [member for member in members if member != reference]
    if not _is_confirmed(evidence):
        _require_stated_order(evidence, reference)
        _check_unconfirmed(evidence, reference, others)

    gathered(*(partial(_compare, evidence, member, evidence.answers(reference.name)) for member in others))


def are_positions(classes: tuple[str, ...]) -> bool:
    """Return whether the classes are named after the positions of the outputs, so that their order cannot be wrong."""
    return classes == tuple(map(str, range(len(classes))))


def _is_confirmed(evidence: Evidence) -> bool:
    return are_positions(evidence.pool.classes) or bool((evidence.labels >= 0).sum() >= MIN_LABELS)


def _compare(evidence: Evidence, member: Member, truth: IntArray) -> None:
    """Refuse a model whose answers fit `truth` in another order. Only then is its reading needed."""
    classes = evidence.pool.classes
    is_known = truth >= 0
    answers = evidence.answers(member.name)[is_known]
    truth = truth[is_known]
    if not (answers >= 0).any():
        return

    refuse_counted_from_zero(member, answers, truth, classes)

    # `refuse_other_order` may leave out the answers with classes that the rows lack.
    of_present_classes = np.where(np.isin(answers, truth), answers, -1)
    if any(_differs_in_order(each, truth, len(classes)) for each in (answers, of_present_classes)):
        refuse_other_order(member, evidence.reading(member), answers, truth, classes)


def _differs_in_order(answers: IntArray, truth: IntArray, n_classes: int) -> bool:
    return meant_classes(answers, truth, n_classes) is not None


def _require_stated_order(evidence: Evidence, reference: Member) -> None:
    """Refuse names for the reference model's outputs that come from a few labels or from a log."""
    key = evidence.order_key
    names_its_classes = reference.traits.loads_hub_model or (
        reference.traits.has_classes_option and "classes" in reference.options
    )
    if key is None or key.is_settled or names_its_classes:
        return

    reading = evidence.reading(reference)
    if reading.is_by_position:
        rule = f"must list the classes in the order of {reference.name}'s outputs, which too few labels confirm"
        remedy = Remedy("return the classes by name, or list them in that order: ", key.propose(evidence.pool.classes))
        raise InvalidInput(Problem(key.where, rule, reading.example, remedy))


def _check_unconfirmed(evidence: Evidence, reference: Member, others: list[Member]) -> None:
    """Refuse a disagreement in which the reference model may be the one that is wrong."""
    classes = evidence.pool.classes
    answers = evidence.answers(reference.name)

    def disagrees(member: Member) -> bool:
        own = evidence.answers(member.name)
        return _differs_in_order(answers, own, len(classes)) or _differs_in_order(own, answers, len(classes))

    disagreeing = list(filter(disagrees, others))
    if not disagreeing or not evidence.reading(reference).is_by_position:
        return

    # A model that names its classes stands in for the labels.
    named = [member for member in others if not evidence.reading(member).is_by_position]
    witnesses = [evidence.labels, *(evidence.answers(member.name) for member in named)]
    for witness in witnesses[1:]:
        is_known = witness >= 0
        refuse_other_order(reference, _in_order(evidence, reference), answers[is_known], witness[is_known], classes)

    for member in disagreeing:
        own = evidence.answers(member.name)
        if member not in named and not any(_supports(witness, answers, own) for witness in witnesses):
            _refuse_undecided(evidence, reference, member)


def _in_order(evidence: Evidence, member: Member) -> Reading:
    """Return the reading of a model without names. One that answers with numbers has the pool's order."""
    reading = evidence.reading(member)
    return replace(reading, order=reading.order or evidence.pool.classes)


def _supports(witness: IntArray, answers: IntArray, other: IntArray) -> bool:
    is_known = witness >= 0
    return bool((witness == answers)[is_known].sum() >= (witness == other)[is_known].sum() + FEWEST_ROWS)


def _refuse_undecided(evidence: Evidence, reference: Member, member: Member) -> None:
    """Refuse two models of which either may be wrong. One row lets the user tell which."""
    classes = evidence.pool.classes
    answers = evidence.answers(member.name)
    references = evidence.answers(reference.name)
    meant = meant_classes(answers, references, len(classes))
    if meant is None:
        return

    is_answered = (answers >= 0) & (references >= 0)
    agrees_if_reordered = is_answered & (meant[answers] == references)
    row = _clearest_row(evidence, reference, agrees_if_reordered & (answers != references))

    of_member = order_remedy(member, _in_order(evidence, member).order, meant, classes)
    of_reference = order_remedy(reference, _in_order(evidence, reference).order, np.argsort(meant), classes)
    if (key := evidence.order_key) is not None and not key.is_settled:  # the other model would follow its new order
        of_reference = Remedy(of_reference, ", and ", key.propose(classes))

    where = f"models '{member.name}' and '{reference.name}'"
    rule = "disagree on the order of their classes, and too few labels show which is right"
    found = (
        f"{(is_answered & (answers == references)).mean():.0%} equal answers, "
        f"and {agrees_if_reordered.mean():.0%} with another order"
    )
    remedy = Remedy(
        f"look at the item '{evidence.table.items[row]}' of the rows.\n",
        f"If it is '{classes[references[row]]}', correct {member.name}: {of_member}\n",
        f"If it is '{classes[answers[row]]}', correct {reference.name}: ",
        of_reference,
    )
    raise InvalidInput(Problem(where, rule, found, remedy))


def _clearest_row(evidence: Evidence, member: Member, is_eligible: BoolArray) -> int:
    """Return the eligible row of which a model is most certain."""
    table = evidence.table
    certainty = 1.0 if table.probs is None else table.probs[:, table.members.index(member.name)].max(axis=1)
    return int(np.argmax(np.where(is_eligible, certainty, -1.0)))

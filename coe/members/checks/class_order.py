"""Models that know their classes by number alone, and count them in another order than the data.

A model that was trained on 0, 1, 2 for low, medium and high says 2 where it means high. The data's classes are sorted by their
names, so 2 is medium there. Only labels can tell.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import yaml

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import in_yaml, listed
from coe.members.reading import Reading
from coe.types import ABSTAINED, IntArray, Member

MAX_CLASSES = 2000
"""Classes of which another order is looked for; a model of more has a list of their names."""
FEWEST_ROWS = 8
"""Rows by which another order has to be right more often: fewer may be chance."""


def refuse_other_order(
    member: Member, reading: Reading, answers: IntArray, labels: IntArray, classes: Sequence[str]
) -> None:
    """Raise `InvalidInput` if a model's answers are right at least twice as often with its classes in another order.

    Args:
        member: The model.
        reading: How its answers were read. If a config names the classes, only mix-ups of those with labels count.
        answers: Its class for each row.
        labels: The right class for each row.
        classes: The names of the classes.
    """
    refuse_counted_from_zero(member, answers, labels, classes)
    if reading.is_by_name:
        answers = np.where(np.isin(answers, labels), answers, ABSTAINED)

    meant = meant_classes(answers, labels, len(classes)) if reading.order else None
    if meant is None:
        return

    before, after = (f"{(found == labels).mean():.0%}" for found in (answers, _read(answers, meant)))
    found = f"{before} correct answers, and {after} with another order"
    rule = f"identifies its classes by position, and its order is not {listed(reading.order)}"
    if reading.is_by_name:
        rule = (
            f"seems to have been trained with a label order different from the one it declares: {listed(reading.order)}"
        )
    raise InvalidInput(
        Problem(f"model '{member.name}'", rule, found, order_remedy(member, reading.order, meant, classes))
    )


def order_remedy(member: Member, own: Sequence[str], meant: IntArray, classes: Sequence[str]) -> str:
    """Return the remedy for a model whose outputs were read as the classes `own`, given its `meant_classes`."""
    order = [classes[meant[classes.index(name)]] if name in classes else name for name in own]
    if member.traits.has_classes_option:
        return f"list the classes in the model's order: {_with_classes(member, order)}"

    columns = ", ".join(str(order.index(name)) for name in classes)
    remedy = f"return its columns in the order of the data: [:, [{columns}]]"
    return f"{remedy}; a single output must be the probability of {classes[1]}" if len(classes) == 2 else remedy


def refuse_counted_from_zero(member: Member, answers: IntArray, labels: IntArray, classes: Sequence[str]) -> None:
    """Raise `InvalidInput` where a model counts from 0 the labels that occur, such as 1 to K: it was trained on ``y - 1``.

    Labels in an array are class indices, so such data have classes without rows.
    """
    present, given = np.unique(labels), answers[answers >= 0]
    if not all(map(str.isdecimal, classes)) or np.isin(given, present).all() or given.max() >= len(present):
        return
    as_said, as_meant = answers == labels, _read(np.where(answers >= 0, answers, -1), present) == labels
    if as_meant.sum() < as_said.sum() + FEWEST_ROWS:
        return
    order = [classes[number] for number in present.tolist()]
    remedy = "number the labels in the data from 0, too"
    if member.runner in ("sklearn", "xgboost", "lightgbm", "catboost"):
        remedy = f"{remedy}; or list its classes: {_with_classes(member, order)}"
    rule = f"numbers its classes from 0, but the labels are {listed(order)}"
    found = f"{as_said.mean():.0%} correct answers, and {as_meant.mean():.0%} if its 0 means {order[0]}"
    raise InvalidInput(Problem(f"model '{member.name}'", rule, found, remedy))


def in_likely_order(answers: IntArray, labels: IntArray, classes: int) -> IntArray:
    """Return the answers in the class order that `refuse_other_order` would propose, or unchanged if there is none."""
    meant = meant_classes(answers, labels, classes)
    return answers if meant is None else _read(answers, meant)


def line_with(member: Member, key: str, value: str) -> str:
    """The member's line in `coe.yaml` with one more option, whose value is YAML already."""
    options = {name: own for name, own in member.options.items() if name not in (key, "url")}
    options |= {} if member.threshold is None else {"threshold": member.threshold}
    options |= {} if member.score is None else {"score": member.score}
    options |= {"columns": list(member.columns)} if member.columns else {}
    options |= member.image or {}
    model = member.weights or member.model or member.options.get("url")
    line = yaml.safe_dump({member.runner: model, **options}, default_flow_style=True, sort_keys=False, width=10**9)
    return f"{member.name}: {line.strip()[:-1]}, {key}: {value}}}"


def _with_classes(member: Member, order: Sequence[str]) -> str:
    """The member's line in `coe.yaml`, with its classes in this order."""
    return line_with(member, "classes", in_yaml(order))


def meant_classes(answers: IntArray, labels: IntArray, classes: int) -> IntArray | None:
    """(classes,): for each class that is answered, the one that is meant; None where the answers mean what they say.

    The order is chosen on every other row and judged on the rest, where each class counts the same: a model that always gives the
    commonest class is right in no order.
    """
    if classes > MAX_CLASSES:
        return None

    found = (answers >= 0) & (labels >= 0)
    answers, labels = answers[found], labels[found]
    meant = _best_matches(_cells(answers[::2], labels[::2], classes))
    cells = _cells(answers[1::2], labels[1::2], classes)
    moved = np.flatnonzero((meant != np.arange(classes)) & (cells.sum(axis=1)[meant] > 0))
    rows = cells[meant[moved]]
    as_meant, as_said = cells[meant[moved], moved], cells[meant[moved], meant[moved]]
    total = np.maximum(1, rows.sum(axis=1))
    is_other = as_meant.sum() >= as_said.sum() + FEWEST_ROWS and (as_meant / total).sum() >= 2 * (as_said / total).sum()
    return meant if is_other else None


def _best_matches(cells: IntArray) -> IntArray:
    """Return a label for each answer. The pairs with the largest share of a label's rows are matched first."""
    shares = cells / np.maximum(1, cells.sum(axis=1, keepdims=True)) + 1e-9 * np.eye(len(cells))
    pairs = np.argwhere(shares)[np.argsort(-shares[shares > 0], kind="stable")]

    meant = np.full(len(cells), -1)
    is_taken = np.zeros(len(cells), dtype=np.bool_)
    for label, answer in pairs.tolist():
        if meant[answer] < 0 and not is_taken[label]:
            meant[answer] = label
            is_taken[label] = True

    meant[meant < 0] = np.flatnonzero(~is_taken)
    return meant


def _cells(answers: IntArray, labels: IntArray, classes: int) -> IntArray:
    """(classes, classes): the number of rows of each label with each answer."""
    return np.bincount(labels * classes + answers, minlength=classes**2).reshape(classes, classes)


def _read(answers: IntArray, meant: IntArray) -> IntArray:
    """The answers as they are meant; missing ones unchanged."""
    return np.where(answers >= 0, meant[answers], answers)

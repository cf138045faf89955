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
from coe.types import ABSTAINED, BoolArray, IntArray, Member

MAX_CLASSES = 2000
"""Classes of which another order is looked for; a model of more has a list of their names."""
FEWEST_ROWS = 8
"""Rows by which another order has to be right more often: fewer may be chance."""
_MIN_JACCARD = 0.3
"""The mean overlap of outputs with other labels from which they count as these labels."""


def refuse_other_order(
    member: Member,
    own: Sequence[str],
    answers: IntArray,
    labels: IntArray,
    classes: Sequence[str],
    is_by_name: bool = False,
) -> None:
    """Raise `InvalidInput` where a model's answers are right at least twice as often with its classes in another order.

    own: the classes in the model's own order, as its answers were read; empty for a model that says their names.
    answers, labels: (items,) class indices.    is_by_name: a config names them, so only mix-ups of labelled classes count.
    """
    _refuse_counted_from_zero(member, answers, labels, classes)
    if is_by_name:
        answers = np.where(np.isin(answers, labels), answers, ABSTAINED)
    meant = _meant(answers, labels, len(classes)) if 0 < len(own) <= MAX_CLASSES else None
    if meant is None:
        return
    order = [classes[meant[classes.index(name)]] if name in classes else name for name in own]
    if not member.traits.has_classes_option:
        columns = ", ".join(str(order.index(name)) for name in classes)
        remedy = f"return its columns in the order of the data: [:, [{columns}]]"
        remedy += f"; a single output must be the probability of {classes[1]}" if len(classes) == 2 else ""
    else:
        remedy = f"list the classes in the model's order: {_with_classes(member, order)}"
    before, after = (f"{(found == labels).mean():.0%}" for found in (answers, _read(answers, meant)))
    rule = f"identifies its classes by position, and its order is not {listed(own)}"
    if is_by_name:
        rule = f"seems to have been trained with a label order different from the one it declares: {listed(own)}"
    raise InvalidInput(
        Problem(f"model '{member.name}'", rule, f"{before} correct answers, and {after} with another order", remedy)
    )


def _refuse_counted_from_zero(member: Member, answers: IntArray, labels: IntArray, classes: Sequence[str]) -> None:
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
    meant = _meant(answers, labels, classes) if classes <= MAX_CLASSES else None
    return answers if meant is None else _read(answers, meant)


def likely_label_order(given: BoolArray, truth: BoolArray) -> IntArray | None:
    """Return the label that each output of a multi-label model means, or None if each means its own.

    Both arrays have shape (rows, labels). Another order must match the labels at least twice as well.
    """
    from scipy.optimize import linear_sum_assignment

    shared = given.T.astype(np.float64) @ truth
    jaccard = shared / np.maximum(1, given.sum(axis=0)[:, np.newaxis] + truth.sum(axis=0) - shared)
    outputs, meant = linear_sum_assignment(jaccard + 1e-9 * np.eye(len(jaccard)), maximize=True)

    moved = outputs[outputs != meant]
    has_more_rows = shared[moved, meant[moved]].sum() >= shared[moved, moved].sum() + FEWEST_ROWS
    fits_twice = jaccard[moved, meant[moved]].sum() >= max(2 * jaccard[moved, moved].sum(), _MIN_JACCARD * len(moved))
    return np.asarray(meant) if has_more_rows and fits_twice else None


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


def _meant(answers: IntArray, labels: IntArray, classes: int) -> IntArray | None:
    """(classes,): for each class that is answered, the one that is meant; None where the answers mean what they say.

    The order is chosen on every other row and judged on the rest, where each class counts the same: a model that always gives the
    commonest class is right in no order.
    """
    found = answers >= 0
    answers, labels = answers[found], labels[found]
    cells = _cells(answers[::2], labels[::2], classes)
    shares = cells / np.maximum(1, cells.sum(axis=1, keepdims=True)) + 1e-9 * np.eye(classes)
    meant = np.arange(classes)
    for _ in range(classes):
        label, answer = np.unravel_index(shares.argmax(), shares.shape)
        meant[answer] = label
        shares[label], shares[:, answer] = -1, -1
    cells = _cells(answers[1::2], labels[1::2], classes)
    moved = np.flatnonzero((meant != np.arange(classes)) & (cells.sum(axis=1)[meant] > 0))
    rows = cells[meant[moved]]
    as_meant, as_said = cells[meant[moved], moved], cells[meant[moved], meant[moved]]
    total = np.maximum(1, rows.sum(axis=1))
    is_other = as_meant.sum() >= as_said.sum() + FEWEST_ROWS and (as_meant / total).sum() >= 2 * (as_said / total).sum()
    return meant if is_other else None


def _cells(answers: IntArray, labels: IntArray, classes: int) -> IntArray:
    """(classes, classes): the number of rows of each label with each answer."""
    return np.bincount(labels * classes + answers, minlength=classes**2).reshape(classes, classes)


def _read(answers: IntArray, meant: IntArray) -> IntArray:
    """The answers as they are meant; missing ones unchanged."""
    return np.where(answers >= 0, meant[answers], answers)

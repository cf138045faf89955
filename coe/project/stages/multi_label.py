"""Resolves the key `multi_label` against a project's models and rows."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from coe.errors import InvalidInput, Problem, did_you_mean, model_location
from coe.io.data.dataset import DataSet, positions_of
from coe.io.data.labels import folded, listed, spelled
from coe.members.own_classes import names_its_labels, own_labels
from coe.project.folder import ProjectFolder, location
from coe.project.promise import Promise
from coe.types import BEST, BoolArray, Member, Pool
from coe.types.label_sets import (
    checksum_classes,
    label_sets,
    max_set_size,
    needs_checksums,
    set_classes,
    set_name,
)
from coe.types.notes import Note
from coe.types.pool import LabelOutputs
from coe.types.tables import PredictionTable

DEFAULT_THRESHOLD = 0.5


def with_labels(project: ProjectFolder, pool: Pool, rows: DataSet) -> Pool:
    """Return the pool with its labels, a class for each set of them, and each model's outputs and thresholds.

    Raises:
        InvalidInput: A model lacks a label, or the project has a key that is not defined for sets.
    """
    file = project.file
    outputs = {member.name: _output_names(project, member, rows) for member in pool.members}
    all_labels = outputs[pool.members[-1].name if file.reference == BEST else file.reference]
    labels = file.named_labels or all_labels
    _check_keys(project, labels)

    members = []
    for member in pool.members:
        settings = LabelOutputs(
            names=outputs[member.name],
            thresholds=_thresholds(project, member, labels, outputs[member.name]),
            answers_any_set=member.name == file.reference and max_set_size(len(labels)) < len(labels),
        )
        members.append(member.model_copy(update={"label_outputs": settings, "threshold": None}))

    true_sets = _true_sets(project, rows, labels, all_labels)
    classes = checksum_classes(labels) if needs_checksums(len(labels)) else set_classes(labels, true_sets)
    return pool.model_copy(update={"labels": labels, "classes": classes, "members": tuple(members)})


def in_sets(project: ProjectFolder, pool: Pool, rows: DataSet) -> DataSet:
    """Return the rows with the pool's classes. Labels that the project does not name are dropped."""
    sets = label_sets(pool.classes)
    assert sets is not None

    numbers = sets.classes_of(_labels_by_file_class(project, pool, rows))
    y = np.array([*numbers, -1])[rows.y]  # an unlabeled row keeps its -1
    return replace(rows, y=y, classes=pool.classes)


def with_exact_sets(project: ProjectFolder, pool: Pool, file_rows: DataSet, table: PredictionTable) -> PredictionTable:
    """Return predictions in which a row's answers and its label have the same class only if they are the same set."""
    sets = label_sets(table.classes)
    if sets is None or not sets.has_checksums or table.probs is None:
        return table

    answers = table.answers.copy()
    probs = table.probs.copy()
    sets.separate(answers, probs)

    if project.file.is_label_free:
        reference_answers = answers[:, table.members.index(project.file.reference)]
        labels = np.where(reference_answers < 0, table.labels, reference_answers)
        return replace(table, answers=answers, probs=probs, labels=labels)

    file_classes = file_rows.y[positions_of(table.items, file_rows)]
    truth = _labels_by_file_class(project, pool, file_rows)[file_classes]
    return replace(
        table, answers=answers, probs=probs, labels=sets.true_classes(truth, answers, probs), true_sets=truth
    )


def _labels_by_file_class(project: ProjectFolder, pool: Pool, rows: DataSet) -> BoolArray:
    sets = label_sets(pool.classes)
    assert sets is not None
    return sets.indicators_of_names(_true_sets(project, rows, pool.labels, _reference_outputs(project, pool)))


def _true_sets(project: ProjectFolder, rows: DataSet, labels: Sequence[str], outputs: Sequence[str]) -> list[str]:
    """Return the set that each of the file's classes stands for."""
    has_sets = rows.found is not None and bool(rows.found.labels)
    name_of = _model_spellings(rows, outputs)
    sets = [json.loads(name) for name in rows.classes or ()] if has_sets else [[name] for name in name_of]

    unknown = [name for name in name_of.values() if name not in outputs]
    missing = [label for label in labels if label not in name_of.values()]
    if unknown and missing:
        rule = f"has no row with the label '{missing[0]}', but has labels that the model lacks"
        remedy = "spell the labels as the model does, or list those that matter under `multi_label`"
        raise InvalidInput(Problem(location(project, "data"), rule, listed(unknown), remedy))

    named_sets = ({name_of[name] for name in members} for members in sets)
    return [set_name(label for label in labels if label in members) for members in named_sets]


def _model_spellings(rows: DataSet, outputs: Sequence[str]) -> dict[str, str]:
    """Return the model's name for each label of the data, or the label itself if the model lacks it."""
    # Folders and arrays may have one label per row.
    in_data = rows.found.labels if rows.found is not None else ()
    in_data = in_data or rows.classes or tuple(map(str, range(int(rows.y.max()) + 1)))

    # Data sets on the Hub list the numbers of the model's outputs.
    if set(in_data).isdisjoint(outputs) and all(name.isdecimal() and int(name) < len(outputs) for name in in_data):
        return {name: outputs[int(name)] for name in in_data}

    by_spelling = {folded(name): name for name in outputs}
    return {name: name if name in outputs else by_spelling.get(folded(name), name) for name in in_data}


def _output_names(project: ProjectFolder, member: Member, rows: DataSet) -> tuple[str, ...]:
    """Return the label of each of a model's outputs."""
    where = model_location(member.name)
    if not member.traits.can_multi_label or member.score is not None:
        remedy = "call it from a function that returns one score between 0 and 1 for each label"
        raise InvalidInput(Problem(where, "cannot be used with `multi_label`", member.runner, remedy))

    own_names = own_labels(member, project.folder)
    if own_names:
        return own_names

    file = project.file
    listed_in_data = tuple(map(spelled, file.data.classes)) if file.data is not None else ()
    in_rows = rows.found.labels if rows.found is not None else ()
    if "hypothesis" in member.options:  # each label costs a pass, so only those that matter are scored
        names = file.named_labels or listed_in_data or in_rows
    else:
        names = listed_in_data or in_rows or file.named_labels

    if not names:
        remedy = "list them in the model's order under `data.classes`"
        raise InvalidInput(Problem(where, "does not name its labels, and neither does the data", remedy=remedy))
    return names


def assumed_order(project: ProjectFolder, pool: Pool) -> tuple[str, ...]:
    """Return the labels that are matched by position alone with the outputs of some models, or nothing."""
    if project.file.data is not None and project.file.data.classes:
        return ()

    outputs = (member.label_outputs for member in pool.members if not names_its_labels(member, project.folder))
    return next((output.names for output in outputs if output is not None), ())


def label_notes(project: ProjectFolder, pool: Pool, file_rows: DataSet) -> Iterator[Note]:
    """Yield a note on the labels of the data that are ignored because no model has them."""
    outputs = _reference_outputs(project, pool)
    if unknown := [name for name in _model_spellings(file_rows, outputs).values() if name not in outputs]:
        yield Note(
            "ignored_labels",
            f"The data's labels {listed(unknown)} are ignored, because the models have {listed(outputs)}.",
        )


def _reference_outputs(project: ProjectFolder, pool: Pool) -> tuple[str, ...]:
    reference = pool.members[-1] if project.file.reference == BEST else pool.member(project.file.reference)
    assert reference.label_outputs is not None
    return reference.label_outputs.names


def _thresholds(
    project: ProjectFolder, member: Member, labels: Sequence[str], outputs: Sequence[str]
) -> dict[str, float]:
    """Return a model's threshold for each label: its own, or else the project's."""
    own = member.threshold
    for label in (*labels, *(own if isinstance(own, dict) else ())):
        if label not in outputs:
            remedy = did_you_mean(label, outputs) or f"its labels are: {listed(outputs)}"
            raise InvalidInput(Problem(model_location(member.name), f"has no label '{label}'", remedy=remedy))

    thresholds = dict.fromkeys(labels, DEFAULT_THRESHOLD)
    for given in (project.file.multi_label, own):
        if isinstance(given, float):
            thresholds = dict.fromkeys(labels, given)
        elif isinstance(given, dict):
            thresholds = {label: given.get(label, threshold) for label, threshold in thresholds.items()}
    return thresholds


def _check_keys(project: ProjectFolder, labels: Sequence[str]) -> None:
    """Reject the keys that have no exact meaning for these labels."""
    file = project.file
    for key in ("prevalence", "mistakes"):
        if getattr(file, key):
            raise InvalidInput(Problem(location(project, key), "does not apply to `multi_label`", remedy="remove it"))
    if file.escalate_on == "learned":
        where = location(project, "escalate_on")
        raise InvalidInput(Problem(where, "cannot be `learned` with `multi_label`", remedy="remove it"))

    if file.reference == BEST and max_set_size(len(labels)) < len(labels) and not needs_checksums(len(labels)):
        rule = f"must name the reference model, because only that model answers with large sets of {len(labels)} labels"
        entry = _with_reference(file.promise, list(file.models)[-1])
        remedy = f"write `{entry}`, or name fewer labels in `multi_label`"
        raise InvalidInput(Problem(location(project, "promise"), rule, remedy=remedy))


def _with_reference(promise: Promise | None, model: str) -> str:
    """Return the entry of a guarantee with a model as its reference."""
    if promise is not None and promise.differs is not None:
        return f"differs: at most {100 * promise.differs.at_most:g}% from {model}"

    if promise is not None and not promise.limits_loss:
        return f"accuracy: {{of: {model}}}"

    max_loss = 0.01 if promise is None else promise.accuracy.max_loss
    if max_loss < 0:
        return f"accuracy: at least {-100 * max_loss:g}% above {model}"
    return f"accuracy: within {100 * max_loss:g}% of {model}"

"""Resolves the key `multi_label` against a project's models and rows."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from coe.data.dataset import DataSet
from coe.data.labels import in_yaml, listed, spelled
from coe.errors import InvalidInput, Problem, did_you_mean, model_location
from coe.members import label_scores
from coe.members.hub.source import CONFIG, Source
from coe.project.folder import ProjectFolder, location
from coe.types import BEST, Member, Pool
from coe.types.label_sets import max_set_size, set_classes, set_name
from coe.types.pool import LabelOutputs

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

    classes = set_classes(labels, _true_sets(project, rows, labels, all_labels))
    return pool.model_copy(update={"labels": labels, "classes": classes, "members": tuple(members)})


def in_sets(project: ProjectFolder, pool: Pool, rows: DataSet) -> DataSet:
    """Return the rows with the pool's classes. Labels that the project does not name are dropped."""
    reference = pool.members[-1] if project.file.reference == BEST else pool.member(project.file.reference)
    assert reference.label_outputs is not None

    number_of = {name: number for number, name in enumerate(pool.classes)}
    numbers = [number_of[name] for name in _true_sets(project, rows, pool.labels, reference.label_outputs.names)]
    y = np.array([*numbers, -1])[rows.y]  # an unlabeled row keeps its -1
    return replace(rows, y=y, classes=pool.classes)


def _true_sets(project: ProjectFolder, rows: DataSet, labels: Sequence[str], outputs: Sequence[str]) -> list[str]:
    """Return the set that each of the file's classes stands for."""
    in_data = rows.found.labels if rows.found is not None else ()
    if in_data:
        sets = [json.loads(name) for name in rows.classes or ()]
    else:  # folders and arrays have one label per row
        in_data = rows.classes or tuple(map(str, range(int(rows.y.max()) + 1)))
        sets = [[name] for name in in_data]

    # Data sets on the Hub list the numbers of the model's outputs.
    name_of = {name: name for name in in_data}
    if set(in_data).isdisjoint(outputs) and all(name.isdecimal() and int(name) < len(outputs) for name in in_data):
        name_of = {name: outputs[int(name)] for name in in_data}

    unknown = [name for name in name_of.values() if name not in outputs]
    missing = [label for label in labels if label not in name_of.values()]
    if unknown and missing:
        rule = f"has no row with the label '{missing[0]}', but has labels that the model lacks"
        remedy = "spell the labels as the model does, or list those that matter under `multi_label`"
        raise InvalidInput(Problem(location(project, "data"), rule, listed(unknown), remedy))

    named_sets = ({name_of[name] for name in members} for members in sets)
    return [set_name(label for label in labels if label in members) for members in named_sets]


def _output_names(project: ProjectFolder, member: Member, rows: DataSet) -> tuple[str, ...]:
    """Return the label of each of a model's outputs."""
    where = model_location(member.name)
    if member.runner not in label_scores.RUNNERS or member.score is not None:
        remedy = "call it from a function that returns one score between 0 and 1 for each label"
        raise InvalidInput(Problem(where, "cannot be used with `multi_label`", member.runner, remedy))

    own_names = _own_names(project, member)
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
        remedy = "list them in the model's order: `multi_label: [first, second]`"
        raise InvalidInput(Problem(where, "does not name its labels, and neither does the data", remedy=remedy))
    return names


def _own_names(project: ProjectFolder, member: Member) -> tuple[str, ...]:
    """Return the labels that a model's entry or its config names."""
    given = member.options.get("classes")
    if isinstance(given, list | tuple | dict) and member.runner not in ("callable", "torch"):
        return tuple(map(spelled, given))
    if member.runner != "transformers" or {"head", "hypothesis"} & member.options.keys():
        return ()

    source = Source(member, project.folder)
    source.check_pinned()
    by_number = source.settings(CONFIG).get("id2label") or {}
    names = tuple(spelled(by_number[number]) for number in sorted(by_number, key=int))
    return () if all(name.startswith("LABEL_") for name in names) else names


def assumed_order_notes(project: ProjectFolder, pool: Pool) -> list[str]:
    """Return a note on the models whose outputs are matched with the labels by position alone."""
    if project.file.data is not None and project.file.data.classes:
        return []

    unnamed = [m for m in pool.members if "hypothesis" not in m.options and not _own_names(project, m)]
    if not unnamed or unnamed[0].label_outputs is None:
        return []
    return [
        f"The outputs of {', '.join(member.name for member in unnamed)} are taken as "
        f"{listed(unnamed[0].label_outputs.names)}, in this order. To confirm or change it, set `data.classes`."
    ]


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
    if max_set_size(len(labels)) == len(labels):
        return

    max_labels = max(count for count in range(1, len(labels)) if max_set_size(count) == count)
    fewer = f"name at most {max_labels} labels, as in `multi_label: {in_yaml(labels[:2])}`"
    if file.promise is not None and file.promise.each_class:
        rule = f"cannot be certified for {len(labels)} labels"
        raise InvalidInput(Problem(location(project, "promise.each_class"), rule, remedy=fewer))
    if file.reference == BEST:
        rule = f"must name the reference model, because there are {len(labels)} labels"
        remedy = f"write `{list(file.models)[-1]}` instead of `best`, or {fewer}"
        raise InvalidInput(Problem(location(project, "promise"), rule, remedy=remedy))

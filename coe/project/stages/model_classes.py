"""Matches the labels of a project's rows with the classes that its tabular models were trained on."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from coe.errors import CoeError, InvalidInput, Problem, Remedy
from coe.io.data.dataset import DataSet
from coe.io.data.labels import listed, pool_classes, spelled
from coe.io.data.table_files import is_table, read_table
from coe.io.storage.proposed_keys import DataKeys
from coe.members.code import fingerprint
from coe.members.own_classes import own_classes
from coe.members.remote import resolved
from coe.members.scores import placeholder_pool
from coe.members.shorthand import member_from
from coe.project.cache import digest
from coe.project.file import Data
from coe.project.folder import ProjectFolder, location
from coe.project.keys.remedy_lines import with_project_values
from coe.types import Member


def label_names(rows: DataSet) -> tuple[str, ...]:
    """Return the classes of labeled rows, which are numbers if the file does not name them."""
    return rows.classes or tuple(str(number) for number in range(int(rows.y.max()) + 1))


def with_model_classes(project: ProjectFolder, settings: Data, rows: DataSet) -> DataSet:
    """Return labeled rows with the further classes of a model that knows all of theirs.

    Raises:
        InvalidInput: A model's classes are not those of the labels, but exactly those of another column. Or
            only one class is known.
    """
    classes_by_model = _classes_by_model(project, rows)

    labels = set(label_names(rows))
    known = {name for _, classes in classes_by_model if labels < set(classes) for name in classes}
    if known:
        # This is the order that the labels would have if the rows had all classes.
        are_numbers = all(name.removeprefix("-").isdecimal() for name in known)
        rows = rows.in_classes(tuple(sorted(known, key=int) if are_numbers else sorted(known)))

    if len(label_names(rows)) < 2:
        rule = "has labels of only one class"
        remedy = "name the right column in `data.label`, or list all classes in `data.classes`"
        raise InvalidInput(Problem(location(project, "data"), rule, listed(label_names(rows)), remedy))

    for member, classes in classes_by_model:
        if classes and not _are_matched(member, classes, label_names(rows)):
            _refuse_other_column(project, settings, rows, member, classes)
    return rows


def _classes_by_model(project: ProjectFolder, rows: DataSet) -> list[tuple[Member, tuple[str, ...]]]:
    members: list[Member] = []
    with suppress(CoeError):  # invalid models are reported when they are loaded
        members = [member_from(name, entry, project.folder) for name, entry in project.file.models.items()]

    # `hub_models.with_extra_classes` adds the classes of a project with such a model.
    if any(member.traits.loads_hub_model for member in members):
        return []

    tabular = [member for member in members if member.traits.has_library_answers]
    return [(member, _classes_of(project, member, rows)) for member in tabular if member.score is None]


def _classes_of(project: ProjectFolder, member: Member, rows: DataSet) -> tuple[str, ...]:
    """Return the classes in a model's entry or file. They are cached, since loading it may be slow."""
    with suppress(CoeError):
        return project.cache.get_json(
            f"input-options/{digest(member.name, 'classes')[:16]}.json",
            {"model": fingerprint(member, project.folder)},
            tuple[str, ...],
            lambda: _read_classes(project, member, rows),
        )
    return ()


def _read_classes(project: ProjectFolder, member: Member, rows: DataSet) -> tuple[str, ...]:
    if not member.traits.loads_onnx_graph:
        return own_classes(member, placeholder_pool(member), project.folder, rows.x[:2])

    from coe.members.runners.onnx_activation import mapped_classes  # imports protobuf

    if member.weights is None or "classes" in member.options:
        return ()
    return mapped_classes(resolved(member.weights, project.folder))


def _are_matched(member: Member, classes: Sequence[str], labels: tuple[str, ...]) -> bool:
    """Return whether a model's runner will find its classes among the labels, by name or by position."""
    if tuple(classes) == tuple(map(str, range(len(labels)))):
        return True

    with suppress(InvalidInput):
        pool_classes(classes, placeholder_pool(member).model_copy(update={"classes": labels}), member.name)
        return True
    return False


def _refuse_other_column(
    project: ProjectFolder, settings: Data, rows: DataSet, member: Member, classes: Sequence[str]
) -> None:
    path = project.folder / settings.file
    if rows.found is None or not is_table(path):
        return

    # Any feature may hold 0 and 1.
    features = rows.features if all(map(str.isdecimal, classes)) else ()
    for name, cells in read_table(path).columns.items():
        if name not in features and set(map(spelled, cells)) == set(classes):
            rule = f"must name the column with the classes of {member.name}: {listed(classes)}"
            found = f"'{rows.found.label}' with {listed(label_names(rows))}"
            remedy = with_project_values(Remedy("write ", DataKeys(file=settings.file, label=name)), project)
            raise InvalidInput(Problem(location(project, "data.label"), rule, found, remedy))

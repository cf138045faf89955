"""Refuses a certificate that would rest on a guess about the data. Each error names the key that decides."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from coe.cascade.duplicates import check_duplicates
from coe.errors import InvalidInput, Problem, Remedy
from coe.io.data.dataset import DataSet, DataSummary
from coe.io.data.images import has_16_bits
from coe.io.data.labels import listed
from coe.io.storage.proposed_keys import DataKeys
from coe.members.checks.evidence import MIN_LABELS, OrderKey
from coe.project.folder import ProjectFolder, location
from coe.project.keys.remedy_lines import with_project_values
from coe.project.stages.input_dtype import rounding_problems
from coe.project.stages.inputs import data_settings
from coe.types import Front, Pool
from coe.types.tables import PredictionTable

INSPECTED_IMAGES = 100


def check_inputs(project: ProjectFolder, rows: DataSet, pool: Pool) -> None:
    """Raise `InvalidInput` if models would get altered inputs. It runs no model."""
    if problems := _altered_inputs(project, rows, pool):
        raise InvalidInput(problems)


def check_rows(project: ProjectFolder, rows: DataSet, pool: Pool) -> None:
    """Raise `InvalidInput` if rows seem dependent, or if models would get altered inputs. It runs no model."""
    problems = _altered_inputs(project, rows, pool)

    file = project.file
    tiers = [model for tier in file.cascade for model in tier.ask]
    is_reference_alone = tiers == [file.reference] or (len(file.models) == 1 and not file.trains_students)
    if rows.found is not None and not is_reference_alone:
        problems += _dependence(project, rows.found)

    if problems:
        raise InvalidInput(problems)


def check_classes(project: ProjectFolder, summary: DataSummary | None, table: PredictionTable) -> None:
    """Raise `InvalidInput` for a label that looks like a mistake, unless a model gives that answer too."""
    settings = data_settings(project)
    if summary is None or settings.classes or project.file.is_label_free or project.file.is_multi_label:
        return

    answered = {table.classes[index] for index in np.unique(table.answers) if index >= 0}
    keep = Remedy("; if they are meant, write ", DataKeys(file=settings.file, classes=list(table.classes)))
    where = location(project, "data")

    if not answered.issuperset(summary.alike):
        remedy = with_project_values(Remedy(f"correct the labels in {settings.file}", keep), project)
        raise InvalidInput(
            Problem(where, "has classes that differ only in case or spaces", listed(summary.alike), remedy)
        )

    if summary.minus_one and "-1" not in answered:
        remedy = with_project_values(Remedy("if -1 means unlabeled, remove these rows", keep), project)
        rule = "has the label -1, which no model gives"
        raise InvalidInput(Problem(where, rule, f"{summary.minus_one:,} rows", remedy))


def order_key(project: ProjectFolder, rows: DataSet) -> OrderKey:
    """Return the key `data.classes` of a project with these rows."""
    settings = data_settings(project)
    has_labels = not project.file.is_multi_label and bool((rows.y >= 0).sum() >= MIN_LABELS)

    def propose(classes: Sequence[str]) -> str:
        return with_project_values(Remedy("write ", DataKeys(file=settings.file, classes=list(classes))), project)

    return OrderKey(location(project, "data.classes"), propose, is_settled=bool(settings.classes) or has_labels)


def check_sample(project: ProjectFolder, front: Front, table: PredictionTable, distinct_rows: int) -> None:
    """Raise `InvalidInput` if `data.sample` is omitted, and would decide whether a cascade of the front passes."""
    keys = DataKeys(file=data_settings(project).file, sample="traffic")
    remedy = Remedy("if the rows are real requests, write ", keys, "; otherwise, write `sample: distinct` there")
    where = location(project, "data.sample")
    check_duplicates(front, table, where, with_project_values(remedy, project), distinct_rows)


def _dependence(project: ProjectFolder, summary: DataSummary) -> Iterator[Problem]:
    settings = data_settings(project)

    def undeclared(key: str, column: str, rule: str, found: str) -> Problem:
        keys = DataKeys(file=settings.file, **{key: column})
        remedy = Remedy("write ", keys, f"; if the rows are independent, write `{key}: null` there")
        return Problem(location(project, f"data.{key}"), rule, found, with_project_values(remedy, project))

    if "group" not in settings.model_fields_set:
        for repeated in summary.repeated_ids[:1]:
            rule = "must say whether rows with the same ID are related, since a certificate assumes independent rows"
            found = f"{repeated.values:,} values of '{repeated.column}' in {repeated.rows:,} rows"
            yield undeclared("group", repeated.column, rule, found)

    if "time" not in settings.model_fields_set and summary.sorted_by:
        rule = "must say whether rows from one period are alike, since a random split would then overstate accuracy"
        yield undeclared("time", summary.sorted_by, rule, f"rows that are sorted by '{summary.sorted_by}'")


def _altered_inputs(project: ProjectFolder, rows: DataSet, pool: Pool) -> list[Problem]:
    return [*rounding_problems(project, data_settings(project), pool, rows.x), *_clipping(project, rows, pool)]


def _clipping(project: ProjectFolder, rows: DataSet, pool: Pool) -> Iterator[Problem]:
    from_hub = [member.name for member in pool.members if member.traits.loads_hub_model]
    if from_hub and rows.is_picture and any(map(has_16_bits, rows.x[:INSPECTED_IMAGES, 0])):
        rule = f"has 16-bit images, in which {', '.join(from_hub)} would read every value above 255 as white"
        remedy = "save them with 8 bits, rescaled as in training, or call the model from a function"
        yield Problem(location(project, "data"), rule, remedy=remedy)

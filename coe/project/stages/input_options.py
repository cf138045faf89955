"""Completes the models' entries with input options that their files do not record, by trying them on the rows.

The options become part of each model, so they reach its fingerprint, the plan, the service and `coe score`.

Accuracy is compared only on rows outside the certification split.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from coe.errors import InvalidInput, gathered
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.checks.unstated_keys import try_input_options
from coe.members.code import fingerprint
from coe.members.inferred_options import InferredOptions
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.project.stages.reference_answers import PREDICTIONS_FILE
from coe.types import Member, Pool


def infer_input_options(project: ProjectFolder, pool: Pool, rows: DataSet) -> dict[str, InferredOptions]:
    """Return the options and the note for each model. They are cached, since they take several runs of a model.

    Raises:
        InvalidInput: A model's options cannot be determined, and nothing else would reveal a wrong guess.
    """
    results = gathered(*(partial(_infer, project, member, pool, rows) for member in pool.members))
    return {member.name: result for member, result in zip(pool.members, results, strict=True)}


def with_input_options(pool: Pool, inferred: dict[str, InferredOptions]) -> Pool:
    """Return a pool whose models have the inferred options."""
    members = tuple(
        member.model_copy(update={"options": {**member.options, **inferred[member.name].options}})
        for member in pool.members
    )
    return pool.model_copy(update={"members": members})


def _infer(project: ProjectFolder, member: Member, pool: Pool, rows: DataSet) -> InferredOptions:
    result = try_input_options(member, pool, project.folder, rows, partial(_cached, project, member, pool))
    if result.problem is not None and not _has_predictions(project, member):
        raise InvalidInput(result.problem)
    return result


def _cached(
    project: ProjectFolder, member: Member, pool: Pool, row_hashes: list[str], infer: Callable[[], InferredOptions]
) -> InferredOptions:
    def compute() -> InferredOptions:
        step = f"checking the inputs of {member.name}"
        project.progress(step, 0, 1)
        result = infer()
        project.progress(step, 1, 1)
        return result

    inputs = {
        "model": fingerprint(member, project.folder),
        "rows": digest(*row_hashes),
        "format": digest(pool.model_dump_json(include={"classes", "columns"})),
    }
    return project.cache.get(
        f"input-options/{digest(member.name)[:16]}.json",
        inputs,
        compute=compute,
        read=lambda path: InferredOptions.from_json(files.read_text(path)),
        write=lambda path, result: files.write_text(path, result.to_json()),
    )


def _has_predictions(project: ProjectFolder, member: Member) -> bool:
    """Return whether the project has already run a model with its defaults, so that a warning must do."""
    recorded = project.cache.recorded_inputs(PREDICTIONS_FILE)
    return recorded.get(f"model {member.name}") == fingerprint(member, project.folder)

"""Loads the models of a newly written project, and compares them with the objects that they were saved from."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import numpy as np

from coe.errors import CoeError, InvalidInput, Problem, model_location
from coe.io.data.input_tensors import describe_tensors
from coe.members.base import Batch, Checked, make_runner
from coe.members.checks.library_answers import MAX_ROUNDED
from coe.members.code import forget_folder
from coe.members.devices.assignment import CPU, placed_on, restoring_threads
from coe.members.scores import NotAScore
from coe.project.folder import ProjectFolder
from coe.project.objects.examples import Examples
from coe.project.objects.models import ModelObject
from coe.project.stages.inputs import Inputs


def verify_models(folder: Path, models: Mapping[str, ModelObject], examples: Examples, first_id: int = 0) -> None:
    """Raise `InvalidInput` unless every model answers the project's rows as it does in memory.

    Args:
        folder: The project, in a temporary folder.
        models: The objects by name.
        examples: The rows that the data file was written from.
        first_id: The item ID of the first of them.
    """
    try:
        with restoring_threads():
            inputs = Inputs(ProjectFolder(folder))
            for name, model in models.items():
                _verify_model(folder, inputs, name, model, examples, first_id)
    finally:
        forget_folder(folder)


def _verify_model(
    folder: Path, inputs: Inputs, name: str, model: ModelObject, examples: Examples, first_id: int
) -> None:
    pool = inputs.pool
    sample = inputs.rows.rows(np.random.default_rng(0).permutation(len(inputs.rows))[: model.compared_rows])
    positions = [int(item) - first_id for item in sample.items]

    with placed_on(CPU), closing(make_runner(pool.member(name), pool, folder)) as runner:
        runner.load()
        with naming_model(name, _failure_rule(examples)):
            if pool.member(name).score is not None:
                _check_returns_score(name, runner, sample.x)
            differs = ~model.agrees_with(runner, pool, sample.x, examples.take(positions))

    if differs.mean() > MAX_ROUNDED:
        found = f"other outputs for {differs.sum()} of {len(differs)} rows, such as row {positions[differs.argmax()]}"
        remedy = (
            "remove randomness, such as augmentation, and any state that is not saved with the model, "
            "such as variables whose names the code computes"
        )
        raise InvalidInput(Problem(model_location(name), "must answer alike after it is reloaded", found, remedy))


def _failure_rule(examples: Examples) -> str:
    inputs = f", whose inputs are {describe_tensors(examples.tensors)}" if examples.tensors else ""
    return f"fails on the data{inputs}"


def _check_returns_score(name: str, runner: Checked, batch: Batch) -> None:
    try:
        runner.ask(batch)
    except NotAScore as error:
        rule = "has a threshold, so it must return one number per item"
        remedy = "name only the regression models, as in threshold={'NAME': 4.5}"
        raise InvalidInput(Problem(model_location(name), rule, error.problems[0].found, remedy)) from None


@contextmanager
def naming_model(name: str, rule: str) -> Iterator[None]:
    """Convert an error of a user's model into `InvalidInput` that names the model."""
    try:
        yield
    except CoeError, OSError:
        raise
    except Exception as error:
        raise InvalidInput(Problem(model_location(name), rule, f"{type(error).__name__}: {error}"[:300])) from error

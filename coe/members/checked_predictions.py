"""`coe.predict`: the outputs of a pool's models, which are run and checked without a project."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from coe.io.data.dataset import DataSet
from coe.members.checks.evidence import Evidence, with_labels_in
from coe.members.checks.model_check import check_models
from coe.members.checks.records import Records
from coe.members.checks.unstated_keys import refuse_incomplete_pool
from coe.members.predict import OutputStore, run_pool
from coe.types import Member, Pool
from coe.types.pool import STUDENT
from coe.types.tables import PredictionTable


def predict(
    pool: Pool,
    folder: str | Path,
    data: DataSet,
    progress: Callable[[int, int], None] | None = None,
    keep: Callable[[PredictionTable], None] | None = None,
    *,
    known: PredictionTable | None = None,
    store_for: Callable[[Member], OutputStore] | None = None,
) -> PredictionTable:
    """Run every model of a pool on every item of a data set.

    Duplicate items are used once, unless the data is a ``"traffic"`` sample. The models are checked as by `coe check`.

    Args:
        pool: The models to run.
        folder: The folder that contains the models' files and code.
        data: The items. Unlabeled rows get the label 0 in the result.
        progress: A callback that receives the number of answers so far and their total.
        keep: A callback that receives each model's predictions as soon as they are complete.
        known: Existing probabilities of some models for some items. These are reused instead of computed again.
        store_for: Returns the store that receives a model's outputs batch by batch, and supplies earlier ones.

    Returns:
        A `PredictionTable`. It has probabilities if any model returns them, and token counts if any model reports them.

    Raises:
        InvalidInput: If the data does not match the pool, or if a model cannot be loaded, fails, does not return
            probabilities, has its classes in a different order, depends on its batch, differs from its library, or
            lacks a key that decides its answers, such as `gaps` or `score`.

    Examples:
        >>> project = coe.open(".")
        >>> predictions = coe.predict(project.pool, project.folder, project.data)
        >>> predictions.members
        ('first', 'second', 'third', 'large')
    """
    folder = Path(folder)
    records = Records()
    table = run_pool(pool, folder, data, progress, keep, known=known, store_for=store_for, records=records)

    own_models = tuple(member for member in pool.members if not member.name.startswith(STUDENT))
    own_pool = pool.model_copy(update={"members": own_models})
    refuse_incomplete_pool(own_pool, folder, data)

    evidence = Evidence(
        pool=own_pool,
        folder=folder,
        table=table,
        rows=with_labels_in(data, pool.classes),
        records=records,
    )
    return check_models(evidence).table

"""Every member's answers on a labelled data set: the prediction table that all offline work uses."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from coe.errors import CoeError, InvalidInput, Problem, model_location
from coe.io.data.dataset import DataSet, content_hashes, count_duplicates, drawn_splits
from coe.io.data.groups import group_names
from coe.io.data.integers import as_integers, integer_rule
from coe.io.data.labels import certain, spelled
from coe.io.data.rounding import refuse_joined
from coe.members.base import BatchReply, Checked, make_runner
from coe.members.checks.columns import load_for_rows
from coe.members.checks.evidence import with_labels_in
from coe.members.checks.records import Records
from coe.members.checks.unusable_values import blaming_cells
from coe.members.code import fingerprint
from coe.members.reading import Reading
from coe.types import ABSTAINED, MISSING_VOTE, IntArray, Member, Pool, Probabilities
from coe.types.tables import PredictionTable, Sample

BATCH_SIZE = 64
PICTURES = 16
BATCH_BYTES = 2**16
"""Bytes of a batch. Small items go in larger batches, up to `REQUESTS`: a small model's time is mostly that of the call."""
MAX_GIB = 8
"""The most memory for the probabilities of all members."""
NEW_CATEGORY = (
    "requests will also contain unseen categories, so train it with OneHotEncoder(handle_unknown='infrequent_if_exist')"
)
REQUESTS = 512
"""Items per batch of members behind an endpoint, and the most for others: the last requests of a batch leave others waiting."""


class OutputStore:
    """A place for one model's outputs, from which a later run can resume. This base class stores nothing."""

    def load(self, data: DataSet) -> PredictionTable | None:
        """Return the valid outputs for some of these rows."""
        del data
        return None

    def add(self, x: NDArray[Any], answers: IntArray, probs: Probabilities) -> None:
        """Receive the outputs for some rows."""

    def finish(self) -> None:
        """Store what is left, at the end of a run or after an error."""


def run_pool(
    pool: Pool,
    folder: Path,
    data: DataSet,
    progress: Callable[[int, int], None] | None = None,
    keep: Callable[[PredictionTable], None] | None = None,
    *,
    known: PredictionTable | None = None,
    store_for: Callable[[Member], OutputStore] | None = None,
    records: Records,
) -> PredictionTable:
    """Return the outputs that `check_models` needs, and give `records` the reading of each model that has run.

    The other arguments are those of `coe.predict`.
    """
    _check_fit(pool, data)
    data = with_labels_in(data, pool.classes).distinct()
    n, m, c = len(data), len(pool.members), len(pool.classes)
    _check_size(n, m, c, are_sets=bool(pool.labels))
    content = content_hashes(data.x)
    answers = np.empty((n, m), dtype=np.int64)
    probs = np.empty((n, m, c), dtype=np.float32)
    tokens = np.zeros((n, m, 2), dtype=np.int32)
    has_tokens, has_probs = np.zeros(m, dtype=np.bool_), np.zeros(m, dtype=np.bool_)

    def table(columns: slice) -> PredictionTable:
        """The answers of these members."""
        members = pool.members[columns]
        return PredictionTable(
            members=tuple(member.name for member in members),
            classes=pool.classes,
            items=data.items,
            labels=np.maximum(data.y, 0),
            splits=data.splits,
            answers=answers[:, columns],
            probs=probs[:, columns] if has_probs[columns].any() else None,
            sources={member.name: fingerprint(member, folder) for member in members},
            tokens=tokens[:, columns] if has_tokens[columns].any() else None,
            content=content,
            sample=data.sample,
            groups=data.groups,
            blocks=data.blocks,
            duplicates=data.duplicates,
        )

    for column, member in enumerate(pool.members):
        with blaming_cells(data, member.name):
            runner = make_runner(member, pool, folder)
        has_probs[column] = not runner.inner.only_answers
        store = OutputStore() if store_for is None else store_for(member)
        left = _fill_in(probs[:, column], answers[:, column], member.name, data, known)
        if len(reused := np.delete(np.arange(n), left)):
            store.add(data.x[reused], answers[reused, column], probs[reused, column])
        left = np.intersect1d(left, _fill_in(probs[:, column], answers[:, column], member.name, data, store.load(data)))

        try:
            for part, reply in _outputs(member, runner, data if len(left) == n else data.rows(left)):
                rows = left[part]
                probs[rows, column], answers[rows, column] = reply.probs, answered(reply.probs, reply.answers)
                if reply.tokens is None:
                    store.add(data.x[rows], answers[rows, column], probs[rows, column])
                else:
                    _check_counted(member, reply)
                    tokens[rows, column], has_tokens[column] = reply.tokens[:, :2], True
                if progress is not None:
                    progress((column + 1) * n - len(left) + part.stop, n * m)
        finally:
            store.finish()
        if len(left):
            records.save_reading(member, Reading.of(runner.inner))

        probs[answers[:, column] == MISSING_VOTE, column] = 0.0
        if keep is not None:
            keep(table(slice(column, column + 1)))
    return table(slice(None))


def predictions(
    outputs: Mapping[str, ArrayLike],
    labels: ArrayLike,
    rows: ArrayLike,
    *,
    sample: Sample | None = None,
    classes: Sequence[str] | None = None,
    prevalence: Mapping[str, float] | None = None,
    seed: int = 0,
    groups: ArrayLike | None = None,
) -> PredictionTable:
    """Build a prediction table from existing model outputs.

    All outputs must be for the same labeled rows, and no model may have been trained on these rows.

    Args:
        outputs: A mapping from model names to probabilities of shape (rows, classes), or to predicted labels of shape
            (rows,). The columns of a DataFrame are matched by name if they are named after the classes.
        labels: The true labels, of shape (rows,).
        rows: The models' inputs (numbers or texts), or a key for each row. They identify duplicates, which are not
            independent evidence.
        sample: With ``"distinct"``, duplicate rows count once. Use ``"traffic"`` for a sample of real requests, in
            which duplicates count. By default they count once, and `coe.certify` raises an error if they could change
            its verdict.
        classes: The class names, in the order of the probability columns. The default is the sorted unique labels.
        prevalence: A mapping from class names to their fraction of production queries, if the rows have a different
            class distribution.
        seed: The seed for assigning rows to the calibration, certification and test splits.
        groups: The group of each row, such as a patient id, of shape (rows,). Each group is assigned to a single split,
            and certificates then apply to new groups.

    Returns:
        A `PredictionTable` for `coe.search` and `coe.certify`.

    Raises:
        InvalidInput: If a label or an answer is not one of the classes, or if the shapes do not match.

    Examples:
        >>> rng = np.random.default_rng(0)
        >>> rows = rng.random((4000, 2))
        >>> labels = (3 * rows[:, 0]).astype(int)
        >>> small = np.where(rows[:, 1] < 0.9, labels, 0)
        >>> predictions = coe.predictions({"small": small, "large": labels}, labels, rows)
        >>> predictions.members, predictions.classes
        (('small', 'large'), ('0', '1', '2'))
    """
    right = np.asarray(labels)
    names = tuple(dict.fromkeys(map(spelled, np.unique(right).tolist() if classes is None else classes)))
    given = {name: _in_class_order(output, names) for name, output in outputs.items()}
    number = {name: index for index, name in enumerate(names)}

    def indices(where: str, values: NDArray[Any]) -> IntArray:
        texts = list(map(spelled, values.tolist()))
        if unknown := sorted(set(texts) - set(number)):
            rule = f"must be among the classes {', '.join(names[:8])}"
            raise InvalidInput(Problem(where, rule, unknown[0], "list all of them in `classes`"))
        return np.array([number[text] for text in texts], dtype=np.int64)

    probs = [
        output.astype(np.float32) if output.ndim == 2 else certain(indices(f"outputs of '{name}'", output), len(names))
        for name, output in given.items()
    ]
    for name, values in zip(given, probs, strict=True):
        if values.shape != (len(right), len(names)):
            rule = f"must be {len(right)} answers, or probabilities of shape {(len(right), len(names))}"
            raise InvalidInput(Problem(f"outputs of '{name}'", rule, str(given[name].shape)))
    stacked = np.stack(probs, axis=1)
    asked = np.asarray(rows)
    content = content_hashes(asked.astype(np.str_) if asked.ndim == 1 and asked.dtype.kind in "iu" else asked)
    if len(content) != len(right):
        raise InvalidInput(Problem("rows", f"must have length {len(right)}, one row per label", str(len(content))))
    table = PredictionTable(
        members=tuple(given),
        classes=names,
        items=np.arange(1, len(right) + 1).astype(np.str_),
        labels=indices("labels", right),
        splits=np.full(len(right), "test"),
        answers=answered(stacked),
        probs=stacked if any(output.ndim == 2 for output in given.values()) else None,
        content=content,
        sample="traffic",
        groups=None if groups is None else group_names(groups, len(right)),
    )
    if sample != "traffic":
        distinct = table.distinct()
        kept = np.flatnonzero(np.isin(table.items, distinct.items))
        table = replace(distinct, duplicates=None if sample else count_duplicates(content, table.items, kept))
    assert table.content is not None
    return replace(
        table, splits=drawn_splits(table.content, seed, groups=table.groups), prevalence=dict(prevalence or {})
    )


def _in_class_order(output: ArrayLike, classes: Sequence[str]) -> NDArray[Any]:
    columns = [spelled(name) for name in getattr(output, "columns", ())]
    is_default_index = columns == [str(position) for position in range(len(columns))]
    if is_default_index or sorted(columns) != sorted(classes):
        return np.asarray(output)
    return np.asarray(output)[:, [columns.index(name) for name in classes]]


def _fill_in(
    probs: Probabilities, answers: IntArray, member: str, data: DataSet, known: PredictionTable | None
) -> IntArray:
    """Write a member's known rows into its probabilities (items, classes) and answers, and return the numbers of the others."""
    if known is None or known.probs is None or member not in known.members:
        return np.arange(len(data))
    _, rows, places = np.intersect1d(data.items, known.items, return_indices=True)
    probs[rows] = known.probs[places, known.members.index(member)]
    answers[rows] = known.answers[places, known.members.index(member)]
    return np.delete(np.arange(len(data)), rows)


def _check_counted(member: Member, reply: BatchReply) -> None:
    """Refuse answers whose tokens the endpoint did not count: they would look free."""
    assert reply.tokens is not None
    if (~np.isnan(reply.probs).any(axis=1) & ~reply.tokens.any(axis=1)).any():
        remedy = "set `count_tokens: false`, and give a price per call"
        rule = "the endpoint did not report token usage"
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))


def answered(probs: Probabilities, own: IntArray | None = None) -> IntArray:
    """A model's `own` answers, or the most probable class along the last axis.

    Rows of NaN are missing votes, rows of zeros abstentions.
    """
    best = np.where(probs.any(axis=-1), probs.argmax(axis=-1) if own is None else own, ABSTAINED)
    return np.where(np.isnan(probs).any(axis=-1), MISSING_VOTE, best).astype(np.int64)


def _check_size(items: int, members: int, classes: int, *, are_sets: bool) -> None:
    """Refuse a table of probabilities that would fill the memory, before anybody is asked."""
    gib = 4 * items * members * classes / 2**30
    if gib > MAX_GIB:
        rule = f"the probabilities of {classes:,} classes in {items:,} rows must fit in {MAX_GIB} GiB"
        remedy = "check that `label` names the label column; otherwise use fewer rows, or merge rare classes"
        if are_sets:
            remedy = "each distinct set of labels is a class, so use fewer rows, or name fewer labels in `multi_label`"
        raise InvalidInput(Problem("data", rule, f"{gib:,.1f} GiB for {members} models", remedy))


def _check_fit(pool: Pool, data: DataSet) -> None:
    """Type and shape of the items against the pool."""
    problems: list[Problem] = []
    if data.columns or pool.columns:
        problems += _other_columns(pool, data)
    elif (data.is_text, data.is_picture) != (pool.is_text, pool.is_picture):
        kind = "texts (str)" if pool.is_text else "image files" if pool.is_picture else "numbers"
        rule = f"must contain {kind}: the pool's input_dtype is {pool.input_dtype}"
        problems.append(Problem("data: x", rule, str(data.x.dtype)))
    elif pool.is_integer and as_integers(data.x, pool.input_dtype) is None:
        problems.append(Problem("data: x", integer_rule(pool.input_dtype), str(data.x.dtype)))
    if data.x.shape[1:] != pool.input_shape:
        rule = f"items must have the pool's input_shape {list(pool.input_shape)}"
        problems.append(Problem("data: x", rule, str(list(data.x.shape[1:]))))
    if problems:
        raise InvalidInput(problems)
    if pool.input_dtype == "float32":
        has_names = data.x.ndim == 2 and len(data.features) == data.x.shape[1]
        refuse_joined("data", dict(zip(data.features, data.x.T, strict=True)) if has_names else {"x": data.x})


def _other_columns(pool: Pool, data: DataSet) -> Iterator[Problem]:
    """The first difference between the columns of the pool and those of the data."""
    known = {column.name: column for column in data.columns}
    for column in pool.columns:
        found = known.pop(column.name, None)
        if found is None or found.type != column.type or found.has_gaps > column.has_gaps:
            rule = (
                f"must be {column.type}{'' if column.has_gaps else ' without missing values'}, as in the pool's columns"
            )
            yield Problem(f"data: {column.name}", rule, "no such column" if found is None else found.type)
            return
    if known:
        yield Problem("data", "must have only the pool's columns", ", ".join(known))


def _outputs(member: Member, runner: Checked, data: DataSet) -> Iterator[tuple[slice, BatchReply]]:
    """The `replies` of a member, which is loaded, checked against the columns, and closed."""
    load_for_rows(runner, data)
    try:
        with blaming_cells(data, member.name):
            yield from replies(member, runner, data)
    finally:
        runner.close()


def replies(member: Member, runner: Checked, data: DataSet) -> Iterator[tuple[slice, BatchReply]]:
    """Rows and a loaded member's reply about them, batch by batch."""
    size = REQUESTS if runner.inner.only_answers else batch_size(data)
    for start in range(0, len(data), size):
        rows = slice(start, min(start + size, len(data)))
        yield rows, _asked(member, runner, data, rows)


def batch_size(data: DataSet) -> int:
    """The number of rows in each call of a model that runs here."""
    if data.is_picture:
        return PICTURES
    if data.is_text:
        return BATCH_SIZE
    if data.columns:
        return REQUESTS
    return min(REQUESTS, max(BATCH_SIZE, BATCH_BYTES // max(1, data.x[:1].nbytes)))


def _asked(member: Member, runner: Checked, data: DataSet, rows: slice) -> BatchReply:
    """One batch; any exception of the member's own code is reported with member and items."""
    try:
        return runner.ask(data.x[rows])
    except CoeError:
        raise
    except Exception as error:
        place = model_location(member.name)
        rule = f"failed on the items '{data.items[rows.start]}' to '{data.items[rows.stop - 1]}'"
        if not runner.inner.only_answers and (alone := _fails_alone(runner, data, rows)) is not None:
            rule = f"failed on the item '{data.items[alone]}'"
        remedy = NEW_CATEGORY if "unknown categor" in str(error) else ""
        raise InvalidInput(Problem(place, rule, f"{type(error).__name__}: {error}", remedy)) from error


def _fails_alone(runner: Checked, data: DataSet, rows: slice) -> int | None:
    """The first item on which a model fails, where it answers others before."""
    for row in range(rows.start, rows.stop):
        try:
            runner.ask(data.x[row : row + 1])
        except Exception:
            return row if row > rows.start else None
    return None

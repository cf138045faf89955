"""The comparison of a model's answers with those of its library's own `predict`, on a sample of the data file as pandas reads it.

A runner takes part with a method `library_answers(frame)`. The file is read a second time, by pandas, so that a value which
reaches the model in another form shows. Only categories are spelled as the model knows them: a file does not say how it was read
for training. Models of the hub are compared with their pipelines in `coe.members.checks.preflight`.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.io.data.formats import read_rows
from coe.io.data.labels import spelled
from coe.io.data.records import as_frame
from coe.io.data.rows import Rows
from coe.io.data.table_files import is_table, read_frame
from coe.members.base import Checked, make_runner
from coe.members.checks.class_order import line_with
from coe.members.predict import answered
from coe.types import BoolArray, FloatArray, IntArray, Member, Pool
from coe.types.notes import Note, with_code

SAMPLE_ROWS = 1000
MAX_ROUNDED = 0.01
"""The share of the answers that rounding to float32 may change: a value at a split of a tree falls on either side."""
MAX_SHOWN = 300
"""Characters of a row in a message."""
_ABSENT = np.iinfo(np.int64).min


@dataclass(frozen=True)
class FileSample:
    """Rows of a data file, read in two ways."""

    x: NDArray[Any]
    """As models get them."""
    y: IntArray
    """Negative for a row without a label."""
    numbers: IntArray
    """Their positions in the file."""
    frame: Any
    """As pandas reads them; None where it cannot."""
    file: str


def file_sample(path: Path | None, data: DataSet) -> FileSample:
    """A random sample of the rows that `data` has from this file. Without a file, pandas gets the parsed values."""
    if path is None:
        rows = np.sort(np.random.default_rng(0).permutation(len(data))[:SAMPLE_ROWS])
        return FileSample(data.x[rows], data.y[rows], rows, _as_frame(data, data.x[rows]), "the sample")

    every = (
        read_rows(path, like=Rows(data.x, data.y, None, features=data.features, columns=data.columns)).x
        if is_table(path)
        else data.x
    )
    labels = dict(zip(_keys(data.x), data.y.tolist(), strict=True))
    label = np.array([labels.get(key, _ABSENT) for key in _keys(every)])
    rows = np.sort(np.random.default_rng(0).permutation(np.flatnonzero(label != _ABSENT))[:SAMPLE_ROWS])
    frame = None
    with suppress(ImportError, ValueError, TypeError, KeyError, OSError), warnings.catch_warnings(action="ignore"):
        whole = _read_by_pandas(path, data, every)
        frame = whole.iloc[rows].reset_index(drop=True) if len(whole) == len(every) else None
    return FileSample(every[rows], label[rows], rows, frame, path.name)


def _as_frame(data: DataSet, x: NDArray[Any]) -> Any:
    """Return rows as a DataFrame, or None if pandas is not installed."""
    try:
        import pandas
    except ImportError:
        return None

    if data.columns:
        return as_frame(x, data.columns)
    return pandas.DataFrame(x, columns=list(data.features) if len(data.features) == x.shape[1] else None)


def _keys(x: NDArray[Any]) -> list[object]:
    return list(x[:, 0].tolist()) if x.dtype.kind in "OU" else [hash(row.tobytes()) for row in x]


def _read_by_pandas(path: Path, data: DataSet, every: NDArray[Any]) -> Any:
    """The columns of a file that models read; `every` row as it is where these are arrays, as in NPZ or a column of lists."""
    import pandas

    if not data.columns and (len(data.features),) != every.shape[1:]:
        return pandas.DataFrame(every.reshape(len(every), -1))
    frame = read_frame(path, data.is_text).rename(columns=spelled)[list(data.features)]
    gaps = {column.name: column.gaps for column in data.columns if column.type in ("int64", "float64")}
    for name in gaps if data.columns or data.is_text else data.features:
        if frame[name].dtype.kind not in "iufb":  # with ? for a missing value, or with decimal commas
            cells = frame[name].astype(object)
            cells = cells.mask(cells.isin(gaps.get(name, ()))).map(
                lambda c: c.replace(",", ".") if isinstance(c, str) else c
            )
            frame[name] = pandas.to_numeric(cells)
    return frame


def compare(member: Member, pool: Pool, folder: Path, sample: FileSample) -> list[Note]:
    """Warnings about a model; `InvalidInput` that shows a row where it answers otherwise than its library."""
    if member.runner == "onnx" and not _has_labels(member, pool, folder):
        return []
    ours, runner = _asked(member, {}, pool, folder, sample)
    with closing(runner):
        sentences = list(with_code("other_library_version", runner.inner.notes()))
        sentences += _differences(member, runner, pool, sample, ours.answers)
        unsaid = runner.inner.unsaid_options()
    for key, value in unsaid.items():
        changed, runner = _asked(member, {key: value}, pool, folder, sample)
        runner.close()
        sentences += _about_option(member, key, line_with(member, key, str(value)), ours, changed)
    return sentences


def _has_labels(member: Member, pool: Pool, folder: Path) -> bool:
    """True for an ONNX graph with a label output; others have no answers of their own."""
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        return runner.inner.has_labels


class _Outcome(NamedTuple):
    """A model's answers to the sample, and how good they are on those of its rows that have labels."""

    answers: IntArray
    is_right: BoolArray
    brier: FloatArray


def _asked(
    member: Member, options: Mapping[str, object], pool: Pool, folder: Path, sample: FileSample
) -> tuple[_Outcome, Checked]:
    """The outcome with more options and without the key `threshold`, which the library does not know; and the loaded runner."""
    threshold = None if member.score is None else member.threshold  # a score has no answer without it
    plain = member.model_copy(update={"options": {**member.options, **options}, "threshold": threshold, "sha256": None})
    runner = make_runner(plain, pool, folder)
    runner.load()
    reply = runner.ask(sample.x)
    answers = answered(reply.probs, reply.answers)
    is_labeled = sample.y >= 0
    errors = (reply.probs - (sample.y[:, None] == np.arange(len(pool.classes))))[is_labeled]
    return _Outcome(answers, (answers == sample.y)[is_labeled], (errors**2).sum(axis=1, dtype=np.float64)), runner


def _differences(member: Member, runner: Checked, pool: Pool, sample: FileSample, ours: IntArray) -> Iterator[Note]:
    """A sentence where the library cannot be asked, or differs by chance or by rounding; `InvalidInput` for other differences."""

    def theirs(frame: Any) -> IntArray:
        with warnings.catch_warnings(action="ignore"):
            return runner.inner.library_answers(frame[list(runner.columns) or list(frame)])

    unchecked = f"{member.name} was not compared with its library's own predict"
    if sample.frame is None:
        yield Note(
            "not_compared_with_library",
            f"{unchecked}: pandas is not installed, or cannot read {sample.file} with default options.",
        )
        return
    try:
        own = theirs(sample.frame)
    except Exception as error:  # the model's own code may raise anything
        reason = " ".join(f"{type(error).__name__}: {error}".split())[:MAX_SHOWN]
        yield Note(
            "not_compared_with_library", f"{unchecked}, which fails on {sample.file} as read by pandas ({reason})."
        )
        return
    if not (differs := own != ours).any():
        return
    count = f"{differs.sum():,} of {len(ours):,}"
    if (theirs(sample.frame) != own).any():
        yield Note("not_compared_with_library", f"{unchecked}, whose answers are random.")
        return
    is_float32 = sample.x.dtype == np.float32
    rounded = sample.frame.astype(dict.fromkeys(sample.frame.select_dtypes("float"), np.float32))
    if is_float32 and differs.mean() <= MAX_ROUNDED and (theirs(rounded) == ours).all():
        yield Note(
            "differs_from_library",
            f"{member.name} differs from its library's own predict on {count} rows, because it receives numbers "
            "as float32. The figures describe the answers that are served.",
        )
        return
    row = int(differs.argmax())
    cells = ", ".join(f"{name}={cells.iloc[row]}" for name, cells in sample.frame.items())[:MAX_SHOWN]
    ours_named, own_named = (pool.classes[one[row]] if one[row] >= 0 else "nothing" for one in (ours, own))
    found = (
        f"'{ours_named}' instead of '{own_named}' for row {sample.numbers[row] + 1:,} ({cells}); {count} rows differ"
    )
    remedy = "call it from a function that prepares its input as in training"
    if is_float32:
        remedy = f"an all-numeric table is passed to models as float32; {remedy}"
    rule = f"must match its library's own predict on {sample.file} as read by pandas"
    raise InvalidInput(
        Problem(
            f"model '{member.name}'",
            rule,
            found,
            f'{remedy}: {{function: "mymodels:predict", weights: {member.weights}}}',
        )
    )


def _about_option(member: Member, key: str, line: str, ours: _Outcome, changed: _Outcome) -> Iterator[Note]:
    """A sentence on an option that changes the answers, where the model's file cannot tell whether it is right."""
    if not (count := int((changed.answers != ours.answers).sum())):
        return
    gain = ours.brier - changed.brier
    if key == "trees":
        yield Note(
            "early_stopping_ignored",
            f"{member.name} was trained with early stopping and saved as a Booster, so all its trees are used, as "
            f"in Booster.predict. Stopping at the best iteration, as XGBClassifier does, changes {count:,} of "
            f"{len(ours.answers):,} answers. To do so, write `{line}`; to keep all trees, write `trees: all`.",
        )
    elif len(gain) > 1 and gain.mean() > 2 * gain.std() / np.sqrt(len(gain)):  # a paired test, at two standard errors
        rule = "seems to have been trained on a sparse matrix, where zero means missing"
        found = (
            f"an accuracy of {ours.is_right.mean():.1%}, and {changed.is_right.mean():.1%} with zeros as missing values"
        )
        remedy = f"write `{line}`; if zeros are values, write `{key}: .nan` there"
        raise InvalidInput(Problem(f"model '{member.name}'", rule, found, remedy))

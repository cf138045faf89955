"""The common part of members that are boosted trees, read from the files that their own libraries write. These run no code.

    runner: xgboost                           # or lightgbm, catboost
    weights: churn.ubj                        # model.save_model("churn.ubj")
    options:
      classes: [low, medium, high]            # in the model's own order, where it has numbers and the data another order
      categories: {city: [Lima, Oslo, Rome]}  # in the order of their codes, where the file lacks their names

Features are found by the names of the data's columns, and where the model has none, by their order. Gaps stay gaps. A category
that the model has not seen counts as one, except in CatBoost. It runs on one thread, so that a replica uses no more than
its share.
"""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, model_location
from coe.io.data.labels import known_by_order, listed, pool_classes, spelled, spread
from coe.io.data.records import cells_of, column_name
from coe.members.base import Batch, BatchReply, Runner
from coe.members.features import NUMBERS, Cells, Features, named
from coe.members.remote import resolved
from coe.members.runners.categories import Categories
from coe.members.runners.one_answer import no_classifier
from coe.members.scores import UnexpectedScore, not_a_score, placeholder_pool, score_cut
from coe.types import IntArray, Member, Pool, Probabilities

GIB = 2**30
Reader = Callable[[Cells], Any]
"""A function from a feature's cells to what the model gets."""


class BoostedTreesRunner(Runner):
    """A runner for one of the libraries, which implements `_read`, `_categories`, `_probabilities` and `_predicted`."""

    library: ClassVar[str]
    saving: ClassVar[str]
    """How a model is saved."""
    options: ClassVar[tuple[str, ...]] = ("classes", "categories")
    dtype: ClassVar[Any] = np.float64
    """The type of the rows that the model gets."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._where = model_location(member.name)
        if unknown := sorted(set(member.options) - set(self.options)):
            raise self._invalid(
                f"runner '{member.runner}' takes the options {', '.join(self.options)}", ", ".join(unknown)
            )
        if member.weights is None or member.model:
            found = f"model '{member.model}'" if member.model else "no weights"
            raise self._invalid(
                f"runner '{member.runner}' loads its model from `weights`, a file saved by {self.library}", found
            )
        self._path = resolved(member.weights, base_dir)
        self._options = member.options
        self._pool = pool
        self._cut = score_cut(member, pool)
        self._features: Features | None = None
        self._readers: list[Reader] = []
        self._known: Mapping[int, Sequence[Any] | None] = {}
        """Categorical feature -> its categories, or None where the file does not have them."""
        self._threshold: float | None = None
        """The probability above which the second of two classes is the answer, where the file has one."""
        self._classes: IntArray = np.arange(0)
        self.features: tuple[str, ...] = ()
        """Names of the features, in the model's order; empty where it has none."""
        self.in_order: tuple[str, ...] = ()

    @abstractmethod
    def _read(self) -> tuple[Sequence[str], int | Sequence[Any]]:
        """Read the file. Returns the names of the features, and the classes, or their number where the model has no names."""

    @abstractmethod
    def _categories(self, texts: Collection[int], given: Collection[int]) -> Mapping[int, Sequence[Any] | None]:
        """Feature -> its categories in the order of their codes, or None where the file does not have them.

        texts: the features whose cells are texts in the data.   given: those whose categories an option names.
        """

    @abstractmethod
    def _probabilities(self, rows: NDArray[Any]) -> NDArray[Any]:
        """(items, classes), or (items,) of the second of two classes."""

    @abstractmethod
    def _predicted(self, frame: Any) -> IntArray:
        """The answers of the library's own `predict` to a DataFrame of the features, as positions among its classes."""

    @abstractmethod
    def _scores(self, rows: NDArray[Any]) -> NDArray[Any]:
        """Return what the `predict` of a regressor or ranker returns."""

    def _check_kind(self, *, is_classifier: bool, objective: str, remedy: str) -> None:
        """Raise `InvalidInput` for a regressor without a threshold, and for a classifier with the key `score`."""
        if is_classifier and self._cut is not None:
            raise not_a_score(self._where, objective)
        if not is_classifier and self._cut is None:
            raise no_classifier(self._where, is_multi_label=False, found=objective, remedy=remedy)

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """The columns that a member was trained on; empty where it does not know their names."""
        try:
            names, _ = cls(member, placeholder_pool(member), base_dir)._opened()
        except UnexpectedScore:
            if member.threshold is None:
                raise
            return cls.trained_columns(member.model_copy(update={"score": "raw"}), base_dir)
        return named(names)

    @classmethod
    def own_classes(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        _, classes = cls(member, placeholder_pool(member), base_dir)._opened()
        return tuple(map(spelled, range(classes) if isinstance(classes, int) else classes))

    def load(self) -> None:
        """Read the model; `InvalidInput` where it does not fit the pool."""
        names, classes = self._opened()
        if self._cut is None:
            self._take_classes(classes)
        features = Features(names, self._pool, self._where)
        self._features, self.features = features, features.names
        given = self._given_categories([column.name for column in features.columns] or names)
        texts = [number for number, column in enumerate(features.columns) if column.type not in NUMBERS]
        self._known = {**self._categories(texts, given), **given}
        self._readers = [self._reader(number, features, self._known) for number in range(len(names))]

    @property
    def categories(self) -> dict[int, Sequence[Any]]:
        """The loaded model's known categories, by the position of their feature."""
        return {place: known for place, known in self._known.items() if known is not None}

    def _given_categories(self, names: Sequence[str]) -> dict[int, Sequence[Any]]:
        """Feature -> its categories by the option `categories`."""
        given, places = self._options.get("categories", {}), {column_name(name): n for n, name in enumerate(names)}
        if not isinstance(given, Mapping) or not all(map(_are_names, given.values())):
            rule = "option categories must list the distinct values of each column, as in {city: [Lima, Oslo, Rome]}"
            raise self._invalid(rule, str(given)[:80])
        if unknown := [str(name) for name in given if column_name(name) not in places]:
            raise self._invalid(
                f"option categories must name columns that the model reads: {listed(names)}", listed(unknown)
            )
        return {places[column_name(name)]: known for name, known in given.items()}

    def _opened(self) -> tuple[tuple[str, ...], int | Sequence[Any]]:
        """As `_read`; `InvalidInput` for files that the library cannot read."""
        if not self._path.is_file():
            raise self._invalid(f"the model {self._path} does not exist", remedy=f"save it with {self.saving}")
        try:
            names, classes = self._read()
            return tuple(map(str, names)), classes
        except InvalidInput:
            raise
        except Exception as error:  # the libraries' errors have no common base class
            found = " ".join(str(error).split("Stack trace")[0].split())[:200]
            remedy = f"save it with {self.saving}, using the installed version of {self.library}"
            raise self._invalid(f"{self._path} cannot be read by {self.library}", found, remedy) from error

    def _take_classes(self, classes: int | Sequence[Any]) -> None:
        """Match the classes with the pool's. Numbers are places in the order of the data's classes, as for their encoders."""
        given = self._options.get("classes")
        found: Sequence[Any] = range(classes) if isinstance(classes, int) else classes
        is_known = {spelled(name) for name in found} <= set(map(spelled, self._pool.classes))
        if given is None and isinstance(classes, int) and classes == len(self._pool.classes) and not is_known:
            found = self.in_order = self._pool.classes
        self._classes = pool_classes(found, self._pool, self._where, given)
        self.in_order = self.in_order or known_by_order(found, self._classes, self._pool, given)

    def _reader(self, number: int, features: Features, categories: Mapping[int, Sequence[Any] | None]) -> Reader:
        """The reader of a feature; `InvalidInput` where its column holds something else than in training."""
        column = features.columns[number] if features.columns else None
        if (known := categories.get(number)) is not None:
            return _codes(Categories(known, column, self._where))
        if column is None or column.type in NUMBERS:
            return _numbers
        if number in categories:
            rule = f"stores only the codes of the categories of '{column.name}', not their names"
            remedy = self._naming(column.name)
        else:
            rule = f"was trained on numbers in '{column.name}'"
            remedy = "provide this column as it was in training, or save a scikit-learn pipeline that includes the preprocessing"
            if "categories" in self.options:
                remedy += f". If the numbers were category codes, {self._naming(column.name)}"
        raise self._invalid(rule, f"{column.type} in the data", remedy)

    def _naming(self, column: str) -> str:
        """The remedy for categories whose names the model's file lacks."""
        line = f"{{{self.library.lower()}: {self._path.name}, categories: {{{json.dumps(column)}: [...]}}}}"
        return f"list the categories in code order, as `list(train[{column!r}].cat.categories)` returns them: {line}"

    def predict(self, batch: Batch) -> Probabilities:
        """The probabilities of records, or of rows of numbers."""
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """The probabilities of a batch, with the library's answers."""
        assert self._features is not None, "call load() first"
        rows = np.empty((len(batch), len(self._readers)), dtype=self.dtype)
        for number, (cells, read) in enumerate(zip(self._features.cells(batch), self._readers, strict=True)):
            rows[:, number] = read(cells)
        if self._cut is not None:
            return BatchReply(self._cut.probabilities(self._scores(rows)))
        exact = np.asarray(self._probabilities(rows))
        answers = exact.argmax(axis=1) if exact.ndim == 2 else (exact > 0.5).astype(np.int64)
        if self._threshold is not None:
            answers = (exact[:, 1] > self._threshold).astype(np.int64)
        values = exact.astype(np.float32)
        values = np.stack([1 - values, values], axis=1) if values.ndim == 1 else values
        values /= values.sum(axis=1, keepdims=True)  # each class may have been learnt by itself
        return BatchReply(spread(values, self._classes, len(self._pool.classes)), answers=self._classes[answers])

    def library_answers(self, frame: Any) -> IntArray:
        """The pool's classes that the library's `predict` gives to rows of the data as pandas reads them."""
        assert self._features is not None, "call load() first"
        frame = frame[[column.name for column in self._features.columns] or list(frame)].copy()
        for number, name in enumerate(frame):
            if number in self._known:
                frame[name] = self._as_category(number, cells_of(frame[name]))
            elif frame[name].dtype.kind not in "iufb":  # truth values with gaps
                frame[name] = frame[name].astype(np.float64)
        if self._cut is not None:
            return self._cut.answers(self._scores(frame.to_numpy(self.dtype)))
        return self._classes[self._predicted(frame)]

    def _as_category(self, number: int, cells: Cells) -> Any:
        """The cells of a categorical feature for `_predicted`; by default their codes."""
        return self._readers[number](cells)

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(self._where, rule, found, remedy))

    def memory_gib(self) -> float:
        """Size of the file."""
        return self._path.stat().st_size / GIB


def _are_names(names: object) -> bool:
    """True for a list of different texts or numbers."""
    if not isinstance(names, list | tuple) or not all(isinstance(name, str | int | float) for name in names):
        return False
    return 0 < len(names) == len(set(names))


def _numbers(cells: Cells) -> NDArray[np.float64]:
    """The cells as numbers; gaps are NaN."""
    return np.array(cells, dtype=np.float64)


def _codes(categories: Categories) -> Reader:
    """A function from cells to the numbers of their categories, NaN for gaps and for others."""
    return lambda cells: [np.nan if (place := categories.place(cell)) is None else place for cell in cells]

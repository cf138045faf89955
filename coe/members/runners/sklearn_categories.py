"""The categories that the encoders inside a scikit-learn estimator have learnt, and cells in the form that they know."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from coe.io.data.records import PLACEHOLDERS, is_gap
from coe.members.features import NUMBERS, Cells
from coe.members.runners.categories import Categories
from coe.types.pool import Column


@dataclass(frozen=True)
class Encoded:
    """A feature that reaches an encoder as it is, but for its gaps."""

    categories: Categories
    dtype: Any
    """The type of the encoder's categories."""

    def as_trained(self, cells: Cells) -> np.ndarray:
        """The cells as the encoder has them; unknown ones in a type that it can compare with its own."""
        values = np.empty(len(cells), dtype=object)
        values[:] = [self._one(cell) for cell in cells]
        if self.dtype.kind in "OUS":  # a type of texts with a fixed width would cut longer ones
            return values
        try:
            return values.astype(np.float64 if self.dtype.kind in "iub" else self.dtype)
        except TypeError, ValueError:  # the model says what is wrong with it
            return values

    def _one(self, cell: Any) -> Any:
        if (place := self.categories.place(cell)) is not None:
            return self.categories.known[place]
        if cell is None or (isinstance(cell, str) and cell.strip() in PLACEHOLDERS):
            return None if self.dtype.kind == "M" else np.nan
        return str(cell) if self.categories.are_texts else cell


def encoded_features(model: Any, count: int, columns: Sequence[Column], where: str) -> dict[int, Encoded]:
    """The places of those of an estimator's `count` features whose cells may be spelled otherwise than in its training.

    columns: of each feature; empty where items are rows of float32.
    """
    found: dict[int, dict[Any, None]] = {}
    dtypes: dict[int, Any] = {}
    for place, known in _learnt(model, [*range(count)]):
        found.setdefault(place, {}).update(dict.fromkeys(known))
        dtypes.setdefault(place, known.dtype)
    return {
        place: Encoded(Categories([*known], columns[place] if columns else None, where), dtypes[place])
        for place, known in found.items()
        if not _is_as_trained([*known], dtypes[place], columns[place] if columns else None)
    }


def _is_as_trained(known: Sequence[Any], dtype: Any, column: Column | None) -> bool:
    """True where numbers meet numbers, and float32 has not rounded them."""
    if dtype.kind not in "iubf" and any(isinstance(category, str) for category in known):
        return False
    if column is not None:
        return column.type in NUMBERS or (dtype.kind == "M" and column.type.startswith("datetime64"))
    return all(is_gap(category) or float(np.float32(category)) == float(category) for category in known)


def _learnt(step: Any, places: Sequence[int]) -> Iterator[tuple[int, np.ndarray]]:
    """The places of features, with the categories that an encoder in this step has for each.   places: of the step's inputs."""
    kind = type(step).__name__
    if kind in ("OneHotEncoder", "OrdinalEncoder", "TargetEncoder"):
        yield from zip(places, step.categories_, strict=True)
    elif kind == "Pipeline":
        yield from _learnt_in_pipeline([part for _, part in step.steps if part not in (None, "passthrough")], places)
    elif kind == "ColumnTransformer":
        inputs = getattr(step, "_transformer_to_input_indices", {})
        for name, part, _ in step.transformers_:
            if own := inputs.get(name):
                yield from _learnt(part, [places[index] for index in own])
    else:
        for part in _parts(step):
            yield from _learnt(part, places)


def _learnt_in_pipeline(steps: Sequence[Any], places: Sequence[int]) -> Iterator[tuple[int, np.ndarray]]:
    """Those of the first step; after an imputer those of the second, less what it has filled in and with its word for gaps."""
    first, *others = steps or [None]
    if type(first).__name__ != "SimpleImputer":
        yield from _learnt(first, places)
    elif others and not first.add_indicator and not any(map(is_gap, first.statistics_)):  # else the features are others
        for place, known in _learnt_in_pipeline(others, places):
            own = known[known != first.statistics_[places.index(place)]] if first.strategy == "constant" else known
            yield place, np.append(own, first.missing_values) if isinstance(first.missing_values, str) else own


def first_steps(model: Any) -> list[Any]:
    """The estimators inside a model that get its input as it is."""
    if hasattr(model, "steps"):
        return first_steps(next((part for _, part in model.steps if part not in (None, "passthrough")), None))
    return [first for part in _parts(model) for first in first_steps(part)] or [model]


def last_steps(model: Any) -> list[Any]:
    """Return the estimators that compute a model's scores, inside its pipelines and wrappers."""
    if hasattr(model, "steps"):
        return last_steps(model.steps[-1][1])
    return [last for part in _parts(model) for last in last_steps(part)] or [model]


def as_categorical(categories: Categories, cells: Cells) -> Any:
    """Return cells in the pandas dtype that they had in training. Unknown values are missing."""
    import pandas

    codes = [-1 if (place := categories.place(cell)) is None else place for cell in cells]
    return pandas.Categorical.from_codes(codes, list(categories.known))


def begins_with_vectorizer(model: Any) -> bool:
    """True for a model that takes texts, and would take the names of a table's columns for them."""
    return any(base.__name__ == "_VectorizerMixin" for step in first_steps(model) for base in type(step).__mro__)


def _parts(step: Any) -> list[Any]:
    """The estimators inside a step that get all of its inputs."""
    if type(step).__name__ == "FrozenEstimator":
        return [step.estimator]
    if hasattr(step, "calibrated_classifiers_"):
        return [one.estimator for one in step.calibrated_classifiers_]
    if hasattr(step, "transformer_list"):
        return [part for _, part in step.transformer_list]
    if hasattr(step, "named_estimators_"):
        return [*step.named_estimators_.values()]
    if type(step).__name__ == "OneVsRestClassifier":
        return [*step.estimators_]
    if type(step).__name__ in ("FixedThresholdClassifier", "TunedThresholdClassifierCV"):
        return [getattr(step, "estimator_", step.estimator)]
    return [getattr(step, name) for name in ("best_estimator_", "_preprocessor") if hasattr(step, name)]

"""A model that was saved in pieces, as one pipeline: transformers in order, the classifier, and perhaps its label encoder."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np
from sklearn.base import BaseEstimator, OneToOneFeatureMixin
from sklearn.feature_extraction import DictVectorizer
from sklearn.pipeline import Pipeline
from sklearn.preprocessing import FunctionTransformer, LabelBinarizer, LabelEncoder
from sklearn.utils import get_tags

from coe.errors import InvalidInput, Problem, Remedy
from coe.io.data.labels import listed
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.runners.pickled_trees import is_booster
from coe.members.runners.sklearn_categories import first_steps


class _Step(BaseEstimator):  # type: ignore[misc]
    """A first step that reads these columns of a DataFrame."""

    def __init__(self, columns: Sequence[str], inner: Any = None) -> None:
        self.columns, self.inner = columns, inner
        self.feature_names_in_, self.n_features_in_ = np.array(columns, dtype=object), len(columns)


class _AsDicts(_Step):
    """Rows as the dicts that a `DictVectorizer` takes."""

    def transform(self, frame: Any) -> Any:
        return frame.to_dict("records")


class _InPlace(_Step):
    """A scaler or imputer that replaces its own columns and leaves the others, as in ``X[own] = scaler.transform(X[own])``."""

    def transform(self, frame: Any) -> Any:
        own, frame = _names(self.inner), frame.copy()
        frame[own or self.columns] = np.asarray(self.inner.transform(frame[own] if own else frame.to_numpy()))
        return frame


def assembled(saved: Sequence[Any], where: str) -> tuple[Any, list[Any] | None]:
    """The estimator that the contents of a member's files make up, and the names of its classes if a label encoder has them.

    Raises `InvalidInput` for pieces that do not fit together.
    """
    pieces = [piece for content in saved for piece in _pieces(content, where)]
    encoder = pieces.pop() if len(pieces) > 1 and isinstance(pieces[-1], LabelEncoder | LabelBinarizer) else None
    *steps, model = pieces or saved[:1]
    if is_booster(model) and not steps:
        return model, None if encoder is None else encoder.classes_.tolist()
    if is_booster(model):
        rule, remedy = "must end with a scikit-learn compatible classifier", "call the steps from a function"
        raise InvalidInput(Problem(where, rule, "a Booster", remedy))
    if len(pieces) > 1 and not (all(map(_is_transformer, steps)) and hasattr(model, "predict")):
        rule = "must list its transformers first, then one classifier, then the label encoder if there is one"
        has_names = any(isinstance(piece, str | list) or hasattr(piece, "tolist") for piece in pieces)
        keys = ModelKeys(columns=["a", "b"])
        remedy = Remedy("put the column names in the model's entry instead: ", keys) if has_names else ""
        raise InvalidInput(Problem(where, rule, listed([type(piece).__name__ for piece in pieces]), remedy))
    joined = [model]
    for step in reversed(steps):
        joined[:0] = _before(step, joined[0], where)
    if isinstance(first := first_steps(joined[0])[0], DictVectorizer):
        columns = dict.fromkeys(name.partition(first.separator)[0] for name in first.feature_names_)
        joined.insert(0, _AsDicts(list(columns)))
    whole = Pipeline([(str(n), step) for n, step in enumerate(joined)]) if len(joined) > 1 else model
    return whole, None if encoder is None else _decoded(model, encoder, where)


def _pieces(content: Any, where: str) -> Iterator[Any]:
    """The estimators in a file: one, those of a tuple in their order, or those of a dict that leaves no doubt about it."""
    if isinstance(content, Mapping):
        found = [value for value in content.values() if hasattr(value, "transform") or hasattr(value, "predict")]
        if sum(map(_is_transformer, found)) > 1:
            remedy = "save them as a tuple in the order in which they are applied"
            raise InvalidInput(
                Problem(where, "is a dict of several transformers", ", ".join(map(str, content)), remedy)
            )
        yield from sorted(found, key=lambda piece: (not _is_transformer(piece), not hasattr(piece, "predict")))
    elif isinstance(content, tuple | list):
        yield from content
    else:
        yield content


def _is_transformer(piece: Any) -> bool:
    is_classifier = hasattr(piece, "classes_") and hasattr(piece, "predict")
    return hasattr(piece, "transform") and not is_classifier and not isinstance(piece, LabelEncoder | LabelBinarizer)


def _before(step: Any, following: Any, where: str) -> list[Any]:
    """The steps that apply a transformer, and give its output the form that the following piece was fitted on."""
    own, wanted, made = _names(step), _names(following), []
    with suppress(AttributeError, ValueError):
        made = list(map(str, step.get_feature_names_out()))
    if own and own == made and set(own) <= set(wanted):
        return [_InPlace(wanted, step)]
    takes = getattr(following, "n_features_in_", None)
    if made and takes and len(made) != takes:
        rule = f"{type(following).__name__} takes {takes} features"
        remedy = "list all steps in training order, or call them from a function"
        raise InvalidInput(Problem(where, rule, f"{len(made)} from {type(step).__name__}", remedy))
    if wanted and not own and isinstance(step, OneToOneFeatureMixin) and not hasattr(step, "categories_"):
        return [_InPlace(wanted, step)]
    names = made if set(made) == set(wanted) else wanted
    return [step, FunctionTransformer(partial(_handed_on, names, wanted, _takes_sparse(following)))]


def _handed_on(names: list[str], wanted: list[str], takes_sparse: bool, values: Any) -> Any:
    if hasattr(values, "toarray") and (wanted or not takes_sparse):
        values = values.toarray()
    if not wanted:
        return values
    import pandas

    return pandas.DataFrame(values.to_numpy() if hasattr(values, "to_numpy") else values, columns=names)[wanted]


def _takes_sparse(piece: Any) -> bool:
    """False for an estimator of scikit-learn that was, or must have been, fitted after ``toarray()``."""
    if not type(piece).__module__.startswith("sklearn."):
        return True
    return bool(getattr(piece, "_sparse", True) and get_tags(piece).input_tags.sparse)


def _names(piece: Any) -> list[str]:
    names = list(map(str, getattr(piece, "feature_names_in_", ())))
    return [] if names == [f"Column_{n}" for n in range(len(names))] else names


def _decoded(model: Any, encoder: Any, where: str) -> list[Any]:
    """The names of a classifier's classes, which are the codes of its label encoder."""
    codes, names = np.asarray(getattr(model, "classes_", ())).tolist(), encoder.classes_.tolist()
    if not all(code in range(len(names)) for code in codes):
        rule = f"must have been trained on the codes of its label encoder, 0 to {len(names) - 1}"
        raise InvalidInput(Problem(where, rule, f"the classes {codes[:8]}", "remove the encoder"))
    return [names[int(code)] for code in codes]

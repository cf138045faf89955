"""A small multilayer perceptron for tables, trained on the rows and on synthetic ones that the reference labels."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.io.data.records import as_frame, cells_of, records
from coe.members.cell_digests import hide_categories
from coe.members.students.int8_pairs import is_cross_encoder
from coe.members.students.recipe import Recipe, Targets, TrainingSet, UnsuitableModel, is_table
from coe.members.students.soft_targets import train_network
from coe.types import Member, Pool

LAYERS = (128, 64)
EPOCHS = 40
SYNTHETIC_ROWS = 20_000
NEIGHBORS = 10
NOISE = 0.2
"""The standard deviation of the noise on a synthetic number, as a share of its column's."""
MAX_CATEGORIES = 30
FILE = "model.skops"


def fit_mlp(
    rows: Any, targets: Targets, classes: NDArray[Any], label_rows: Callable[[Any], Targets] | None, seed: int
) -> Any:
    """Fit a pipeline to an array or a DataFrame, adding synthetic rows if `label_rows` can label them."""
    from sklearn.pipeline import Pipeline

    encoder = _column_encoder(rows).fit(rows)
    features = encoder.transform(rows)

    if label_rows is not None:
        synthetic = _synthetic_rows(rows, features, np.random.default_rng(seed))
        features = np.concatenate([features, encoder.transform(synthetic)])
        targets = _concatenate(targets, label_rows(synthetic))

    network = _fit_network(features.astype(np.float32), targets, classes, seed)
    return Pipeline([("columns", encoder), ("mlp", network)])


def _concatenate(first: Targets, second: Targets) -> Targets:
    answers = np.concatenate([first.answers, second.answers])
    if first.probs is None or second.probs is None:
        return Targets(answers, None)
    return Targets(answers, np.concatenate([first.probs, second.probs]))


def _fit_network(features: NDArray[Any], targets: Targets, classes: NDArray[Any], seed: int) -> Any:
    """Fit an `MLPClassifier` to the reference's probabilities if it has any, or else to its answers."""
    from sklearn.exceptions import ConvergenceWarning
    from sklearn.neural_network import MLPClassifier

    epochs = EPOCHS * max(1, min(10, SYNTHETIC_ROWS // len(features)))
    network = MLPClassifier(LAYERS, max_iter=epochs, random_state=seed)
    labels = classes[targets.answers]

    if targets.probs is None:
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            network.fit(features, labels)
    else:
        network.partial_fit(features, labels, classes=classes)  # creates the weights, and sorts the classes
        probs = targets.probs[:, np.argsort(classes)].astype(np.float32)
        is_answered = probs.sum(axis=1) > 0  # the reference may abstain on a synthetic row
        train_network(network, features[is_answered], probs[is_answered], epochs, seed)

    del network._optimizer  # needed only to go on training, and a saved one would need the reader's trust
    return network


def _column_encoder(rows: Any) -> Any:
    """Scaled numbers with missing values filled in, and indicators of categories. Dates are left out."""
    from sklearn.compose import ColumnTransformer
    from sklearn.impute import SimpleImputer
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    numbers = make_pipeline(SimpleImputer(keep_empty_features=True), StandardScaler())
    if isinstance(rows, np.ndarray):
        return numbers if np.isnan(rows).any() else StandardScaler()
    categories = OneHotEncoder(handle_unknown="infrequent_if_exist", max_categories=MAX_CATEGORIES, sparse_output=False)
    numeric = [name for name in rows if rows[name].dtype.kind in "iuf"]
    others = [name for name in rows if rows[name].dtype.kind in "bOU"]
    if not numeric and not others:
        raise UnsuitableModel("the table has only date columns")
    return ColumnTransformer([("numbers", numbers, numeric), ("categories", categories, others)])


def _synthetic_rows(rows: Any, features: NDArray[Any], rng: np.random.Generator) -> Any:
    """Rows that take about half of their cells from one row, and the rest from one of its nearest neighbors."""
    from sklearn.neighbors import NearestNeighbors

    base = rng.integers(len(rows), size=min(SYNTHETIC_ROWS, 2 * NEIGHBORS * len(rows)))
    distinct, inverse = np.unique(base, return_inverse=True)
    search = NearestNeighbors(n_neighbors=min(NEIGHBORS + 1, len(rows))).fit(features)
    neighbors = search.kneighbors(features[distinct], return_distance=False)
    other = neighbors[inverse, rng.integers(1, neighbors.shape[1], size=len(base))]

    source = np.where(rng.random((len(base), rows.shape[1])) < 0.5, base[:, None], other[:, None])
    if not isinstance(rows, np.ndarray):
        return type(rows)({name: rows[name].iloc[source[:, n]].reset_index(drop=True) for n, name in enumerate(rows)})

    mixed = np.take_along_axis(rows, source, axis=0).astype(np.float64)
    noisy = mixed + NOISE * np.nanstd(rows, axis=0) * rng.standard_normal(mixed.shape)
    # codes of categories and counts keep values that occur, since the reference may refuse others
    return np.where((rows % 1 == 0).all(axis=0), mixed, noisy).astype(rows.dtype)


def _hide_cells(encoder: Any) -> None:
    """Replace the texts in a `OneHotEncoder` with their digests. The runner looks cells up by them."""
    if not hasattr(encoder, "categories_"):  # the table has only numbers
        return

    for column, infrequent in enumerate(encoder.infrequent_categories_):
        categories = encoder.categories_[column]
        rare = set(() if infrequent is None else infrequent)
        used = {code for code, category in enumerate(categories) if category not in rare}
        encoder.categories_[column] = np.array(hide_categories(categories, used), dtype=categories.dtype)


class Mlp(Recipe):
    """Two hidden layers on the columns of any table."""

    name = "mlp"
    learns_true_labels = True

    def applies(self, reference: Member, pool: Pool) -> bool:
        return is_table(pool) and not reference.traits.is_recording and not is_cross_encoder(reference, pool)

    def train(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.runners.sklearn_runner import save_estimator

        pool = data.pool
        classes = np.array(data.pool.classes)

        def label_rows(rows: Any) -> Targets:
            assert data.label_rows is not None
            items = records(pool.columns, {name: cells_of(rows[name]) for name in rows}) if pool.is_record else rows
            return data.label_rows(items)

        rows = as_frame(data.x, pool.columns, with_dates=True) if pool.is_record else data.x
        can_label = data.label_rows is not None and not any(column.type.startswith("date") for column in pool.columns)
        targets = Targets(data.answers, data.probs)

        pipeline = fit_mlp(rows, targets, classes, label_rows if can_label else None, data.seed)
        if pool.is_record:
            _hide_cells(pipeline["columns"].named_transformers_["categories"])
        save_estimator(pipeline, folder / FILE)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        return {"runner": "sklearn", "weights": f"{folder}/{FILE}"}

"""The first trees of a forest or of boosted trees. Nothing is trained."""

from __future__ import annotations

import copy
import math
from pathlib import Path
from typing import Any

from coe.members import pickles
from coe.members.remote import resolved
from coe.members.students.recipe import Recipe, TrainingSet, UnsuitableModel
from coe.types import Member, Pool

FOREST_SHARE = 1 / 10
BOOSTED_SHARE = 1 / 6
"""The share of the trees that is kept. Boosting needs more, since each of its trees only corrects the earlier ones."""
FILES = {"sklearn": "model.skops", "lightgbm": "model.txt", "xgboost": "model.ubj", "catboost": "model.cbm"}
MIN_TREES = 20


def first_trees(estimator: Any) -> Any:
    """Copy a fitted scikit-learn tree ensemble, or a pipeline that ends in one, keeping only its first trees."""
    cut = copy.copy(estimator)
    kind = type(estimator).__name__
    family = kind.removesuffix("Classifier").removesuffix("Regressor")
    if hasattr(estimator, "best_estimator_"):
        return first_trees(estimator.best_estimator_)
    if kind == "Pipeline":
        name, last = estimator.steps[-1]
        cut.steps = [*estimator.steps[:-1], (name, first_trees(last))]
    elif family in ("RandomForest", "ExtraTrees", "GradientBoosting"):
        share = BOOSTED_SHARE if kind.startswith("Gradient") else FOREST_SHARE
        cut.n_estimators = _trees_to_keep(len(estimator.estimators_), share)
        cut.estimators_ = estimator.estimators_[: cut.n_estimators]
    elif family == "HistGradientBoosting":
        cut._predictors = estimator._predictors[: _trees_to_keep(estimator.n_iter_, BOOSTED_SHARE)]
    else:
        raise UnsuitableModel(f"{kind} is not a tree ensemble")
    return cut


def _trees_to_keep(trees: int, share: float) -> int:
    if trees < MIN_TREES:
        raise UnsuitableModel(f"the model has only {trees} trees")
    return math.ceil(share * trees)


class FirstTrees(Recipe):
    """The reference itself, cut after its first trees and saved in its own format."""

    name = "first-trees"
    learns_from_rows = False

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        return reference.runner in FILES and "then" not in reference.options  # pieces cannot be saved as one file

    def train(self, data: TrainingSet, folder: Path) -> None:
        reference = data.reference
        source = str(resolved(reference.weights or "", data.folder))
        target = str(folder / FILES[reference.runner])

        if reference.runner == "lightgbm":
            import lightgbm  # type: ignore[import-untyped,import-not-found,unused-ignore]

            booster = lightgbm.Booster(model_file=source)
            booster.save_model(target, num_iteration=_trees_to_keep(booster.current_iteration(), BOOSTED_SHARE))
        elif reference.runner == "xgboost":
            import xgboost  # type: ignore[import-untyped,import-not-found,unused-ignore]

            model = xgboost.Booster()
            model.load_model(bytearray(Path(source).read_bytes()))
            model[: _trees_to_keep(model.num_boosted_rounds(), BOOSTED_SHARE)].save_model(target)
        elif reference.runner == "catboost":
            import catboost  # type: ignore[import-untyped,import-not-found,unused-ignore]

            trees = catboost.CatBoost().load_model(source, format="json" if source.endswith(".json") else "cbm")
            trees.shrink(_trees_to_keep(trees.tree_count_, BOOSTED_SHARE))
            trees.save_model(target)
        else:
            from coe.members.runners.sklearn_runner import read_estimator, save_estimator

            custom_types = save_estimator(first_trees(read_estimator(reference, data.folder)), Path(target))
            if untrusted := sorted(set(custom_types) - set(reference.options.get("trusted", ()))):
                raise UnsuitableModel(f"its file would contain code: {', '.join(untrusted)}")

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        options = {key: value for key, value in reference.options.items() if key not in pickles.OPTIONS}
        fields = reference.model_dump(include={"runner", "threshold", "score"})
        return fields | {"weights": f"{folder}/{FILES[reference.runner]}", "options": options}

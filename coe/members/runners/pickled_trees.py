"""Boosted trees inside a pickle that only their library's own runner can feed: a `Booster`, or a classifier with categories."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from coe.io.data.labels import spelled
from coe.members.base import RUNNERS, Runner
from coe.types import Member, Pool
from coe.utils.plugins import import_path

FILES = {"xgboost": "model.ubj", "lightgbm": "model.txt"}
BOOSTER_OPTIONS = ("gaps", "trees")
"""The options for what XGBoost's `Booster` does not record. Its estimators do."""


def is_booster(model: Any) -> bool:
    """True for the plain model of XGBoost or LightGBM, which lacks scikit-learn's interface."""
    return type(model).__name__ == "Booster" and _library(model) in FILES


def takes_booster_options(model: Any) -> bool:
    """Return whether a model is XGBoost's `Booster`."""
    return is_booster(model) and _library(model) == "xgboost"


def booster_columns(model: Any) -> Sequence[str]:
    """The names of a `Booster`'s features."""
    return model.feature_name() if _library(model) == "lightgbm" else model.feature_names or ()


def native_runner(model: Any, classes: Sequence[Any] | None, member: Member, pool: Pool) -> Runner:
    """The library's runner, loaded with the file that the model saves. classes: their names in its order, if it has some."""
    library, names = _library(model), [] if classes is None else list(map(spelled, classes))
    options: dict[str, Any] = {} if names == [str(n) for n in range(len(names))] else {"classes": names}
    options |= {key: value for key, value in member.options.items() if key in ("classes", *BOOSTER_OPTIONS)}
    if (missing := getattr(model, "missing", None)) is not None and not math.isnan(missing):
        options["gaps"] = missing
    with tempfile.TemporaryDirectory() as folder:
        getattr(model, "booster_", model).save_model(Path(folder, FILES[library]))
        cut = {} if member.score is None else member.model_dump(include={"threshold", "score"})
        saved = Member(name=member.name, runner=library, weights=FILES[library], options=options, **cut)
        runner: Runner = import_path(str(RUNNERS[library]), "runner")(saved, pool, Path(folder))
        runner.load()
    return runner


def _library(model: Any) -> str:
    return type(model).__module__.partition(".")[0]

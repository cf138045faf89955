"""Saves and runs gradient-boosted trees."""

from __future__ import annotations

import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import coe
from coe.io.data.dataset import DataSet
from coe.members.base import make_runner

pandas = pytest.importorskip("pandas")
lightgbm = pytest.importorskip("lightgbm", reason="needs pip install '.[lightgbm]'")
xgboost = pytest.importorskip("xgboost", reason="needs pip install '.[xgboost]'")
catboost = pytest.importorskip("catboost", reason="needs pip install '.[catboost]'")


def saved(model: Any, path: Path) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # XGBoost says which format it takes for other endings
        getattr(model, "booster_", model).save_model(str(path))


def answers(
    data: DataSet, classes: tuple[str, ...], folder: Path, runner: str, file: str, **options: Any
) -> np.ndarray:
    member = coe.Member(name="m", runner=runner, weights=file, options=options)
    dtype = "record" if data.columns else "float32"
    pool = coe.Pool(
        classes=classes, input_shape=data.x.shape[1:], input_dtype=dtype, columns=data.columns, members=[member]
    )
    loaded = make_runner(member, pool, folder)
    loaded.load()
    try:
        return loaded.predict(data.x)
    finally:
        loaded.close()

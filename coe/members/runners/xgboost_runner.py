"""A member that is an XGBoost model in its own file: `model.save_model("churn.ubj")`, or ``.json``.

After early stopping the trees count that XGBoost uses: up to the best iteration in a file that an `XGBClassifier` has saved, and
all in a file that a `Booster` has saved. The option ``trees``, best or all, overrides that. A model that was trained with
`missing=-999`, or on a sparse matrix, does not save that; the option ``gaps`` says it.
"""

from __future__ import annotations

import json
import math
import re
import shlex
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Unavailable
from coe.io.data.labels import softmax
from coe.members.runners.boosted_trees import BoostedTreesRunner
from coe.members.runners.one_answer import no_classifier
from coe.types import IntArray

try:
    import xgboost  # type: ignore[import-untyped,import-not-found,unused-ignore]
except ImportError as error:
    raise Unavailable(f"runner 'xgboost' needs XGBoost ({error}): pip install xgboost") from error

WHOLE_NAMES_FROM = (3, 4)
"""The first release that saves names of categories rightly where they have letters beyond ASCII; earlier ones cut them."""
MISSING_SKIPS_CATEGORIES_FROM = (3, 5)
"""The first release in which `missing` does not apply to the codes of a DataFrame's categories."""
_RELEASE = re.compile(rb'version(?:"\s*:\s*\[\s*(\d+)\s*,\s*(\d+)|\[#L\0{7}\x03i(.)i(.))', re.DOTALL)


class XGBoostRunner(BoostedTreesRunner):
    """A runner that loads the model in `weights`."""

    library = "XGBoost"
    saving = 'model.save_model("model.ubj")'
    options = ("classes", "categories", "gaps", "trees")
    _model: Any = None

    def _read(self) -> tuple[Sequence[str], int]:
        content = self._path.read_bytes()
        if not content:  # XGBoost would end the process
            raise ValueError("an empty file")
        if content.startswith(b"binf"):
            raise self._old_format()
        model = xgboost.Booster()
        model.load_model(bytearray(content))  # by its name alone it would know fewer endings
        model.set_param({"nthread": 1})
        learner = json.loads(model.save_config())["learner"]
        objective, shape = learner["objective"]["name"], learner["learner_model_param"]
        if objective != "reg:logistic":  # its output serves as a probability and as a score
            remedy = (
                "train an XGBClassifier; or, if it was trained with a custom objective, save it again after "
                'model.set_param({"objective": "binary:logistic"})'
            )
            is_classifier = objective.startswith(("binary:", "multi:"))
            self._check_kind(is_classifier=is_classifier, objective=f"objective {objective}", remedy=remedy)
        if int(shape.get("num_target", 1)) > 1:
            raise no_classifier(self._where, is_multi_label=True, found=f"{shape['num_target']} targets")
        best, is_estimator = model.attr("best_iteration"), model.attr("scikit_learn") is not None
        trees = self._options.get("trees", "best" if is_estimator else "all")
        if trees not in ("best", "all"):
            raise self._invalid("option trees must be best or all: the trees to use after early stopping", repr(trees))
        self._iterations = (0, 0 if best is None or trees == "all" else int(best) + 1)
        if objective == "binary:logitraw" and is_estimator:  # XGBClassifier compares the margin itself with 0.5
            self._threshold = 1 / (1 + math.exp(-0.5))
        self._objective, self._is_estimator = objective, is_estimator
        self._is_linear = learner["gradient_booster"]["name"] == "gblinear"
        self._gap = self._options.get("gaps", math.nan)
        if isinstance(self._gap, bool) or not isinstance(self._gap, int | float):
            raise self._invalid(
                "option gaps must be the number that marked missing values in training (XGBoost's `missing`)",
                repr(self._gap),
            )
        self._release = _release_of(content)
        self._missing_applies = _missing_value_mask(model, self._release)
        self._model = model
        return model.feature_names or [f"f{n}" for n in range(model.num_features())], max(2, int(shape["num_class"]))

    def _old_format(self) -> InvalidInput:
        """Return the error for the binary format of XGBoost 1, which SageMaker's built-in algorithm also wrote."""
        script = f'import xgboost; xgboost.Booster(model_file={json.dumps(str(self._path))}).save_model("model.ubj")'
        remedy = (
            "convert it once, in a separate environment, and then name model.ubj in coe.yaml:\n"
            f"  pip install xgboost==3.0.5\n  python -c {shlex.quote(script)}"
        )
        return self._invalid(f"{self._path} has the binary format that XGBoost 3.1 removed", remedy=remedy)

    def _categories(self, _texts: Collection[int], given: Collection[int]) -> Mapping[int, Sequence[Any] | None]:
        types = self._model.feature_types or []
        declared = [number for number, kind in enumerate(types) if kind == "c" and number not in given]
        if not declared or not hasattr(self._model, "get_categories"):  # XGBoost before 3.1
            return dict.fromkeys(declared)
        try:
            found = self._model.get_categories(export_to_arrow=True).to_arrow()
        except ImportError as error:
            raise Unavailable(
                f"XGBoost models with categorical features need pyarrow ({error}): pip install pyarrow"
            ) from error
        return {number: self._names(*found[number]) if found else None for number in declared}

    def _names(self, feature: str, names: Any) -> Sequence[Any] | None:
        """The categories in an array of pyarrow; `InvalidInput` where the file has them damaged."""
        if names is None:
            return None
        is_text = "string" in str(names.type)
        if is_text and self._release < WHOLE_NAMES_FROM and not bytes(names.buffers()[2] or b"").isascii():
            rule = f"has lost the category names of '{feature}': XGBoost before 3.4 truncates names with non-ASCII characters"
            raise self._invalid(rule, remedy=self._naming(feature))
        return list(names.to_pylist())

    def _with_nans(self, rows: NDArray[Any]) -> NDArray[Any]:
        """Return the rows with NaN for the marker of missing values, which XGBoost compares in float32."""
        if math.isnan(self._gap):
            return rows

        with np.errstate(over="ignore"):
            is_missing = rows.astype(np.float32) == np.float32(self._gap)
        return np.where(is_missing & self._missing_applies, np.nan, rows)

    def _probabilities(self, rows: NDArray[Any]) -> NDArray[Any]:
        rows = self._with_nans(rows)
        if self._is_linear:
            matrix = xgboost.DMatrix(rows, feature_names=self._model.feature_names)
            margins = self._model.predict(matrix, output_margin=True)
        else:
            margins = self._model.inplace_predict(rows, iteration_range=self._iterations, predict_type="margin")
        return softmax(margins if margins.ndim == 2 else np.stack([np.zeros_like(margins), margins], axis=1))

    def _scores(self, rows: NDArray[Any]) -> NDArray[Any]:
        rows = self._with_nans(rows)
        if self._is_linear:
            matrix = xgboost.DMatrix(rows, feature_names=self._model.feature_names)
            return np.asarray(self._model.predict(matrix))
        return np.asarray(self._model.inplace_predict(rows, iteration_range=self._iterations))

    def _predicted(self, frame: Any) -> IntArray:
        names, types = self._model.feature_names, self._model.feature_types
        rows = self._with_nans(frame.to_numpy(np.float64))
        matrix = xgboost.DMatrix(rows, feature_names=names, feature_types=types, enable_categorical=True)
        values = self._model.predict(matrix, iteration_range=(0, 0) if self._is_linear else self._iterations)
        if values.ndim == 2:
            return np.asarray(values.argmax(axis=1))
        if self._objective != "multi:softmax":
            values = values > (0 if self._objective == "binary:logitraw" and not self._is_estimator else 0.5)
        return np.asarray(values, dtype=np.int64)

    def unsaid_options(self) -> dict[str, str | int]:
        """Options that the member lacks, and that would be right after another way of training, which the file does not tell."""
        other: dict[str, str | int] = {"gaps": 0}
        best = self._model.attr("best_iteration")
        if best is not None and not self._is_estimator and int(best) + 1 < self._model.num_boosted_rounds():
            other["trees"] = "best"
        return {key: value for key, value in other.items() if key not in self._options}

    def close(self) -> None:
        """Release the model."""
        self._model = None


def _missing_value_mask(model: Any, release: tuple[int, ...]) -> NDArray[np.bool_]:
    """Return for each feature whether `missing` applied to it in the release that saved the model."""
    if release >= MISSING_SKIPS_CATEGORIES_FROM and not model.get_categories().empty():
        return np.array([kind != "c" for kind in model.feature_types])
    return np.ones(model.num_features(), dtype=np.bool_)


def _release_of(content: bytes) -> tuple[int, ...]:
    """The release that has written a file, which ends with it; nothing where it does not."""
    found = _RELEASE.search(content[-200:])
    if found is None:
        return ()
    return (int(found[1]), int(found[2])) if found[1] else (ord(found[3]), ord(found[4]))

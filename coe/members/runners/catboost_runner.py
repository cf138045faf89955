"""A member that is a CatBoost model in its own file: `model.save_model("churn.cbm")`.

CatBoost learns gaps in a column of categories under a name, which its file does not tell. The option ``gaps`` is that name, as
``missing`` after `fillna("missing")`, or a mapping from columns to such names. Nor does it tell whether 01234 was that or
1234: the option ``leading_zeros`` does.

A threshold that was saved after `set_probability_threshold` decides the answers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import Unavailable
from coe.members.features import Cells, Features, text_reader
from coe.members.runners.boosted_trees import BoostedTreesRunner, Reader
from coe.members.runners.one_answer import no_classifier, places_in
from coe.types import IntArray

try:
    import catboost  # type: ignore[import-untyped,import-not-found,unused-ignore]
except ImportError as error:
    raise Unavailable(f"runner 'catboost' needs CatBoost ({error}): pip install catboost") from error

MULTI_LABEL = ("MultiLogloss", "MultiCrossEntropy")
LOG_LINK = ("Poisson", "Tweedie")
"""Loss functions for which `CatBoostRegressor.predict` returns the exponential of the trees' sum."""
THRESHOLD = "binclass_probability_threshold"


class CatBoostRunner(BoostedTreesRunner):
    """A runner that loads the model in `weights`."""

    library = "CatBoost"
    saving = 'model.save_model("model.cbm")'
    options = ("classes", "gaps", "leading_zeros")
    dtype = object
    _model: Any = None

    def _read(self) -> tuple[Sequence[str], Sequence[Any]]:
        model = catboost.CatBoost()
        model.load_model(str(self._path), format="json" if self._path.suffix.lower() == ".json" else "cbm")
        loss = str(model.get_all_params().get("loss_function", "unknown"))
        objective = f"loss function {loss}"
        if loss.startswith(MULTI_LABEL):
            raise no_classifier(self._where, is_multi_label=True, found=objective)
        is_classifier = len(model.classes_) > 0
        self._check_kind(is_classifier=is_classifier, objective=objective, remedy="train a CatBoostClassifier")
        self._score_type = "Exponent" if loss.startswith(LOG_LINK) else "RawFormulaVal"
        if THRESHOLD in (facts := model.get_metadata()) and not loss.startswith("MultiClass"):
            self._threshold = float(facts[THRESHOLD])
        if model.get_embedding_feature_indices():
            raise self._invalid(
                "takes embedding features, which a table column cannot hold", remedy="call it from a function"
            )
        self._model = model
        return model.feature_names_, model.classes_.tolist()

    def _categories(self, _texts: Collection[int], _given: Collection[int]) -> Mapping[int, Sequence[Any] | None]:
        return dict.fromkeys([*self._model.get_cat_feature_indices(), *self._model.get_text_feature_indices()])

    def _reader(self, number: int, features: Features, categories: Mapping[int, Sequence[Any] | None]) -> Reader:
        if number not in categories:
            return super()._reader(number, features, categories)
        column = features.columns[number] if features.columns else None
        return text_reader(column, self._options, self._where, f"{{{{catboost: {self._path.name}, {{}}}}}}")

    def _probabilities(self, rows: NDArray[Any]) -> NDArray[Any]:
        return np.asarray(self._model.predict(rows, prediction_type="Probability", thread_count=1))

    def _scores(self, rows: NDArray[Any]) -> NDArray[Any]:
        return np.asarray(self._model.predict(rows, prediction_type=self._score_type, thread_count=1))

    def _predicted(self, frame: Any) -> IntArray:
        frame = frame.set_axis(self._model.feature_names_, axis=1)
        answers = self._model.predict(frame, prediction_type="Class", thread_count=1)
        return places_in(list(map(str, self._model.classes_)), np.asarray(answers).astype(str), self._where)

    def _as_category(self, number: int, cells: Cells) -> Any:
        assert self._features is not None
        if not self._features.columns:
            return super()._as_category(number, [float(cell) for cell in cells])
        is_whole = self._features.columns[number].type == "int64"  # pandas has 3.0 in a column with gaps
        return super()._as_category(number, [int(cell) if is_whole and cell is not None else cell for cell in cells])

    def close(self) -> None:
        """Release the model."""
        self._model = None

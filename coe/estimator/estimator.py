"""The `CascadeClassifier` estimator."""

from __future__ import annotations

import copy
import math
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal, Self, get_args

import numpy as np
from numpy.typing import NDArray
from sklearn.base import BaseEstimator, ClassifierMixin
from sklearn.frozen import FrozenEstimator
from sklearn.model_selection import StratifiedGroupKFold, cross_val_score
from sklearn.utils import Bunch, _safe_indexing, check_random_state, column_or_1d
from sklearn.utils.multiclass import check_classification_targets
from sklearn.utils.validation import assert_all_finite, check_consistent_length, check_is_fitted, validate_data

from coe.cascade.certify import certify_all
from coe.cascade.class_probabilities import scales_to_reference
from coe.cascade.duplicates import check_duplicates
from coe.cascade.search import ClassLimits, search
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import call_costs
from coe.errors import InvalidInput, Problem
from coe.estimator.export import (
    Guarantee,
    record_spent_error_budget,
    save_project,
)
from coe.estimator.fit_params import FitParams
from coe.estimator.inference import check_batch_effects, predict_classes, predict_one, predict_probabilities, stack
from coe.estimator.mlflow_export import mlflow_options
from coe.estimator.splitting import (
    FROZEN_SHARES,
    SAMPLE_REMEDY,
    SHARES,
    DataSplit,
    check_unsorted,
    read_groups,
    read_times,
    split_rows,
)
from coe.estimator.timing import Timer
from coe.estimator.validation import (
    Groups,
    as_rows,
    check_finite,
    estimators_by_name,
    first_rejecting_nan,
    is_fitted,
    normalize_labels,
    warn_if_prefit,
    warn_if_retrained,
)
from coe.io.data.labels import listed, spelled
from coe.io.data.saving import as_file
from coe.io.storage.migrations.project_file import migrate_users_file
from coe.members.prefit import cloned, unfrozen
from coe.members.students.in_memory import fit_students
from coe.members.students.recipe import Targets
from coe.project.file import FILE
from coe.types import BEST, Cascade, Certificate, Costs, FloatArray, Front, IntArray, Tier
from coe.types.cascades import ProbabilityScale
from coe.types.tables import CountedOnce, PredictionTable, Sample

HELD_OUT_STEM = "held-back"
"""The name, without its extension, of the file in which `save` writes the held-out rows."""
MAX_TIMED_CASCADES = 3
"""The number of certified cascades, cheapest first, whose `predict` is timed."""


class CascadeClassifier(ClassifierMixin, BaseEstimator):  # type: ignore[misc]  # scikit-learn has no types
    """A scikit-learn classifier that runs cheap estimators first and escalates uncertain rows to expensive ones.

    `fit` finds the cheapest cascade whose accuracy is certified to be at most `max_loss` below the reference model's
    (see `coe.certify` for the procedure). If there is none, or there are too few rows for a certificate, `fit` warns,
    the reference model answers every row, and `certificate_` is None. Without `costs`, the same happens if the
    cascade's `predict` is slower than the reference model's.

    Args:
        estimators: A list of classifiers or of (name, classifier) pairs, which may be pipelines. They are cloned and
            trained on half of the rows, except for a `FrozenEstimator`. Alternatively, one fitted classifier:
            ``fit(X)`` then needs no `y`, and distills cheap students from that model's predictions.
        max_loss: The largest allowed drop in accuracy relative to the reference model; 0.01 is one percentage point.
            Without `y`, the largest allowed fraction of rows on which the cascade disagrees with the fitted model.
        min_gain: If set, it replaces `max_loss`: the cascade must be at least this much more accurate than the
            reference model, even if it costs more. It needs `y`.
        max_class_loss: The largest allowed drop in recall relative to the reference model: one number for every class,
            or a mapping from labels to numbers. It is certified together with accuracy, which says little about a rare
            class. ``"auto"`` gives each rare class the tightest limit that its rows allow. None sets no limits.
        costs: A mapping from estimator names to US dollars per call. By default, the cost of an estimator is its
            measured time on this machine. Timings vary slightly between runs, so pass costs for reproducible results.
        reference: The name of the estimator to compare with. ``"best"`` selects the most accurate one.
        confidence: The confidence level of the certificate.
        random_state: An int, a `RandomState` or None. It controls the split into training, calibration and
            certification rows, and seeds the estimators that have no `random_state` set.
        prefit: Whether to certify fitted estimators as they are. `fit` must then receive none of their training rows.
        time: The column of a DataFrame `X` with each row's date or time. The earliest rows then train, and the latest
            ones certify, in consecutive blocks. The estimators still receive the column. If the rows are sorted by a
            date, `fit` requires this parameter; False declares that their order does not matter.
        sample: With ``"traffic"``, `X` is a sample of real traffic, in which rows may repeat. Frequent rows are then
            trained on, and weigh in the certificate by their frequency. With ``"distinct"``, duplicates count once and
            share a split, which is right if they come from oversampling. `fit` requires this parameter if many
            rows repeat, or if duplicates could change the verdict.

    Attributes:
        cascade_: The selected `Cascade`: the estimators of each tier, and the rule by which the tier answers.
        certificate_: The certified guarantee, or None. Its `explain()` states it in a sentence.
        cost_: The cascade's cost per 1,000 rows: in US dollars if `costs` was given. Otherwise it is the CPU time of
            `predict` in seconds, including the cascade's overhead, in calls of up to 16,384 rows on one thread.
            Smaller calls save less.
        reference_cost_: The cost of the reference model alone, in the same unit. A time is that of its own `predict`.
        named_estimators_: The trained estimators, by name.
        classes_: The sorted class labels.
        training_: A sentence that says which estimators `fit` trained, and on how many rows.

    Examples:
        >>> from sklearn.datasets import make_classification
        >>> from sklearn.linear_model import LogisticRegression
        >>> from sklearn.neighbors import KNeighborsClassifier
        >>> X, y = make_classification(3000, n_informative=10, random_state=0)
        >>> pairs = [("linear", LogisticRegression()), ("neighbours", KNeighborsClassifier())]
        >>> costs = {"linear": 0.00001, "neighbours": 0.0002}
        >>> model = coe.CascadeClassifier(pairs, max_loss=0.02, costs=costs, random_state=0).fit(X, y)
        >>> model.cascade_.in_words
        'linear, then neighbours'
        >>> model.cost_ < model.reference_cost_
        True
    """

    cascade_: Cascade
    certificate_: Certificate | None
    cost_: float
    reference_cost_: float
    classes_: NDArray[Any]
    training_: str
    named_estimators_: Mapping[str, Any]

    # The defaults for pickles that lack these attributes.
    min_gain: float | None = None
    prefit = False
    time: str | Literal[False] | None = None
    sample: Sample | None = "distinct"

    # Users' pickles contain the next five attributes, so their names must not change.
    _held_back: tuple[Any, CountedOnce] | None
    """The held-out rows, with their labels and splits."""
    _held_groups: Groups = None
    """The group of each held-out row."""
    _is_label_free = False
    """Whether `fit` was called without `y`, so that the reference model's predictions serve as labels."""
    _scales: tuple[ProbabilityScale, ...] = ()
    """Without `y`, the mapping of each tier's probabilities to the reference model's."""
    _has_threshold = False
    """Without `y`, whether the reference model has a decision threshold."""

    def __init__(
        self,
        estimators: Any,
        *,
        max_loss: float = 0.01,
        min_gain: float | None = None,
        max_class_loss: ClassLimits = "auto",
        costs: Mapping[str, float] | None = None,
        reference: str = BEST,
        confidence: float = 0.95,
        random_state: Any = None,
        prefit: bool = False,
        time: str | Literal[False] | None = None,
        sample: Sample | None = None,
    ) -> None:
        self.estimators = estimators
        self.max_loss = max_loss
        self.min_gain = min_gain
        self.max_class_loss = max_class_loss
        self.costs = costs
        self.reference = reference
        self.confidence = confidence
        self.random_state = random_state
        self.prefit = prefit
        self.time = time
        self.sample = sample

    def fit(self, X: Any, y: Any = None, groups: Any = None, **fit_params: Any) -> Self:  # noqa: N803
        """Train the estimators, search their cascades, and certify the cheapest one that meets the guarantee.

        Args:
            X: The input rows, as a dense array-like, or a pandas or polars DataFrame.
            y: The labels, of shape (n_samples,). Without labels, `estimators` must be one fitted classifier, and `X`
                should not contain its training rows.
            groups: The group of each row, such as a patient id, of shape (n_samples,). Pass it if rows are not
                independent. Each group is assigned to a single split, and the certificate then applies to new groups.
                It is required if a column such as `patient_id` repeats; False declares the rows independent.
            **fit_params: `sample_weight` for training all estimators, and ``NAME__PARAMETER`` for the `fit` of one,
                such as ``trees__eval_set``, which must contain no rows of `X`. The certificate uses no weights.

        Returns:
            The fitted classifier.

        Raises:
            ValueError: If a parameter or the data is invalid.
        """
        self._check_parameters()
        self._scales = ()
        self._has_threshold = False
        estimators = estimators_by_name(self.estimators)

        is_one_fitted_model = len(estimators) == 1 and all(hasattr(model, "classes_") for model in estimators.values())
        self._is_label_free = y is None and is_one_fitted_model
        if self._is_label_free and self.min_gain is not None:
            raise ValueError("min_gain needs labels: pass y, or use max_loss")
        if (self._is_label_free or self.prefit) and any(value is not None for value in fit_params.values()):
            raise ValueError(f"{', '.join(fit_params)} would have no effect, because your estimators are not trained")
        if self._is_label_free:
            return self._fit_students(estimators, X, groups)

        validate_data(self, X, y, skip_check_array=True)
        x = as_rows(X)
        y = column_or_1d(y, warn=True)
        assert_all_finite(y, input_name="y")
        check_classification_targets(y)
        check_consistent_length(x, y)
        check_finite(x, self.estimators)

        y = normalize_labels(y)
        self.classes_, labels = np.unique(y, return_inverse=True)
        if len(self.classes_) < 2:
            raise ValueError(f"y must contain at least two classes, got one class in n_samples={len(y)}")
        groups = read_groups(x, labels, groups)
        params = FitParams(fit_params, estimators, len(y))

        if self.prefit:
            estimators = {name: FrozenEstimator(estimator) for name, estimator in estimators.items()}
        else:
            warn_if_prefit(estimators)
            warn_if_retrained(estimators)

        shares = FROZEN_SHARES if all(map(_is_frozen, estimators.values())) else SHARES
        split = self._split(x, labels, groups, shares, read_times(x, self.time or None))
        estimators = {name: self._clone_with_seed(estimator) for name, estimator in estimators.items()}
        if reason := split.why_too_small(self._allowed_loss, 1 - self.confidence):
            return self._fit_reference_alone(estimators, x, y, groups, reason, params)

        self._fit_estimators(estimators, x, y, split.training_rows, params)
        return self._select_cascade(x, split)

    def predict(self, X: Any) -> NDArray[Any]:  # noqa: N803
        """Predict the class of each row. Later tiers run only on the rows that earlier tiers escalate.

        Args:
            X: The input rows, with the same features as in `fit`.

        Returns:
            The predicted labels, of shape (n_samples,).
        """
        check_is_fitted(self)
        return self._predict_with(self.cascade_, X)

    def predict_proba(self, X: Any) -> NDArray[np.float64]:  # noqa: N803
        """Predict class probabilities, averaged over the estimators that voted in the answering tier.

        After `fit` without `y`, the fitted model's probabilities are returned unchanged, and those of students are
        rescaled to estimate them. The certificate covers only `predict`.

        Args:
            X: The input rows, with the same features as in `fit`.

        Returns:
            An array of shape (n_samples, n_classes), in the order of `classes_`. The predicted class has the largest
            probability, unless one of these estimators has a decision threshold.
        """
        check_is_fitted(self)
        x = self._validate_rows(X)
        return predict_probabilities(
            self.cascade_, self.named_estimators_, self.classes_, x, self._scales, has_threshold=self._has_threshold
        )

    def explain(self) -> str:
        """Return the cascade, its certificate, and what `fit` trained, in words."""
        check_is_fitted(self)
        return f"{self.cascade_.explain()} {getattr(self, 'training_', '')}".rstrip()

    def drop_rows(self) -> Self:
        """Free the held-out rows that `save` needs. A pickle never has them.

        Estimators such as nearest neighbors and SVMs still contain their training rows.

        Returns:
            This classifier.
        """
        check_is_fitted(self)
        self._held_back = None
        self._held_groups = None
        return self

    def mlflow_options(self) -> dict[str, Any]:
        """Return the keyword arguments for `mlflow.sklearn.log_model` and `save_model`.

        They store the code of `coe` with the model. Otherwise MLflow would install an unrelated package of that name.
        """
        check_is_fitted(self)
        return mlflow_options(self.named_estimators_.values())

    def save(self, folder: str | Path, *, strict: bool = False, defaults: int | None = None) -> Path:
        """Write a project that `coe.open` reads and `coe up` serves: coe.yaml, the estimators and the held-out rows.

        Every estimator is reloaded first, and compared with the one in memory on the held-out rows.

        An existing coe.yaml that lists these estimators and rows is kept, including its `promise` key. The project
        repeats the search with costs in dollars, and its certificate accounts for the test that `fit` already ran on
        the same labels.

        Args:
            folder: The project folder. It is created if necessary.
            strict: Whether to raise and write nothing, instead of warning, if a reloaded estimator fails or differs.
            defaults: Has no effect, and can only be 2.

        Returns:
            The path of the folder.

        Raises:
            InvalidInput: If no rows were held out, if a cell is not a number, text or date, or if an existing coe.yaml
                lists different models, groups or rows.
        """
        check_is_fitted(self)
        if defaults is not None:
            migrate_users_file(Path(folder) / FILE, {"defaults": defaults}, {})

        if self._held_back is None:
            remedy = (
                "fit it on more rows, or allow a larger loss; and save it before pickling it or calling `drop_rows`"
            )
            raise InvalidInput(Problem("save", "needs held-out rows", "too few rows to hold any out", remedy))

        folder = Path(folder)
        x, held_out = self._held_back
        labels = None if self._is_label_free else held_out.labels
        data, content = as_file(
            x, labels, held_out.splits, self.classes_, HELD_OUT_STEM, self._held_groups, self.time or None
        )
        if self.sample == "traffic":
            data["sample"] = self.sample

        guarantee = Guarantee(
            reference=self.cascade_.compared.reference if self.cascade_.compared else BEST,
            max_loss=self._allowed_loss,
            max_class_loss=self._class_limits(),
            confidence=self.confidence,
            is_label_free=self._is_label_free,
        )
        save_project(folder, self.named_estimators_, x, data, content, guarantee, strict=strict)

        assert self.cascade_.certificate is not None  # even the reference model alone has one
        record_spent_error_budget(folder, self.cascade_.certificate.looks)
        return folder

    def __getstate__(self) -> Any:
        """Leave out the held-out rows, which may be private."""
        state = dict(super().__getstate__())
        return state | dict.fromkeys(state.keys() & {"_held_back", "_held_groups"})

    def __copy__(self) -> Self:
        """Copy with the held-out rows, which `__getstate__` leaves out."""
        duplicate = object.__new__(type(self))
        duplicate.__dict__ = dict(self.__dict__)
        return duplicate

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        duplicate = copy.copy(self)
        memo[id(self)] = duplicate
        duplicate.__dict__ = copy.deepcopy(self.__dict__, memo)
        return duplicate

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.input_tags.allow_nan = first_rejecting_nan(self.estimators) is None
        return tags

    @property
    def _allowed_loss(self) -> float:
        """The largest allowed drop in accuracy, which is negative if a gain is required."""
        return self.max_loss if self.min_gain is None else -self.min_gain

    def _check_parameters(self) -> None:
        for parameter in ("max_loss", "confidence") if self.min_gain is None else ("min_gain", "confidence"):
            value = getattr(self, parameter)
            if not 0 < value < 1:
                raise ValueError(f"{parameter} must be between 0 and 1, got {value}")

        if self.max_class_loss not in (None, "auto"):
            limits = self.max_class_loss.values() if isinstance(self.max_class_loss, Mapping) else [self.max_class_loss]
            for limit in limits:
                if not isinstance(limit, float | np.floating) or not 0 < limit < 1:
                    raise ValueError(f"max_class_loss must be between 0 and 1, got {limit}")

        if self.sample not in (None, *get_args(Sample)):
            raise ValueError(f"sample must be 'distinct' or 'traffic', got {self.sample!r}")

        estimators = estimators_by_name(self.estimators)
        names = list(estimators)
        if self.prefit and (unfitted := [name for name, model in estimators.items() if not is_fitted(model)]):
            raise ValueError(
                f"prefit=True, but {', '.join(unfitted)} is not fitted; wrap it in FrozenEstimator if it is cloned"
            )
        if self.reference not in (BEST, *names):
            raise ValueError(f"reference '{self.reference}' is not one of the estimators: {', '.join(names)}")
        if self.costs is not None and (missing := [name for name in names if name not in self.costs]):
            raise ValueError(f"costs has no entry for {', '.join(missing)}; the estimators are: {', '.join(names)}")

    def _split(
        self, x: Any, labels: IntArray, groups: Groups, shares: dict[str, float], times: FloatArray | None
    ) -> DataSplit:
        return split_rows(
            x, labels, len(self.classes_), groups, shares, self._draw_seed(), times, self.sample or "distinct"
        )

    def _fit_students(self, estimators: Mapping[str, Any], x: Any, groups: Any) -> Self:
        """Distill students from the one fitted model, and certify how often their cascade disagrees with it."""
        if self.costs is not None:
            raise ValueError(
                "costs cannot be given without y: the students are not known in advance, so their costs are measured"
            )

        validate_data(self, x, skip_check_array=True)
        x = as_rows(x)
        (name,) = estimators
        teacher = unfrozen(estimators[name])

        self.classes_ = np.sort(teacher.classes_)
        y = np.asarray(teacher.predict(copy.copy(x)))
        labels = np.searchsorted(self.classes_, y)
        groups = read_groups(x, labels, groups)

        split = self._split(x, labels, groups, SHARES, read_times(x, self.time or None))
        y_train = y[split.training_rows]

        reason = split.why_too_small(self.max_loss, 1 - self.confidence)
        if not reason and len(np.unique(y_train)) < 2:
            reason = "The model predicts the same class for all training rows, so no student can be trained."
        if reason:
            return self._fit_reference_alone(
                {name: FrozenEstimator(teacher)}, x, y, groups, reason, FitParams({}, (), 0)
            )

        def label_rows(rows: Any) -> Targets:
            probs, answers = predict_one(teacher, name, self.classes_, rows)
            return Targets(answers, probs)

        x_train = _safe_indexing(x, split.training_rows)
        students = fit_students(teacher, x_train, self.classes_, label_rows, self._draw_seed())
        self.named_estimators_ = Bunch(**students, **{name: teacher})
        self.training_ = f"Students of {name} were trained on {len(y_train):,} of the {len(y):,} rows."
        return self._select_cascade(x, split)

    def _fit_estimators(
        self, estimators: Mapping[str, Any], x: Any, y: NDArray[Any], rows: NDArray[Any], params: FitParams
    ) -> None:
        """Fit the estimators that are not frozen, and check that no estimator has a class that `y` lacks."""
        trained = [name for name, estimator in estimators.items() if not _is_frozen(estimator)]
        fitted = {name: unfrozen(estimator) for name, estimator in estimators.items()}

        for name in trained:
            x_train = _safe_indexing(x, rows)  # a copy each, since an estimator may preprocess in place
            fitted[name] = fitted[name].fit(x_train, y[rows], **params.for_estimator(name, fitted[name], rows))
        self.training_ = _describe_training(trained, len(rows), len(y), params.has_weights)

        classes = self.classes_.tolist()
        for name, estimator in fitted.items():
            unknown = [repr(label) for label in np.asarray(estimator.classes_).tolist() if label not in classes]
            if unknown:
                available = listed([repr(label) for label in classes])
                raise ValueError(
                    f"{name} was fitted on classes that are not in y: {listed(unknown)}; y has {available}"
                )

        self.named_estimators_ = Bunch(**fitted)

    def _fit_reference_alone(
        self, estimators: Mapping[str, Any], x: Any, y: NDArray[Any], groups: Groups, reason: str, params: FitParams
    ) -> Self:
        """Fit only the reference model, on all rows, and warn with the reason why there is no cascade."""
        name = _most_accurate(estimators, x, y, groups) if self.reference == BEST else self.reference
        self._fit_estimators({name: estimators[name]}, x, y, np.arange(len(y)), params)

        self.cascade_ = Cascade(tiers=(Tier(members=(name,)),))
        self.certificate_ = None
        if self.costs is None:
            self.cost_ = 1000 * Timer(self.named_estimators_, x).time_estimator(name)
        else:
            self.cost_ = 1000 * self._costs(x).per_call[name]
        self.reference_cost_ = self.cost_
        self._held_back = None
        self._held_groups = None

        warnings.warn(f"{reason} Only {name} is used.", stacklevel=3)
        return self

    def _select_cascade(self, x: Any, split: DataSplit) -> Self:
        """Search cascades on the calibration rows, and keep the cheapest one that the certification rows support."""
        if self.sample is None and split.repetition_problem:
            raise ValueError(split.repetition_problem)
        if self.time is None:
            check_unsorted(x)

        held_out = split.held_out
        x_held_out = _safe_indexing(x, held_out.rows)
        self._held_back = (x_held_out, held_out)
        self._held_groups = None if split.groups is None else split.groups[held_out.rows]

        table = self._prediction_table(x_held_out, held_out, split.caps)
        if split.blocks is not None:
            table = replace(table, blocks=split.blocks[held_out.rows])
        front = self._search(table, x_held_out)
        self._check_assumptions(front, table, x_held_out, split)

        certified = certify_all(front, table)
        cheapest = certified[0]
        if self.costs is None:
            certified = self._with_measured_costs(certified, x_held_out)
            choices = certified[:-1] if self.min_gain is not None and len(certified) > 1 else certified
            cheapest = min(reversed(choices), key=_cost_per_1k)  # the reference model wins a tie
        self.cascade_ = _with_total_group_count(cheapest, split.held_out_share)
        if self._is_label_free:
            self._fit_scales(table, front.reference)

        comparison = self.cascade_.compared
        assert comparison is not None
        self.cost_ = comparison.cost_per_1k
        self.reference_cost_ = comparison.reference_cost_per_1k
        self.certificate_ = self.cascade_.certificate
        if self.cascade_.recall_warning:
            warnings.warn(self.cascade_.recall_warning, stacklevel=3)

        if self.cascade_.members == (front.reference,):
            self.certificate_ = None
            if self.costs is None and len(certified) > 1:
                reason = _slower_than_reference(certified)
            elif front.singles[0].cascade.members == (front.reference,) and self.min_gain is None:
                reason = f"{front.reference} alone: it is the cheapest estimator, so no cascade costs less."
            else:
                reason = self.cascade_.explain()
            warnings.warn(f"{reason} {self.training_}", stacklevel=3)
        return self

    def _check_assumptions(self, front: Front, table: PredictionTable, x: Any, split: DataSplit) -> None:
        """Raise `ValueError` if a certificate would depend on the size of a call, or on whether duplicates count."""
        try:
            for name, estimator in self.named_estimators_.items():
                check_batch_effects(estimator, name, self.classes_, x)

            if self.sample is None:
                table = replace(table, duplicates=split.duplicates)
                check_duplicates(front, table, "sample", SAMPLE_REMEDY, len(split.distinct.rows))
        except InvalidInput as error:
            raise ValueError(str(error)) from None

    def _fit_scales(self, table: PredictionTable, reference: str) -> None:
        self._scales = scales_to_reference(self.cascade_, table, reference, len(self.classes_))

        outputs = table.outputs([reference])
        assert outputs.probs is not None
        predicted_probs = np.take_along_axis(outputs.probs[:, 0], outputs.answers, axis=1)
        self._has_threshold = bool((predicted_probs < outputs.probs.max(axis=2)).any())

    def _with_measured_costs(self, certified: Sequence[Cascade], x: Any) -> tuple[Cascade, ...]:
        """Return the first cascades and the reference model alone, with the time of their `predict` as their cost.

        The certificates of `certify_all` hold simultaneously, so choosing among them by time keeps the guarantee.
        """
        *cascades, alone = certified
        (reference,) = alone.members
        rivals = cascades[:MAX_TIMED_CASCADES]

        reference_s, rivals_s = Timer(self.named_estimators_, x).time_cascades(rivals, self._predict_with, reference)
        seconds = zip(rivals, rivals_s, strict=True)

        timed = [_with_costs(cascade, 1000 * cascade_s, 1000 * reference_s) for cascade, cascade_s in seconds]
        return (*timed, _with_costs(alone, 1000 * reference_s, 1000 * reference_s))

    def _prediction_table(self, x: Any, held_out: CountedOnce, caps: tuple[int, ...]) -> PredictionTable:
        predictions = [
            predict_one(estimator, name, self.classes_, x) for name, estimator in self.named_estimators_.items()
        ]
        probs, answers = stack(predictions)

        return PredictionTable(
            members=tuple(self.named_estimators_),
            classes=tuple(map(spelled, self.classes_)),
            items=held_out.rows.astype(np.str_),
            labels=held_out.labels,
            splits=held_out.splits,
            answers=answers,
            probs=probs,
            groups=self._held_groups,
            caps=caps,
        )

    def _search(self, table: PredictionTable, x: Any) -> Front:
        class_limits = self._class_limits()
        costs = self._costs(x)
        delta = 1 - self.confidence

        if self._is_label_free:
            teacher = table.members[-1]
            return threshold_front(table, call_costs(costs, table), teacher, self.max_loss, delta, class_limits)
        return search(table, costs, self.reference, self._allowed_loss, delta, max_class_loss=class_limits)

    def _class_limits(self) -> ClassLimits:
        """Return `max_class_loss` with its labels converted to the class names of a project."""
        if not isinstance(self.max_class_loss, Mapping):
            return self.max_class_loss

        classes = self.classes_.tolist()
        for label in self.max_class_loss:
            if label not in classes and label not in map(spelled, classes):
                available = listed(list(map(str, classes)))
                raise ValueError(f"max_class_loss names {label!r}, which is not a label in y: {available}")

        return {spelled(label): float(limit) for label, limit in self.max_class_loss.items()}

    def _costs(self, x: Any) -> Costs:
        """Return the cost of one call of each fitted estimator, as given or as measured on rows of `x`."""
        if self.costs is None:
            return Timer(self.named_estimators_, x).costs()
        return Costs(source="as given", per_call={name: float(self.costs[name]) for name in self.named_estimators_})

    def _draw_seed(self) -> int:
        return int(check_random_state(self.random_state).randint(2**31 - 1))

    def _clone_with_seed(self, estimator: Any) -> Any:
        """Clone an estimator. If `random_state` is given, seed those of its parts that have no seed."""
        clone = cloned(estimator)
        if self.random_state is None:
            return clone

        unseeded = [
            key
            for key, value in clone.get_params().items()
            if key.rpartition("__")[2] == "random_state" and value is None
        ]
        clone.set_params(**dict.fromkeys(unseeded, self._draw_seed()))  # returns None for a frozen estimator
        return clone

    def _predict_with(self, cascade: Cascade, x: Any) -> NDArray[Any]:
        answers = predict_classes(cascade, self.named_estimators_, self.classes_, self._validate_rows(x))
        return self.classes_[answers]

    def _validate_rows(self, x: Any) -> Any:
        x = as_rows(x)
        validate_data(self, x, reset=False, skip_check_array=True)
        check_finite(x, self.estimators)
        return x


def _is_frozen(estimator: Any) -> bool:
    return unfrozen(estimator) is not estimator


def _describe_training(names: Sequence[str], training_rows: int, rows: int, has_weights: bool) -> str:
    if not names:
        return "No estimator was trained."

    text = f"Trained on {training_rows:,} of the {rows:,} rows: {', '.join(names)}."
    if training_rows < rows:
        text += " Trained on all rows, they may be more accurate."
    return f"{text} The weights applied only to training." if has_weights else text


def _most_accurate(estimators: Mapping[str, Any], x: Any, y: NDArray[Any], groups: Groups) -> str:
    """Return the name of the best estimator by cross-validation, or of the last if a class is too small for that."""
    units = np.arange(len(y)) if groups is None else groups
    units_per_class = [len(np.unique(units[y == label])) for label in np.unique(y)]
    folds = min(5, *units_per_class)
    if len(estimators) == 1 or folds < 2:
        return list(estimators)[-1]

    cv = folds if groups is None else list(StratifiedGroupKFold(folds).split(x, y, groups))
    accuracy = {name: float(cross_val_score(estimator, x, y, cv=cv).mean()) for name, estimator in estimators.items()}
    return max(accuracy, key=lambda name: accuracy[name])


def _cost_per_1k(cascade: Cascade) -> float:
    assert cascade.compared is not None
    return cascade.compared.cost_per_1k


def _with_costs(cascade: Cascade, cost_per_1k: float, reference_cost_per_1k: float) -> Cascade:
    assert cascade.compared is not None
    costs = {"cost_per_1k": cost_per_1k, "reference_cost_per_1k": reference_cost_per_1k}
    return cascade.model_copy(update={"compared": cascade.compared.model_copy(update=costs)})


def _slower_than_reference(timed: Sequence[Cascade]) -> str:
    """Explain why the reference model, which is the last of these cascades, answers alone."""
    *cascades, alone = timed
    fastest = min(cascades, key=_cost_per_1k)
    ratio = _cost_per_1k(fastest) / _cost_per_1k(alone)
    return (
        f"{alone.in_words} alone: with its overhead, the fastest certified cascade ({fastest.in_words}) takes "
        f"{ratio:.0%} of that model's time."
    )


def _with_total_group_count(cascade: Cascade, held_out_share: float) -> Cascade:
    """Scale the group count in a note on too few groups from the held-out rows to all rows that `fit` received."""
    comparison = cascade.compared
    if comparison is None or comparison.few_groups is None:
        return cascade

    total = math.ceil(comparison.few_groups.in_data / held_out_share)
    few_groups = comparison.few_groups.model_copy(update={"in_data": total})
    return cascade.model_copy(update={"compared": comparison.model_copy(update={"few_groups": few_groups})})

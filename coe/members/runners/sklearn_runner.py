"""A member that is a fitted scikit-learn classifier or pipeline, saved with skops, or pickled (`coe.members.pickles`).

    runner: sklearn
    weights: ridge.skops                      # skops.io.dump(model, "ridge.skops")
    options:
      trusted: [mymodels.Scaler]              # classes and functions of your own inside it, which may then run
      then: [svm.skops, labels.skops]         # further pieces of the model, in order
      classes: [bird, cat, dog]               # only where the estimator's `classes_` are not the pool's names

Answers are those of `predict`, whatever the class of the estimator. Certainties come from `predict_proba`,
or from `decision_function` where there is none, as with RidgeClassifier and LinearSVC. It runs on one thread, so that a replica
uses no more than its share.
"""

from __future__ import annotations

import importlib
import io
import json
import sys
import warnings
import zipfile
from collections.abc import Callable, Mapping, Sequence
from importlib.abc import MetaPathFinder
from importlib.metadata import version
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, Unavailable, model_location
from coe.io.data.labels import certain, known_by_order, listed, pool_classes, softmax, spelled, spread
from coe.io.data.records import as_frame, cells_of, columns_called, texts_of
from coe.io.storage.files import write_atomically
from coe.io.storage.proposed_keys import ModelKeys
from coe.members import pickles
from coe.members.base import ANY_TEXT, Batch, BatchReply, Runner, text_column_key
from coe.members.code import make_importable
from coe.members.features import named as given_names
from coe.members.label_scores import checked_scores, sigmoid_scores, single_label_error
from coe.members.loaded_files import load_once
from coe.members.parts import ModelParts, weight_names
from coe.members.remote import resolved
from coe.members.runners.boosted_trees import BoostedTreesRunner
from coe.members.runners.categories import Categories
from coe.members.runners.one_answer import no_classifier, places_in
from coe.members.runners.pickled_trees import (
    BOOSTER_OPTIONS,
    booster_columns,
    is_booster,
    native_runner,
    takes_booster_options,
)
from coe.members.runners.sklearn_categories import (
    as_categorical,
    begins_with_vectorizer,
    encoded_features,
    first_steps,
    last_steps,
)
from coe.members.runners.svm_votes import is_libsvm_classifier, margins_and_answers
from coe.members.scores import not_a_score, placeholder_pool, score_cut
from coe.types import IntArray, Member, Pool, Probabilities
from coe.types.pool import Column


class _Absent(MetaPathFinder):
    """An import finder that makes the import of a package fail while it is first in `sys.meta_path`."""

    def __init__(self, package: str) -> None:
        self._package = package

    def find_spec(self, name: str, path: object, target: object = None) -> None:  # noqa: ARG002
        if name == self._package:
            raise ModuleNotFoundError(name)


_NO_TORCH = _Absent("torch")
sys.meta_path.insert(0, _NO_TORCH)  # skops imports all of scikit-learn, and that torch: 180 MB for every replica
try:
    import joblib
    import skops.io as skops
    from threadpoolctl import threadpool_limits

    from coe.members.runners.sklearn_pieces import assembled
except ImportError as error:
    raise Unavailable(
        f"runner 'sklearn' needs scikit-learn and skops ({error}): pip install scikit-learn skops"
    ) from error
finally:
    sys.meta_path.remove(_NO_TORCH)

GIB = 2**30
LIBRARIES = ("sklearn", "numpy", "scipy", "xgboost", "lightgbm", "catboost")
"""Packages whose classes may be in a file. Their functions are not trusted: some of them run code."""
PLAIN = ("collections.OrderedDict", "datetime.date")
"""Python's own values, which run nothing; LightGBM's classifiers hold the first."""
BOOSTING_HOLDS = {"functools.partial", "sklearn.utils.validation.check_array"}
"""Functions inside histogram boosting with categories. With the first a forged file could do harm, so it needs trust, too."""
METRICS = "sklearn.metrics."
"""The prefix of scikit-learn's scores, which searches and `TunedThresholdClassifierCV` hold. They only compute."""
ARGMAX_CLASSIFIERS = {
    "AdaBoostClassifier", "BaggingClassifier", "BernoulliNB", "CalibratedClassifierCV", "CategoricalNB", "ComplementNB",
    "DecisionTreeClassifier", "ExtraTreeClassifier", "ExtraTreesClassifier", "GaussianNB", "GradientBoostingClassifier",
    "HistGradientBoostingClassifier", "KNeighborsClassifier", "LGBMClassifier", "LinearDiscriminantAnalysis", "LinearSVC",
    "LogisticRegression", "LogisticRegressionCV", "MLPClassifier", "MultinomialNB", "PassiveAggressiveClassifier", "Perceptron",
    "QuadraticDiscriminantAnalysis", "RandomForestClassifier", "RidgeClassifier", "RidgeClassifierCV", "VotingClassifier",
}  # fmt: skip
"""Estimators whose `predict` is the most probable class, which saves calling it. All others are asked for both."""


class SklearnRunner(Runner):
    """A runner that loads the estimator in `weights`, and maps its classes to those of the pool."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._where = model_location(member.name)
        unknown = sorted(set(member.options) - {"trusted", "classes", "then", *BOOSTER_OPTIONS, *pickles.OPTIONS})
        if unknown:
            raise self._invalid("runner 'sklearn' takes the options trusted and classes", ", ".join(unknown))
        if member.weights is None or member.model:
            found = f"model '{member.model}'" if member.model else "no weights"
            raise self._invalid("runner 'sklearn' loads its estimator from `weights`, a .skops file", found)
        self._path = resolved(member.weights, base_dir)
        self._member = member
        self._options = member.options
        self._class_names: list[Any] | None = None
        """The names that a label encoder gives to the estimator's classes."""
        self._trees: Runner | None = None
        """The runner that answers in place of this one; see `coe.members.runners.pickled_trees`."""
        self._takes_booster_options = False
        self._other_version = ""
        """The version of scikit-learn that wrote a pickle, if it is not the installed one."""
        self._pool = pool
        self._cut = score_cut(member, pool)
        self._base_dir = base_dir
        self._model: Any = None
        self._classes: IntArray = np.arange(0)
        self._reads_texts = False
        """True for a pipeline that begins with a vectorizer, and takes texts in place of a table with a column of them."""
        self._frame: Any = None
        self._columns: tuple[Column, ...] = ()
        """Columns of the records that it reads, in its own order."""
        self._with_dates = False
        """True for one that was trained on dates, where the data have them as texts."""
        self._with_categories = False
        """True for a pipeline that ends in boosted trees which want texts as pandas' categories."""
        self._readers: dict[int, Callable[[Sequence[Any]], Any]] = {}
        """Place of a feature -> a function that spells its cells as in training."""
        self._categoricals: dict[int, Categories] = {}
        """The features that boosted trees inside a wrapper need as pandas' categories, by position."""
        self.features: tuple[str, ...] = ()
        """Names of the features that it was trained on, in order; empty where it does not know them."""
        self.in_order: tuple[str, ...] = ()

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """The columns that a member was trained on; empty where it does not know their names."""
        model = read_estimator(member, base_dir)
        if is_booster(model):
            return given_names(booster_columns(model))
        return (ANY_TEXT,) if begins_with_vectorizer(model) else _names_in(model)

    @classmethod
    def own_classes(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        runner = cls(member, placeholder_pool(member), base_dir)
        classes = getattr(runner._read(), "classes_", ())
        return tuple(map(spelled, runner._class_names or classes))

    def load(self) -> None:
        """Read the estimator; `InvalidInput` where it contains untrusted code, or does not fit the pool."""
        threadpool_limits(limits=1)
        model = self._read()
        self._takes_booster_options = takes_booster_options(model)
        if not self._takes_booster_options and (extra := [key for key in BOOSTER_OPTIONS if key in self._options]):
            raise self._invalid(f"option {extra[0]} is only for a Booster of XGBoost", last_step(model), "remove it")

        classes = getattr(model, "classes_", None)
        if (outputs := self._member.label_outputs) is not None:
            if not outputs.is_regressor and not _is_multi_label(model):
                raise single_label_error(self._member, last_step(model))
        elif self._cut is None:
            _refuse_other_kinds(model, self._where)
        elif classes is not None and len(classes):
            raise not_a_score(self._where, last_step(model))
        elif not _is_regressor(model) and not is_booster(model):
            raise self._invalid(
                "must be a regressor", last_step(model), "call it from a function that returns its score"
            )
        if outputs is None and (is_booster(model) or saving_with_categories(model) is not None):
            self._trees = native_runner(model, self._class_names or classes, self._member, self._pool)
            self.features, self.in_order = self._trees.features, self._trees.in_order
            return
        if self._cut is None and outputs is None:
            self._match_classes(model, classes)
        self._with_categories = any(map(saving_with_categories, last_steps(model))) and _passes_on(model)
        takes = getattr(model, "n_features_in_", None) or None  # 0 in CatBoost's models
        names = getattr(model, "feature_names_in_", None)
        self.features = _names_in(model)
        self._columns = self._pool.columns
        if self.features and self._columns:
            self._columns = columns_called(self.features, self._columns, self._where)
        given = len(self._columns) or int(np.prod(self._pool.input_shape))
        if takes is not None and takes != given:
            found = "texts" if self._pool.is_text else f"{given} features"
            columns = listed([] if names is None else list(map(str, names)))
            remedy = f"keep only the labels and the columns that the model was trained on: {columns}" if columns else ""
            remedy = (
                remedy or "if a vectorizer or encoder was saved separately, list the files in order: [first, second]"
            )
            raise self._invalid(f"{self._path} takes {takes} features, which does not match the data", found, remedy)
        self._reads_texts = self._pool.is_text and takes is None
        if begins_with_vectorizer(model) and not self._pool.is_text:
            if [column.type for column in self._columns] != ["str"]:
                found = f"the columns {listed([c.name for c in self._columns])}" if self._columns else "numbers"
                remedy = Remedy("add the text column to the model's entry: ", text_column_key(self._columns))
                raise self._invalid("starts with a vectorizer, so it needs exactly one text column", found, remedy)
            self._reads_texts, takes = True, None
        if takes is not None and not self._pool.is_text:
            encoded = encoded_features(model, given, self._columns, self._where)
            self._readers = {place: feature.as_trained for place, feature in encoded.items()}
            self._categoricals = self._tree_categories(model)
            self._readers = {place: read for place, read in self._readers.items() if place not in self._categoricals}
        self._frame = _frame_of(names)
        self._model = model

    def _tree_categories(self, model: Any) -> dict[int, Categories]:
        """Return the categories of the boosted trees that a wrapper passes its input to, by feature."""
        trees = next(filter(saving_with_categories, first_steps(model)), None)
        if trees is None or not hasattr(trees, "classes_"):
            return {}

        pool = self._pool.model_copy(update={"classes": tuple(map(str, range(len(trees.classes_)))), "labels": ()})
        runner = native_runner(trees, None, Member(name=self._member.name), pool)
        assert isinstance(runner, BoostedTreesRunner)
        return {
            place: Categories(known, self._columns[place] if self._columns else None, self._where)
            for place, known in runner.categories.items()
        }

    def _with_categoricals(self, frame: Any) -> Any:
        for place, categories in self._categoricals.items():
            frame.isetitem(place, as_categorical(categories, cells_of(frame.iloc[:, place])))
        return frame

    def _match_classes(self, model: Any, classes: Any) -> None:
        if classes is None or not len(classes):
            raise self._invalid(f"{self._path} must contain a fitted single-label classifier", type(model).__name__)
        named = self._options.get("classes")
        classes = self._class_names or classes
        self._classes = pool_classes(list(classes), self._pool, self._where, named)
        self.in_order = known_by_order(list(classes), self._classes, self._pool, named)

    def _read(self) -> Any:
        """The estimator that the member's files make up."""
        make_importable(self._base_dir)
        pickled = pickles.pickled_files(self._member)
        saved = [
            self._unpickled(name) if name in pickled else self._from_skops(resolved(name, self._base_dir))
            for name in weight_names(self._member)
        ]
        model, self._class_names = assembled(saved, self._where)
        return model

    def _unpickled(self, name: str) -> Any:
        content = pickles.verified(name, self._options, self._base_dir, self._where)
        written = pickles.sklearn_version(resolved(name, self._base_dir))
        if written not in ("", version("scikit-learn")):
            self._other_version = written
        hint = "".join(self.notes())
        with pickles.loading(name, self._member, self._base_dir, hint), warnings.catch_warnings(action="ignore"):
            return joblib.load(io.BytesIO(content))

    def notes(self) -> list[str]:
        """A warning for a pickle of another version of scikit-learn."""
        if not self._other_version:
            return []
        return [
            f"{self._member.name} was saved with scikit-learn {self._other_version}, but "
            f"{version('scikit-learn')} is installed, which may change its answers: retrain it, or `pip install "
            f"scikit-learn=={self._other_version}`."
        ]

    def _from_skops(self, path: Path) -> Any:
        if not path.is_file():
            remedy = f'save it with skops.io.dump(model, "{path.name}"), or fix the path'
            raise self._invalid(f"the estimator {path} does not exist", remedy=remedy)

        trusted = tuple(self._options.get("trusted", ()))
        return load_once(path, repr(trusted), lambda: self._load_skops(path, trusted))

    def _load_skops(self, path: Path, trusted: tuple[str, ...]) -> Any:
        remedy: str
        try:
            types = skops.get_untrusted_types(file=path)
            own = [t for t in types if t not in trusted and not is_library_class(t)]
            if own:
                rule = f"{path} refers to code outside scikit-learn, which would run when the file is loaded"
                if set(own) <= BOOSTING_HOLDS:
                    rule = f"{path} contains functions, as histogram gradient boosting with categorical features does"
                elif all(name.startswith("sklearn.") for name in own):
                    rule = f"{path} contains scikit-learn functions, which a malicious file could misuse"
                remedy = Remedy(
                    "if you trust the file, add this to the model's options: ", ModelKeys(trusted=[*trusted, *own])
                )
                raise self._invalid(rule, ", ".join(own), remedy)
            return skops.load(path, trusted=types)
        except InvalidInput:
            raise
        except ImportError as error:
            remedy = "put the module next to the file that lists the model, or install it"
            raise self._invalid(f"{path} needs a module that cannot be imported", str(error), remedy) from error
        except Exception as error:  # a broken archive, or another version's estimator, may raise anything
            found = f"{type(error).__name__}: {error}"[:300]
            remedy = "save it with skops.io.dump, using the installed version of scikit-learn"
            if isinstance(error, zipfile.BadZipFile):
                found, remedy = "a corrupt file or another format", "copy the file again, or save it with skops.io.dump"
            raise self._invalid(f"{path} cannot be read by skops", found, remedy) from error

    def predict(self, batch: Batch) -> Probabilities:
        """Certainties of a batch of numbers, flattened to one row per item, or of texts."""
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """The certainties of a batch, with the answers of the estimator's `predict`."""
        if self._trees is not None:
            return self._trees.classify(batch)
        assert self._model is not None, "call load() first"
        if self._pool.is_record:
            return self._of_records(batch)
        items = np.asarray(batch).reshape(len(batch), -1)
        inputs = items.astype(object) if self._pool.is_text else items
        if self._reads_texts:
            inputs = inputs[:, 0]
        if self._readers:
            inputs = items.astype(object)
            for place, read in self._readers.items():
                inputs[:, place] = read(items[:, place].tolist())
        if self._frame is not None:
            inputs = self._frame(inputs).infer_objects() if self._readers else self._frame(inputs)
            inputs = self._with_categoricals(inputs)
        return self._reply(inputs)

    def _of_records(self, batch: Batch) -> BatchReply:
        """The reply about records. Where it cannot read dates as texts, it was trained on dates."""
        try:
            return self._reply(self._table(batch))
        except Exception:
            if self._with_dates or all(column.type != "date" for column in self._columns):
                raise
            self._with_dates = True
            try:
                return self._reply(self._table(batch))
            except InvalidInput:
                self._with_dates = False
                raise
            except Exception:
                self._with_dates = False
            raise

    def _table(self, batch: Batch) -> Any:
        if self._reads_texts:
            return texts_of(batch, self._columns[0].name)[:, 0]
        return self._as_trained(as_frame(batch, self._columns, with_dates=self._with_dates, readers=self._readers))

    def _as_trained(self, frame: Any) -> Any:
        """A DataFrame with the names that it was trained on, or an array where it knows none."""
        frame = self._with_categoricals(frame)
        if self._with_categories:
            frame = frame.astype({column.name: "category" for column in self._columns if column.type == "str"})
        if self.features:
            return frame.set_axis(list(self.features), axis=1)
        return frame if getattr(self._model, "n_features_in_", None) is None else frame.to_numpy()

    def _reply(self, inputs: Any) -> BatchReply:
        try:
            with joblib.parallel_config("sequential"):
                if self._member.label_outputs is not None:
                    return BatchReply(_label_scores(self._model, inputs, self._member))
                if self._cut is not None:
                    return BatchReply(self._cut.probabilities(self._model.predict(inputs)))
                scores, answers = scores_and_answers(self._model, inputs, self._where)
        except AttributeError as error:
            if not self._other_version:
                raise
            raise self._invalid("fails in this version of scikit-learn", str(error), *self.notes()) from error
        return BatchReply(spread(scores, self._classes, len(self._pool.classes)), answers=self._classes[answers])

    def library_answers(self, frame: Any) -> IntArray:
        """The pool's classes that the estimator's `predict` gives to rows of the data as pandas reads them."""
        import pandas

        if self._trees is not None:
            return self._trees.library_answers(frame)
        frame = frame[[column.name for column in self._columns] or list(frame)].copy()
        for place, name in enumerate(frame):
            if place in self._readers:
                frame[name] = self._readers[place](cells_of(frame[name]))
            elif self._with_dates and self._columns[place].type == "date":
                frame[name] = pandas.to_datetime(frame[name], format="ISO8601")
        inputs = frame.iloc[:, 0].fillna("") if self._reads_texts else self._as_trained(frame)
        with joblib.parallel_config("sequential"):
            if self._cut is not None:
                return self._cut.answers(self._model.predict(inputs))
            return self._classes[places_in(self._model.classes_, self._model.predict(inputs), self._where)]

    def unsaid_options(self) -> Mapping[str, str | int]:
        """Return those of XGBoost's runner for a `Booster`."""
        return self._trees.unsaid_options() if self._trees is not None and self._takes_booster_options else {}

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(self._where, rule, found, remedy))

    def close(self) -> None:
        """Release the estimator."""
        self._model = self._trees = None

    def memory_gib(self) -> float:
        """Size of the files."""
        return sum(path.stat().st_size for path in ModelParts(self._member, self._base_dir).weights) / GIB


def read_estimator(member: Member, base_dir: Path) -> Any:
    """The estimator of a member; `InvalidInput` where it cannot be read, or holds code that is not trusted."""
    return SklearnRunner(member, placeholder_pool(member), base_dir)._read()


def _names_in(model: Any) -> tuple[str, ...]:
    """The columns that an estimator was trained on; none for an array, whose columns LightGBM calls Column_0 and so on."""
    names = tuple(map(str, getattr(model, "feature_names_in_", ())))
    return () if names == tuple(f"Column_{n}" for n in range(len(names))) else names


def saving_with_categories(model: Any) -> str | None:
    """The way to save a classifier of LightGBM or XGBoost that was trained on pandas' categories; None for others."""
    kind = type(model).__name__
    if kind in ("LGBMClassifier", "LGBMRegressor", "LGBMRanker") and model.booster_.pandas_categorical:
        return 'model.booster_.save_model("model.txt")'
    if kind in ("XGBClassifier", "XGBRegressor", "XGBRanker") and "c" in (model.get_booster().feature_types or ()):
        return 'model.save_model("model.ubj")'
    return None


def scores_and_answers(model: Any, inputs: Any, where: str = "estimator") -> tuple[NDArray[Any], IntArray]:
    """Certainties (items, classes of a fitted estimator), and the answers of its `predict` as positions in `classes_`."""
    if hasattr(model, "predict_proba"):
        ranked = np.asarray(model.predict_proba(inputs))
        scores = ranked.astype(np.float32)
    elif hasattr(model, "decision_function") and not _scores_pairs(model):
        chain = _library_chain(model)
        if chain and is_libsvm_classifier(chain[-1]) and not _scores_pairs(chain[-1]):
            margins, answers = margins_and_answers(chain, inputs)
            return softmax(_margin_per_class(margins)), answers
        ranked = _margin_per_class(np.asarray(model.decision_function(inputs), dtype=np.float64))
        scores = softmax(ranked)
    else:
        answers = _answers(model, inputs, where)
        return certain(answers, len(model.classes_)), answers
    if _answers_most_probable(model):
        return scores, ranked.argmax(axis=1)
    scores[~scores.any(axis=1)] = 1 / scores.shape[1]  # it has an answer, so it does not abstain
    return scores, _answers(model, inputs, where)


def _label_scores(model: Any, inputs: Any, member: Member) -> Probabilities:
    """Return a multi-label estimator's probability of each label, or the sigmoid of its decision function."""
    if member.label_outputs is not None and member.label_outputs.is_regressor:
        return sigmoid_scores(model.predict(inputs), member)
    if not hasattr(model, "predict_proba"):
        if hasattr(model, "decision_function"):
            return sigmoid_scores(model.decision_function(inputs), member)
        return checked_scores(model.predict(inputs), member)

    scores = model.predict_proba(inputs)
    if isinstance(scores, list):  # one array per label, which has a single column if the label never varied
        for classes in model.classes_:
            if not set(classes) <= {0, 1}:
                raise single_label_error(member, f"an output with the classes {classes.tolist()}")

        columns = zip(scores, model.classes_, strict=True)
        scores = np.column_stack([probs[:, np.asarray(classes) == 1].sum(axis=1) for probs, classes in columns])
    return checked_scores(scores, member)


def _margin_per_class(margins: NDArray[Any]) -> NDArray[Any]:
    """Return the result of `decision_function` with a column for each class, even if there are only two."""
    return margins if margins.ndim == 2 else np.stack([np.zeros(len(margins)), margins], axis=1)


def _answers(model: Any, inputs: Any, where: str) -> IntArray:
    """The answers of `predict`, as positions in `classes_`."""
    answers = np.asarray(model.predict(inputs))
    if answers.ndim == 2 and answers.shape[1] > 1:
        raise no_classifier(where, is_multi_label=True, found=f"{answers.shape[1]} labels from {type(model).__name__}")
    return places_in(model.classes_, answers, where)


def _answers_most_probable(model: Any) -> bool:
    """True where `predict` is that of one of `ARGMAX_CLASSIFIERS`, with no class of your own around it or derived from it."""
    chain = _library_chain(model)
    if not chain:
        return False
    kind = type(chain[-1]).__name__
    is_boosted = kind == "XGBClassifier" and chain[-1].objective in ("binary:logistic", "multi:softprob")
    return kind in ARGMAX_CLASSIFIERS or is_boosted


def _library_chain(model: Any) -> list[Any]:
    """Return `_chain`, continued through frozen estimators. It is empty if any of its classes is the user's."""
    chain = _chain(model)
    while type(chain[-1]).__name__ == "FrozenEstimator":
        chain += _chain(chain[-1].estimator)
    is_plain = all(type(estimator).__module__.partition(".")[0] in LIBRARIES for estimator in chain)
    return chain if is_plain else []


def _scores_pairs(model: Any) -> bool:
    """True for a support vector machine whose decision function has a column for each pair of classes."""
    return getattr(_last_estimator(model), "decision_function_shape", "") == "ovo" and len(model.classes_) > 2


def _is_regressor(model: Any) -> bool:
    kind = type(_last_estimator(model))
    if "Regressor" in kind.__name__ or kind.__name__.endswith("Ranker"):
        return True
    return any(base.__name__ == "RegressorMixin" for base in kind.__mro__)


def _refuse_other_kinds(model: Any, where: str) -> None:
    """Raise `InvalidInput` for a regressor, and for a multi-label model that says so before it is asked."""
    last = _last_estimator(model)
    kind, classes = type(last).__name__, getattr(model, "classes_", None)
    if _is_regressor(model) and (classes is None or not len(classes)):
        raise no_classifier(where, is_multi_label=False, found=kind)
    if _is_multi_label(model):
        raise no_classifier(where, is_multi_label=True, found=kind)


def _is_multi_label(model: Any) -> bool:
    last = _last_estimator(model)
    kind = type(last).__name__
    classes = getattr(model, "classes_", None)

    binarizer = getattr(last, "label_binarizer_", None) or getattr(last, "_label_binarizer", None)
    is_indicator = getattr(binarizer, "y_type_", "") == "multilabel-indicator"
    if kind == "XGBClassifier" and last.__sklearn_is_fitted__():
        is_indicator = (
            int(json.loads(last.get_booster().save_config())["learner"]["learner_model_param"].get("num_target", 1)) > 1
        )
    return is_indicator or (classes is not None and len(classes) > 0 and np.ndim(classes[0]) != 0)


def save_estimator(estimator: Any, path: Path) -> list[str]:
    """Write an estimator for this runner. Returns your own classes in it, which every reader must trust."""
    write_atomically(path, lambda file: skops.dump(estimator, file))
    return [kind for kind in skops.get_untrusted_types(file=path) if not is_library_class(kind)]


def is_library_class(name: str) -> bool:
    """True for a class of a package with estimators, a plain container, or a score of scikit-learn; for no other function."""
    if name in PLAIN:
        return True
    module, _, attribute = name.rpartition(".")
    if module.partition(".")[0] not in LIBRARIES:
        return False
    found = getattr(importlib.import_module(module), attribute, None)
    is_score = str(getattr(found, "__module__", "")).startswith(METRICS) and attribute.endswith(
        ("_score", "_loss", "_corrcoef", "_error")
    )
    return isinstance(found, type) or is_score


def _passes_on(model: Any) -> bool:
    """True for a pipeline without steps of your own, which might make the categories from texts themselves."""
    steps = [type(part) for part in model.get_params().values() if hasattr(part, "transform")]
    return all(step.__module__.startswith("sklearn.") and step.__name__ != "FunctionTransformer" for step in steps)


def last_step(model: Any) -> str:
    """The class name of the estimator that answers, inside pipelines and searches."""
    return type(_last_estimator(model)).__name__


def _last_estimator(model: Any) -> Any:
    return _chain(model)[-1]


def _chain(model: Any) -> list[Any]:
    """An estimator, and those inside it that it leaves the answer to: the last step of a pipeline, the best of a search."""
    if hasattr(model, "steps"):
        return [model, *_chain(model.steps[-1][1])]
    if hasattr(model, "best_estimator_"):
        return [model, *_chain(model.best_estimator_)]
    return [model]


def _frame_of(columns: Any) -> Any:
    """A function that turns a batch into a table, for estimators fitted on named columns; None for others."""
    if columns is None:
        return None
    try:
        import pandas  # type: ignore[import-untyped,import-not-found,unused-ignore]
    except ImportError:  # then only steps that choose columns by name fail, with their own error
        warnings.filterwarnings("ignore", "X does not have valid feature names")
        return None
    return lambda items: pandas.DataFrame(items, columns=columns)

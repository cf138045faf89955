"""Runners: the interface of models, and the known runners.

A runner turns a batch of items into probabilities over the pool's classes. `RUNNERS` maps the `runner` of a member to a factory;
a dotted path ``package.module:Class`` names one of your own, called as ``Class(member, pool, base_dir)``. Every runner that
`make_runner` returns is wrapped in `Checked`, so that a wrong shape or a NaN is reported for the member that caused it.
Decisions, pacing and timing are in other modules.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost.gpu_time import Work
from coe.data.images import BadPicture, is_intact, made_up
from coe.data.records import are_records, as_numbers, blank_record, columns_called, only_columns, texts_of
from coe.data.rounding import WHOLE_BELOW
from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.members.code import check_unchanged, make_importable
from coe.members.preprocessing import Step, apply_steps, with_path_keys
from coe.members.shorthand import REFUSED, refusal
from coe.members.threshold import Threshold, threshold_of
from coe.storage.proposed_keys import ModelKeys
from coe.types import IntArray, Member, Pool, Probabilities, Tokens
from coe.types.pool import IMAGE_FILE_RUNNERS, Column
from coe.types.variants import Variant
from coe.utils.plugins import import_path, resolve

Batch = NDArray[Any]
ANY_TEXT = "\0text"
"""In `Runner.trained_columns`: the table's column of texts, whatever its name."""


@dataclass(frozen=True)
class BatchReply:
    """A model's outputs for a batch, with the token counts for billing.

    Attributes:
        probs: The probabilities, of shape (n, classes). A row of NaN is a missing vote, and a row of zeros is an
            abstention.
        tokens: The token counts, of shape (n, k), in the order of `coe.cost.tokens.TokenUsage`. They include at least
            prompt and completion tokens. None if tokens are not counted.
        unpriced: The number of requests per item that may have been billed without a token count, of shape (n,). None
            if there are none.
        answers: The model's own class index for each answered row, of shape (n,). None means the most probable class.
    """

    probs: Probabilities
    tokens: Tokens | None = None
    unpriced: IntArray | None = None
    answers: IntArray | None = None


class Runner(ABC):
    """Base class for runners, which load a model and run it on batches.

    A runner is constructed as ``Class(member, pool, base_dir)``: the model's entry, the pool with its classes and input
    shape, and the folder with the model's files. The constructor must be cheap; do all setup in `load`, which is called
    before `predict`. The four abstract methods are required. All other methods and attributes have defaults.

    Attributes:
        only_answers: Whether the model returns only labels, as an LLM does. Its probabilities are then one-hot, and a
            row of NaN is a missing vote.
        features: The names of the loaded model's numeric features, in order. Empty if unknown.
        in_order: The classes in the model's order, if the model identifies them only by position. Empty if it has their
            names.
        is_by_name: Whether `in_order` comes from names stored next to the weights, which may have been listed in the
            wrong order.
        variant: The precision of the loaded network, and its engine on a GPU.
        decodes_in_threads: Whether the runner preprocesses the items of a batch in its device's threads.
    """

    only_answers = False
    features: tuple[str, ...] = ()
    in_order: tuple[str, ...] = ()
    is_by_name = False
    variant = Variant()
    decodes_in_threads = False

    @abstractmethod
    def load(self) -> None:
        """Load the weights and prepare for `predict`."""

    @abstractmethod
    def predict(self, batch: Batch) -> Probabilities:
        """Predict class probabilities for a batch.

        Args:
            batch: The inputs, of shape (n, *input_shape).

        Returns:
            A float32 array of shape (n, classes), in the order of the pool's classes. A row of zeros abstains.
        """

    @abstractmethod
    def close(self) -> None:
        """Free the memory that `load` allocated."""

    @abstractmethod
    def memory_gib(self) -> float:
        """Return the accelerator memory that the loaded model needs, in GiB."""

    def classify(self, batch: Batch) -> BatchReply:
        """Predict a batch. Override this to report token counts, or answers other than the most probable class.

        Args:
            batch: The inputs, of shape (n, *input_shape).

        Returns:
            A `BatchReply`. By default it contains only the result of `predict`.
        """
        return BatchReply(self.predict(batch))

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the loaded model's preprocessing as keyed steps, or an empty tuple if it is part of `predict`.

        Models of one tier can share the steps that they have in common. A runner with steps must implement
        `classify_preprocessed`.
        """
        return ()

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict items that have passed through `preprocessing`.

        Args:
            inputs: The last step's result for each item. Other models may read them too, so do not modify them.

        Returns:
            The same reply as `classify` gives for the original batch.
        """
        raise NotImplementedError

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """Read the training columns from the model's file, without loading it for prediction.

        Args:
            member: The model's entry.
            base_dir: The folder that its paths are relative to.

        Returns:
            The column names, or an empty tuple if they are unknown.
        """
        del member, base_dir
        return ()

    @classmethod
    def own_classes(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """Read the class names from the model's file, for use with unlabeled data.

        Args:
            member: The model's entry.
            base_dir: The folder that its paths are relative to.

        Returns:
            The class names in the model's order, or an empty tuple if they are unknown.
        """
        del member, base_dir
        return ()

    def further_classes(self) -> tuple[str, ...]:
        """Return the model's classes that are not in the pool, if they are known before `load`."""
        return ()

    def compare_with_pipeline(self, batch: Batch | None, names: Sequence[str]) -> str:
        """Compare the loaded model's outputs with those of its library's pipeline.

        Args:
            batch: The inputs to compare on, or None for synthetic inputs.
            names: The id of each item, for error messages.

        Returns:
            A description of the result, or an empty string if nothing was compared.

        Raises:
            InvalidInput: If the outputs differ.
        """
        del batch, names
        return ""

    @property
    def has_labels(self) -> bool:
        """Whether the loaded model's library predicts labels. If it returns only scores, there are no `library_answers`."""
        return True

    def library_answers(self, frame: Any) -> IntArray:
        """Predict with the library's own `predict`. Required only for `coe.members.checks.library_answers.RUNNERS`.

        Args:
            frame: The inputs, as a DataFrame.

        Returns:
            The class index of each row.
        """
        raise NotImplementedError

    def notes(self) -> list[str]:
        """Return warnings about the loaded model's files."""
        return []

    def unsaid_options(self) -> Mapping[str, str | int]:
        """Return the options that the model's file cannot record, each with another value that training may have used."""
        return {}

    def time_shares(self) -> tuple[float, float]:
        """Return `host_share` and `network_share` of `coe.cost.estimate.CoreTimes`, measured on the batches so far."""
        return 0.0, 1.0

    def work(self, batch: Batch) -> Work | None:
        """Count the operations of the loaded network.

        Args:
            batch: The inputs to count on.

        Returns:
            The counts, or None if they are unknown.
        """
        del batch
        return None

    def left_on_cpu(self, batch: Batch) -> str:
        """Find a tensor that would stay on the CPU if the network were moved to a GPU.

        Args:
            batch: The inputs to run the network on.

        Returns:
            A description of the tensor, or an empty string if none is known.
        """
        del batch
        return ""


class _Plugin(Runner):
    """A user's runner that has the required methods, and perhaps `classify` or `ask`, without inheriting from `Runner`."""

    def __init__(self, runner: Any) -> None:
        self._runner = runner
        self.only_answers = hasattr(runner, "ask")
        self._classify: Callable[[Batch], BatchReply] = (
            runner.ask if self.only_answers else getattr(runner, "classify", super().classify)
        )

    def load(self) -> None:
        self._runner.load()

    def predict(self, batch: Batch) -> Probabilities:
        return np.asarray(self._runner.predict(batch))

    def classify(self, batch: Batch) -> BatchReply:
        return self._classify(batch)

    def close(self) -> None:
        self._runner.close()

    def memory_gib(self) -> float:
        return float(self._runner.memory_gib())


Factory = Callable[[Member, Pool, Path], Runner]


RUNNERS: dict[str, str | Factory] = {
    "sklearn": "coe.members.runners.sklearn_runner:SklearnRunner",
    "lightgbm": "coe.members.runners.lightgbm_runner:LightGBMRunner",
    "xgboost": "coe.members.runners.xgboost_runner:XGBoostRunner",
    "catboost": "coe.members.runners.catboost_runner:CatBoostRunner",
    "onnx": "coe.members.runners.onnx_runner:OnnxRunner",
    "torch": "coe.members.runners.torch_runner:TorchRunner",
    "callable": "coe.members.runners.function_runner:CallableRunner",
    "transformers": "coe.members.runners.transformers_runner:TransformersRunner",
    "endpoint": "coe.members.runners.endpoint_runner:EndpointRunner",
    "openai": "coe.members.runners.openai_runner:OpenAIRunner",
    "encoder": "coe.members.runners.encoder_runner:EncoderRunner",
    "overlap": "coe.members.runners.overlap_runner:OverlapRunner",
    "table": "coe.members.runners.replay_runner:TableRunner",
}
"""Short name -> dotted path, imported when it is needed: most runners need a package of their own."""


READ_RECORDS = frozenset({"sklearn", "lightgbm", "xgboost", "catboost", "onnx", "callable", "overlap"})
"""Runners that get rows of a table as records (`coe.data.records`), as those by dotted path do."""


def blank_batch(pool: Pool, size: int) -> Batch:
    """A batch (size, *input_shape) of items without meaning: zeros, one word each, pictures, or records of typical values."""
    shape = (size, *pool.input_shape)
    if pool.is_picture:
        return np.full(shape, made_up(0))
    if pool.is_record:
        return np.full(shape, blank_record(pool.columns))
    return np.full(shape, "word") if pool.is_text else np.zeros(shape, dtype=np.float32)


def as_inputs(items: NDArray[Any], pool: Pool) -> Batch:
    """Items in the form that members get, whatever their source: float32, texts as NumPy's str, or records as its bytes.

    For a member that reads no records (`seen_by`), these are numbers or texts.

    `Checked` calls this for every batch, so a member gets the same type in service as in its certificate.
    """
    if pool.is_picture:
        return items
    if are_records(items):
        items = items.astype(np.bytes_, copy=False)
        return items if pool.is_record else np.char.decode(items, "utf-8") if pool.is_text else as_numbers(items)
    if pool.is_text:
        return items.astype(np.str_) if items.dtype.kind == "O" else items
    return items.astype(np.float32, copy=False)


def row_numbers(batch: Batch, rows: int, where: str) -> IntArray:
    """(n,) row numbers below `rows` from a batch (n, 1) of them. Raises `InvalidInput` for anything else.

    In float32 the last number is 16,777,215: a larger one may have been that of another row.
    """
    rows = min(rows, WHOLE_BELOW) if np.asarray(batch).dtype == np.float32 else rows
    numbers = np.asarray(batch, dtype=np.float64).reshape(len(batch), -1)
    if numbers.shape[1] != 1:
        rule = "takes one row number per item, so the pool's input_shape must be [1]"
        raise InvalidInput(Problem(where, rule, f"a batch of shape {np.shape(batch)}"))
    column = numbers[:, 0]
    bad = ~(np.isfinite(column) & (column >= 0) & (column < rows) & (column == np.floor(column)))
    if bad.any():
        raise InvalidInput(Problem(where, f"row numbers must be integers in 0..{rows - 1}", str(column[bad.argmax()])))
    return column.astype(np.int64)


def make_runner(member: Member, pool: Pool, base_dir: Path, *, requests: int | None = None) -> Checked:
    """The runner of a member, not yet loaded; its outputs are checked.

    `base_dir` is the folder of the pool file: weights are relative to it, and modules beside it can be imported.   requests: the
    most that a hosted model gets at once, unless its options say it.

    Raises `InvalidInput` for an unknown runner and for members that the runner refuses, `Stale` where the member's fingerprint is
    not the one that it must have.
    """
    make_importable(base_dir)
    check_unchanged(member, base_dir)
    if member.runner.lower() in REFUSED:
        raise refusal(member.runner, model_location(member.name))
    if requests is not None:
        member = member.model_copy(update={"options": {"max_concurrency": requests} | member.options})
    named = resolve(member.runner, RUNNERS, "runner")
    factory: Factory = import_path(named, "runner") if isinstance(named, str) else named
    own = own_columns(member, pool)
    pool = seen_by(member, pool)
    return Checked(factory(member, pool, base_dir), member.name, pool, threshold_of(member, pool), own)


def own_columns(member: Member, pool: Pool) -> tuple[str, ...]:
    """The pool's columns that a member's key `columns` names, in its order; empty where it gets whole items.

    Raises `InvalidInput` for a column that the pool lacks.
    """
    where = model_location(member.name)
    if pool.is_record:
        return tuple(column.name for column in columns_called(member.columns, pool.columns, where))
    if len(member.columns) > 1 and (len(member.columns),) != pool.input_shape:
        rule = f"reads the columns {', '.join(member.columns[:8])}, but some of them are missing from the data"
        raise InvalidInput(Problem(where, rule, remedy="correct `columns`, or add them to the data"))
    return ()


def text_column_key(columns: Sequence[Column]) -> ModelKeys:
    """Return the key `columns` for a remedy: with the text column if there is only one, or else with a placeholder."""
    texts = [column.name for column in columns if column.type == "str"]
    return ModelKeys(columns=texts if len(texts) == 1 else ["NAME"])


def seen_by(member: Member, pool: Pool) -> Pool:
    """The pool as a member sees it: where its runner reads no records, they are rows of numbers, or texts for a language model.

    Raises `InvalidInput` where they cannot be.
    """
    if pool.is_picture and member.runner not in IMAGE_FILE_RUNNERS and ":" not in member.runner:
        rule = f"runner '{member.runner}' needs images of one size, but the images vary in size or have too many pixels"
        remedy = (
            "call the model from a function, which receives a list of Pillow images to resize and crop as in training"
        )
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))
    if own := own_columns(member, pool):
        by_name = {column.name: column for column in pool.columns}
        pool = pool.model_copy(update={"columns": tuple(by_name[name] for name in own)})
        if member.runner == "transformers" and len(own) <= 2 and all(c.type == "str" for c in pool.columns):
            return pool if len(own) == 2 else pool.model_copy(update={"input_dtype": "text", "columns": ()})
    if not pool.is_record or member.runner in READ_RECORDS or ":" in member.runner:
        return pool
    if member.runner == "openai":
        return pool.model_copy(update={"input_dtype": "text", "columns": ()})
    if others := [column.name for column in pool.columns if column.type not in ("int64", "float64", "bool")]:
        rule = f"runner '{member.runner}' needs numeric columns, but these are not numeric: {', '.join(others[:8])}"
        remedy = "save the model with its preprocessing as a scikit-learn pipeline, or call it from a function"
        if member.runner == "transformers":
            rule = f"reads one text, but the data has the columns {', '.join(c.name for c in pool.columns[:8])}"
            remedy = Remedy(
                "add the text column to the model's entry, or two for a text pair: ", text_column_key(pool.columns)
            )
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))
    return pool.model_copy(update={"input_dtype": "float32", "input_shape": (len(pool.columns),), "columns": ()})


class Checked:
    """A runner that gets inputs of the pool's type, and whose outputs are checked against the interface.

    Raises `InvalidInput` naming the member for outputs that break it.
    """

    def __init__(
        self, runner: object, member: str, pool: Pool, threshold: Threshold | None = None, columns: tuple[str, ...] = ()
    ) -> None:
        self.columns = columns
        """The columns of records that the runner gets; empty for all."""
        self._takes_one_text = pool.is_text and len(columns) == 1
        self._threshold = threshold
        self._member = member
        self._pool = pool
        self.inner = runner if isinstance(runner, Runner) else _Plugin(runner)
        """The runner inside, whose outputs are neither checked nor subject to the member's `threshold`."""

    def load(self) -> None:
        self.inner.load()

    @property
    def takes_numbers(self) -> bool:
        """True where it gets float32, whatever the items are."""
        return self._pool.input_dtype == "float32"

    def compare(self, batch: Batch | None = None, names: Sequence[str] = ()) -> str:
        """See `Runner.compare_with_pipeline`."""
        return self.inner.compare_with_pipeline(None if batch is None else self._own_part(batch), names)

    def inputs(self, batch: Batch) -> Batch:
        """A batch as the runner inside gets it."""
        return as_inputs(self._own_part(batch), self._pool)

    def _own_part(self, batch: Batch) -> Batch:
        if not self.columns:
            return batch
        return texts_of(batch, self.columns[0]) if self._takes_one_text else only_columns(batch, self.columns)

    def predict(self, batch: Batch) -> Probabilities:
        """The runner's probabilities, checked: shape (n, classes), finite, not negative, rows that sum to 1 within 0.001.

        A row of zeros abstains. With `only_answers`, a row of NaN is a missing vote.
        """
        return self.ask(batch).probs

    def ask(self, batch: Batch) -> BatchReply:
        """As `predict`, with the model's own answers, and the tokens of a runner that counts them."""
        batch = self.inputs(batch)
        try:
            reply = self.inner.classify(batch)
        except BadPicture:
            reply = self._ask_intact(batch)
        return self._checked(reply, len(batch))

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the runner's steps for rows of the pool's batches. Other models share the steps with equal keys."""
        steps = self.inner.preprocessing()
        if not steps:
            return ()

        def apply_first(row: Batch) -> Any:
            return steps[0].apply(self.inputs(row[np.newaxis])[0])

        # Models that read different columns have nothing in common.
        first = Step(f"{self.columns} {self._pool.input_dtype} {steps[0].key}", apply_first, steps[0].is_large)
        return with_path_keys([first, *steps[1:]])

    def ask_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """As `ask`, for items that have passed through the runner's preprocessing."""
        return self._checked(self.inner.classify_preprocessed(inputs), len(inputs))

    def _checked(self, reply: BatchReply, items: int) -> BatchReply:
        """Validate a reply, and apply the member's threshold."""
        outputs = np.asarray(reply.probs)
        problem = _output_problem(outputs, (items, len(self._pool.classes)), self.inner.only_answers)
        if problem is not None:
            rule, found, remedy = problem
            raise InvalidInput(Problem(model_location(self._member), rule, found, remedy))
        probs = outputs.astype(np.float32, copy=False)
        answers = reply.answers if self._threshold is None else self._threshold.answers(probs)
        if answers is not None:
            answers = self._own_answers(np.asarray(answers), probs)
        return BatchReply(probs, reply.tokens, reply.unpriced, answers)

    def _own_answers(self, answers: NDArray[Any], probs: Probabilities) -> IntArray | None:
        """The answers, checked; None where all are the most probable classes, so that they need not be sent."""
        if answers.shape == probs.shape[:1] and answers.dtype.kind in "iu":
            if (answers == probs.argmax(axis=1)).all():
                return None
            if answers.min() >= 0 and answers.max() < probs.shape[1]:
                return answers.astype(np.int64, copy=False)
        rule = f"must answer each item with a class index in 0..{probs.shape[1] - 1}"
        raise InvalidInput(Problem(model_location(self._member), rule, str(answers)[:80]))

    def _ask_intact(self, batch: Batch) -> BatchReply:
        """Abstentions for pictures whose damage only decoding shows: a client's file must not count as a failure of the model."""
        intact = np.array([self._is_readable(row) for row in batch])
        probs = np.zeros((len(batch), len(self._pool.classes)), dtype=np.float32)
        if not intact.any():
            return BatchReply(probs)

        reply = self.inner.classify(batch[intact])
        probs[intact] = reply.probs
        answers = probs.argmax(axis=1)
        if reply.answers is not None:
            answers[intact] = reply.answers
        return BatchReply(probs, answers=answers)

    def _is_readable(self, row: Batch) -> bool:
        steps = self.inner.preprocessing()
        if not steps:
            return is_intact(row[0])

        try:
            apply_steps(steps, row)
        except BadPicture:
            return False
        return True

    def close(self) -> None:
        self.inner.close()

    def memory_gib(self) -> float:
        return self.inner.memory_gib()


def _output_problem(outputs: NDArray[Any], shape: tuple[int, int], may_be_missing: bool) -> tuple[str, str, str] | None:
    """Rule, value found and remedy, where outputs are not probabilities of that shape. may_be_missing: rows may be all NaN."""
    if outputs.shape != shape:
        return f"must return shape {shape}: items, classes", str(outputs.shape), "check the last layer and the pool"
    if outputs.dtype.kind != "f":
        return "must return floating point probabilities", str(outputs.dtype), "return float32"
    sums_to_one = np.abs(outputs.sum(axis=1, dtype=np.float64) - 1) <= 1e-3  # false for NaN and infinity
    if sums_to_one.all() and not (outputs < 0).any():  # the usual case, without the passes below
        return None
    silent = ~outputs.any(axis=1) | (np.isnan(outputs).all(axis=1) & may_be_missing)
    for rule, bad, remedy in (
        ("must not return NaN or infinity", ~np.isfinite(outputs).all(axis=1), "check the inputs and the weights"),
        ("must not return negative probabilities", (outputs < 0).any(axis=1), "apply softmax"),
        ("must return rows that sum to 1 (within 0.001)", ~sums_to_one, "apply softmax"),
    ):
        bad = bad & ~silent
        if bad.any():
            row = int(bad.argmax())
            return rule, f"{outputs[row].tolist()[:4]}… in row {row} of {len(outputs)}", remedy
    return None

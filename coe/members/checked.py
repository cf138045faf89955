"""The wrapper around every runner, which reports a wrong shape or a NaN for the model that caused it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, model_location
from coe.io.data.images import BadPicture, is_intact
from coe.io.data.labels import MAX_SUM_ERROR, certain
from coe.io.data.records import only_columns, texts_of
from coe.members.inputs import as_inputs
from coe.members.interface import Batch, BatchReply, Runner
from coe.members.label_scores import SetCodec
from coe.members.preprocessing import Step, apply_steps, with_path_keys
from coe.members.threshold import Threshold
from coe.types import IntArray, Pool, Probabilities

MAX_COPIED_GIB = 0.5
"""The size up to which a node loads a second copy of a model, to compare the two."""
_EXACT_SUM_ERROR = 9e-4
"""Just below the error that a table of predictions allows."""


class _Plugin(Runner):
    """A user's runner that does not inherit from `Runner`. It may have `classify` or `ask`."""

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


class Checked:
    """A runner that gets inputs of the pool's type, and whose outputs are checked against the interface.

    Its methods raise `InvalidInput` for invalid outputs, and name the model.
    """

    def __init__(
        self,
        runner: object,
        member: str,
        pool: Pool,
        threshold: Threshold | None = None,
        columns: tuple[str, ...] = (),
        sets: SetCodec | None = None,
        *,
        is_one_hot: bool = False,
    ) -> None:
        self._is_one_hot = is_one_hot
        self.columns = columns
        """The columns of records that the runner gets; empty for all."""
        self.max_batch_size: int | None = None
        """The most items that fit on its device, if those are fewer than planned."""
        self._takes_one_text = pool.is_text and len(columns) == 1
        self._threshold = threshold
        self._sets = sets
        self.name = member
        """The model's name."""
        self._pool = pool
        self.inner = runner if isinstance(runner, Runner) else _Plugin(runner)
        """The runner inside, whose outputs are neither checked nor subject to the member's `threshold`."""

    def load(self) -> None:
        """Load the model."""
        self.inner.load()

    @property
    def takes_numbers(self) -> bool:
        """Whether the runner gets float32, whatever the items are."""
        return self._pool.input_dtype == "float32"

    def compare(self, batch: Batch | None = None, names: Sequence[str] = ()) -> str:
        """See `Runner.compare_with_pipeline`."""
        return self.inner.compare_with_pipeline(None if batch is None else self._own_part(batch), names)

    def has_room_to_compare(self) -> bool:
        """Return whether `compare` needs no second copy of the model, or only a small one."""
        return self.inner.compares_in_place or self.memory_gib() <= MAX_COPIED_GIB

    def inputs(self, batch: Batch) -> Batch:
        """Return a batch as the inner runner gets it: an array of its own, which it may change in place."""
        inputs = as_inputs(self._own_part(batch), self._pool)
        return inputs.copy() if np.may_share_memory(inputs, batch) or not inputs.flags.writeable else inputs

    def _own_part(self, batch: Batch) -> Batch:
        if not self.columns:
            return batch
        return texts_of(batch, self.columns[0]) if self._takes_one_text else only_columns(batch, self.columns)

    def predict(self, batch: Batch) -> Probabilities:
        """Return probabilities of shape (n, classes), whose rows are not negative and sum to 1.

        A row of zeros abstains. With `only_answers`, a row of NaN is a missing vote.
        """
        return self.ask(batch).probs

    def ask(self, batch: Batch) -> BatchReply:
        """Predict like `predict`, and add the model's own answers and any token counts."""
        if self.max_batch_size and len(batch) > self.max_batch_size:
            return _in_parts(self.ask, batch, self.max_batch_size)

        batch = self.inputs(batch)
        try:
            reply = self.inner.classify(batch)
        except BadPicture:
            reply = self._ask_intact(batch)
        return self.validate(reply, len(batch))

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the runner's steps for rows of the pool's batches. Other models share the steps with equal keys."""
        steps = self.inner.preprocessing()
        if not steps:
            return ()

        def apply_first(row: Batch) -> Any:
            return steps[0].apply(self.inputs(row[np.newaxis])[0])

        # Models that read different columns have nothing in common.
        first = Step(f"{self.columns} {self._pool.input_dtype} {steps[0].key}", apply_first, steps[0].is_large)
        if (apply_batch := steps[0].apply_batch) is not None:
            first = replace(first, apply_batch=lambda batch: apply_batch(self.inputs(batch)))
        return with_path_keys([first, *steps[1:]])

    def ask_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict like `ask`, for items that have passed through the runner's preprocessing."""
        if self.max_batch_size and len(inputs) > self.max_batch_size:
            return _in_parts(self.ask_preprocessed, inputs, self.max_batch_size)
        return self.validate(self.inner.classify_preprocessed(inputs), len(inputs))

    def validate(self, reply: BatchReply, items: int) -> BatchReply:
        """Validate a reply of the inner runner, and apply the member's threshold."""
        outputs = np.asarray(reply.probs)
        if self._sets is not None:
            if len(outputs) != items:
                raise InvalidInput(Problem(model_location(self.name), f"must return {items} rows", str(len(outputs))))
            return BatchReply(self._sets.encode(outputs), truncated=reply.truncated, overflowed=reply.overflowed)

        shape = (items, len(self._pool.classes))
        if not _are_exact_probabilities(outputs, shape):  # the usual case needs no further pass
            if (problem := _output_problem(outputs, shape, self.inner.only_answers)) is not None:
                raise InvalidInput(Problem(model_location(self.name), *problem))
            outputs = _normalized(outputs)

        probs = outputs.astype(np.float32, copy=False)
        answers = reply.answers if self._threshold is None else self._threshold.answers(probs)
        if answers is not None:
            answers = self._own_answers(np.asarray(answers), probs)
        if self._is_one_hot:  # the certificate saw no probabilities, so no tier may depend on them
            one_hot = certain(probs.argmax(axis=1) if answers is None else answers, probs.shape[1])
            probs = np.where(probs.sum(axis=1, keepdims=True) > 0, one_hot, probs)
        return BatchReply(probs, reply.tokens, reply.unpriced, answers, reply.truncated, reply.overflowed)

    def _own_answers(self, answers: NDArray[Any], probs: Probabilities) -> IntArray | None:
        """Validate the answers. Return None if all are the most probable classes, which need not be sent."""
        if answers.shape == probs.shape[:1] and answers.dtype.kind in "iu":
            if (answers == probs.argmax(axis=1)).all():
                return None
            if answers.min() >= 0 and answers.max() < probs.shape[1]:
                return answers.astype(np.int64, copy=False)
        rule = f"must answer each item with a class index in 0..{probs.shape[1] - 1}"
        raise InvalidInput(Problem(model_location(self.name), rule, str(answers)[:80]))

    def _ask_intact(self, batch: Batch) -> BatchReply:
        """Abstain on images that cannot be decoded. A client's file must not count as a failure of the model."""
        intact = np.array([self._is_readable(row) for row in batch])
        probs = np.zeros((len(batch), len(self._pool.classes)), dtype=np.float32)
        if not intact.any():
            return BatchReply(probs)

        reply = self.inner.classify(batch[intact])
        probs[intact] = reply.probs
        answers = probs.argmax(axis=1)
        if reply.answers is not None:
            answers[intact] = reply.answers
        return BatchReply(probs, answers=answers, overflowed=np.flatnonzero(intact)[list(reply.overflowed)].tolist())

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
        """Free the model's memory."""
        self.inner.close()

    def memory_gib(self) -> float:
        """Return the accelerator memory that the loaded model needs."""
        return self.inner.memory_gib()


def join_replies(replies: Sequence[BatchReply]) -> BatchReply:
    """Return the reply to a batch from those to its parts, without token counts."""
    probs = [reply.probs for reply in replies]
    answers = [reply.probs.argmax(axis=1) if reply.answers is None else reply.answers for reply in replies]

    starts = list(accumulate(map(len, probs), initial=0))
    truncated = [start + row for reply, start in zip(replies, starts, strict=False) for row in reply.truncated]
    overflowed = [start + row for reply, start in zip(replies, starts, strict=False) for row in reply.overflowed]
    return BatchReply(
        np.concatenate(probs), answers=np.concatenate(answers), truncated=truncated, overflowed=overflowed
    )


def _in_parts(ask: Callable[[Any], BatchReply], items: Any, size: int) -> BatchReply:
    return join_replies([ask(items[start : start + size]) for start in range(0, len(items), size)])


def _are_exact_probabilities(outputs: NDArray[Any], shape: tuple[int, int]) -> bool:
    if outputs.shape != shape or outputs.dtype.kind != "f":
        return False

    sum_error = np.abs(outputs.sum(axis=1, dtype=np.float64) - 1).max(initial=0.0)
    return bool(sum_error <= _EXACT_SUM_ERROR and outputs.min(initial=0.0) >= 0)  # false for NaN


def _normalized(outputs: NDArray[Any]) -> NDArray[Any]:
    """Scale the rows that were rounded to a sum of 1. The others keep their bits, on which fingerprints depend."""
    sums = outputs.sum(axis=1, keepdims=True, dtype=np.float64)
    is_rounded = (sums > 0) & (np.abs(sums - 1) > _EXACT_SUM_ERROR)
    return outputs / np.where(is_rounded, sums, 1.0) if is_rounded.any() else outputs


def _output_problem(outputs: NDArray[Any], shape: tuple[int, int], may_be_missing: bool) -> tuple[str, str, str] | None:
    """Return the rule, the value and the remedy for invalid probabilities. If `may_be_missing`, rows may be NaN."""
    if outputs.shape != shape:
        return f"must return shape {shape}: items, classes", str(outputs.shape), "check the last layer and the pool"
    if outputs.dtype.kind != "f":
        return "must return floating point probabilities", str(outputs.dtype), "return float32"
    sums_to_one = np.abs(outputs.sum(axis=1, dtype=np.float64) - 1) <= MAX_SUM_ERROR  # false for NaN and infinity
    silent = ~outputs.any(axis=1) | (np.isnan(outputs).all(axis=1) & may_be_missing)
    for rule, bad, remedy in (
        ("must not return NaN or infinity", ~np.isfinite(outputs).all(axis=1), "check the inputs and the weights"),
        ("must not return negative probabilities", (outputs < 0).any(axis=1), "apply softmax"),
        (f"must return rows that sum to 1 (within {MAX_SUM_ERROR})", ~sums_to_one, "apply softmax"),
    ):
        bad = bad & ~silent
        if bad.any():
            row = int(bad.argmax())
            return rule, f"{outputs[row].tolist()[:4]}… in row {row} of {len(outputs)}", remedy
    return None

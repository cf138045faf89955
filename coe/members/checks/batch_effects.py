"""Refuses a model whose answer for a row depends on the rest of its batch, as that of a GRU without `batch_first`."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.errors import InvalidInput, Problem
from coe.members.base import Batch
from coe.members.checks.output_changes import output_changes
from coe.members.checks.self_check import FLOAT32_TOLERANCE, LOW_PRECISION_TOLERANCE, Predict
from coe.members.predict import answered
from coe.types import FloatArray, IntArray, Probabilities

FIRST_ROWS = 16
ROWS = 200
"""The rows that measure an effect, once the first ones have shown it."""
MAX_CHANGED_SHARE = 0.01
"""The share of answers that may change beyond rounding. Dynamic quantization moves a few borderline rows."""
RANDOM_BATCH_ROWS = 8
"""The size of a random model's batches. Their rows may share one draw, so each batch counts as one observation."""
FIRST_RANDOM_ROWS = 64
FALSE_REFUSAL_RATE = 1e-4
"""The significance level of the test of a random model."""
_REPEATABLE = 1e-4
"""The change of a probability between equal runs that does not make a model random."""

_EVAL_REMEDY = "if it is a torch module, call `eval()` on it"

type _Outputs = tuple[Probabilities, IntArray]


def refuse_batch_effects(
    where: str, predict: Predict, x: Batch, max_change: float = FLOAT32_TOLERANCE, n_labels: int = 0
) -> None:
    """Run some rows together and alone. Batches in use have any size, so a certificate must hold for all.

    Raises:
        InvalidInput: Answers or typical probabilities change, by more than chance explains if the model is random. Or
            the model fails on single rows.
    """
    model = _Model(where, predict, max_change, n_labels)

    first = x[:FIRST_ROWS]
    together = model.run(first, FIRST_ROWS)
    if model.changes(together, model.run(first, 1)).max() <= max_change:
        return

    if model.repeats(together, first, FIRST_ROWS):
        rows = x[:ROWS]
        together, alone = model.run(rows, ROWS), model.run(rows, 1)
        if not _is_material(*model.differences(together, alone).mean(axis=1)):
            return

        # A model that rarely draws another answer may have repeated the first rows by chance.
        if model.repeats(together, rows, ROWS) and model.repeats(alone, rows, 1):
            found = (
                f"another answer for {(together[1] != alone[1]).sum()} of {len(rows)} rows when they run alone, and "
                f"probabilities that differ by up to {model.changes(together, alone).max():.2f}"
            )
            remedy = "look for statistics over the batch, a missing `batch_first=True`, or dynamic quantization"
            raise _refusal(where, found, f"{_EVAL_REMEDY}; otherwise {remedy}")

    _refuse_excess(model, x)


def _refuse_excess(model: _Model, x: Batch) -> None:
    """Refuse a random model whose single rows differ from its batches by more than equal runs differ."""
    rows = x[np.arange(ROWS) % len(x)]  # a repeated row gets a new draw

    measured = _measure(model, rows[:FIRST_RANDOM_ROWS])
    if not _has_excess(measured, significance=0.2):
        return

    measured = np.concatenate([measured, _measure(model, rows[FIRST_RANDOM_ROWS:])], axis=-1)
    across, within = measured.mean(axis=-1)
    if _has_excess(measured, FALSE_REFUSAL_RATE) and _is_material(*(across - within)):
        found = (
            f"another answer for {across[1]:.0%} of the rows when they run alone, against {within[1]:.0%} between "
            f"equal runs, and probabilities that differ by {across[0]:.2f} on average, against {within[0]:.2f}"
        )
        remedy = f"{_EVAL_REMEDY}, because training mode has dropout and normalizes over the batch"
        raise _refusal(model.where, found, f"{remedy}; otherwise look for statistics over the batch")


def _measure(model: _Model, rows: Batch) -> FloatArray:
    """Return the `differences` between batches and single rows, and those between equal runs, of shape (2, 2, rows).

    The first minus the second is half the energy distance, whose expectation is zero if the batch does not matter.
    """
    together = [model.run(rows, RANDOM_BATCH_ROWS) for _ in range(2)]
    alone = [model.run(rows, 1) for _ in range(2)]

    across = [model.differences(one, other) for one in together for other in alone]
    within = [model.differences(*together), model.differences(*alone)]
    return np.stack([np.mean(across, axis=0), np.mean(within, axis=0)])


def _has_excess(measured: FloatArray, significance: float) -> bool:
    """Return the verdict of a one-sided t-test of the changes of the probabilities."""
    across, within = measured[:, 0]
    by_batch = (across - within).reshape(-1, RANDOM_BATCH_ROWS).mean(axis=1)
    standard_error = by_batch.std(ddof=1) / np.sqrt(len(by_batch))
    return bool(by_batch.mean() > scipy.special.stdtrit(len(by_batch) - 1, 1 - significance) * standard_error)


def _is_material(mean_change: float, changed_share: float) -> bool:
    return changed_share > MAX_CHANGED_SHARE or mean_change > LOW_PRECISION_TOLERANCE


def _refusal(where: str, found: str, remedy: str) -> InvalidInput:
    return InvalidInput(Problem(where, "must answer a row alike in every batch", found, remedy))


@dataclass(frozen=True)
class _Model:
    """A loaded model, with the change of a probability that its rounding explains."""

    where: str
    predict: Predict
    max_change: float
    n_labels: int

    def run(self, rows: Batch, batch_size: int) -> _Outputs:
        try:
            replies = [self.predict(rows[start : start + batch_size]) for start in range(0, len(rows), batch_size)]
        except Exception as error:  # the user's code may raise anything
            rule = "must accept a batch of any size, as the service will send it single rows"
            remedy = _EVAL_REMEDY if "when training" in str(error) else ""
            raise InvalidInput(Problem(self.where, rule, f"{type(error).__name__}: {error}", remedy)) from error

        probs = np.concatenate([reply.probs for reply in replies])
        return np.nan_to_num(probs), np.concatenate([answered(reply.probs, reply.answers) for reply in replies])

    def repeats(self, outputs: _Outputs, rows: Batch, batch_size: int) -> bool:
        return bool(self.changes(outputs, self.run(rows, batch_size)).max() <= _REPEATABLE)

    def changes(self, one: _Outputs, other: _Outputs) -> FloatArray:
        """Return the largest change of a probability in each row."""
        return output_changes(one[0], other[0], self.n_labels)

    def differences(self, one: _Outputs, other: _Outputs) -> FloatArray:
        """Return each row's change, and whether its answer changes beyond rounding, of shape (2, rows)."""
        changes = self.changes(one, other)
        return np.stack([changes, (one[1] != other[1]) & (changes > self.max_change)])

"""Finds a network whose output for a row depends on the rest of its batch, as that of a GRU without `batch_first`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import numpy as np

from coe.members.base import Batch, make_runner
from coe.members.checks.output_changes import count_labels, output_changes
from coe.members.checks.self_check import predict_each, tolerance
from coe.members.predict import answered
from coe.types import Member, Pool
from coe.types.notes import Note

ROWS = 16


def batch_effect_notes(member: Member, pool: Pool, folder: Path, x: Batch) -> Iterator[Note]:
    """Run some rows together and alone, and yield a warning if rounding does not explain the difference."""
    rows = x[:ROWS]
    max_change = tolerance(member, on_gpu=False)

    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        try:
            together = runner.ask(rows.copy())
            probs, answers = map(np.array, zip(*predict_each(runner.ask, rows), strict=True))
        except Exception as error:  # the user's code may raise anything
            yield Note(
                "batch_dependent_model",
                f"{member.name} raises {type(error).__name__} on small batches, which the service will send it.",
            )
            return

        change = output_changes(probs, together.probs, count_labels(member)).max()
        if change <= max_change:
            return
        if not np.allclose(runner.predict(rows.copy()), together.probs, atol=1e-4):
            return  # a random model has its own warning

    changed = np.sum(answers != answered(together.probs, together.answers))
    yield Note(
        "batch_dependent_model",
        f"The outputs of {member.name} depend on the other rows of a batch: alone, {changed} of {len(rows)} rows get "
        f"another answer, and probabilities differ by up to {change:.2f}. The certificate may not hold for the "
        "service's batches. Look for a missing `batch_first=True`, statistics over the batch, or dynamic quantization.",
    )

"""The self-check: a new replica answers a few rows whose outputs are known.

A certificate covers the outputs on the machine that computed it. Another CPU, GPU or library version may compute
others. `coe.project.classifiers.serve.check_samples` chooses the rows, which are deployed next to the model's files.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from coe.members.base import Batch, BatchReply
from coe.members.predict import answered
from coe.types import IntArray, Member, Probabilities

FOLDER = "coe-self-check"

FLOAT32_TOLERANCE = 0.01
LOW_PRECISION_TOLERANCE = 0.05
"""The change in a probability that counts as rounding, for a model that may compute with 16 or 8 bits."""
MAY_BE_QUANTIZED = ("onnx", "encoder", "transformers")

DECIMALS = 4
"""Stored probabilities are rounded, so that their last bits rarely change a package and restart its replicas."""
MAX_CHECK_S = 10.0
"""The time after which a slow model skips the remaining rows."""

Predict = Callable[[Batch], BatchReply]


@dataclass(frozen=True)
class CheckSample:
    """Rows of the data, and one model's outputs for them.

    Attributes:
        fingerprint: The fingerprint of the model that computed the outputs.
        rows: The inputs, of shape (n, *input_shape).
        probs: The probabilities, of shape (n, classes).
        answers: The class indices, of shape (n,).
        batch_noise: The largest change in a probability that the other rows of a batch caused.
    """

    fingerprint: str | None
    rows: Batch
    probs: Probabilities
    answers: IntArray
    batch_noise: float = 0.0

    def to_json(self) -> str:
        """Serialize the sample. Records and image files are encoded in Base64."""
        cells = self.rows.ravel().tolist()
        is_binary = isinstance(cells[0], bytes)
        fields = {
            "fingerprint": self.fingerprint,
            "shape": self.rows.shape,
            "dtype": self.rows.dtype.char,
            "base64": is_binary,
            "cells": [base64.b64encode(cell).decode() for cell in cells] if is_binary else cells,
            "probs": self.probs.astype(float).round(DECIMALS).tolist(),
            "answers": self.answers.tolist(),
            "batch_noise": round(self.batch_noise, DECIMALS),
        }
        return json.dumps(fields)

    @classmethod
    def from_json(cls, text: str) -> CheckSample:
        """Read the result of `to_json`."""
        fields: dict[str, Any] = json.loads(text)
        cells = list(map(base64.b64decode, fields["cells"])) if fields["base64"] else fields["cells"]
        return cls(
            fingerprint=fields["fingerprint"],
            rows=np.array(cells, dtype=fields["dtype"]).reshape(fields["shape"]),
            probs=np.array(fields["probs"], dtype=np.float32),
            answers=np.array(fields["answers"], dtype=np.int64),
            batch_noise=fields["batch_noise"],
        )


def sample_file(model: str) -> str:
    """Return the path of a model's sample, relative to the deployed files."""
    return f"{FOLDER}/{model}.json"


def tolerance(member: Member, *, on_gpu: bool) -> float:
    """Return the change in a probability that rounding can explain."""
    is_low_precision = on_gpu or member.runner in MAY_BE_QUANTIZED or member.precision not in (None, "float32")
    return LOW_PRECISION_TOLERANCE if is_low_precision else FLOAT32_TOLERANCE


def predict_each(predict: Predict, rows: Batch) -> Iterator[tuple[Probabilities, int]]:
    """Yield each row's probabilities and answer.

    Rows run alone, because a single row always fits in a replica's memory, and because a dynamically quantized model's
    outputs depend on the rest of the batch.
    """
    for index in range(len(rows)):
        reply = predict(rows[[index]])  # a copy, which the model may modify
        yield np.nan_to_num(reply.probs[0]), int(answered(reply.probs, reply.answers)[0])


def run_self_check(member: Member, predict: Predict, folder: Path, *, on_gpu: bool) -> str:
    """Run a loaded model on its sample.

    Args:
        member: The model's entry in the plan.
        predict: Runs the model.
        folder: The deployed files.
        on_gpu: Whether the model may be running on a GPU.

    Returns:
        A description of the difference. It is empty if the outputs match, or if no sample was deployed for this
        version of the model.
    """
    path = folder / sample_file(member.name)
    if not path.is_file():
        return ""

    try:
        sample = CheckSample.from_json(path.read_text(encoding="utf-8"))
        if sample.fingerprint != member.sha256:  # `ray up` leaves the files of earlier plans on a node
            return ""
        return _compare(sample, predict, tolerance(member, on_gpu=on_gpu) + sample.batch_noise)
    except Exception as error:  # its message may quote a row, which must not reach the dashboard
        return f"running the sample rows raised {type(error).__name__}"


def _compare(sample: CheckSample, predict: Predict, max_change: float) -> str:
    deadline_s = time.monotonic() + MAX_CHECK_S
    changes = []
    changed_answers = 0

    for index, (probs, answer) in enumerate(predict_each(predict, sample.rows)):
        changes.append(float(np.abs(probs - sample.probs[index]).max()))
        changed_answers += int(answer != sample.answers[index])
        if time.monotonic() > deadline_s:
            break

    if max(changes) <= max_change:
        return ""
    return (
        f"{changed_answers} of {len(changes)} sample rows get another answer than the certified one, "
        f"and probabilities differ by up to {max(changes):.2f}"
    )

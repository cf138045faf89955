"""The self-check: a new replica answers a few rows whose outputs are known.

A certificate covers the outputs on the machine that computed it. Another CPU, GPU or library version may compute
others. `coe.deploy.up.check_samples` chooses the rows, which are deployed next to the model's files.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np

from coe.errors import InvalidInput, check_version
from coe.members.base import Batch, BatchReply
from coe.members.checks.logged_answers import WRONG_LOG_REMEDY, compare_with_log
from coe.members.checks.output_changes import count_labels, output_changes
from coe.members.predict import answered
from coe.types import IntArray, Member, Probabilities

FOLDER = "coe-self-check"
VERSION = 1
"""The version of a sample's file. A file without one is read as version 1."""

FLOAT32_TOLERANCE = 0.01
LOW_PRECISION_TOLERANCE = 0.05
"""The change in a probability that counts as rounding, for a model that may compute with 16 or 8 bits."""
BFLOAT16_TOLERANCE = 0.1
"""Logits from 16 to 32 have steps of 1/8 in bfloat16. A step in each of two moves a probability by up to 0.0625."""

CONFIDENT_CHANGE = 0.4
"""An answer that changes together with this much probability was no borderline case."""
MAX_CHANGED_SHARE = 0.1
"""A model without probabilities shows no borderline cases, so this share of its answers may change."""

DECIMALS = 4
"""Stored probabilities are rounded, so that their last bits rarely change a package and restart its replicas."""
MAX_CHECK_S = 10.0
"""The time after which a slow model skips the remaining rows."""
NODE_REMEDY = "Compare the node's package versions with yours, or use another instance type."

_READ_ERRORS = (InvalidInput, OSError, ValueError, LookupError, TypeError, AttributeError)

Predict = Callable[[Batch], BatchReply]
Origin = Literal["data", "private data", "synthetic"]
"""The source of a sample's inputs. Data is private unless every user of the machine can read it."""


@dataclass(frozen=True)
class Samples:
    """The files to deploy with a plan.

    Attributes:
        by_deployment: The text of each deployment's files, by their paths.
        origin: The source of their inputs.
    """

    by_deployment: Mapping[str, Mapping[str, str]]
    origin: Origin = "data"

    @property
    def texts(self) -> dict[str, str]:
        """The text of all files, by their paths."""
        return {path: text for texts in self.by_deployment.values() for path, text in texts.items()}

    @property
    def are_private(self) -> bool:
        """Whether only their owner may read the files."""
        return self.origin == "private data"


NO_SAMPLES = Samples({})


@dataclass(frozen=True)
class CheckSample:
    """Some inputs, and one model's outputs for them.

    Attributes:
        fingerprint: The fingerprint of the model that computed the outputs.
        rows: The inputs, of shape (n, *input_shape).
        probs: The probabilities, of shape (n, classes).
        answers: The class indices, of shape (n,).
        batch_noise: The largest change in a probability that the other rows of a batch caused.
        origin: The source of the inputs.
    """

    fingerprint: str | None
    rows: Batch
    probs: Probabilities
    answers: IntArray
    batch_noise: float = 0.0
    origin: Origin = "data"

    def to_json(self) -> str:
        """Serialize the sample. Records and image files are encoded in Base64."""
        cells = self.rows.ravel().tolist()
        is_binary = isinstance(cells[0], bytes)
        fields = {
            "version": VERSION,
            "origin": self.origin,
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
        """Read the result of `to_json`. Raise `InvalidInput` if it has a newer version."""
        fields: dict[str, Any] = json.loads(text)
        check_version(FOLDER, fields.get("version", 1), VERSION)

        cells = list(map(base64.b64decode, fields["cells"])) if fields["base64"] else fields["cells"]
        return cls(
            fingerprint=fields["fingerprint"],
            rows=np.array(cells, dtype=fields["dtype"]).reshape(fields["shape"]),
            probs=np.array(fields["probs"], dtype=np.float32),
            answers=np.array(fields["answers"], dtype=np.int64),
            batch_noise=fields["batch_noise"],
            origin=fields.get("origin", "data"),
        )


class UnreadableSample(Exception):
    """A deployed sample cannot be read. The message gives the cause and the remedy, and quotes no row."""


class FailedSelfCheck(Exception):
    """A model changes answers of which it was confident, so it must not serve. The message has a remedy, and no row."""


def sample_file(model: str) -> str:
    """Return the path of a model's sample, relative to the deployed files."""
    return f"{FOLDER}/{model}.json"


def stored_origin(path: Path) -> Origin:
    """Return the origin in a sample's file. Replicas report a file that cannot be read."""
    try:
        return CheckSample.from_json(path.read_text(encoding="utf-8")).origin
    except _READ_ERRORS:
        return "data"


def tolerance(member: Member, *, on_gpu: bool) -> float:
    """Return the change in a probability that rounding can explain."""
    if (member.precision or (member.gpu_precision if on_gpu else None)) == "bfloat16":
        return BFLOAT16_TOLERANCE

    is_low_precision = on_gpu or member.traits.may_be_quantized or member.precision not in (None, "float32")
    return LOW_PRECISION_TOLERANCE if is_low_precision else FLOAT32_TOLERANCE


def predict_each(predict: Predict, rows: Batch) -> Iterator[tuple[Probabilities, int]]:
    """Yield each row's probabilities and answer.

    Rows run alone, because a single row always fits in a replica's memory, and because a dynamically quantized model's
    outputs depend on the rest of the batch.
    """
    for index in range(len(rows)):
        reply = predict(rows[[index]])
        yield np.nan_to_num(reply.probs[0]), int(answered(reply.probs, reply.answers)[0])


def run_self_check(member: Member, predict: Predict, folder: Path, *, on_gpu: bool) -> str:
    """Run a loaded model on its sample.

    Args:
        member: The model's entry in the plan.
        predict: Runs the model.
        folder: The deployed files.
        on_gpu: Whether the model may be running on a GPU.

    Returns:
        A description of a small difference. It is empty if the outputs match, or if no sample was deployed for this
        version of the model.

    Raises:
        UnreadableSample: The sample is damaged, newer than this release, or private to another user.
        FailedSelfCheck: The model changes confident answers, or contradicts its log.
    """
    sample = _read_sample(folder, sample_file(member.name))
    if sample is None or sample.fingerprint != member.sha256:  # `ray up` leaves the files of earlier plans on a node
        return ""

    try:
        if member.logged:
            comparison = compare_with_log(lambda rows: predict(rows).probs, sample.rows, sample.probs, batch_rows=1)
            if comparison.is_refuted:
                raise FailedSelfCheck(f"it {comparison}, so the certificate does not hold; {WRONG_LOG_REMEDY}")
            return ""
        return _compare(sample, predict, tolerance(member, on_gpu=on_gpu) + sample.batch_noise, count_labels(member))
    except FailedSelfCheck:
        raise
    except Exception as error:  # its message may quote a row, which must not reach the dashboard
        return f"running the sample rows raised {type(error).__name__}"


def data_rows(member: Member, folder: Path) -> Batch | None:
    """Return the inputs of a model's sample, or None unless it has rows of the data."""
    try:
        sample = _read_sample(folder, sample_file(member.name))
    except UnreadableSample:  # the self-check reports it
        return None

    if sample is None or sample.origin == "synthetic" or sample.fingerprint != member.sha256:
        return None
    return sample.rows


def _read_sample(folder: Path, name: str) -> CheckSample | None:
    try:
        return CheckSample.from_json((folder / name).read_text(encoding="utf-8"))
    except FileNotFoundError:
        return None
    except PermissionError:
        reason = "is private to another user. Run Ray as its owner, or list the data in .coeignore and deploy again"
    except InvalidInput:
        reason = "has a newer version than this release reads. Upgrade coe on the nodes"
    except _READ_ERRORS:
        reason = "is damaged. Deploy the project again"
    raise UnreadableSample(f"{name} {reason}")


def _compare(sample: CheckSample, predict: Predict, max_change: float, n_labels: int) -> str:
    deadline_s = time.monotonic() + MAX_CHECK_S
    changes: list[float] = []
    is_changed: list[bool] = []

    for index, (probs, answer) in enumerate(predict_each(predict, sample.rows)):
        changes.extend(output_changes(probs[np.newaxis], sample.probs[[index]], n_labels))
        is_changed.append(answer != sample.answers[index])
        if time.monotonic() > deadline_s:
            break

    if max(changes) <= max_change:
        return ""

    what = "sample rows get another answer than the certified one"
    if sample.origin == "synthetic":
        what = "synthetic inputs get another answer than on the machine that made the plan"
    difference = f"{sum(is_changed)} of {len(changes)} {what}, and probabilities differ by up to {max(changes):.2f}"

    is_confident_change = np.logical_and(is_changed, np.array(changes) > max(max_change, CONFIDENT_CHANGE))
    has_probabilities = not np.isin(sample.probs, (0, 1)).all()
    if is_confident_change.mean() > (0 if has_probabilities else MAX_CHANGED_SHARE):
        raise FailedSelfCheck(
            f"{difference}. {NODE_REMEDY} To serve it as it is, write `service: {{self_check: false}}`"
        )
    return difference

"""Finds out how an ONNX model's images were preprocessed in training, which its file does not record.

The model runs on a sample of the images in each common convention. With labels, a convention replaces the default only
if it is significantly more accurate. The sample has no certification rows, so the choice is independent of them.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import scipy  # It imports its subpackages on first use.

from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.members.base import make_runner
from coe.members.checks.class_order import in_likely_order, line_with
from coe.members.images.geometry import Geometry
from coe.members.images.options import PIXEL_OPTIONS, usual_resize
from coe.members.inferred_options import InferredOptions
from coe.members.predict import PICTURES, answered
from coe.members.runners.onnx_inputs import GraphInputs
from coe.types import ABSTAINED, BoolArray, FloatArray, IntArray, Member, Pool

MAX_LABELED_IMAGES = 128
MIN_LABELED_IMAGES = 10
"""With fewer images, no comparison could reach `SWITCH_LEVEL`."""
UNLABELED_IMAGES = 32
SWITCH_LEVEL = 0.001
"""The significance level at which a convention replaces the default. It is strict, because the answers change."""
RIVAL_LEVEL = 0.05
"""The significance level at which a convention is ruled out in favor of another."""


@dataclass(frozen=True)
class Convention:
    """A common preprocessing, with the options that select it."""

    name: str
    options: Mapping[str, Any]
    needs_color: bool = False
    needs_gray: bool = False


ZERO_TO_ONE = Convention("pixels in 0..1", {"white": 1})
ZERO_TO_255 = Convention("pixels in 0..255", {"white": 255})
CONVENTIONS = (
    ZERO_TO_ONE,  # torchvision's ToTensor
    ZERO_TO_255,  # Keras models with a Rescaling layer, such as EfficientNet
    Convention(  # torchvision, timm, and the mode "torch" of Keras
        "ImageNet normalization", {"mean": [0.485, 0.456, 0.406], "std": [0.229, 0.224, 0.225]}, needs_color=True
    ),
    Convention("pixels in -1..1", {"mean": 0.5, "std": 0.5}),  # the mode "tf" of Keras: MobileNet, Inception
    Convention(  # the mode "caffe" of Keras: ResNet50, VGG
        "Caffe preprocessing", {"white": 255, "channels": "bgr", "mean": [103.939, 116.779, 123.68]}, needs_color=True
    ),
    Convention("BGR pixels in 0..1", {"channels": "bgr"}, needs_color=True),  # OpenCV
    Convention("BGR pixels in 0..255", {"white": 255, "channels": "bgr"}, needs_color=True),
    Convention("MNIST normalization", {"mean": 0.1307, "std": 0.3081}, needs_gray=True),
)
"""The most common ones come first, and win if the labels fit several."""


@dataclass(frozen=True)
class _Candidate:
    """A model's answers to the sample in one convention. They are abstentions if it failed."""

    convention: Convention
    answers: IntArray
    is_correct: BoolArray
    is_reordered: bool
    """Whether `is_correct` assumes another order of the model's classes."""

    @property
    def correct(self) -> int:
        return int(self.is_correct.sum())

    def beats(self, other: _Candidate, level: float) -> bool:
        """Return whether it is more accurate by a one-sided exact McNemar test."""
        wins = int((self.is_correct & ~other.is_correct).sum())
        losses = int((~self.is_correct & other.is_correct).sum())
        return wins > losses and bool(scipy.special.bdtr(losses, wins + losses, 0.5) <= level)


@dataclass(frozen=True)
class ImageSample:
    """Images on which conventions are compared.

    Attributes:
        images: The images. Labeled ones take turns by class, so that rare classes are included.
        weights: The number of labeled rows that each image stands for, or None if there are too few labels.
    """

    images: DataSet
    weights: FloatArray | None

    @classmethod
    def draw(cls, rows: DataSet, classes: tuple[str, ...]) -> ImageSample:
        """Draw the sample. Labeled images come from all splits except the certification split."""
        shuffled = np.random.default_rng(0).permutation(len(rows))
        labeled = shuffled[(rows.y[shuffled] >= 0) & (rows.splits[shuffled] != "certification")]
        if len(labeled) < MIN_LABELED_IMAGES:
            return cls(rows.rows(shuffled[:UNLABELED_IMAGES]), None)

        labels = rows.y[labeled]
        turns = np.empty(len(labels), dtype=np.int64)
        for label in np.unique(labels):
            turns[labels == label] = np.arange((labels == label).sum())
        images = rows.rows(labeled[np.argsort(turns, kind="stable")[:MAX_LABELED_IMAGES]])

        weights = np.bincount(labels)[images.y] / np.bincount(images.y)[images.y]
        try:
            return cls(images.in_classes(classes), weights)
        except InvalidInput:  # optional labels need not be the model's classes
            return cls(images, None)


def is_image_graph(member: Member, pool: Pool) -> bool:
    """Return whether a model is an ONNX graph that receives images."""
    return member.runner == "onnx" and (pool.is_pixels or pool.is_picture)


def infer_pixel_options(member: Member, pool: Pool, folder: Path, sample: ImageSample) -> InferredOptions:
    """Compare the conventions for a model for which `is_image_graph` holds.

    Options that the user has set are never replaced. If labels contradict them, the result has a warning.
    """
    inferred = _compare_conventions(member, pool, folder, sample)
    if not pool.is_picture or "resize" in member.options:
        return inferred

    _, geometry = _inspect_graph(member, pool, folder)
    assert geometry is not None
    note = (
        f"{member.name} gets images that are stretched to its input size, as in Keras. That is a guess: confirm it "
        f"with `resize: {list(geometry.crop)}` in its entry, or add `resize: {usual_resize(geometry.crop)}` if it was "
        "trained on center crops, as in torchvision."
    )
    return replace(inferred, note=f"{note} {inferred.note}".rstrip())


def _compare_conventions(member: Member, pool: Pool, folder: Path, sample: ImageSample) -> InferredOptions:
    is_configured = any(key in member.options for key in PIXEL_OPTIONS)
    if is_configured and sample.weights is None:
        return InferredOptions()

    inputs, _ = _inspect_graph(member, pool, folder)
    shape = inputs.item_shape
    is_gray = len(shape) == 2 or 1 in (shape[0], shape[-1])
    is_channels_last = len(shape) == 2 or shape[0] not in (1, 3)

    conventions = [c for c in CONVENTIONS if not (c.needs_color if is_gray else c.needs_gray)]
    if is_configured:
        configured = {key: member.options[key] for key in PIXEL_OPTIONS if key in member.options}
        others = [convention for convention in conventions if convention.options != configured]
        conventions = [Convention("its options", configured), *others]

    candidates = [_score_convention(member, pool, folder, sample, convention) for convention in conventions]
    working = [candidate for candidate in candidates if (candidate.answers >= 0).any()]
    if not working:  # the error is reported when the model runs on all rows
        return InferredOptions()

    # An integer input rejects the fractions of 0..1, so its default is 0..255.
    default = working[0] if inputs.takes_integers and not is_configured else candidates[0]

    if sample.weights is None:
        return _without_labels(member, default, working, is_channels_last=is_channels_last)
    return _with_labels(member, default, working, sample, is_configured=is_configured)


def _inspect_graph(member: Member, pool: Pool, folder: Path) -> tuple[GraphInputs, Geometry | None]:
    from coe.members.runners.onnx_runner import OnnxRunner  # imports ONNX Runtime, which is optional

    with closing(OnnxRunner(member, pool, folder)) as runner:
        runner.load()
        return runner.graph_inputs, runner.geometry


def _score_convention(
    member: Member, pool: Pool, folder: Path, sample: ImageSample, convention: Convention
) -> _Candidate:
    x = sample.images.x
    labels = sample.images.y
    try:
        with closing(make_runner(_with_options(member, convention.options), pool, folder)) as runner:
            runner.load()
            replies = [runner.ask(x[start : start + PICTURES]) for start in range(0, len(x), PICTURES)]
        answers = np.concatenate([answered(reply.probs, reply.answers) for reply in replies])
    except InvalidInput:
        answers = np.full(len(x), ABSTAINED)

    # A wrong order of the classes is reported later. It must not make the right convention look bad here.
    meant = answers
    if sample.weights is not None and "classes" not in member.options:
        meant = in_likely_order(answers, labels, len(pool.classes))
    return _Candidate(convention, answers, (meant == labels) & (answers >= 0), bool((meant != answers).any()))


def _with_labels(
    member: Member, default: _Candidate, candidates: Sequence[_Candidate], sample: ImageSample, *, is_configured: bool
) -> InferredOptions:
    # If the default is worse than a constant answer, beating it proves nothing.
    majority = int(np.bincount(sample.images.y).max())
    better = [candidate for candidate in candidates if candidate.correct > max(default.correct, majority)]
    if not better:
        return InferredOptions(_changed_options(default))

    leader = max(better, key=lambda candidate: candidate.correct)
    plausible = [candidate for candidate in better if not leader.beats(candidate, RIVAL_LEVEL)]
    proven = [candidate for candidate in plausible if candidate.beats(default, SWITCH_LEVEL)]
    best = min(proven, key=lambda candidate: candidate.is_reordered, default=leader)
    line = _line(member, best.convention)
    evidence = (
        f"classifies {best.correct} of {len(best.answers)} labeled images correctly with {best.convention.name}, and "
        f"{default.correct} with {default.convention.name}"
    )

    # The sample overrepresents rare classes, so a gain on it may only be a lower threshold for them.
    assert sample.weights is not None
    is_better_overall = sample.weights[best.is_correct].sum() > sample.weights[default.is_correct].sum()
    if proven and is_better_overall and not is_configured:
        note = f"{member.name} {evidence}, so it is run with {best.convention.name}: `{line}`."
        rivals = [
            candidate.convention.name for candidate in plausible if candidate is not best and not candidate.is_reordered
        ]
        if rivals:
            note += f" The labels also fit {' and '.join(rivals)}; if it was trained differently, set these options."
        return InferredOptions(dict(best.convention.options), note)

    if is_configured and not proven:
        return InferredOptions()
    note = f"{member.name} {evidence}, which it is run with. If it was trained with the former, write `{line}`."
    if not is_configured:
        note += f" Otherwise add `{_keys(default.convention)}`."
    return InferredOptions(_changed_options(default), note)


def _without_labels(
    member: Member, default: _Candidate, candidates: Sequence[_Candidate], *, is_channels_last: bool
) -> InferredOptions:
    options = _changed_options(default)
    changes = max(int((candidate.answers != default.answers).sum()) for candidate in candidates)
    if not changes and len(np.unique(default.answers)) > 1:
        return InferredOptions(options)

    # Keras is the usual source of channels last, and its models most often take 0..255.
    likely = ZERO_TO_255 if is_channels_last else default.convention
    others = [
        f"`{_keys(c)}` for {c.name}" for c in (candidate.convention for candidate in candidates) if c is not likely
    ]
    remedy = f"write `{_line(member, likely)}` if it was trained with {likely.name}"
    if others:
        remedy += f"; instead of `{_keys(likely)}`, use {', '.join(others)}"

    effect = f"other common choices change up to {changes} of {len(default.answers)} answers"
    note = (
        f"{member.name} is run with {default.convention.name}. That is a guess, because its file does not record its "
        f"preprocessing and there are too few labels to check it; {effect}. To settle it, {remedy}."
    )
    if not is_channels_last or options:
        return InferredOptions(options, note)

    rule = "needs its pixel range, because its file does not record it and there are too few labels to determine it"
    problem = Problem(f"model '{member.name}'", rule, f"images with channels last, and {effect}", remedy)
    return InferredOptions(options, note, problem)


def _changed_options(default: _Candidate) -> dict[str, Any]:
    """Return the options that the model needs for its default convention."""
    return dict(ZERO_TO_255.options) if default.convention is ZERO_TO_255 else {}


def _with_options(member: Member, options: Mapping[str, Any]) -> Member:
    others = {key: value for key, value in member.options.items() if key not in PIXEL_OPTIONS}
    return member.model_copy(update={"options": {**others, **options}, "sha256": None})


def _line(member: Member, convention: Convention) -> str:
    """Return the model's line in `coe.yaml` with a convention's options."""
    key, value = list(convention.options.items())[-1]
    return line_with(_with_options(member, convention.options), key, _in_yaml(value))


def _keys(convention: Convention) -> str:
    return ", ".join(f"{key}: {_in_yaml(value)}" for key, value in convention.options.items())


def _in_yaml(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)

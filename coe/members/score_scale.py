"""Finds out what a threshold between 0 and 1 is compared with, if the model's entry has no key `score`."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from coe.members.base import Batch, make_runner
from coe.members.hub.source import Source
from coe.members.scores import UnexpectedScore
from coe.types import Member, Pool
from coe.types.pool import ScoreScale

MAY_BE_REGRESSORS = ("sklearn", "lightgbm", "xgboost", "catboost", "onnx", "callable")
"""Runners that can tell a regressor from a classifier. For the others, see `coe.members.checks.single_output`."""


def is_scale_open(member: Member) -> bool:
    """Return whether `infer_score_scale` has anything to find out."""
    has_bare_threshold = member.threshold is not None and member.score is None
    return has_bare_threshold and member.runner in ("transformers", *MAY_BE_REGRESSORS)


def infer_score_scale(member: Member, pool: Pool, base_dir: Path, items: Batch) -> ScoreScale | None:
    """Return the value of the key `score`, or None if the threshold is for a class probability.

    Args:
        member: A model for which `is_scale_open` holds.
        pool: Describes the items. Its classes are not read.
        base_dir: The folder of the model's files.
        items: Rows on which a function is tried.
    """
    if member.runner == "transformers":
        return _pipeline_scale(Source(member, base_dir))

    as_classifier = member.model_copy(update={"threshold": None})
    binary_pool = pool.model_copy(update={"classes": ("0", "1")})
    try:
        with closing(make_runner(as_classifier, binary_pool, base_dir)) as runner:
            runner.load()
            if member.runner == "callable":
                runner.ask(items)
    except UnexpectedScore:
        return "raw"
    except Exception:  # a classifier may need its own classes; its real errors are reported when it is run
        return None
    return None


def score_scale_note(member: Member, base_dir: Path) -> str:
    """Describe an inferred scale that the user may not expect. Empty if there is no doubt."""
    if member.runner == "callable":
        return f"{member.name} returns values outside 0..1, so its threshold applies to them as they are."
    if member.runner != "transformers":
        return ""

    used, other = ("after the sigmoid", "raw") if member.score == "sigmoid" else ("to the raw output", "sigmoid")
    note = f"The threshold of {member.name} applies {used}, as in the transformers pipeline."
    if _cross_encoder_scale(Source(member, base_dir)) == member.score:
        return f"{note} To change that, add `score: {other}` to its entry."

    returned = "the raw logit" if other == "raw" else "the sigmoid"
    return (
        f"{note} CrossEncoder in sentence-transformers returns {returned} for this model. If your threshold is for "
        f"that, add `score: {other}` to its entry."
    )


def _pipeline_scale(source: Source) -> ScoreScale | None:
    """Return what the text-classification pipeline makes of a model's one output, or None if it has several."""
    source.check_pinned()
    if not source.has_one_output:
        return None
    return "raw" if source.settings("config.json").get("problem_type") == "regression" else "sigmoid"


def _cross_encoder_scale(source: Source) -> ScoreScale:
    """Return what `sentence_transformers.CrossEncoder.predict` makes of the one output."""
    config = source.settings("config.json")
    activation = (
        source.settings("config_sentence_transformers.json").get("activation_fn")
        or config.get("sentence_transformers", {}).get("activation_fn")
        or config.get("sbert_ce_default_activation_function")
    )
    return "raw" if str(activation).endswith("Identity") else "sigmoid"

"""A material loss of recall on a rare class, and its warning. `coe.cascade.rare_classes` finds such losses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from coe.types.base import Count, FrozenModel, Name, OpenFraction, PositiveCount

MAX_NAMED = 5


class RecallLoss(FrozenModel):
    """A rare class of which a cascade finds materially less than a model does.

    Attributes:
        name: The class or label.
        model: The model that the cascade is compared with.
        rows: The rows of the class in the sample.
        found: Those that the cascade finds.
        by_model: Those that the model finds.
        limit: A limit on the loss of recall that the rows can certify, or None if they are too few.
    """

    name: str
    model: Name
    rows: PositiveCount
    found: Count
    by_model: Count
    limit: OpenFraction | None = None

    def __str__(self) -> str:
        missed_by_model = f"{self.rows - self.by_model:,}" if self.by_model < self.rows else "none"
        return f"{self.rows - self.found:,} of {self.rows:,} rows of '{self.name}' ({self.model}: {missed_by_model})"


def proposed_limits(losses: Sequence[RecallLoss], limits: Mapping[str, float]) -> dict[str, float]:
    """Return the existing limits with those that the losses propose, or nothing if they add none."""
    added = {loss.name: loss.limit for loss in losses if loss.limit is not None and loss.name not in limits}
    return {**limits, **added} if added else {}


def describe_losses(subject: str, losses: Sequence[RecallLoss]) -> str:
    """Return a sentence such as ``The plan misses 20 of 75 rows of 'toxic' (large: none).``."""
    others = f", and rows of {len(losses) - MAX_NAMED} more" if len(losses) > MAX_NAMED else ""
    return f"{subject} misses {', '.join(map(str, losses[:MAX_NAMED]))}{others}."


def describe_scarcity(losses: Sequence[RecallLoss], key: str) -> str:
    """Return a sentence on the classes with too few rows for a limit. Empty if there are none."""
    names = [f"'{loss.name}'" for loss in losses[:MAX_NAMED] if loss.limit is None]
    return f"Add rows of {', '.join(names)}: there are too few to certify a limit with {key}." if names else ""


def python_warning(losses: Sequence[RecallLoss], reference: str, limits: Mapping[str, float]) -> str:
    """Return the warning with the arguments of `coe.search` and `CascadeClassifier`. Empty without losses."""
    if not losses:
        return ""

    arguments = [] if losses[0].model == reference else [f"reference={losses[0].model!r}"]
    if proposed := proposed_limits(losses, limits):
        arguments.append(f"max_class_loss={proposed!r}")

    remedy = f"To limit the loss of recall, pass {', '.join(arguments)}." if arguments else ""
    sentences = (describe_losses("The result", losses), remedy, describe_scarcity(losses, "max_class_loss"))
    return " ".join(filter(None, sentences))

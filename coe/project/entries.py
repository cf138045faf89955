"""The entries of the keys `cascade` and `placement` in `coe.yaml`, with their short forms."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from coe.types import Count, FrozenModel, Name, PositiveCount
from coe.types.base import AcceptsPercent

MAX_REPLICAS = 100_000
CONFIDENCE = "confidence"
"""The name of the rule `score` in `answer_if`."""
_AGREE = re.compile(r"(?:(?:at least )?(?P<votes>all|\d+)(?: of (?P<of>\d+))? |they )?agree", re.IGNORECASE)
_SCORE = re.compile(r"(?P<rule>[^\s<>=≥]+)(?: ?(?:>=|≥) ?(?P<bar>-?\d*\.?\d+(?:e[+-]?\d+)?) ?(?P<percent>%)?)?")
_FRACTION = re.compile(r"(\d{1,5}) ?/ ?([1-9]\d{0,4})")
_FORMS = (
    "must be written like 'all agree', '2 agree', 'confidence >= 0.9', 'margin', or '2 agree and confidence >= 0.9'"
)


@dataclass(frozen=True)
class Condition:
    """The parsed text of `answer_if`. A quorum or threshold of None is searched."""

    rule: str
    votes: int | Literal["all"] | None = None
    threshold: float | None = None
    of: int | None = None
    """The 3 of ``2 of 3 agree``."""


def condition(text: str) -> Condition:
    """Parse `answer_if`. Raises `ValueError` with the accepted forms."""
    first, _, second = " ".join(text.split()).partition(" and ")
    agree = _AGREE.fullmatch(first)
    score = _SCORE.fullmatch(second if agree else first)
    if agree is None:
        if score is None or second or score["rule"] in ("vote", "both"):
            raise ValueError(_FORMS)
        return Condition("score" if score["rule"] == CONFIDENCE else score["rule"], threshold=_threshold(score))
    count, of = agree["votes"], int(agree["of"]) if agree["of"] else None
    votes: int | Literal["all"] | None = None if count is None else int(count) if count.isdigit() else "all"
    if not second:
        return Condition("vote", votes, of=of)
    if votes is None or score is None or score["rule"] not in (CONFIDENCE, "score"):
        raise ValueError(_FORMS)
    return Condition("both", votes, _threshold(score), of)


def _threshold(score: re.Match[str]) -> float | None:
    if score["bar"] is None:
        return None
    if not math.isfinite(bar := float(score["bar"])):
        raise ValueError(_FORMS)
    return bar / 100 if score["percent"] else bar


def _checked(text: str) -> str:
    condition(text)
    return text


def as_tuple(value: object) -> object:
    """The value as a tuple; a single entry needs no brackets."""
    return (value,) if isinstance(value, str | dict) else tuple(value) if isinstance(value, list) else value


class TierEntry(FrozenModel):
    """One tier of an explicit cascade. Short form: a model name or a list of names."""

    ask: Annotated[tuple[Name, ...], BeforeValidator(as_tuple), Field(min_length=1)]
    """The tier's models."""
    answer_if: Annotated[str, AfterValidator(_checked)] | None = None
    """Condition for answering instead of escalating: `all agree`, `2 agree`, `confidence >= 0.9`, another deferral rule
    such as `margin >= 0.4`, or `2 agree and confidence >= 0.9`. An omitted threshold or rule is searched.
    """
    combine: str | None = None
    """Last tier only: the deferral rule that combines its models. Defaults to `score`, or `vote` for one model."""
    carry: Count = 0
    """Number of preceding tiers whose outputs this tier reuses."""
    dispatch: Literal["parallel", "staged"] = "parallel"
    """`staged` calls the models one at a time until the outcome is decided."""

    @model_validator(mode="before")
    @classmethod
    def _from_names(cls, value: object) -> object:
        return {"ask": value} if isinstance(value, str | list | tuple) else value

    @property
    def rule(self) -> str | None:
        """The rule that the entry names, if any."""
        return self.combine if self.answer_if is None else condition(self.answer_if).rule


def _from_fraction(value: object) -> object:
    """Convert a text such as `1/3` to its number."""
    match = _FRACTION.fullmatch(value) if isinstance(value, str) else None
    return int(match[1]) / int(match[2]) if match else value


class Place(FrozenModel):
    """The placement of one model. Short form: a GPU type, an instance type, or a list of them."""

    machine: Annotated[tuple[str, ...], BeforeValidator(as_tuple)] = ()
    """A GPU type (`T4`), an instance type (`aws/g6.xlarge`), `CPU`, or a list of these. Defaults to any of `machines`."""
    replicas: Annotated[int, Field(ge=1, le=MAX_REPLICAS)] | None = None
    """Exact number of replicas. Each reserves one GPU, or one vCPU on a CPU node, unless `share` is set."""
    nodes: Annotated[int, Field(ge=1, le=MAX_REPLICAS)] | None = None
    """Alternative to `replicas`: the number of nodes of one instance type to fill."""
    share: Annotated[float, BeforeValidator(_from_fraction), AcceptsPercent] | None = None
    """Any fraction of a GPU per replica, such as 0.4 or 1/3. Of a vCPU: 1, 0.5, 0.25 or 0.125. A CPU replica may also
    own 2, 4, 8, 16 or 32 vCPUs, for their threads or their memory.
    """
    device: Literal["CPU"] | None = None
    """`CPU` runs the model on the vCPUs of `machine` even if it has a GPU. CPU-only models need not say so."""
    batch_size: PositiveCount | None = None
    """Maximum batch size, shared by all models of a tier."""
    shared: bool | None = None
    """Whether the models of a tier with this same entry share replicas and any preprocessing. By default the
    planner chooses, unless the entry sets `replicas`, `nodes` or `share`.
    """
    overflow: bool = False
    """With autoscaling, these replicas run only while the load exceeds what the model's other entries can take."""

    @model_validator(mode="before")
    @classmethod
    def _from_name(cls, value: object) -> object:
        return {"machine": value} if isinstance(value, str) else value

    @model_validator(mode="after")
    def _is_consistent(self) -> Self:
        if self.replicas and self.nodes:
            raise ValueError("set replicas or nodes, not both")
        return self


def _places(value: object) -> object:
    """A list of names is one place to choose from; a list of mappings splits the model over several."""
    is_choice = isinstance(value, list) and value and all(isinstance(each, str) for each in value)
    return ({"machine": value},) if is_choice else as_tuple(value)


Places = Annotated[tuple[Place, ...], BeforeValidator(_places), Field(min_length=1)]

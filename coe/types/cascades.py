"""Tiers and cascades, their certificates, and their results on a sample."""

from __future__ import annotations

import hashlib
import json
import math
from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.types.base import (
    Count,
    ExtendedModel,
    Fraction,
    FrozenModel,
    LossLimit,
    Name,
    NotNegative,
    OpenFraction,
    Positive,
    PositiveCount,
    refuse_repeats,
)
from coe.types.recall_losses import RecallLoss, python_warning
from coe.types.seen import ItemHashes, Looks
from coe.types.sizes import RelativeWork
from coe.types.variants import HalfPrecision

FRACTION_RULES = frozenset(
    {"score", "mean", "both", "pool", "margin", "entropy", "vote_entropy", "jensen_shannon", "similarity"}
)
"""Rules whose score lies between 0 and 1."""
MAX_NAMED = 2
"""Of more classes with the same promise only their number is told."""


class Tier(FrozenModel):
    """One stage of a cascade: an ensemble of models and its deferral rule.

    A tier with neither `quorum` nor `threshold` always answers, which only the last tier may do.

    Attributes:
        members: The names of the tier's models.
        rule: A key of `coe.cascade.rules.RULES`, or a dotted path ``package.module:function``.
        quorum: The number of agreeing votes needed to answer. It is a count, because a share of 0.67 would reject two
            votes of three.
        threshold: The minimum score needed to answer.
        carry: The number of preceding tiers whose outputs this tier reuses, at no extra cost.
        dispatch: ``parallel`` calls all models at once. ``staged`` calls them one at a time until the outcome is
            decided, which gives the same routing with fewer calls and higher latency.

    >>> agree = coe.Tier(members=("first", "second", "third"), quorum=2)          # two of three
    >>> sure = coe.Tier(members=("first",), rule="score", threshold=0.9)          # one that is sure
    >>> last = coe.Tier(members=("large",))                                       # always answers
    """

    members: Annotated[tuple[Name, ...], Field(min_length=1)]
    rule: str = "vote"
    quorum: PositiveCount | None = None
    threshold: float | None = None
    carry: Count = 0
    dispatch: Literal["parallel", "staged"] = "parallel"

    @property
    def always_answers(self) -> bool:
        """Whether the tier never escalates."""
        return self.quorum is None and self.threshold is None

    @property
    def rule_in_words(self) -> str:
        """The rule's name, without the weights of a ``pool`` rule."""
        return "pool" if self.rule.startswith("pool:") else self.rule

    @property
    def condition(self) -> str:
        """When the tier's answer is accepted, such as ``if all agree``."""
        if self.always_answers:
            return "always"
        if self.carry:
            return "if all models so far are jointly confident"
        if len(self.members) == 1:
            return "if it is confident"
        if self.quorum is None:
            # A score such as the mean probability can pass the threshold although one model disagrees.
            return "if they are confident"

        agreement = "if all agree" if self.quorum >= len(self.members) else f"if {self.quorum} agree"
        return agreement if self.threshold is None else f"{agreement} and are confident"

    @property
    def condition_with_threshold(self) -> str:
        """`condition` with the score that counts as confident."""
        if self.threshold is None:
            return f"if {self.quorum} of all models so far agree" if self.carry and self.quorum else self.condition

        score = "score" if self.rule == "both" else self.rule_in_words
        return f"{self.condition} ({score} at least {self.threshold:.4g})"

    @property
    def bar(self) -> float:
        """The minimum score needed to answer, or -inf if the tier always answers."""
        if self.threshold is not None:
            return self.threshold
        return float("-inf") if self.quorum is None else float(self.quorum)

    def with_bar(self, bar: float) -> Tier:
        """Return the tier with another threshold, or with another quorum if it has no threshold.

        Args:
            bar: The minimum score needed to answer.
        """
        return self.model_copy(update={"quorum": round(bar)} if self.threshold is None else {"threshold": bar})

    @model_validator(mode="after")
    def _is_a_real_gate(self) -> Self:
        refuse_repeats(list(self.members), "members", "calling a model twice gives the same answer")
        k = len(self.members)
        if self.rule == "both":
            if (self.quorum is None) != (self.threshold is None):
                raise ValueError("rule 'both' needs a quorum (votes) and a threshold (score), but only one is set")
        elif self.quorum is not None and self.threshold is not None:
            raise ValueError("set quorum (votes) or threshold (score), not both; only rule 'both' takes both")
        elif self.rule == "vote" and self.threshold is not None:
            raise ValueError(f"rule 'vote' takes an integer quorum (1..{k}), got threshold {self.threshold}")
        elif self.rule != "vote" and self.quorum is not None:
            raise ValueError(
                f"rule '{self.rule}' takes a threshold, got quorum {self.quorum}; only 'vote' and 'both' have a quorum"
            )
        if self.quorum is not None and self.quorum > k and self.carry == 0:
            raise ValueError(
                f"quorum {self.quorum} exceeds the tier's {k} models, so it could never accept; use 1..{k}"
            )
        if self.quorum == 1:
            raise ValueError(
                "quorum 1 always accepts, so no query would reach the next tier; use a quorum of 2 or more"
            )
        if self.rule_in_words in FRACTION_RULES and self.threshold is not None and not 0 < self.threshold <= 1:
            verdict = "always" if self.threshold <= 0 else "never"
            raise ValueError(f"threshold must be in (0, 1], got {self.threshold}: it would {verdict} accept")
        return self


Claim = Literal["excess", "loss", "disagreement", "error"]
"""The quantity that is at most epsilon: `excess`, the net loss of accuracy; `loss`, the share of queries that the cascade gets
wrong and the reference right; `disagreement`, the share on which their answers differ, which needs no labels. Each implies the
one before it. `error` is the cascade's own error rate, which a budget's certificate bounds.
"""


class GroupLosses(FrozenModel):
    """The losses in a sample whose rows come in groups, such as patients: all that the test in `coe.cascade.groups` reads."""

    max_rows: PositiveCount
    """A group is weighted by its rows up to this number, the size of the largest group outside the certification split."""
    counts: tuple[tuple[PositiveCount, int, PositiveCount], ...]
    """Rows of a group, how many of them are lost (net of gains, where these count), and the number of such groups."""

    @property
    def number(self) -> int:
        """The number of groups."""
        return sum(many for _, _, many in self.counts)


BlockLosses = tuple[tuple[float, float], ...]
"""The rows and the net losses of each consecutive block of a sample in time order."""


class ClassLoss(ExtendedModel):
    """The same claim about one class alone: the share that is found of it is at most `epsilon` below the reference's."""

    added: ClassVar[tuple[str, ...]] = ("groups", "blocks")
    name: str
    epsilon: OpenFraction
    items: Count
    """Rows of the class in the sample."""
    losses: Count
    """Those that only the reference finds."""
    gains: Count
    """Those that only the cascade finds."""
    upper_bound: Annotated[float, Field(ge=-1, le=1)] | None = None
    """Exact one-sided upper confidence bound, at the level of the certificate's test; None where nothing was tested."""
    groups: GroupLosses | None = None
    """The same rows by group; None where rows are independent."""
    blocks: BlockLosses = ()
    """The same rows by block, if they are in time order."""


class StratumLoss(ExtendedModel):
    """The same claim about the classes of one stratum (see `coe.types.strata`), where the sample was rebalanced.

    Weighted by `share`, the limits of all strata add up to that of the whole claim. So each is tested on its own, and
    together they prove it.
    """

    added: ClassVar[tuple[str, ...]] = ("groups",)
    classes: tuple[str, ...]
    share: OpenFraction
    """Of the queries in service."""
    items: PositiveCount
    losses: Count
    gains: Count
    epsilon: Annotated[float, Field(ge=-1, le=1)] | None = None
    """The most that may be lost of it; with 1 it may be lost altogether. None where that was not fixed."""
    groups: GroupLosses | None = None
    """The same rows by group; None where rows are independent."""


def points(part: float) -> str:
    """A difference of two shares: ``5 points``."""
    return f"{100 * part:.3g} point{'' if math.isclose(part, 0.01) else 's'}"


def gain_line(gain: float, reference: str) -> str:
    """Return the line of `promise` that requires a gain in accuracy."""
    return f"accuracy: at least {points(gain)} above {reference}"


def accuracy_line(max_loss: float, reference: str) -> str:
    """Return the line of `promise` that limits the loss of accuracy, or requires a gain if the loss is negative."""
    return gain_line(-max_loss, reference) if max_loss < 0 else f"accuracy: within {100 * max_loss:.6g}% of {reference}"


def _listed_classes(names: list[str], many: str) -> str:
    return many.format(len(names)) if len(names) > MAX_NAMED else " and ".join(names)


def _groups(number: int) -> str:
    return f"{number:,} group{'' if number == 1 else 's'}"


class Certificate(ExtendedModel):
    """A finite-sample claim: with probability at least 1-delta over the draw of the certification sample, `claim` is at
    most `epsilon`; so the cascade's accuracy is at most `epsilon` below the reference's. The same holds for each of `classes`.
    """

    added: ClassVar[tuple[str, ...]] = ("classes", "strata", "groups", "blocks", "precisions", "gpus")
    claim: Claim = "loss"
    reference: Name
    epsilon: LossLimit
    """The limit of the claim. With `excess`, a negative one certifies a gain in accuracy."""
    delta: OpenFraction
    """Chance that any of the tests so far certified something false."""
    level: OpenFraction | None = None
    """The part of delta that this test used, where earlier or later tests share it."""
    items: PositiveCount
    """Size of the certification sample."""
    losses: Count
    """Items on which the cascade was wrong and the reference right; for `disagreement`, on which their answers differ.
    For `error`, all items on which the cascade was wrong."""
    gains: Count = 0
    """Items on which the cascade was right and the reference wrong; they only matter to the claim `excess`."""
    upper_bound: Annotated[float, Field(ge=-1, le=1)]
    """Exact one-sided upper confidence bound of what is claimed, at the level of the test; at most epsilon."""
    method: str
    split: str = "certification"
    data_fingerprint: str
    """Fingerprint of the certification items, their labels, and the outputs of the cascade's members and the reference."""
    cascade_fingerprint: str
    """Fingerprint of the tiers that were certified."""
    looks: Looks = Looks()
    """Every test so far, this one included. Pass them to the next `certify`."""
    classes: tuple[ClassLoss, ...] = ()
    """The classes for which a limit of their own was promised. All claims hold together with confidence 1-delta."""
    strata: tuple[StratumLoss, ...] = ()
    """The strata of a rebalanced sample, whose limits add up to `epsilon` in service."""
    groups: GroupLosses | None = None
    """The sample by group, where rows are not independent. The claim is then about the queries of new groups."""
    blocks: BlockLosses = ()
    """The sample by block, if its rows are the latest ones of data in time order."""
    precisions: dict[Name, HalfPrecision] | None = None
    """The type in which a model may also run. A row whose answer depends on that choice has counted as wrong."""
    gpus: tuple[str, ...] = ()
    """The GPU types whose own outputs were tested in the same way."""

    @property
    def covers_rounding(self) -> bool:
        """Whether the counts include rows that only another precision or device gets wrong."""
        return bool(self.precisions or self.gpus)

    @property
    def in_groups(self) -> str:
        """The number of groups in words, to follow that of the rows; empty without groups."""
        return "" if self.groups is None else f" in {_groups(self.groups.number)}"

    def evidence(self, group: str = "") -> str:
        """The sample in words, and for whom the claim holds where that is not every query. group: the column of the groups."""
        rows = f"{self.items:,} rows{self.in_groups}"
        if self.blocks:
            rows = f"{len(self.blocks)} consecutive blocks of the latest {rows}"
        return rows if self.groups is None else f"{rows}{f' ({group})' if group else ''}, {self._for_whom}"

    @property
    def _for_whom(self) -> str:
        assert self.groups is not None
        return f"for new groups, each weighted by its rows up to {self.groups.max_rows:,}"

    @property
    def loss_rate(self) -> float:
        """The observed share of `losses`, weighted by the prevalence in production."""
        if not self.strata:
            return self.losses / self.items
        return sum(stratum.share * stratum.losses / stratum.items for stratum in self.strata)

    @property
    def tested_at(self) -> float:
        """Level of the test that was passed."""
        return self.delta if self.level is None else min(self.level, self.delta)

    @property
    def min_accuracy(self) -> float | None:
        """The certified lower bound on the accuracy, rounded down to 0.1 points. None unless the claim is `error`."""
        return math.floor(1000 * (1 - self.epsilon) + 1e-9) / 1000 if self.claim == "error" else None

    def explain(self) -> str:
        """The claim in one sentence."""
        if self.claim == "error":
            what = f"At least {self.min_accuracy:.1%} accurate"
            seen = f"{self.losses:,} of {self.items:,} items{self.in_groups} were answered wrongly"
        elif self.claim == "disagreement":
            what = f"Differs from {self.reference} on at most {self.epsilon:.2%} of queries"
            seen = f"{self.losses:,} of {self.items:,} items{self.in_groups} differed"
        else:
            what = f"At most {self.epsilon:.2%} less accurate than {self.reference}"
            if self.epsilon < 0:
                what = f"At least {points(-self.epsilon)} more accurate than {self.reference}"
            gains = f" and {self.gains:,} only by the cascade" if self.claim == "excess" else ""
            seen = (
                f"{self.losses:,} of {self.items:,} items{self.in_groups} were answered correctly only by "
                f"{self.reference}{gains}"
            )
        by_class = f", and {self.recall_limits}" if self.classes else ""
        holds = "" if self.groups is None else f" It holds {self._for_whom}."
        if self.blocks:
            holds += f" These are the latest items, tested in {len(self.blocks)} consecutive blocks."
        return f"{what}{by_class}, with {100 * (1 - self.delta):.4g}% confidence: {seen}.{holds}"

    def _class_limits(self, many: str) -> list[tuple[str, str]]:
        """Each limit on recall in words, with the classes that it applies to. `many` is the format of a long list."""
        limits = dict.fromkeys(each.epsilon for each in self.classes)
        named = {limit: [f"'{each.name}'" for each in self.classes if each.epsilon == limit] for limit in limits}
        return [(points(limit), _listed_classes(names, many)) for limit, names in named.items()]

    @property
    def recall_limits(self) -> str:
        """The per-class recall guarantees in words; empty if there are none."""
        covers_all = sum(loss.items for loss in self.classes) == self.items and len(self._class_limits("")) == 1
        limits = self._class_limits("each class" if covers_all else "{} classes")
        return ", ".join(f"recall of {names} at most {limit} lower" for limit, names in limits)

    def __str__(self) -> str:
        return self.explain()


class ClassFound(FrozenModel):
    """The rows of one class in a labelled sample, and how many of them a cascade and its reference find."""

    name: str
    rows: PositiveCount
    found: Count
    by_reference: Count


class ScarceClass(FrozenModel):
    """A class with too few rows to prove what was promised for it, whatever the models answer."""

    name: str
    epsilon: OpenFraction
    rows: Count
    """Its rows in the certification sample."""
    enough: PositiveCount
    """Rows in that sample that would prove it, if the cascade lost none of them."""
    in_data: PositiveCount
    """About how many rows the data needs for that, over all splits."""

    def __str__(self) -> str:
        return (
            f"Class '{self.name}' has {self.rows:,} certification row{'' if self.rows == 1 else 's'}, too few to "
            f"certify its recall within {points(self.epsilon)}. That takes {self.enough:,} rows with no losses, or "
            f"about {self.in_data:,} in the whole data set."
        )


class FewGroups(FrozenModel):
    """Too few groups to prove a promise, even for a cascade that loses no row."""

    epsilon: OpenFraction
    of_class: str | None = None
    """The class whose promise takes most groups; None where that for the accuracy does."""
    groups: PositiveCount
    """Those in the certification sample."""
    enough: PositiveCount
    """Groups like them that would prove it, if the cascade lost no row."""
    in_data: PositiveCount
    """About how many groups the data needs for that, over all splits."""
    mean_rows: Positive
    max_rows: PositiveCount
    """The mean size of a group, and the largest that counts. The number that is needed grows with their ratio."""

    def __str__(self) -> str:
        of_class = "" if self.of_class is None else f" for the recall of class '{self.of_class}'"
        text = (
            f"Too few groups ({self.groups:,}) to certify a limit of {points(self.epsilon)}{of_class}. That takes "
            f"{self.enough:,} groups with no losses, or about {self.in_data:,} in the whole data set."
        )
        if self.max_rows < 2 * self.mean_rows:
            return text
        sizes = f"groups have {self.mean_rows:,.1f} rows on average and up to {self.max_rows:,}"
        return f"{text} Unequal group sizes raise that number: {sizes}."


class PassedOver(FrozenModel):
    """A cascade that costs less than the proposed one and is as accurate on the whole, but misses a class."""

    cascade: str
    """Its tiers in words."""
    missed: ClassFound
    reference: Name

    @property
    def is_single(self) -> bool:
        """True for one model alone."""
        return " " not in self.cascade

    def __str__(self) -> str:
        missed = self.missed
        which = (
            self.cascade if self.is_single else f"one configuration of {self.cascade}"
        )  # another one may be proposed
        return (
            f"Rejected: {which}. It is cheaper per call, but correctly classifies only {missed.found:,} of the "
            f"{missed.rows:,} rows of class '{missed.name}' ({self.reference}: {missed.by_reference:,})."
        )


class ReferenceComparison(ExtendedModel):
    """A cascade beside the reference model alone: accuracy on the certification items, cost on the items searched."""

    added: ClassVar[tuple[str, ...]] = (
        "passed_over",
        "scarce",
        "few_groups",
        "new_groups",
        "required_gain",
        "recall_losses",
    )
    reference: Name
    accuracy: Fraction | None = None
    reference_accuracy: Fraction | None = None
    """None where the claim needs no labels."""
    answered_early: Fraction
    """Share of queries that are answered before the last tier."""
    cost_per_1k: NotNegative
    reference_cost_per_1k: NotNegative
    """Cost of 1,000 queries, in `cost_unit`."""
    cost_unit: str = "usd"
    new_labels: Count | None = None
    """About how many more certification labels would probably be enough, where nothing cheaper passed."""
    passed_over: PassedOver | None = None
    """What would have been proposed if it did not miss a class."""
    scarce: tuple[ScarceClass, ...] = ()
    """Classes with too few rows for the promise, the rarest first: then nothing was tested."""
    few_groups: FewGroups | None = None
    """Set where there are too few groups for the promise: then nothing was tested."""
    new_groups: Count | None = None
    """The number of new groups over which `new_labels` have to be spread, where rows come in groups."""
    required_gain: OpenFraction | None = None
    """The gain in accuracy that the guarantee requires, if it requires one."""
    recall_losses: tuple[RecallLoss, ...] = ()
    """The rare classes of which the cascade finds materially less than the user's model does."""

    @property
    def why_alone(self) -> str:
        """The reason for the reference alone, and a remedy."""
        if self.required_gain is not None:
            remedy = "Ask for a smaller gain, or add models that make other mistakes."
            if self.new_labels is not None:
                remedy = f"About {self.new_labels:,} new certification labels would probably be enough."
            return f"no gain of {points(self.required_gain)} could be certified. {remedy}"
        if self.scarce:
            more = len(self.scarce) - 1
            others = f" The same applies to {more} more class{'' if more == 1 else 'es'}." if more else ""
            return f"nothing cheaper could be certified. {self.scarce[0]}{others}"
        if self.few_groups is not None:
            return f"nothing cheaper could be certified. {self.few_groups}"
        if self.new_labels is None:
            allow = "Allow a larger loss" if self.accuracy is not None else "Allow more differing answers, add rows"
            remedy = f"{allow}, or add models that are stronger or cheaper."
        elif self.new_groups is not None:
            remedy = f"About {self.new_groups:,} new groups in the certification split would probably be enough."
        else:
            what = "rows" if self.accuracy is None else "labels"
            remedy = f"About {self.new_labels:,} new certification {what} would probably be enough."
        return (
            f"nothing cheaper {'that preserves the recall of every class ' if self.passed_over else ''}could be "
            f"certified. {remedy}"
        )

    def explain(self, cascade: str) -> str:
        """The cost and accuracy of `cascade`, which is given in words."""
        if cascade == self.reference:
            theirs = cost_in_words(self.reference_cost_per_1k, self.cost_unit)
            return f"{self.reference} alone, at {theirs} per 1,000 queries: {self.why_alone}"
        costs = self.cost_per_1k, self.reference_cost_per_1k
        text = saving_in_words(cascade, self.reference, *costs, self.cost_unit, self.answered_early)
        if self.accuracy is None or self.reference_accuracy is None:
            return text
        return f"{text} Accuracy {self.accuracy:.1%}, {self.reference} {self.reference_accuracy:.1%}."


def saving_in_words(
    cascade: str, reference: str, cost_per_1k: float, reference_cost_per_1k: float, unit: str, answered_early: float
) -> str:
    """The cost of a cascade beside the reference's, and the share of queries that it answers before its last tier."""
    saved = 1 - cost_per_1k / reference_cost_per_1k
    less = f"{saved:.0%} less" if saved < 0.985 else f"{100 * saved:.4g}% less"
    if saved < 0:
        less = f"{-saved:.0%} more"
    early = f", with {answered_early:.0%} answered before the last tier" if answered_early else ""
    return (
        f"{cascade}: {cost_in_words(cost_per_1k, unit)} per 1,000 queries instead of "
        f"{cost_in_words(reference_cost_per_1k, unit)} for {reference} alone ({less}){early}."
    )


def cost_in_words(value: float, unit: str) -> str:
    """A cost with three digits, at least cents, and its unit: $0.41, 12.3 s on an RTX 4090."""
    if unit != "usd":
        return f"{value:.3g} {unit}"
    decimals = 2 if value <= 0 else max(2, 2 - math.floor(math.log10(value)))
    return f"${value:,.{decimals}f}"


class Borderline(FrozenModel):
    """A second, looser threshold for the tier before the last. Queries between the two are *borderline*.

    Attributes:
        bar: The loose threshold or quorum.
        credit: The largest share of the borderline queries that this tier answers, since the router's start.
        peak_epsilon: The certified limit for times in which it answers all of them.
        peak_upper_bound: The upper confidence bound for those times.
        share: The share of the certification rows that is borderline.
        accuracy: The accuracy on those rows if the whole credit is used.
    """

    bar: float
    credit: Fraction
    peak_epsilon: OpenFraction
    peak_upper_bound: float
    share: Fraction
    accuracy: Fraction


class Cascade(ExtendedModel):
    """A sequence of tiers, from cheapest to most expensive.

    A query stops at the first tier that accepts it. The last tier always answers.

    Attributes:
        tiers: The tiers, in order.
        top_k: If set, only each model's k highest probabilities count, and the others are treated as 0. It is set when
            the recorded predictions hold only the top k, so that serving matches what was certified.
        temperatures: By model, the temperature that rescales its probabilities before any rule; defaults to 1.
        certificate: The accuracy guarantee, or None if the cascade is not certified.
        compared: Cost and accuracy compared with the reference model alone.
        chosen_on: The items used to select models, rules and thresholds, which must not be used for certification.
        has_audit_tier: Whether the last tier is the reference model, added only to audit the tier before it, which
            always answers.
        shadow_of: In shadow mode, the model whose answers clients get in place of the cascade's.
        live_share: In shadow mode, the share of the queries that gets the cascade's answer nevertheless.
        borderline: With `at_peak`, the threshold that applies while the last tier has no room. The certificate's limit
            then holds on average.

    >>> first = coe.Tier(members=("first", "second"), quorum=2)
    >>> coe.Cascade(tiers=(first, coe.Tier(members=("large",)))).in_words
    'first + second, then large'
    """

    added: ClassVar[tuple[str, ...]] = ("has_audit_tier", "shadow_of", "live_share", "borderline")
    kind: Literal["cascade"] = "cascade"
    version: Literal[1] = 1
    tiers: Annotated[tuple[Tier, ...], Field(min_length=1)]
    top_k: PositiveCount | None = None
    temperatures: dict[Name, Positive] = Field(default_factory=dict)
    certificate: Certificate | None = None
    compared: ReferenceComparison | None = None
    chosen_on: tuple[ItemHashes, ...] = ()
    has_audit_tier: bool = False
    shadow_of: Name | None = None
    live_share: Fraction = 0.0
    borderline: Borderline | None = None

    @model_validator(mode="after")
    def _only_the_last_tier_always_answers(self) -> Self:
        if self.has_audit_tier and not (len(self.tiers) > 1 and self.tiers[-2].always_answers):
            raise ValueError("has_audit_tier: the last tier must follow one that always answers")
        if self.shadow_of not in (None, *self.members):
            raise ValueError(f"shadow_of: '{self.shadow_of}' is not in any tier")
        if self.live_share and self.shadow_of is None:
            raise ValueError("live_share: needs shadow_of")
        if self.borderline is not None and (len(self.tiers) == 1 or self.has_audit_tier or self.shadow_of):
            raise ValueError("borderline: needs a tier that escalates to the last one, and no shadow mode")

        for i, tier in enumerate(self.unmonitored.tiers[:-1]):
            if tier.always_answers:
                raise ValueError(
                    f"tiers[{i}] always accepts, so tiers[{i + 1}] is never reached; give it a quorum or a threshold"
                )
        if not self.tiers[-1].always_answers:
            last = len(self.tiers) - 1
            raise ValueError(f"tiers[{last}] is the last tier and must always answer; remove its quorum or threshold")
        refuse_repeats(list(self.members), "tiers", "calling a model in two tiers gives the same answer")
        for i, tier in enumerate(self.tiers):
            if tier.carry > i:
                raise ValueError(f"tiers[{i}]: carry {tier.carry} exceeds the {i} preceding tiers")
            if tier.quorum is not None and tier.quorum > (k := len(self.voters(i))):
                raise ValueError(f"tiers[{i}]: quorum {tier.quorum} exceeds the {k} available votes")
        strangers = sorted(set(self.temperatures) - set(self.members))
        if strangers:
            raise ValueError(f"temperatures: '{strangers[0]}' is not in any tier")
        return self

    @property
    def members(self) -> tuple[str, ...]:
        """The models of all tiers, in call order."""
        return tuple(m for tier in self.tiers for m in tier.members)

    @property
    def unmonitored(self) -> Cascade:
        """The cascade as it was certified, without an audit tier or shadow mode."""
        if not self.has_audit_tier and self.shadow_of is None:
            return self

        tiers = self.tiers[:-1] if self.has_audit_tier else self.tiers
        return self.model_copy(update={"tiers": tiers, "has_audit_tier": False, "shadow_of": None, "live_share": 0.0})

    @property
    def without_shadow(self) -> Cascade:
        """The cascade as it answers the queries that are not in shadow mode."""
        return self.model_copy(update={"shadow_of": None, "live_share": 0.0})

    @property
    def serves_clients(self) -> bool:
        """Whether any client gets the cascade's own answers, which none does in complete shadow mode."""
        return self.shadow_of is None or self.live_share > 0

    @property
    def off_peak(self) -> Cascade:
        """The cascade in which every borderline query escalates. The certificate covers it too."""
        return self.with_borderline(None)

    @property
    def at_peak(self) -> Cascade:
        """The cascade in which no borderline query escalates. It has no certificate of its own."""
        if self.borderline is None:
            return self

        *earlier, gate, last = self.tiers
        tiers = (*earlier, gate.with_bar(self.borderline.bar), last)
        return self.model_copy(update={"tiers": tiers, "borderline": None, "certificate": None})

    def with_borderline(self, borderline: Borderline | None) -> Cascade:
        """Return the cascade with a second threshold, or without one.

        Args:
            borderline: The threshold and its credit, which must have been certified together with the cascade.
        """
        cascade = self.model_copy(update={"borderline": borderline})
        if self.certificate is None or borderline == self.borderline:
            return cascade

        certificate = self.certificate.model_copy(update={"cascade_fingerprint": cascade.tiers_fingerprint()})
        return cascade.model_copy(update={"certificate": certificate})

    def audited_by(self, reference: str) -> Cascade:
        """Return the cascade with a model as its audit tier, or unchanged if it has that model already.

        Args:
            reference: The model's name.
        """
        if reference in self.members:
            return self
        return self.model_copy(update={"tiers": (*self.tiers, Tier(members=(reference,))), "has_audit_tier": True})

    def tier_of(self, member: str) -> int:
        """Return the index of the tier that calls a model.

        Args:
            member: One of `members`.
        """
        return next(index for index, tier in enumerate(self.tiers) if member in tier.members)

    def voters(self, tier: int) -> tuple[str, ...]:
        """Return the models whose outputs a tier uses: its own, then those of the tiers it carries, latest first.

        Args:
            tier: The tier's index, from 0.
        """
        carried = self.tiers[tier - self.tiers[tier].carry : tier][::-1]
        return (*self.tiers[tier].members, *(m for earlier in carried for m in earlier.members))

    @property
    def in_words(self) -> str:
        """The tiers as text, such as ``small + middle, then large``; ``in turn`` marks staged dispatch."""
        return ", then ".join(
            " + ".join(tier.members) + (" in turn" if tier.dispatch == "staged" and len(tier.members) > 1 else "")
            for tier in self.unmonitored.tiers
        )

    @property
    def recall_warning(self) -> str:
        """The warning about rare classes that the cascade misses on the certification rows; empty if there are none."""
        if self.compared is None or self.certificate is None:
            return ""

        limits = {loss.name: loss.epsilon for loss in self.certificate.classes}
        return python_warning(self.compared.recall_losses, self.compared.reference, limits)

    def explain(self) -> str:
        """Return a summary of the cascade's cost relative to the reference model, and of its certificate."""
        is_bounded = self.certificate is not None and self.certificate.claim == "error"
        compared = (
            None if is_bounded and self.compared and self.members == (self.compared.reference,) else self.compared
        )

        sentences = [] if compared is None else [compared.explain(self.in_words)]
        if self.recall_warning:
            sentences.append(self.recall_warning)
        if self.compared is not None and self.compared.passed_over is not None:
            sentences.append(str(self.compared.passed_over))
        if self.certificate is None:
            sentences.append("Its accuracy is not certified.")
        elif self.members != (self.certificate.reference,) or is_bounded or self.certificate.precisions:
            sentences.append(self.certificate.explain())
        return " ".join(sentences)

    def __str__(self) -> str:
        return self.explain()

    def is_carried(self, tier: int) -> bool:
        """Return whether a later tier reuses a tier's outputs.

        Args:
            tier: The tier's index, from 0.
        """
        return any(number - later.carry <= tier < number for number, later in enumerate(self.tiers))

    def tiers_fingerprint(self) -> str:
        """Return the SHA-256 of everything that affects decisions.

        A tier's `dispatch` is included only if a later tier carries it, because staged and parallel tiers otherwise
        route identically.
        """
        content = self.model_dump(mode="json", include={"tiers", "top_k", "temperatures", "borderline"})
        for number, tier in enumerate(content["tiers"]):
            if not self.is_carried(number):
                del tier["dispatch"]
        return hashlib.sha256(json.dumps(content, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


class ProbabilityScale(ExtendedModel):
    """The way from the votes of a tier to calibrated probabilities: see `coe.cascade.class_probabilities`."""

    added: ClassVar[tuple[str, ...]] = ("smoothing", "reference_voter")
    slope: NotNegative = 1.0
    shifts: tuple[float, ...] = ()
    """One for each class; empty for none."""
    smoothing: OpenFraction = 1e-4
    """The probability mass that is spread evenly over all classes, to keep the logarithms finite."""
    reference_voter: Count | None = None
    """The index of the voter whose probabilities are returned unchanged whenever it has voted."""


class CascadeStats(ExtendedModel):
    """Reach, accuracy and calls of a cascade on a labelled sample, weighted as in service. Tuples have one entry per tier."""

    added: ClassVar[tuple[str, ...]] = ("mistakes_usd", "work")
    items: PositiveCount
    accuracy: Fraction
    accuracy_low: Fraction
    """Lower and upper end of the exact (Clopper-Pearson) 95% interval."""
    accuracy_high: Fraction
    reach: tuple[Fraction, ...]
    """Share of all queries that arrive at the tier; the first is 1."""
    accepted: tuple[Fraction, ...]
    """Share of all queries that the tier answers; they add up to 1."""
    accuracy_accepted: tuple[Fraction | None, ...]
    """Accuracy among the queries that the tier answers; None where it answers none."""
    calls: dict[str, Fraction]
    """Member -> calls per query."""
    mistakes_usd: NotNegative | None = None
    """The price of its mistakes, per query; None where mistakes have no price."""
    work: dict[str, RelativeWork] | None = None
    """In a plan: the work of the items that reach each member whose time depends on their size."""

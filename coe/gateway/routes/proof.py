"""The evidence for one task that cheap models may answer: the rate of worse replies, and the cost of answering with them.

A `Proof` has a method for each kind of observation, and at any moment tells which ensemble is proved to be safe, which is
hopeless, and, once the task saves, whether the promise is broken.

The bound holds at all times at once (`coe.cascade.anytime`), so it may be checked after every request, and the task may start to
save at the first moment that allows it. A task that fails and tries again spends part of the same delta: attempt k takes 6 / (pi
k)^2 of it, which adds up to 1; ensembles that are tried side by side share that equally.

Replies that state facts are compared with several strictnesses at once (`Proof.strictnesses`), and a judge sees only some of
them. A looser one lets through all that a stricter one does, so they are tested in this order, each at the full level: if the
first one that breaks the promise is never accepted, none behind it is.

Checks while saving feed a change detector (`coe.cascade.change_detection`).
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Annotated, Literal

from pydantic import Field

from coe.cascade.anytime import (
    Prior,
    log_evidence,
    lower_bound,
    sampled_log_evidence,
    sampled_upper_bound,
    upper_bound,
)
from coe.cascade.change_detection import ChangeDetector
from coe.gateway.routes.money import is_few

Status = Literal["watching", "proved", "saving", "alarm", "stopped"]
"""``alarm`` is watching again after a broken promise. ``proved`` waits for a person's consent. ``stopped``: the cheap models were
shown to be worse than promised or to save nothing, or nobody can tell what they cost. A small sample of requests is compared on,
and once that looks good, the task is watched again."""
SHADOW_STATUSES = ("watching", "alarm")
Judgement = Literal["worse", "same", "better"]

WATCHED_AT_FIRST = 4_000
"""The number of comparisons after which a task without a proof in sight compares only the share `WATCHED_LATER`."""
WATCHED_LATER = 0.2
CHECKED = 0.02
"""The share of requests that is checked while a task saves."""
FEWEST_SAMPLED = 10
"""The least number of such requests that tell whether a task is worth another attempt."""
PATIENCE, MIN_PATIENCE_S = 2.0, 1.0
"""Multiple of the expensive model's usual time, and least seconds, after which it is asked beside undecided cheap ones."""
FEWEST_TIMED = 50
"""The least number of requests before a task may be stopped because the cheap models are too slow."""
SAVES_AT_LEAST = 0.05
"""Least saving, as a share of the expensive model's bill; a task that would save less stays with that model."""
CHECKS_PER_FALSE_ALARM = 5_000
"""Mean number of checks between false alarms, at least, of a task that only just keeps its promise."""
DRIFTS = (1.5, 3.0, 10.0)
"""The rates that the alarm looks for, as multiples of the promised one."""
DETECTOR = ChangeDetector(DRIFTS, CHECKS_PER_FALSE_ALARM)
RECENT = 500
"""The approximate number of recent requests that decide whether asking the cheap models first still pays."""
UNFINISHED = 2.0
"""The margin on how often conversations go on, and reach the expensive model: those in progress look as if they did neither."""
MAX_VERSIONS = 10
"""The most names for one model's versions; with more, the names do not identify versions."""
NEVER_COUNTED = 2**53
"""The number of replies without a price where that is unknown: more than there can be."""
EVEN: Prior = (10.0, 10.0)
"""The prior for two models that are nearly equally good."""
LUCK = 2.0
"""The logarithm of evidence that chance may have taken away so far, where one worse reply stands for several requests."""
FIRST_ATTEMPT = 0.9
"""The part of delta that the first attempt may spend where a judge's work is saved by it; the others share the rest."""
GIVEN_UP = -3.0
"""The logarithm of evidence from which a strictness is given up."""
FACTS_SAMPLE = 200
"""Requests that tell whether a stopped task that states facts is worth another attempt."""
MAX_FORECAST = 100
"""The longest proof that is forecast, in multiples of ``10 / worse`` comparisons, about what the shortest one takes."""


@dataclass(slots=True)
class Tally:
    """Counts of one ensemble: early answers, and worse replies among them."""

    early: int = 0
    """Requests that it answered, or would have answered."""
    worse: int = 0
    """Requests among these with a reply that is worse than the expensive model's, or not judged yet."""
    judged_worse: int = 0
    early_usd: float = 0.0
    """The expensive model's charges for the early answers."""
    postponed_usd: float = 0.0
    """The part of these that is paid all the same if their conversations reach that model later, whose cache lacks them."""
    unknown: int = 0
    """Requests for which its answer is unknown, because a model that it needed did not reply."""
    by_weight: dict[int, int] = field(default_factory=dict)
    """Where a judge sees only some replies: the number of requests for which one stands -> the worse or unjudged ones."""
    unjudged: dict[int, int] = field(default_factory=dict)
    """Those of them that wait for the judge."""
    evidence: float = 0.0
    """The highest `sampled_log_evidence` that it keeps the promise, of the moments when that was looked at."""
    skipped: int = 0
    """The requests among `unknown` for which one of its models was dropped, and so not called."""
    skipped_usd: dict[str, float] = field(default_factory=dict)
    """Model -> its charges for these requests."""


@dataclass(frozen=True, slots=True)
class SpendingPlan:
    """The latest decision of `coe.gateway.routes.investment` on a task."""

    dropped: tuple[str, ...] = ()
    """The cheap models that are in no promising ensemble."""
    is_in_sight: bool = False
    """Whether the proof is expected to pay for itself, so that the task gets a loan."""


@dataclass(slots=True)
class HeadToHead:
    """A judge's counts for one cheap model's replies where they differ from the expensive one's."""

    better: int = 0
    worse: int = 0


@dataclass(slots=True)
class Proof:
    """The evidence for one task since its current attempt began."""

    tallies: list[Tally]
    """One for each of `Route.ask`."""
    worse: float
    """The promise: at most this share of requests gets a worse reply."""
    delta: float
    status: Status = "watching"
    why: str = ""
    """The reason for the last change of status, as a sentence."""
    since_s: float = 0.0
    attempt: int = 1
    seen: int = 0
    """Requests with a known reply of the expensive model and of at least one ensemble."""
    usd: dict[str, float] = field(default_factory=dict)
    """The known charges of each model for these."""
    unpriced: dict[str, int] = field(default_factory=dict)
    """Model -> number of its replies of unknown price."""
    seconds: dict[str, float] = field(default_factory=dict)
    """Model -> the usual duration of its calls: a moving mean."""
    versions: dict[str, set[str]] = field(default_factory=dict)
    head_to_head: Annotated[dict[str, HeadToHead], Field(alias="alone")] = field(default_factory=dict)
    chosen: int = 0
    """The number of the ensemble that answers while the task saves."""
    checks: int = 0
    checked_worse: int = 0
    drift: list[float] = field(default_factory=lambda: [0.0] * len(DRIFTS))
    """Logarithm of the evidence for each of `DRIFTS`, since it was last zero."""

    saves: float = 1.0
    """The share of the expensive model's price that the task saved lately: a moving mean over its requests."""
    asked_again: int = 0
    """Requests that the expensive model answered twice; `differed_again` counts those where it contradicted itself."""
    differed_again: int = 0
    first_worse: float = 0.0
    """The promise with which this proof began; 0 where it is still the same."""
    strictnesses: int = 0
    """The number of strictnesses with which each ensemble is tested, the strictest first; 0 where answers are equal or not."""
    questions: int = 0
    """Requests whose replies a judge was asked to compare, for such a proof."""
    follow_ups: int = 0
    """Requests among `seen` that continue a conversation."""
    recent_usd: float = 0.0
    """The expensive model's cost of a recent request with a prompt cache: a moving mean."""
    is_scoped: bool = False
    """Whether the task's key, or else `Tasks.inherited`, limits the proof to an owner and to tools."""
    skipped: dict[str, int] = field(default_factory=dict)
    """Dropped model -> the number of requests among `seen` for which it was not called."""
    judge_usd: float = 0.0
    """The cost of judging the requests in `seen`."""
    plan: SpendingPlan | None = None
    """None before the first evaluation."""

    @property
    def is_in_sight(self) -> bool:
        """Whether the task is in shadow mode, and its proof is expected to pay for itself."""
        return self.plan is not None and self.plan.is_in_sight and self.status in SHADOW_STATUSES

    @property
    def dropped_models(self) -> tuple[str, ...]:
        """The cheap models that most comparisons leave out. The sample of a stopped task has all models."""
        return self.plan.dropped if self.plan is not None and self.status in SHADOW_STATUSES else ()

    def promise(self, worse: float) -> None:
        """Change the promise and keep the evidence.

        That costs no part of delta, even if the new promise is chosen by the evidence: with one prior the bounds hold for all
        promises at once. So the prior stays that of the first promise.
        """
        self.first_worse, self.worse = self.first_worse or self.worse, worse
        self.drift = [0.0] * len(DRIFTS)
        for tally in self.tallies:
            tally.evidence = 0.0

    def new_versions(self, names: Sequence[str], versions: Sequence[str]) -> list[str]:
        """Record the version of each model that replied. Returns those that are new for a model that has replied before."""
        new = []
        for name, version in zip(names, versions, strict=False):
            known = self.versions.setdefault(name, set())
            if version and version not in known and len(known) < MAX_VERSIONS:
                new += [version] if known else []
                known.add(version)
        return new

    def count(
        self,
        answers: Sequence[tuple[int | None, bool]],
        expensive: int,
        usd: Mapping[str, float | None],
        *,
        will_be_judged: bool,
        weight: int = 1,
        postponed_usd: float = 0.0,
        is_follow_up: bool = False,
    ) -> None:
        """Count a watched request.

        answers: for each ensemble, its early answer, or None where the expensive model would be asked; and whether that is
        known. expensive: that model's answer. An answer that differs counts as worse until it is judged. usd: the charges, the
        expensive model's last. weight: of the judge's answer; 0 where he is not asked.
        """
        self.seen += 1
        self.follow_ups += is_follow_up
        for name, charged in usd.items():
            self.usd[name] = self.usd.get(name, 0.0) + (charged or 0.0)
            if charged is None:
                self.unpriced[name] = self.unpriced.get(name, 0) + 1
        for tally, (answer, is_known) in zip(self.tallies, answers, strict=True):
            tally.unknown += not is_known
            if answer is not None and is_known:
                tally.early += 1
                tally.early_usd += list(usd.values())[-1] or 0.0
                tally.postponed_usd += postponed_usd
                differs = not answer == expensive >= 0
                tally.worse += differs * weight
                tally.judged_worse += differs and not will_be_judged
                if self.strictnesses and differs and weight:
                    tally.by_weight[weight] = tally.by_weight.get(weight, 0) + 1
                    tally.unjudged[weight] = tally.unjudged.get(weight, 0) + will_be_judged

    def skip(self, models: Iterable[str], ensembles: Iterable[int], usd: Mapping[str, float | None]) -> None:
        """Record that a counted request left out these models and their ensembles. `usd` is as in `count`."""
        for name in models:
            self.skipped[name] = self.skipped.get(name, 0) + 1

        for ensemble in ensembles:
            tally = self.tallies[ensemble]
            tally.skipped += 1
            for name, charged in usd.items():
                tally.skipped_usd[name] = tally.skipped_usd.get(name, 0.0) + (charged or 0.0)

    def timed(self, seconds: Mapping[str, float | None]) -> None:
        """Record the duration of a request's calls."""
        for name, taken in seconds.items():
            if taken is not None:
                usual = self.seconds.get(name, taken)
                self.seconds[name] = usual + (taken - usual) / min(self.seen + 1, FEWEST_TIMED)

    def judged(self, members: Sequence[str], ensembles: Sequence[int], judgement: Judgement, weight: int = 1) -> None:
        """Record a judge's comparison of a differing answer with the expensive model's.

        Where he sees only replies that agree, they do not tell whether one of the models is better alone.
        """
        for member in () if self.strictnesses else members:
            single = self.head_to_head.setdefault(member, HeadToHead())
            single.better += judgement == "better"
            single.worse += judgement == "worse"
        for ensemble in ensembles:
            tally, is_worse = self.tallies[ensemble], judgement == "worse"
            tally.worse -= weight * (not is_worse)
            tally.judged_worse += weight * is_worse
            if self.strictnesses:
                tally.unjudged[weight] -= 1
                tally.by_weight[weight] -= not is_worse

    def look(self) -> None:
        """Keep the evidence of this moment, where a judge sees only some replies: it holds later, too, whatever comes."""
        for ensemble, tally in enumerate(self.tallies if self.strictnesses else ()):
            tally.evidence = self._evidence(ensemble)

    def _evidence(self, ensemble: int) -> float:
        tally = self.tallies[ensemble]
        return max(tally.evidence, sampled_log_evidence(tally.by_weight, self.known(ensemble), self.worse))

    @property
    def delta_each(self) -> float:
        """The part of delta that this attempt may spend on each ensemble, with all its strictnesses."""
        if not self.strictnesses:
            return self.delta * 6 / (math.pi * self.attempt) ** 2 / len(self.tallies)
        later = (1 - FIRST_ATTEMPT) * 6 / (math.pi * max(1, self.attempt - 1)) ** 2
        return self.delta * (FIRST_ATTEMPT if self.attempt == 1 else later) / self._tiers

    def known(self, ensemble: int) -> int:
        """Requests for which the answer of an ensemble is known."""
        return self.seen - self.tallies[ensemble].unknown

    def is_proved(self, ensemble: int) -> bool:
        """True where an ensemble gives worse replies in at most the promised share of requests, with confidence."""
        if self.strictnesses:
            stricter = range(ensemble % self._tiers, ensemble + 1, self._tiers)
            return min(map(self._evidence, stricter)) >= -math.log(self.delta_each)
        known = self.known(ensemble)
        good = known - self.tallies[ensemble].worse
        if good <= (1 - self.worse) * known:
            return False
        evidence = log_evidence(good, known, 1 - self.worse, self._prior[::-1])
        return float(evidence) >= -math.log(self.delta_each)

    def still_needed(self, ensemble: int, *, is_judge_kind: bool = False, is_lucky: bool = False) -> int | None:
        """Estimate how many more comparisons will prove an ensemble, or return None if its rate is too high for that.

        Args:
            ensemble: The ensemble's index in `tallies`.
            is_judge_kind: Whether to assume that the replies that wait for a judge are good.
            is_lucky: Whether to assume a rate of worse replies one standard deviation below the observed one.
                Forecasts for facts always allow for `LUCK`.
        """
        if self.strictnesses:
            return self._still_needed_for_facts(ensemble, is_judge_kind=is_judge_kind)

        tally = self.tallies[ensemble]
        n_known = self.known(ensemble)
        n_worse: float = tally.judged_worse if is_judge_kind else tally.worse
        if is_lucky:
            n_worse -= math.sqrt(n_worse)

        percent_of_allowed = math.ceil(100 * n_worse / max(1, n_known) / self.worse)
        if percent_of_allowed >= 100:
            return None
        n_total = _comparisons_to_prove(percent_of_allowed, self.worse, self.delta_each, self._prior)
        return None if n_total is None else max(0, n_total - n_known)

    def _still_needed_for_facts(self, ensemble: int, *, is_judge_kind: bool) -> int | None:
        """Extrapolate the evidence linearly. `LUCK` is added, because one heavily weighted reply may come early."""
        if self.is_proved(ensemble):
            return 0

        evidence = self.sampled_evidence(ensemble, is_judge_kind=is_judge_kind)
        max_growth = sampled_log_evidence({}, 1, self.worse)
        growth = min(max_growth, (evidence + LUCK) / max(1, self.known(ensemble)))
        if growth <= 0:
            return None
        return math.ceil(max(0.0, -math.log(self.delta_each) - evidence) / growth)

    def sampled_evidence(self, ensemble: int, *, is_judge_kind: bool) -> float:
        """Return the current log evidence that an ensemble for facts meets the guarantee."""
        tally = self.tallies[ensemble]
        unjudged = tally.unjudged if is_judge_kind else {}
        worse = {weight: count - unjudged.get(weight, 0) for weight, count in tally.by_weight.items()}
        return sampled_log_evidence(worse, self.known(ensemble), self.worse)

    @property
    def n_unjudged(self) -> int:
        """The largest number of one ensemble's replies that wait for the judge."""
        if self.strictnesses:
            return max(sum(tally.unjudged.values()) for tally in self.tallies)
        return max(tally.worse - tally.judged_worse for tally in self.tallies)

    def is_given_up(self, ensemble: int) -> bool:
        """True for a strictness that seems so much worse than promised that a judge need not see what it alone lets through.

        The strictest one is tested to the end.
        """
        tally = self.tallies[ensemble]
        if ensemble < self._tiers or tally.judged_worse <= self.worse * self.known(ensemble):
            return False
        return sampled_log_evidence(tally.by_weight, self.known(ensemble), self.worse) < GIVEN_UP

    @property
    def _tiers(self) -> int:
        """The number of ensembles, each of which is tested with every strictness."""
        return len(self.tallies) // max(1, self.strictnesses)

    def worse_at_most(self, ensemble: int) -> float:
        """The present upper bound for the share of requests that get a worse reply."""
        known = self.known(ensemble)
        if self.strictnesses:
            return sampled_upper_bound(self.tallies[ensemble].by_weight, known, self.delta_each)
        return upper_bound(self.tallies[ensemble].worse, known, self.delta_each, self._prior) if known else 1.0

    @property
    def safest(self) -> int:
        """The ensemble with the lowest bound; in a tie the one that answers most."""
        return min(
            range(len(self.tallies)), key=lambda number: (self.worse_at_most(number), -self.tallies[number].early)
        )

    @property
    def _prior(self) -> Prior:
        """The prior, with its weight where a proof is possible: at half of the (first) promised rate and below."""
        return (1.0, 2 / (self.first_worse or self.worse))

    def share_of_bill(self, ensemble: int, members: Sequence[str], expensive: str, checked: float) -> float | None:
        """The task's cost if `members` answered first, as a share of the expensive model's cost alone. None where a price is
        unknown, or nothing has been charged."""
        tally = self.tallies[ensemble]
        known = self.known(ensemble)
        if not known or self.lacks_price({*members, expensive}):
            return None

        # Only the requests for which all members were called count.
        usd = {
            name: (self.usd.get(name, 0.0) - tally.skipped_usd.get(name, 0.0)) * self._all_per_priced(name)
            for name in (*members, expensive)
        }
        if usd[expensive] <= 0:
            return None

        spared_usd = tally.early_usd - self._paid_later_usd(ensemble, checked)
        saved_usd = (1 - checked) * spared_usd * self._all_per_priced(expensive) - sum(usd[name] for name in members)
        return 1 - saved_usd * (self.seen - tally.skipped) / known / usd[expensive]

    def mean_usd(self, model: str) -> float:
        """Return a model's mean cost per call in shadow mode."""
        return self.usd.get(model, 0.0) / max(1, self._n_calls(model))

    def relative_price(self, model: str, expensive: str) -> float:
        """Return a model's mean cost as a share of the expensive model's, or 0 if that has charged nothing."""
        expensive_usd = self.mean_usd(expensive)
        return self.mean_usd(model) / expensive_usd if expensive_usd else 0.0

    def _n_calls(self, model: str) -> int:
        return self.seen - self.skipped.get(model, 0)

    def _paid_later_usd(self, ensemble: int, checked: float) -> float:
        """The postponed charges that would fall due: where a conversation goes on, and the expensive model is asked in it."""
        tally, known = self.tallies[ensemble], self.known(ensemble)
        follow_ups = self.follow_ups * known / self.seen
        goes_on = min(1.0, UNFINISHED * follow_ups / max(1, tally.early))
        is_asked = min(1.0, UNFINISHED * (known - (1 - checked) * tally.early) / max(1.0, known - follow_ups))
        return goes_on * is_asked * tally.postponed_usd

    def lacks_price(self, models: Iterable[str]) -> list[str]:
        """Those of these models whose charges are unknown too often to tell what they add up to."""
        return sorted(name for name in models if not is_few(self.unpriced.get(name, 0), self._n_calls(name)))

    def _all_per_priced(self, model: str) -> float:
        """The factor from a model's known charges to all: the few unknown ones count like the mean of the others."""
        n_calls = self._n_calls(model)
        return n_calls / (n_calls - self.unpriced.get(model, 0))

    @property
    def without_price(self) -> str:
        """``the price of 30 of 500 replies of mini is unknown``, with the reason; empty where only a few are."""
        models = self.lacks_price(self.unpriced)
        calls = {name: self._n_calls(name) for name in models}
        counts = " and ".join(f"{min(self.unpriced[m], n):,} of {n:,} replies from {m}" for m, n in calls.items())
        return (
            f"the price of {counts} is unknown: token counts are missing, or the service tier differs" if models else ""
        )

    def asked_first(self, is_early: bool, cheap_usd: float, expensive_usd: float) -> bool:
        """Record that the cheap models were asked first. False where that has lately cost more than it saved.

        cheap_usd, expensive_usd: what they and the expensive model charge for this same request. Prompts of one task may differ a
        thousandfold in length, so each request counts by the share that it saves.
        """
        self.saves += (is_early - cheap_usd / expensive_usd - self.saves) / RECENT
        return self.saves > 0

    def paid(self, usd: float, alone_usd: float, usual_usd: float) -> bool:
        """The same for a task with a prompt cache, in dollars: one request of a conversation pays for what others postponed.

        usd, alone_usd: what a request has cost, and would have cost without the gateway.   usual_usd: the latter's mean.
        """
        before_usd = (self.recent_usd or usual_usd or alone_usd) * (1 - 1 / RECENT)
        self.recent_usd = before_usd + alone_usd / RECENT
        if self.recent_usd:
            self.saves = (self.saves * before_usd + (alone_usd - usd) / RECENT) / self.recent_usd
        return self.saves > 0

    def check(self, is_worse: bool) -> bool:
        """Record a check while saving. True where the promise is broken."""
        self.checks += 1
        self.checked_worse += is_worse
        self.drift = DETECTOR.evidence_after(self.drift, hits=is_worse, draws=1, limit=self.worse)
        return DETECTOR.is_alert(self.drift)

    @property
    def is_suspicious(self) -> bool:
        """True while the checks are evidence against the promise rather than for it. Where the evidence has chosen a strictness
        that just keeps the promise, one worse reply is no surprise."""
        return max(self.drift) > (math.log(DRIFTS[-1]) if self.strictnesses else 0)

    @property
    def better_alone(self) -> list[str]:
        """Cheap models whose replies are more often better than the expensive one's than worse, with confidence 1 - delta."""
        return [name for name, a in self.head_to_head.items() if self._is_more(a.better, a.worse)]

    def advice(self, expensive: str) -> str:
        """A sentence naming a cheap model that alone looks better than the expensive one, or else models without known prices.

        Empty where there are none.
        """
        better = {name: a for name, a in self.head_to_head.items() if a.better > a.worse}
        candidates = better if self.usd.get(expensive) else {}
        if not candidates:
            return "" if self.status == "stopped" else self.without_price
        name = max(candidates, key=lambda name: candidates[name].better - candidates[name].worse)
        a, is_sure = candidates[name], name in self.better_alone
        return (
            f"{name} alone {'is' if is_sure else 'may be'} better than {expensive}: its reply was better in {a.better} and "
            f"worse in {a.worse} of {self._n_calls(name)} requests, at {self.relative_price(name, expensive):.0%} of the cost"
        )

    def _is_more(self, ones: int, others: int) -> bool:
        """True where the first kind is the more frequent one, with confidence."""
        each = self.delta / max(1, len(self.head_to_head))
        return ones > others and lower_bound(ones, ones + others, each, EVEN) > 0.5


@lru_cache(maxsize=4096)
def _comparisons_to_prove(percent_of_allowed: int, worse: float, delta: float, prior: Prior) -> int | None:
    """Return the length of a proof if the rate of worse replies is this percentage of `worse`, or None if too long."""
    good_rate = 1 - worse * percent_of_allowed / 100

    def is_enough(n_comparisons: int) -> bool:
        return log_evidence(good_rate * n_comparisons, n_comparisons, 1 - worse, prior[::-1]) >= -math.log(delta)

    lengths = range(1, math.ceil(MAX_FORECAST * 10 / worse))
    position = bisect_left(lengths, True, key=is_enough)
    return lengths[position] if position < len(lengths) else None

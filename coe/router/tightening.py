"""The controller behind `tighten`, which keeps the disagreement with the last tier below a limit ε under drift.

It tracks one number, the *debt*. A differing or failed audit that was drawn with probability p adds 1 / p, and every
regular answer repays c ε. As the debt grows, the early tiers *withhold* a growing share of the answers that their gates
accept, the least confident first, and the last tier answers those queries. At a debt of 30 / p they withhold all.

**The bound.** Fix a start, a probability p and an error rate δ in advance. Suppose that no audit probability falls
below p, and that a router never lacks the results of more than m differing audits: those in flight, dropped at a
restart, or not yet reported by another router. Then for any traffic, with probability 1 - δ and for all n at once, the
next n regular answers include at most

    ε n + (30 + m + ln(1 / δ) / λ) / (c p)

that differ, where c = (1 - exp(-λ)) / λ. Fallback answers are not covered.

**Proof.** Let D count the differing answers, and X the weights of those that were drawn. An early answer requires a
debt below 30 / p, and the debt is at least the known part of X minus c ε n, so X <= c ε n + (30 + m) / p. A differing
answer that is drawn with probability q >= p multiplies exp(-λ p X) by 1 - q (1 - exp(-λ p / q)) on average. By
concavity, that is at most exp(-λ p c). So exp(λ p (c D - X)) is a supermartingale, and Ville's inequality gives
c D <= X + ln(1 / δ) / (λ p).

**Peaks.** With `at_peak`, a router saves the repayments that find no debt, and its borderline answers draw on them, up
to the limit at the peak. No repayment counts twice, so the bound holds from the router's start.

This module is pure: the random generator is an argument.

The gates stay as certified. The drift detector also sees the withheld answers, so tightening cannot silence its alert.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right, insort
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

TILT = 0.45
"""λ in the bound. A larger value lowers both the bound's constant and the disagreement that the controller aims at."""
TARGET_FRACTION = -math.expm1(-TILT) / TILT
"""c in the bound: the controller aims at 81% of the limit, which leaves room for the audits' sampling error."""
MAX_DEBT_AUDITS = 30
"""The debt, in differing audits, at which all early answers are withheld."""
START_LEVEL = 1 / 3
"""The level of debt up to which the planned gates apply."""
RELEASE_LEVEL = 1 / 6
"""Once answers are withheld, the planned gates return only below this level, so that the alert does not flap."""
UNIT_DECAY = 0.98
"""The factor by which each differing audit lowers the debt's unit after the audit probability has recovered."""
RANKED_SCORES = 1000
"""The number of a tier's recent answers among which a new one is ranked."""

Score = tuple[float, ...]
"""The confidence in an answer. Later entries break ties."""


def excess_bound(probability: float, unknown_audits: int, delta: float) -> float:
    """Return the most differing answers beyond the limit, for the p, m and δ of the module's docstring."""
    audits = MAX_DEBT_AUDITS + unknown_audits + math.log(1 / delta) / TILT
    return audits / (TARGET_FRACTION * probability)


@dataclass(slots=True)
class DebtChange:
    """One router's change of the debt during a period."""

    answers: float = 0.0
    """The net change, which may be negative."""
    audits: int = 0
    """The number of differing audits."""
    max_weight: float = 0.0
    """The largest 1 / p among them."""


@dataclass(slots=True)
class Debt:
    """An estimate of the differing answers beyond the controller's target, since there last were none."""

    answers: float = 0.0
    unit: float = 1.0
    """The answers that one differing audit stands for: the largest recent 1 / p."""

    @property
    def level(self) -> float:
        """The debt, as a fraction of that at which all early answers are withheld."""
        return self.answers / (MAX_DEBT_AUDITS * self.unit)

    def apply(self, change: DebtChange) -> None:
        """Add a change. Healthy traffic builds up no credit."""
        remaining_unit = self.unit * UNIT_DECAY**change.audits if self.answers else 1.0
        self.unit = max(remaining_unit, change.max_weight)
        self.answers = max(0.0, self.answers + change.answers)


class GateController:
    """Decides which of a router's early answers to withhold.

    Args:
        limit: The share of all answers that may differ from the last tier's.
        rng: Breaks ties between equal scores.
        on_change: Receives each new value of `withheld_percent`.
        borderline_allowance: With `at_peak`, what a borderline answer adds to the limit while there are savings.

    Attributes:
        debt: The debt of the whole service, as far as this router knows it.
        withheld_percent: The percentage of early answers that are withheld.
    """

    def __init__(
        self,
        limit: float,
        rng: np.random.Generator,
        on_change: Callable[[int], None],
        borderline_allowance: float = 0.0,
    ) -> None:
        self.debt = Debt()
        self.withheld_percent = 0
        self._repayment = TARGET_FRACTION * limit
        self._borderline_repayment = TARGET_FRACTION * borderline_allowance
        self._savings = 0.0
        self._rng = rng
        self._on_change = on_change
        self._unshared = DebtChange()
        self._scores: defaultdict[int, _RecentScores] = defaultdict(_RecentScores)

    def withholds(self, tier: int, score: Score) -> bool:
        """Return whether to withhold an answer that the planned gate of `tier` has accepted."""
        if not self.withheld_percent:
            return False

        quantile = self._scores[tier].add(score, self._rng.random())
        return quantile < self.withheld_percent / 100

    def count_answer(self, *, has_used_credit: bool = False) -> None:
        """Repay debt for a regular answer of any tier."""
        repayment = self._repayment
        if self._borderline_repayment:
            self._savings += repayment
            repayment = min(repayment + has_used_credit * self._borderline_repayment, self._savings, self.debt.answers)
            self._savings -= repayment

        self._unshared.answers -= repayment
        self.debt.answers = max(0.0, self.debt.answers - repayment)
        self._adjust()

    def count_difference(self, probability: float) -> None:
        """Add debt for a differing or failed audit that was drawn with this probability."""
        weight = 1 / probability
        self._unshared.answers += weight
        self._unshared.audits += 1
        self._unshared.max_weight = max(self._unshared.max_weight, weight)

        self.debt.apply(DebtChange(answers=weight, audits=1, max_weight=weight))
        self._adjust()

    def take_change(self) -> DebtChange:
        """Return this router's change of the debt since the previous call, for the other routers."""
        change = self._unshared
        self._unshared = DebtChange()
        return change

    def adopt(self, debt: Debt) -> None:
        """Continue from a stored or shared debt, which includes all that `take_change` has returned."""
        self.debt = replace(debt)
        self.debt.apply(self._unshared)
        self._adjust()

    def _adjust(self) -> None:
        level = self.debt.level
        percent = 0
        if level > START_LEVEL:
            # The least confident answers differ most often, so the first steps are small.
            progress = min(1.0, (level - START_LEVEL) / (1 - START_LEVEL))
            percent = int(100 * progress**2)
        if self.withheld_percent and level > RELEASE_LEVEL:
            percent = max(1, percent)

        if percent != self.withheld_percent:
            self.withheld_percent = percent
            self._on_change(percent)


class _RecentScores:
    """A tier's latest scores. Ranking among live scores works for any rule, and follows them when they drift."""

    def __init__(self) -> None:
        self._by_age: deque[Score] = deque()
        self._sorted: list[Score] = []

    def add(self, score: Score, tie_breaker: float) -> float:
        """Add a score and return its quantile, which is uniform in [0, 1) if `tie_breaker` is."""
        if len(self._by_age) == RANKED_SCORES:
            del self._sorted[bisect_left(self._sorted, self._by_age.popleft())]
        self._by_age.append(score)
        insort(self._sorted, score)

        lower = bisect_left(self._sorted, score)
        ties = bisect_right(self._sorted, score) - lower
        return (lower + tie_breaker * ties) / len(self._sorted)

"""The user's consent to a job's cost, which sets the limit of its budget."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from coe.cost import formatting
from coe.errors import InvalidInput, Problem
from coe.ledger.report.jobs import Estimate
from coe.ledger.report.views.text import in_text
from coe.scoring.budget import Budget
from coe.scoring.hosted import HostedModel
from coe.types import IntArray

MARGIN = 0.1
"""The share by which a step may cost more than the high end of its confirmed estimate."""


class Consent:
    """Presents estimates for confirmation, and limits the budget to what was confirmed.

    Args:
        table: The name of the table.
        budget: The job's budget.
        max_usd: A limit for the whole job, which replaces those of the estimates.
        is_confirmed: Called with each estimate; returns whether to continue.
    """

    def __init__(
        self, table: str, budget: Budget, max_usd: float | None, is_confirmed: Callable[[Estimate], bool]
    ) -> None:
        self._table = table
        self._budget = budget
        self._is_confirmed = is_confirmed
        if max_usd is not None:
            budget.limit_usd = max_usd
            budget.is_fixed = True

    def with_limit(self, estimate: Estimate, largest_request_usd: float) -> Estimate:
        """Return the estimate with the limit that confirming it sets.

        Args:
            estimate: The estimate of a step.
            largest_request_usd: The most that one request can cost. The budget must cover it until the last is sent.
        """
        budget = self._budget
        if budget.is_fixed:
            limit_usd = budget.limit_usd
            basis = "--max-usd"
        elif estimate.is_billed:
            is_margin_enough = MARGIN * estimate.high_usd >= largest_request_usd
            limit_usd = budget.used_usd + estimate.high_usd + max(MARGIN * estimate.high_usd, largest_request_usd)
            basis = f"the high estimate plus {f'{MARGIN:.0%}' if is_margin_enough else 'one request'}"
        else:
            return estimate

        sentence = f"The job stops before its total exceeds {formatting.usd(limit_usd)} ({basis})."
        return replace(estimate, text=estimate.text + in_text([sentence], []), limit_usd=limit_usd)

    def confirm(self, estimate: Estimate) -> None:
        """Have the user confirm an estimate from `with_limit`, and apply its limit.

        Raises:
            InvalidInput: The user has declined.
            GateExceeded: The step is expected to exceed `max_usd`.
        """
        # A pilot sample is priced before any token is counted, so only the low end of its range is reliable.
        if estimate.passes:
            needed_usd = estimate.usd
            reason = f"the rest of {self._table} would cost about {formatting.usd(needed_usd)}"
        else:
            needed_usd = estimate.low_usd
            reason = f"the pilot sample of {self._table} would cost at least {formatting.usd(needed_usd)}"
        if self._budget.is_fixed and needed_usd > self._budget.remaining_usd:
            raise self._budget.exceeded(reason)

        if not self._is_confirmed(estimate):
            rule = f"was not scored, because the cost of about {formatting.usd(estimate.usd)} was not confirmed"
            raise InvalidInput(Problem(self._table, rule, remedy="add --yes to confirm it in advance, or --max-usd"))
        self._budget.limit_usd = math.inf if estimate.limit_usd is None else estimate.limit_usd

    def cover(self, model: HostedModel, sizes: IntArray, cause: str) -> None:
        """Make sure that the budget covers ordinary requests of these sizes, or else ask for more.

        Args:
            model: The model that gets the requests.
            sizes: Their sizes in bytes.
            cause: A phrase that says which rows they are for.

        Raises:
            GateExceeded: They would exceed `max_usd`, or the user has not agreed to a higher limit.
        """
        usd = float(model.pricer.expected_usd(sizes).sum())
        if not len(sizes) or usd <= self._budget.remaining_usd:
            return

        reason = f"{len(sizes):,} requests to {model.name} for {cause} would cost about {formatting.usd(usd)}"
        if self._budget.is_fixed:
            raise self._budget.exceeded(reason)

        text = in_text([f"{reason}, which exceeds the confirmed limit."], [])
        overrun = Estimate(text, usd, True, (), *model.pricer.total_range_usd(sizes), is_overrun=True)
        overrun = self.with_limit(overrun, float(model.pricer.upper_bound_usd(sizes).max()))
        if not self._is_confirmed(overrun):
            raise self._budget.exceeded(reason)

        assert overrun.limit_usd is not None
        self._budget.limit_usd = overrun.limit_usd

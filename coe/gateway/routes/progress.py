"""What a task's proof has cost and still needs, and when it should break even, for the report and the dashboard."""

from __future__ import annotations

import math
from typing import Literal

from coe.cost import formatting
from coe.gateway.routes.investment import (
    BUDGET_SHARE,
    LOAN_REQUESTS,
    SLOWDOWN_REQUESTS,
    Forecast,
    affordable_share,
    best_forecast,
    comparison_cost,
    loan_left,
)
from coe.gateway.routes.money import TaskAccount
from coe.gateway.routes.proof import SHADOW_STATUSES, WATCHED_AT_FIRST, WATCHED_LATER
from coe.gateway.routes.route_data import SECONDS_PER_DAY, RouteData
from coe.gateway.routes.transitions import EVALUATION_INTERVAL
from coe.types import FrozenModel

MIN_TRAFFIC_S = 3600.0
"""The shortest period of traffic from which requests are converted to days."""

Limit = Literal["", "budget", "usd_per_day"]
_LIMITS: dict[Limit, str] = {
    "budget": "The route's budget slows this proof down; `usd_per_day` on the route replaces that budget.",
    "usd_per_day": "The route's `usd_per_day` slows this proof down.",
}


class ProofProgress(FrozenModel):
    """The investment in one task's proof. Forecasts assume that its traffic stays as it was."""

    cost_usd: float = 0.0
    """The known cost of the task's shadow calls and their judgments, over all attempts."""
    saved_usd: float | None = None
    """The estimated saving since cheap models began to answer; None if the task is older than its account."""
    is_partial: bool = False
    """Whether `cost_usd` is a lower bound, because the task is older than its account."""
    loan_usd: float = 0.0
    """The part of `cost_usd` that was borrowed and is not repaid yet."""
    loan_limit_usd: float | None = None
    """The most that the task may owe, while its proof is in sight."""
    requests_needed: int | None = None
    """The estimated number of further requests until the proof is complete; None if none is expected."""
    break_even_requests: int | None = None
    """The estimated number of further requests until savings have repaid the proof; 0 if they have, None if unknown."""
    break_even_days: float | None = None
    """The same in days, at the latest month's request rate."""
    held_up_by: Limit = ""
    """The limit that currently keeps requests from being compared: the default ``budget``, or ``usd_per_day``."""
    dropped_models: tuple[str, ...] = ()
    """The cheap models that are in no promising ensemble."""

    @property
    def cost_text(self) -> str:
        """The cost so far, such as ``$1.20`` or ``at least $1.20``."""
        return f"{'at least ' if self.is_partial else ''}{formatting.usd(self.cost_usd)}"

    @property
    def needed_text(self) -> str:
        """The requests still needed, such as ``about 1,200``."""
        if self.requests_needed is None:
            return formatting.UNKNOWN
        return f"about {self.requests_needed:,}" if self.requests_needed else "none"

    @property
    def break_even_text(self) -> str:
        """The time to break even, such as ``in about 2,400 requests (3 days)``."""
        if self.break_even_requests is None:
            return formatting.UNKNOWN
        if not self.break_even_requests:
            return "reached"

        text = f"in about {self.break_even_requests:,} requests"
        if self.break_even_days is None:
            return text
        if self.break_even_days < 1:
            return f"{text} (under a day)"
        n_days = round(self.break_even_days)
        return f"{text} ({n_days:,} day{'s' if n_days > 1 else ''})"

    @property
    def notes(self) -> tuple[str, ...]:
        """Sentences on the loan, the budget and the dropped models."""
        notes = []
        if self.loan_limit_usd is not None and self.loan_usd:
            loan, limit = formatting.usd_column([self.loan_usd, self.loan_limit_usd])
            notes.append(f"A proof is in sight, so the task has borrowed {loan} of at most about {limit}.")
        if self.held_up_by:
            notes.append(_LIMITS[self.held_up_by])
        if self.dropped_models:
            notes.append(f"Rarely called, because in no promising ensemble: {', '.join(self.dropped_models)}.")
        return tuple(notes)


def proof_progress(data: RouteData, task: str) -> ProofProgress:
    """Return the investment in a task's proof."""
    proof = data.proofs[task]
    route = data.config_of(task)
    account = data.bill.by_task.get(task, TaskAccount())
    request_usd = proof.mean_usd(route.expensive)
    requests_per_day = _requests_per_day(data, task)

    n_needed = None
    n_to_repay = None
    owed_usd = account.proof_usd - account.saved_usd
    if proof.status in SHADOW_STATUSES:
        best = best_forecast(proof, route)
        if best is not None:
            n_needed = _requests_needed(data, task, best, requests_per_day)
            n_to_repay = n_needed + max(0.0, owed_usd / request_usd + best.cost) / best.saving
    elif proof.status != "stopped":
        n_needed = 0
        is_saving_unrecorded = account.is_partial and proof.status == "saving"
        if owed_usd <= 0:
            n_to_repay = 0.0
        elif proof.saves > 0 and request_usd > 0 and not is_saving_unrecorded:
            n_to_repay = owed_usd / request_usd / proof.saves

    has_loan = proof.is_in_sight and route.usd_per_day is None
    return ProofProgress(
        cost_usd=account.proof_usd,
        saved_usd=None if account.is_partial else account.saved_usd,
        is_partial=account.is_partial,
        loan_usd=account.debt_usd,
        loan_limit_usd=LOAN_REQUESTS * request_usd if has_loan else None,
        requests_needed=None if n_needed is None else _round_estimate(n_needed),
        break_even_requests=None if n_to_repay is None else _round_estimate(n_to_repay),
        break_even_days=n_to_repay / requests_per_day if n_to_repay and requests_per_day else None,
        held_up_by=_limit(data, task),
        dropped_models=proof.dropped_models,
    )


def _limit(data: RouteData, task: str) -> Limit:
    """Return the limit that holds up a task in shadow mode, as of the route's latest request."""
    proof = data.proofs[task]
    route = data.route
    if proof.status not in SHADOW_STATUSES:
        return ""
    if route.usd_per_day is not None:
        return "usd_per_day" if data.spent_usd >= route.usd_per_day else ""
    return "budget" if affordable_share(data.bill, task, proof, route) < 1 else ""


def _requests_needed(data: RouteData, task: str, outlook: Forecast, requests_per_day: float | None) -> float:
    """Return the number of requests that it takes to make, and to pay for, a forecast's comparisons."""
    proof = data.proofs[task]
    route = data.config_of(task)
    n_comparisons = max(outlook.comparisons, EVALUATION_INTERVAL)
    cost = n_comparisons * comparison_cost(proof, route, proof.dropped_models)

    n_requests: float = n_comparisons
    if not proof.is_in_sight:
        n_sampled = min(n_comparisons, max(0, proof.seen + n_comparisons - WATCHED_AT_FIRST))
        n_requests += n_sampled * (1 / WATCHED_LATER - 1)

    if route.usd_per_day is not None:
        n_days = cost * proof.mean_usd(route.expensive) / route.usd_per_day
        return max(n_requests, n_days * (requests_per_day or 0.0))

    # Without a loan, the comparisons wait for the budget to grow, unless the route's savings pay for them.
    loan = loan_left(data.bill, task, proof, route)
    is_funded = loan < SLOWDOWN_REQUESTS and data.bill.extra_usd < 0
    return n_requests if is_funded else max(n_requests, (cost - loan) / BUDGET_SHARE)


def _requests_per_day(data: RouteData, task: str) -> float | None:
    """Return a task's share of the route's request rate in the latest month, or None after too little traffic."""
    if not data.bill.over_time:
        return None

    timeline = data.bill.over_time[max(data.bill.over_time)]
    elapsed_s = (max(timeline.slots) - min(timeline.slots) + 1) * timeline.step_s
    if elapsed_s < MIN_TRAFFIC_S:
        return None

    route_requests = sum(slot.requests for slot in timeline.slots.values())
    task_share = data.requests.get(task, 0) / max(1, sum(data.requests.values()))
    return task_share * route_requests * SECONDS_PER_DAY / elapsed_s


def _round_estimate(count: float) -> int:
    """Round a count up to two significant digits."""
    step: int = 10 ** max(0, len(str(math.ceil(count))) - 2)
    return math.ceil(count / step) * step

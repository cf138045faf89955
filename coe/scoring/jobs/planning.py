"""The choice of a job's cascade and the plan of its remaining passes, both from the pilot sample.

A hosted model's pass is priced by the requests that the table still needs, each at its own size. Until the rows that
escalate are known, their share of that price comes from a forecast, whose spread gives the estimate its range.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from coe.cascade.evaluate import route
from coe.cascade.table_certificate import answers_and_scores, cheapest_first_tier
from coe.cascade.table_classes import RareClass, rare_classes
from coe.cascade.table_forecast import CertificateForecast, Escalation, evidence_of, simulate_escalation
from coe.cost import formatting
from coe.cost.machines import HERE
from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import Infeasible
from coe.ledger.report.jobs import Estimate, estimate_of
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.pilot import Pilot
from coe.scoring.jobs.population import Population
from coe.scoring.pass_planning import BATCH_WINDOW_S, cheapest_in_one_region, required_deadline_s
from coe.scoring.store import OutputView
from coe.types import BoolArray, Cascade, FloatArray, IntArray, Tier
from coe.types.jobs import API, BATCH_API, FirstTier, Job, Pass

RANGE_QUANTILES = (0.025, 0.975)
TIME_FACTOR = 2.0
"""The factor by which a model on rented nodes or this machine may be faster or slower than its timings."""
NODE_DELAY_S = 600.0
"""The time for which a node may be billed beyond its pass, as when it downloads a model."""

Statistic = Callable[[FloatArray], Any]
"""A function that reduces simulated shares to one, such as their median."""


class PendingPass(NamedTuple):
    """A number of rows that a model still has to answer. For a hosted model, these are distinct requests."""

    model: str
    rows: int
    allow_batch_api: bool = True
    list_usd: float = 0.0
    request_bytes: float = 0.0


@dataclass(frozen=True)
class JobPlanner:
    """The planner of one job. Without a deadline it uses no batch API."""

    backends: Backends
    pilot: Pilot
    population: Population
    deadline_s: float | None
    _forecasts: dict[object, CertificateForecast] = field(default_factory=dict)

    def choose_first_tier(self, job: Job) -> Job:
        """Return the job with a first tier, or with the reference model alone if that is expected to cost less."""
        reference_only = Cascade(tiers=(Tier(members=(job.reference,)),))
        candidates = [job.model_copy(update={"cascade": reference_only})]

        tier = self._resized_kept_tier(job) if job.reuses == "tier" else self._cheapest_new_tier(job)
        if tier is not None:
            candidates.append(job.model_copy(update={"first_tier": tier}))
        return min(
            candidates,
            key=lambda candidate: _rank(self._plan(self.pending_passes(candidate, np.mean)), self.deadline_s),
        )

    def baseline(self, job: Job) -> Pass | None:
        """Return the reference model's pass if it were alone, or None if it cannot meet the deadline.

        Answers that earlier jobs have paid for would be reused then too.
        """
        if self.backends.is_hosted(job.reference):
            inventory = self.backends.inventory(job.reference)
            pending = self._requests_pass(job.reference, inventory.distinct(~inventory.is_reused))
        else:
            pending = PendingPass(job.reference, job.rows)

        # A job that is late because of its start-up is compared with a baseline that may be so too.
        if self.backends.start_up.start_s and _is_late(self._plan(self.pending_passes(job)) or (), self.deadline_s):
            passes = self._choose_passes([pending], self.deadline_s, counts_waits=False)
        else:
            passes = self._plan([pending])
        return None if passes is None else passes[0]

    def estimate(self, job: Job, spent_usd: float) -> Estimate:
        """Return the cheapest remaining passes.

        Raises:
            Infeasible: No passes meet the deadline.
        """
        pending = self.pending_passes(job)
        passes = self._plan(pending)
        if passes is None:
            fastest = [min(self._options(part, False), key=lambda option: option.seconds) for part in pending]
            remedy = _deadline_option(self.backends.start_up.add_to(fastest))
            raise Infeasible([f"the deadline of {formatting.duration(self.deadline_s or 0)}"], [remedy])

        low, high = (self._replan(job, passes, partial(np.quantile, q=quantile)) for quantile in RANGE_QUANTILES)
        low_usd = sum(self._range_usd(planned)[0] for planned in self._with_open_batches(low))
        high_usd = sum(self._range_usd(planned)[1] for planned in self._with_open_batches(high))

        notes = list(self._notes(job, passes, spent_usd))
        passes = self._with_open_batches(passes)
        return estimate_of(job, passes, (low_usd, high_usd), self.baseline(job), spent_usd, notes)

    def largest_request_usd(self, passes: Sequence[Pass]) -> float:
        """Return the most that a single request of these passes can cost."""
        bounds_usd = [0.0]
        for model in filter(self.backends.is_hosted, {planned.model for planned in passes}):
            inventory = self.backends.inventory(model)
            if inventory.is_pending.any():
                size = inventory.request_bytes[inventory.is_pending].max()
                bounds_usd += self.backends.hosted(model).pricer.upper_bound_usd([size]).tolist()
        return max(bounds_usd)

    def pending_passes(self, job: Job, statistic: Statistic = np.median) -> list[PendingPass]:
        """Return the rows that each model still has to answer, in the order of the passes."""
        tier = job.first_tier
        if tier is None:
            assert job.cascade is not None
            return [self._cascade_pass(job, job.cascade, model, statistic) for model in job.cascade.members]

        passes = [self._exact_pass(job, model, self.population.size) for model in tier.members]
        if job.cascade is not None:  # certification has shown which rows the first tier accepts
            n_accepted = 0 if job.certificate is None else job.certificate.accepted
            return [*passes, self._exact_pass(job, job.reference, self.population.size - n_accepted)]

        escalation = self._forecast(job, tier).escalation(tier.sample_rows)
        if not self.backends.is_hosted(job.reference):
            n_escalated = statistic(escalation.rows) * (self.population.size - tier.sample_rows)
            return [*passes, self._local_pass(job.reference, tier.sample_rows + n_escalated)]

        inventory = self.backends.inventory(job.reference)
        is_sampled = self._mask(self.population.draw_sample(tier.sample_rows))
        sample = inventory.requests(is_sampled)
        others = inventory.requests(~np.isin(inventory.keys, inventory.keys[sample]))

        # In a batch, the certification sample would take another day.
        sample_pass = self._requests_pass(job.reference, sample)._replace(allow_batch_api=False)
        return [*passes, sample_pass, _share_of(self._requests_pass(job.reference, others), escalation, statistic)]

    def rare_classes(self, tier: FirstTier, sample: OutputView) -> list[RareClass]:
        """Return the rare classes in random rows that the reference model has answered, if these get limits."""
        if not self.backends.project.limits_rare_classes:
            return []

        votes = sample.outputs([*tier.members, self.backends.state.job.reference])
        answers, _ = answers_and_scores(tier.members, tier.rule, votes.columns(range(len(tier.members))))
        return rare_classes(votes, answers, self.backends.pool.classes)

    # --- The first tier -----------------------------------------------------------------------------------------------

    def _cheapest_new_tier(self, job: Job) -> FirstTier | None:
        whole_table = {member.name: self._whole_table_pass(member.name, job) for member in self.backends.pool.members}
        row_usd = {model: self._cheapest_usd(pending) / job.rows for model, pending in whole_table.items()}

        direct_usd = min(option.usd for option in self._options(whole_table[job.reference], False)) / job.rows
        sample_row_usd = max(direct_usd, row_usd[job.reference])  # the certification sample uses no batch API

        guarantee = self.population.guarantee()
        costs = self._planning_costs(job.reference)
        classes = self.backends.pool.classes if self.backends.project.limits_rare_classes else ()
        pilot = self.pilot.outputs()
        return cheapest_first_tier(pilot, job.reference, row_usd, guarantee, sample_row_usd, costs, classes)

    def _resized_kept_tier(self, job: Job) -> FirstTier | None:
        """Return the kept tier with the sample size that suits this table, or None if no sample can pass."""
        assert job.kept is not None
        forecast = self._forecast(job, job.kept.tier)
        sample_rows = forecast.cheapest_sample_size()
        if sample_rows is None:
            return None

        accepted = min(1.0, max(0.0, 1 - float(forecast.escalation(sample_rows).rows.mean())))
        return job.kept.tier.model_copy(update={"sample_rows": sample_rows, "accepted": accepted})

    def _forecast(self, job: Job, tier: FirstTier) -> CertificateForecast:
        key = (tier.members, tier.rule, tier.thresholds)
        if key not in self._forecasts:
            outputs = self.pilot.outputs(self.pilot.planning_rows)
            answers, score = answers_and_scores(tier.members, tier.rule, outputs.outputs(tier.members))
            if job.kept is not None and job.reuses == "tier":
                evidence = job.kept.evidence
                rare = []  # its thresholds have met the limits of an earlier job
            else:
                evidence = evidence_of(score, answers != outputs[job.reference].answers, tier.thresholds)
                rare = self.rare_classes(tier, outputs)

            guarantee = self.population.guarantee()
            costs = self._planning_costs(job.reference)
            forecast = CertificateForecast(
                guarantee, tier.thresholds, evidence, score, costs, self._previewed_share(job), rare
            )
            self._forecasts[key] = forecast
        return self._forecasts[key]

    def _planning_costs(self, model: str) -> FloatArray:
        """Return the relative cost of a model for each of the rows that the job is planned on."""
        rows = self.pilot.planning_rows
        return (
            self.backends.inventory(model).cost_weights(rows) if self.backends.is_hosted(model) else np.ones(len(rows))
        )

    def _previewed_share(self, job: Job) -> float:
        """Return the share of the reference model's pending rows that the job is planned on."""
        if not self.pilot.is_preview:
            return 0.0
        return len(self.pilot.planning_rows) / max(1, int(self.backends.inventory(job.reference).is_pending.sum()))

    # --- The rows of a pass -------------------------------------------------------------------------------------------

    def _cascade_pass(self, job: Job, cascade: Cascade, model: str, statistic: Statistic) -> PendingPass:
        """Return a model's pass in a cascade whose thresholds are fixed."""
        index = cascade.members.index(model)
        n_rows = job.rows - len(self.pilot.rows)
        if index == 0:
            return self._exact_pass(job, model, n_rows)

        is_asked = route(cascade, self.pilot.outputs(self.pilot.planning_rows)).asked[:, index]
        escalation = simulate_escalation(is_asked, self._planning_costs(model), self._previewed_share(job))
        if not self.backends.is_hosted(model) or set(cascade.members[:index]) <= set(job.completed_passes):
            return self._exact_pass(job, model, statistic(escalation.rows) * n_rows)

        inventory = self.backends.inventory(model)
        unanswered = self._requests_pass(model, inventory.requests(inventory.is_pending))
        if self.pilot.is_preview and model == job.reference:
            return _share_of(unanswered, escalation, statistic)

        # Most answers outside the pilot sample are for rows that reach the model, so they are part of its share.
        whole = self._requests_pass(model, inventory.distinct(~self._mask(self.pilot.rows)))
        reaching = _share_of(whole, escalation, statistic)
        return PendingPass(
            model,
            max(0, reaching.rows - whole.rows + unanswered.rows),
            list_usd=max(0.0, reaching.list_usd - whole.list_usd + unanswered.list_usd),
            request_bytes=max(0.0, reaching.request_bytes - whole.request_bytes + unanswered.request_bytes),
        )

    def _exact_pass(self, job: Job, model: str, n_rows: float) -> PendingPass:
        """Return the pass of a model whose rows are known. `n_rows` is their number outside the pilot sample."""
        if not self.backends.is_hosted(model):
            return self._local_pass(model, n_rows)

        is_selected = self.backends.runner.select(self.population.rows_reaching(job, model))
        return self._requests_pass(model, self.backends.inventory(model).requests(is_selected))

    def _whole_table_pass(self, model: str, job: Job) -> PendingPass:
        if not self.backends.is_hosted(model):
            return PendingPass(model, job.rows)
        return self._requests_pass(model, self.backends.inventory(model).distinct(np.ones(job.rows, dtype=np.bool_)))

    def _local_pass(self, model: str, n_rows: float) -> PendingPass:
        return PendingPass(model, max(0, round(n_rows) - self.pilot.stored_beyond(model)))

    def _requests_pass(self, model: str, rows: IntArray) -> PendingPass:
        inventory = self.backends.inventory(model)
        request_bytes = float(inventory.request_bytes[rows].sum(dtype=np.int64))
        return PendingPass(model, len(rows), list_usd=inventory.total_usd(rows), request_bytes=request_bytes)

    def _mask(self, rows: IntArray) -> BoolArray:
        mask = np.zeros(self.backends.runner.source.rows, dtype=np.bool_)
        mask[rows] = True
        return mask

    # --- The cost of passes -------------------------------------------------------------------------------------------

    def _options(self, pending: PendingPass, allow_batch_api: bool) -> list[Pass]:
        model, rows, is_batchable, list_usd, request_bytes = pending
        if not self.backends.is_hosted(model):
            return self.backends.pass_options(model, rows)

        allow_batch_api = allow_batch_api and is_batchable
        return self.backends.hosted_options(model, rows, list_usd, request_bytes, allow_batch_api=allow_batch_api)

    def _plan(self, pending: Sequence[PendingPass], deadline_s: float | None = None) -> tuple[Pass, ...] | None:
        """Return the cheapest passes within a deadline, by default the job's, or None if there are none.

        Start-up times are assumptions. If only they make the job late, it is planned as if its nodes were running.
        """
        deadline_s = deadline_s or self.deadline_s
        if not self.backends.start_up.start_s or deadline_s == math.inf:
            return self._choose_passes(pending, deadline_s, counts_waits=True)

        plans = (self._choose_passes(pending, deadline_s, counts_waits=counts) for counts in (True, False))
        return min(filter(None, plans), key=partial(_rank, deadline_s=deadline_s), default=None)

    def _choose_passes(
        self, pending: Sequence[PendingPass], deadline_s: float | None, *, counts_waits: bool
    ) -> tuple[Pass, ...] | None:
        """Return the cheapest passes. Waits for nodes cost rent, even if they do not count toward the deadline."""
        start_up = self.backends.start_up

        def as_compared(option: Pass) -> Pass:
            (delayed,) = start_up.add_to([option])
            return delayed if counts_waits else option.model_copy(update={"usd": delayed.usd})

        options = [self._options(part, deadline_s is not None) for part in pending]
        originals = [{as_compared(option): option for option in pass_options} for pass_options in options]

        offers = self.backends.project.machines.offers
        chosen = cheapest_in_one_region([list(compared) for compared in originals], offers, deadline_s or math.inf)
        if chosen is None:
            return None
        return start_up.add_to([original[option] for original, option in zip(originals, chosen, strict=True)])

    def _replan(self, job: Job, passes: Sequence[Pass], statistic: Statistic) -> tuple[Pass, ...]:
        """Return the planned passes for another outcome of the forecast, on the same nodes and APIs."""
        replanned = []
        for planned, pending in zip(passes, self.pending_passes(job, statistic), strict=True):
            options = self._options(pending, True)
            same = (
                option for option in options if (option.node_type, option.nodes) == (planned.node_type, planned.nodes)
            )
            replanned.append(next(same, options[0]))
        return self.backends.start_up.add_to(replanned)

    def _cheapest_usd(self, pending: PendingPass) -> float:
        """Return the cost of a pass by itself, within the deadline if it can be."""
        return _total_usd(self._plan([pending]) or self._plan([pending._replace(allow_batch_api=False)], math.inf))

    def _range_usd(self, planned: Pass) -> tuple[float, float]:
        """Return the lowest and the highest plausible cost of a pass with exactly its planned rows."""
        if planned.node_type in (API, BATCH_API):
            error = self.backends.hosted(planned.model).pricer.relative_error
            return max(0.0, planned.usd * (1 - error)), planned.usd * (1 + error)

        has_delay = planned.node_type != HERE and planned.seconds > 0
        delay_usd = NODE_DELAY_S * planned.usd / planned.seconds if has_delay else 0.0
        return planned.usd / TIME_FACTOR, planned.usd * TIME_FACTOR + delay_usd

    def _with_open_batches(self, passes: Sequence[Pass]) -> tuple[Pass, ...]:
        """Add the batches that an earlier run has submitted. They are billed when they are collected."""
        result = list(passes)
        for model in dict.fromkeys(planned.model for planned in passes):
            if not self.backends.stores[model].pending_batches():
                continue

            inventory = self.backends.inventory(model)
            rows = np.flatnonzero(inventory.is_batched)
            usd = inventory.total_usd(rows) * (self.backends.batch_discount(model) or 1.0)

            # A model's last pass says how its new requests are sent, so this one goes before it.
            index = max(index for index, planned in enumerate(result) if planned.model == model)
            last = result[index]
            if last.node_type == BATCH_API:
                result[index] = last.model_copy(update={"rows": last.rows + len(rows), "usd": last.usd + usd})
            else:
                result.insert(
                    index, Pass(model=model, rows=len(rows), node_type=BATCH_API, seconds=BATCH_WINDOW_S, usd=usd)
                )
        return tuple(result)

    def _notes(self, job: Job, passes: Sequence[Pass], spent_usd: float) -> Iterator[str]:
        if _is_late(passes, self.deadline_s):
            yield (
                "The job may miss its deadline if its nodes have yet to start. Start them first and add --address, "
                f"or allow for their start with {_deadline_option(passes)}."
            )

        if job.reused_rows:
            yield f"Earlier jobs have paid for the answers of {job.reference} to {job.reused_rows:,} of the rows."

        if job.cascade is None:
            worst_usd = spent_usd + _total_usd(self._replan(job, passes, lambda _: 1.0))
            yield f"If no threshold can be certified, the job costs about {formatting.usd(worst_usd)}."
        elif job.cascade.members == (job.reference,) and job.first_tier is None:
            yield "No cascade is expected to cost less on this table."

        for model in dict.fromkeys(planned.model for planned in passes):
            if self.backends.is_hosted(model):
                yield self.backends.describe_sent_columns(model)

        if _uses_batch_api(passes):
            yield "Rows that a batch leaves unanswered are sent at the full price, as far as the limit allows."
            return

        unhurried = self._plan(self.pending_passes(job), math.inf) or ()
        if _uses_batch_api(unhurried):
            hours = math.ceil(required_deadline_s(unhurried) / SECONDS_PER_HOUR)
            savings_usd = _total_usd(passes) - _total_usd(unhurried)
            yield f"With --deadline {hours}h, the provider's batch API would save about {formatting.usd(savings_usd)}."


def _share_of(pending: PendingPass, escalation: Escalation, statistic: Statistic) -> PendingPass:
    """Return the part of a hosted model's pass that escalates."""
    cost_share = float(statistic(escalation.cost))
    return pending._replace(
        rows=math.ceil(round(pending.rows * float(statistic(escalation.rows)), 6)),
        list_usd=pending.list_usd * cost_share,
        request_bytes=pending.request_bytes * cost_share,
    )


def _is_late(passes: Sequence[Pass], deadline_s: float | None) -> bool:
    return required_deadline_s(passes) > (deadline_s or math.inf)


def _rank(passes: Sequence[Pass] | None, deadline_s: float | None) -> tuple[bool, float]:
    """Return a key that sorts the plans within the deadline first, and then by cost."""
    return passes is None or _is_late(passes, deadline_s), _total_usd(passes)


def _deadline_option(passes: Sequence[Pass]) -> str:
    return f"--deadline {math.ceil(required_deadline_s(passes) / 60)}min"


def _total_usd(passes: Sequence[Pass] | None) -> float:
    return math.inf if passes is None else sum(planned.usd for planned in passes)


def _uses_batch_api(passes: Sequence[Pass]) -> bool:
    return any(planned.node_type == BATCH_API for planned in passes)

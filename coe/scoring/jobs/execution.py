"""The steps of a job after its pilot sample: the models' passes, the certificate, and the result file."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as arrow

from coe.cascade.class_probabilities import scales_to_reference
from coe.cascade.evaluate import route
from coe.cascade.rare_classes import limit_for_rows, recall_losses
from coe.cascade.table_certificate import (
    answers_and_scores,
    count_reaching,
    gated_tier,
    last_passing_threshold,
    thresholds_passing_classes,
)
from coe.cascade.table_classes import labeled_by_last_model
from coe.members.checks.model_check import CheckedModels
from coe.members.label_scores import SetCodec
from coe.members.scores import deciding_scores, has_scores
from coe.scoring.batch_api import MAX_REQUESTS, BatchApi
from coe.scoring.jobs.column_order import save_order
from coe.scoring.jobs.consent import Consent
from coe.scoring.jobs.planning import JobPlanner
from coe.scoring.jobs.reuse import TierSupply
from coe.scoring.passes import PassWorkers, RowFilter, in_sample
from coe.scoring.result_file import ResultFile
from coe.scoring.results import BlockResults, cascade_results, result_table
from coe.scoring.store import OutputView, Scores
from coe.types import BoolArray, Cascade, IntArray, Pool, Tier
from coe.types.cascades import ProbabilityScale
from coe.types.jobs import BATCH_API, FirstTier, Job, Pass, TableCertificate
from coe.types.label_sets import set_name
from coe.types.recall_losses import RecallLoss

BATCH_BYTES = 2**27
"""The size in memory of the items of one batch at a provider."""

SCORE_COLUMNS = ("model", "model_score")


class JobExecutor:
    """Carries out a job whose pilot sample is complete, and records each result in its state.

    Attributes:
        checked: The job's models, other than its students.
        planner: Its planner.
    """

    def __init__(self, checked: CheckedModels, planner: JobPlanner, supply: TierSupply, consent: Consent) -> None:
        self.checked = checked
        self.planner = planner
        self._supply = supply
        self._consent = consent
        self._backends = planner.backends
        self._population = planner.population
        self._state = planner.backends.state
        self._runner = planner.backends.runner
        self._project = planner.backends.project

    def choose_cascade(self, certified: Cascade | None) -> Job:
        """Return the job with its cascade or first tier, and its baseline cost. Nothing is saved.

        A resumed job keeps its choice. Otherwise the project's `certified` cascade is used, if it is given.
        """
        job = self._state.job
        if job.first_tier is not None or job.cascade is not None:
            return job

        job = job.model_copy(update={"cascade": certified, "reused_rows": self._reused_rows()})
        if certified is None:
            job = self.planner.choose_first_tier(job)
        return job.model_copy(update={"baseline_usd": self._baseline_usd(job)})

    def commit(self, job: Job) -> None:
        """Save the result of `choose_cascade`, with the rows that its certificate will be about."""
        if job.first_tier is not None and self._state.job.first_tier is None:
            self._state.save_settled_rows(self._population.settled_rows)
        self._state.update(**job.model_dump(include={"baseline_usd", "reused_rows"}))
        self._state.update(first_tier=job.first_tier, cascade=job.cascade)

    def run_passes(self, planned: Mapping[str, Pass]) -> None:
        """Run each model on the rows that reach it. The first tier is certified before the reference model's pass."""
        job = self._state.job
        if job.first_tier is None:
            assert job.cascade is not None
            steps = [(model, index) for index, tier in enumerate(job.cascade.tiers) for model in tier.members]
        else:
            steps = [(model, 0) for model in job.first_tier.members]
            steps.append((job.reference, 1))

        deadline_s = time.monotonic() + (self.planner.deadline_s or math.inf)
        for model, tier in steps:
            with self._backends.open_workers(model, planned[model]) as workers:
                if model == job.reference and job.first_tier is not None and job.cascade is None:
                    self._certify(job.first_tier, workers)

                row_filter = self._population.rows_reaching(self._state.job, model)
                if self._backends.is_hosted(model):
                    expected_rows = self._prepare_requests(planned[model], tier, row_filter, deadline_s)
                else:
                    expected_rows = self._remaining_rows(model)

                tasks = self._runner.tasks(model, row_filter, workers.task_rows)
                self._runner.run(workers, tasks, expected_rows, tier, self._failure_check(model))

            self._state.update(completed_passes=tuple(dict.fromkeys((*self._state.job.completed_passes, model))))

    def check_unanswered_rows(self, *, prefers_reference: bool) -> None:
        """Raise `TooManyFailures` if the result would have too many rows without an answer."""
        cascade = self._state.job.cascade
        assert cascade is not None
        if not any(self._state.stores[model].n_failed for model in cascade.members):
            return

        n_failed = 0
        example = ""
        for outputs in self._runner.stored_outputs():
            errors = cascade_results(cascade, outputs, prefers_reference=prefers_reference).errors
            n_failed += len(errors)
            example = next(iter(errors.values()), example)
        self._state.failure_limit.check_total(n_failed, example)

    def fit_scales(self) -> tuple[ProbabilityScale, ...]:
        """Fit the first tier to the reference model's probabilities on the certification sample, if it has any."""
        job = self._state.job
        if job.cascade is None or job.certificate is None or not job.certificate.sampled:
            return ()

        classes = self._backends.pool.classes
        sample = OutputView(self._state.stores, self._population.draw_sample(job.certificate.sampled), classes)
        if sample[job.reference].probs is None or self._backends.pool.labels:
            return ()
        return scales_to_reference(job.cascade, sample, job.reference, len(classes))

    def write_result(self, output: ResultFile, scales: Sequence[ProbabilityScale], *, prefers_reference: bool) -> None:
        """Write the result file, and record the job as finished."""
        cascade = self._state.job.cascade
        assert cascade is not None
        source = self._runner.source
        id_names = self._project.id_columns
        id_columns = self._project.sample.copied
        answered_by_tier = np.zeros(len(cascade.tiers), dtype=np.int64)

        def tables() -> Iterator[Any]:
            for block, outputs in self._runner.blocks(id_names or self._runner.schema.features[:1]):
                results = cascade_results(cascade, outputs, prefers_reference=prefers_reference, scales=scales)
                answered_by_tier[:] += np.bincount(results.tier[results.answer >= 0], minlength=len(cascade.tiers))
                self._runner.progress(f"writing {output.name}", int(block.rows[-1]) + 1, source.rows)
                table = result_table(block, id_columns, results, self._backends.pool.classes)
                yield with_score_columns(table, cascade, outputs, results, self._backends.pool)

        output.check_unchanged()
        self._state.update(output=output.name)
        output.write(tables())
        save_order(self._project, self._runner.schema.features)

        n_errors = source.rows - int(answered_by_tier.sum())
        self._state.update(output_stamp=output.stamp, answered=tuple(answered_by_tier.tolist()), errors=n_errors)

    def _failure_check(self, model: str) -> Callable[[], None]:
        """Return a function that stops the job once too many rows have failed in the model that answers last."""
        cascade = self._state.job.cascade
        limit = self._state.failure_limit
        store = self._state.stores[model]
        answers_last = cascade is not None and cascade.tiers[-1].members == (model,) and not cascade.tiers[-1].carry

        def check() -> None:
            if answers_last and not limit.allows(store.n_failed):
                limit.check_total(store.n_failed, store.example_error())

        return check

    def _prepare_requests(self, planned: Pass, tier: int, row_filter: RowFilter, deadline_s: float) -> int:
        """Run a hosted model's batches, get consent for the ordinary requests, and return the number of their rows."""
        model = planned.model
        is_selected = self._runner.select(row_filter)

        cause = "the rows that reach it"
        if planned.node_type == BATCH_API or self._state.stores[model].pending_batches():
            self._run_batches(planned, tier, is_selected, deadline_s)
            cause = "the rows that no batch has answered, at the full price,"

        inventory = self._backends.inventory(model)
        sizes = inventory.request_bytes[inventory.requests(is_selected)].astype(np.int64)
        self._consent.cover(self._backends.hosted(model), sizes, cause)
        return int((is_selected & inventory.is_pending).sum())

    def _run_batches(self, planned: Pass, tier: int, is_selected: BoolArray, deadline_s: float) -> None:
        """Collect the batches that are at the provider, and submit the remaining rows if the plan says so."""
        runner = self._runner
        model = planned.model
        inventory = self._backends.inventory(model)
        rows = inventory.requests(is_selected & (planned.node_type == BATCH_API))

        step = f"waiting for the batches of {model}"
        expected_rows = len(rows) + int(inventory.is_batched.sum())
        n_done = 0

        def on_stored(scores: Scores, api: str) -> None:
            nonlocal n_done
            n_done += len(scores.rows)
            if len(scores.rows) or scores.fee_usd or scores.unpriced:
                runner.meter.record_task(model, api, tier, scores)
            runner.report_progress(step, n_done, max(expected_rows, n_done + 1))

        runner.report_progress(step, 0, max(expected_rows, 1))
        task_rows = min(MAX_REQUESTS, 1 + int(BATCH_BYTES / self._backends.read_cost.row_bytes))
        tasks = runner.tasks(model, lambda outputs: in_sample(outputs.rows, rows), task_rows)

        store = self._state.stores[model]
        api = BatchApi(self._backends.hosted(model), store, inventory.request_bytes, on_stored, self._backends.notify)
        api.run(tasks, rows, deadline_s - time.monotonic())
        runner.report_progress(step, n_done, n_done)

    def _certify(self, tier: FirstTier, workers: PassWorkers) -> None:
        """Run the reference model on the certification sample, and record the lowest threshold that passes.

        If none passes, the cascade is the reference model alone.
        """
        reference = workers.model
        sample = self._population.draw_sample(tier.sample_rows)
        tasks = self._runner.tasks(reference, lambda outputs: in_sample(outputs.rows, sample), workers.task_rows)
        self._runner.run(workers, tasks, len(sample), None)

        # Failed rows would count as differing, and could send the whole table to a reference model that is failing.
        store = self._state.stores[reference]
        n_failed = int((store.read(sample).answers < 0).sum())
        self._state.failure_limit.check_sample(n_failed, len(sample), store.example_error())

        accepted, differing = self._count_by_threshold(tier, reference, sample)
        guarantee = self._population.guarantee()
        n_allowed, class_limits = self._test_rare_classes(tier, sample, guarantee.delta)
        index = last_passing_threshold(guarantee, len(sample), differing[:n_allowed])

        tiers = [Tier(members=(reference,))]
        certificate = None
        if index is not None:
            tiers.insert(0, gated_tier(tier.members, tier.rule, tier.thresholds[index]))
            certificate = TableCertificate(
                max_differing=self._project.differs.at_most,
                confidence=self._project.confidence,
                accepted=int(accepted[index]),
                sampled=len(sample),
                differing=int(differing[index]),
                class_limits=tuple(class_limits.items()),
                recall_losses=self._recall_losses(Cascade(tiers=tuple(tiers)), sample, class_limits),
            )

        cascade = Cascade(tiers=tuple(tiers))
        self._state.update(cascade=cascade, certificate=certificate, baseline_usd=self._baseline_usd(self._state.job))
        self._supply.keep(tier, guarantee, sample, index)

    def _test_rare_classes(self, tier: FirstTier, sample: IntArray, delta: float) -> tuple[int, dict[str, float]]:
        """Return how many thresholds meet the limits of the rare classes, and these limits."""
        outputs = OutputView(self._state.stores, sample, self._backends.pool.classes)
        rare = self.planner.rare_classes(tier, outputs)
        _, scores = answers_and_scores(tier.members, tier.rule, outputs.outputs(tier.members))

        limits = {each.name: limit for each in rare if (limit := limit_for_rows(each.rows, delta))}
        return thresholds_passing_classes(rare, scores, tier.thresholds, delta), limits

    def _recall_losses(self, cascade: Cascade, sample: IntArray, limited: Collection[str]) -> tuple[RecallLoss, ...]:
        """Compare a cascade with its last model on the sampled rows that this model has answered."""
        if not len(sample):
            return ()

        classes = self._backends.pool.classes
        votes = OutputView(self._state.stores, sample, classes).outputs(cascade.members)
        votes = votes.rows(votes.answers[:, -1] >= 0)
        if not len(votes.answers):
            return ()

        table = labeled_by_last_model(votes, cascade.members, classes)
        return recall_losses(route(cascade, table).answer, table, cascade.members[-1], limited=limited)

    def _count_by_threshold(self, tier: FirstTier, reference: str, sample: IntArray) -> tuple[IntArray, IntArray]:
        """Count, for each threshold, the rows that the tier would answer and the differing ones in `sample`."""
        accepted = np.zeros(len(tier.thresholds), dtype=np.int64)
        differing = np.zeros(len(tier.thresholds), dtype=np.int64)
        for outputs in self._runner.stored_outputs():
            votes = outputs.outputs([*tier.members, reference])  # together, so that equal classes mean equal sets
            answers, scores = answers_and_scores(tier.members, tier.rule, votes.columns(range(len(tier.members))))
            is_sampled = in_sample(outputs.rows, sample)
            differs = answers != votes.answers[:, -1]

            accepted += count_reaching(scores[~outputs[reference].is_stored], tier.thresholds)
            differing += count_reaching(scores[is_sampled & differs], tier.thresholds)
        return accepted, differing

    def _remaining_rows(self, model: str) -> int:
        return sum(pending.rows for pending in self.planner.pending_passes(self._state.job) if pending.model == model)

    def _baseline_usd(self, job: Job) -> float | None:
        """Estimate the cost of the reference model alone from its outputs so far.

        Call this before the reference model's pass, since most of its later outputs are for unusually hard rows.
        """
        baseline = self.planner.baseline(job)
        return None if baseline is None else baseline.usd

    def _reused_rows(self) -> int:
        reference = self._state.job.reference
        return int(self._backends.inventory(reference).is_reused.sum()) if self._backends.is_hosted(reference) else 0


def with_score_columns(table: Any, cascade: Cascade, outputs: OutputView, results: BlockResults, pool: Pool) -> Any:
    """Append the model that answered each row, and its own score. The table is unchanged if no model has a threshold.

    Args:
        table: The block's results as an Arrow table.
        cascade: The cascade that answered.
        outputs: The stored outputs of its models for the block.
        results: Its answers and tiers.
        pool: The models.
    """
    if pool.labels:
        return with_label_columns(table, cascade, outputs, results, pool)
    if not has_scores(pool):
        return table

    models = np.full(len(outputs), None, dtype=object)
    scores = np.full(len(outputs), np.nan)
    for tier in range(len(cascade.tiers)):
        rows = np.flatnonzero((results.tier == tier) & (results.answer >= 0))
        stored = {name: outputs[name] for name in cascade.voters(tier)}
        votes = {
            name: (voter.answers[rows], None if voter.probs is None else voter.probs[rows])
            for name, voter in stored.items()
        }
        models[rows], scores[rows] = deciding_scores(votes, results.answer[rows], pool)

    names = [f"input_{name}" if name in SCORE_COLUMNS else name for name in table.column_names]
    columns = [arrow.array(models, arrow.string()), arrow.array(scores, from_pandas=True)]
    return arrow.table([*table.columns, *columns], names=[*names, *SCORE_COLUMNS])


def with_label_columns(table: Any, cascade: Cascade, outputs: OutputView, results: BlockResults, pool: Pool) -> Any:
    """Write each row's set into `answer` as a JSON list, and append a column `score_LABEL` for each label.

    The scores are those of the first model that voted for the answer. See `with_score_columns` for the arguments.
    """
    answers = table["answer"].to_pylist()
    scores = np.full((len(outputs), len(pool.labels)), np.nan)

    for tier in range(len(cascade.tiers)):
        votes = outputs.outputs(cascade.voters(tier)).answers
        for name, own_votes in zip(cascade.voters(tier), votes.T, strict=True):
            voter = outputs[name]
            is_open = (results.tier == tier) & (results.answer >= 0) & np.isnan(scores[:, 0])
            rows = np.flatnonzero(is_open & (own_votes == results.answer))
            if voter.probs is None or not len(rows):
                continue

            scores[rows], is_present = SetCodec(pool.member(name), pool).decode(voter.probs[rows], voter.answers[rows])
            for row, present in zip(rows.tolist(), is_present, strict=True):
                answers[row] = set_name(pool.labels[column] for column in np.flatnonzero(present))

    table = table.set_column(table.column_names.index("answer"), "answer", arrow.array(answers, arrow.string()))
    added = [f"score_{label}" for label in pool.labels]
    names = [f"input_{name}" if name in added else name for name in table.column_names]
    columns = [arrow.array(column, from_pandas=True) for column in scores.T]
    return arrow.table([*table.columns, *columns], names=[*names, *added])

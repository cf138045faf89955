"""A job from its table to its output: pilot sample, estimate, passes and certificate.

Every step reads what is stored and does only the rest, so the same call resumes an interrupted job.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from itertools import compress, islice

import numpy as np

from coe.deploy.services.project import ClassifierProject
from coe.errors import Problem, TooManyFailures, Unavailable
from coe.io.data.label_column import few
from coe.ledger.report.jobs import Estimate, JobBill
from coe.ledger.report.views.text import in_text
from coe.members.profiling.timing_sample import SAMPLE_ROWS
from coe.project import job_records as records
from coe.project.approval import Approved, ProjectPlan, approve
from coe.project.cache import digest
from coe.project.check.recall_text import plan_recall_losses, recall_warning
from coe.project.folder import locked
from coe.project.stages.long_texts import long_row_notes, uncertified_row_notes
from coe.scoring.batch_api import BatchApi
from coe.scoring.id_columns import FILE_COLUMN, is_formula, string_array
from coe.scoring.items import ItemSchema
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.consent import Consent
from coe.scoring.jobs.execution import JobExecutor
from coe.scoring.jobs.inputs import ScoreOptions, ScoringProject
from coe.scoring.jobs.model_checks import check_job_models
from coe.scoring.jobs.pilot import MIN_ROWS, Pilot, PilotRows
from coe.scoring.jobs.planning import JobPlanner
from coe.scoring.jobs.population import Population
from coe.scoring.jobs.reuse import TierSupply
from coe.scoring.jobs.state import JobState
from coe.scoring.jobs.table_sample import TableSample
from coe.scoring.passes import PassRunner
from coe.scoring.result_file import ResultFile
from coe.scoring.source import TableSource
from coe.scoring.store import OutputStore, Scores
from coe.types import Plan, Pool

MAX_SHOWN_LINES = 5


def run_job(
    project: ClassifierProject,
    table: str,
    destination: str,
    options: ScoreOptions,
    is_confirmed: Callable[[Estimate], bool],
) -> JobBill:
    """Score a table, or with `options.dry_run` only estimate the cost.

    Args:
        project: The project with the models.
        table: The path or URI of the table.
        destination: The path or URI of the result.
        options: The options of `coe.score`.
        is_confirmed: Called with each estimate; returns whether to continue.
    """
    source = TableSource(table, skip_malformed=options.skip_malformed)
    output = ResultFile(destination, source, escapes_formulas=options.escape_formulas, in_parts=options.parts)
    output.check_place()
    scoring = ScoringProject(project, source, options)

    approved = _approve_project_plan(project) if scoring.uses_certified else None
    plan = None if approved is None else approved.plan

    project.progress(f"reading {source.name}", 0, 1)
    sample = PilotRows.read(scoring, options.seed)
    output.check_schema(scoring.sample.copied)
    notes = TableNotes.collect(source, scoring.sample, sample.schema, output)
    reference = scoring.differs.of if plan is None else plan.workload.reference
    pool = _job_pool(project, sample.schema.pool, plan, reference, source.rows)
    long_rows = _long_row_notes(scoring, pool, sample)
    guarantee_notes = _guarantee_notes(project, plan, sample)
    notes = replace(notes, warnings=(*notes.warnings, *scoring.model_notes(), *long_rows, *guarantee_notes))

    with ExitStack() as stack:
        state = JobState(project, source, sample.schema, options.max_failed, stack)
        stack.enter_context(output.lock(project.cache.path(f"{records.JOBS}/locks")))
        state.open_job(pool, reference, _goal_key(scoring, plan, options), output, overwrite=options.overwrite)
        project.progress(f"reading {source.name}", 1, 1)
        if state.job.is_finished:
            return notes.add_to_bill(records.bill_of(project, state.job))

        runner = PassRunner(source, sample.schema, state.stores, state.open_meter(), project.progress)
        backends = Backends(scoring, options, pool, state, runner, sample.read_cost, stack)
        consent = Consent(
            source.name, runner.meter.budget, options.max_usd, lambda quote: is_confirmed(notes.add_to(quote))
        )
        pilot = Pilot(backends, sample, consent)
        check = partial(check_job_models, backends, pilot) if plan is None else project.stages.predictions.checked
        supply = TierSupply(backends, pilot, check)
        try:
            collect_abandoned_batches(backends)
            checked = supply.prepare(None if plan is None else plan.cascade)
            notes = replace(notes, warnings=(*notes.warnings, *checked.notes))

            planner = JobPlanner(backends, pilot, Population(backends, pilot), options.deadline_s)
            estimate = _run_steps(project, approved, JobExecutor(checked, planner, supply, consent), consent, output)
        except TooManyFailures:
            state.delete_failed_rows(backends.pool)
            raise

    return notes.add_to_bill(replace(records.bill_of(project, state.job), estimate=estimate))


def _approve_project_plan(project: ClassifierProject) -> Approved[ProjectPlan]:
    """Return the project's plan without its monitoring, which a job does not have."""
    with locked(project, "coe score"):  # the job itself writes only to its own files
        plan = project.plan()
        if plan.cascade != plan.cascade.unmonitored:
            plan = project.stages.plans.unmonitored_plan()
        return approve(ProjectPlan(project, plan, project.stages.students.log), "job")


def _run_steps(
    project: ClassifierProject,
    approved: Approved[ProjectPlan] | None,
    executor: JobExecutor,
    consent: Consent,
    output: ResultFile,
) -> Estimate:
    """Take a job from its pilot sample to its output, or in a dry run to its estimate, and return that estimate."""
    planner = executor.planner
    backends = planner.backends
    scoring = backends.project
    plan = None if approved is None else approved.plan
    certified = None if plan is None else plan.cascade

    if scoring.on_cluster and plan is None:
        backends.profiles = scoring.profile_models(backends.pool.members, planner.pilot.sample.shared.x[:SAMPLE_ROWS])
    elif scoring.on_cluster:
        backends.profiles = project.profiles()

    # Choose the cascade, and plan its passes.
    with backends.connect(to_run=False):
        job = executor.choose_cascade(certified)
        estimate = planner.estimate(job, backends.runner.meter.spent_usd)
    estimate = consent.with_limit(estimate, planner.largest_request_usd(estimate.passes))
    if backends.options.dry_run:
        return estimate

    consent.confirm(estimate)
    executor.commit(job)
    with backends.connect(to_run=True):
        executor.run_passes({planned.model: planned for planned in estimate.passes})

    executor.check_unanswered_rows(prefers_reference=plan is None)
    scales = plan.scales if plan is not None and plan.workload.is_label_free else executor.fit_scales()
    executor.write_result(output, scales, prefers_reference=plan is None)
    backends.state.clean_up()
    return estimate


def _long_row_notes(scoring: ScoringProject, pool: Pool, sample: PilotRows) -> Iterator[str]:
    """Yield the notes on the texts of the pilot sample that exceed a model's token limit."""
    if pool.is_text or pool.is_record:
        items = sample.shared.x
        name = "rows" if len(sample.shared) == scoring.source.rows else "random rows"
        yield from long_row_notes(scoring, pool, pool.members, items, digest(*items.flat), name)


def _guarantee_notes(project: ClassifierProject, plan: Plan | None, sample: PilotRows) -> Iterator[str]:
    """Yield the warnings about rare classes and long texts that the job's certificate does not protect."""
    if plan is None:
        return

    yield from uncertified_row_notes(plan, sample.shared.x)
    if losses := plan_recall_losses(project.file, project.stages, plan):
        yield recall_warning(plan.workload, losses)


def _job_pool(project: ClassifierProject, pool: Pool, plan: Plan | None, reference: str, n_rows: int) -> Pool:
    """Return the pool with only the models that the job may use."""
    if plan is not None:
        names = dict.fromkeys((*plan.cascade.members, reference))
        return pool.model_copy(update={"members": tuple(project.pool.member(name) for name in names)})
    if n_rows < MIN_ROWS:
        return pool.model_copy(update={"members": (pool.member(reference),)})
    return pool


def _goal_key(scoring: ScoringProject, plan: Plan | None, options: ScoreOptions) -> str:
    """Return the settings that distinguish jobs on the same table and models. The ids of stored jobs depend on it."""
    if plan is None:
        goal = str((scoring.differs, scoring.confidence, scoring.file.students, options.seed))
    else:
        goal = plan.cascade.tiers_fingerprint()
    if not options.escape_formulas:
        goal += " unescaped"
    if options.string_ids:
        goal += " string-ids"
    if options.parts:
        goal += " parts"
    return f"{goal} {scoring.id_columns}"


def collect_abandoned_batches(backends: Backends) -> None:
    """Put the answers of those batches that have ended into the cache. This job is billed for them."""
    for member in backends.pool.members:
        if backends.is_hosted(member.name):
            for store in backends.state.stores_of_other_tables(member):
                _collect(backends, member.name, store)


def _collect(backends: Backends, model: str, store: OutputStore) -> None:
    pending = store.pending_batches()
    if not pending:
        return

    def on_stored(scores: Scores, api: str) -> None:
        backends.runner.meter.record_task(model, api, None, scores)

    # The other table is gone, so a lost batch is priced as typical requests.
    hosted = backends.hosted(model)
    n_rows = 1 + max(int(rows.max()) for rows in pending.values())
    request_bytes = np.broadcast_to(np.uint32(hosted.pricer.mean_request_bytes), n_rows)
    try:
        BatchApi(hosted, store, request_bytes, on_stored, backends.notify).collect_ended()
    except Unavailable as error:
        backends.notify(f"The batches of an earlier job were not collected ({error}).")
        return

    if n_open := sum(map(len, store.pending_batches().values())):
        backends.notify(
            f"An earlier job still has {n_open:,} requests to {model} in open batches. "
            "Wait until they have ended, or those in this table are paid twice."
        )


@dataclass(frozen=True)
class TableNotes:
    """Sentences about a job's table."""

    remarks: tuple[str, ...]
    """How the columns are used. They precede the estimate."""
    warnings: tuple[str, ...]
    """What is left out, empty or changed. They precede the estimate, and are repeated in the bill."""

    @classmethod
    def collect(cls, source: TableSource, sample: TableSample, schema: ItemSchema, output: ResultFile) -> TableNotes:
        """Return the notes about a table whose sample has been read."""
        warnings = (
            *source.reader.notes,
            *_describe_malformed_lines(source, output),
            *sample.warnings(schema.features),
            *_describe_formulas(sample, schema.pool.classes, output),
        )
        return cls(tuple(_describe_columns(source, sample, schema)), warnings)

    def add_to(self, estimate: Estimate) -> Estimate:
        """Return an estimate whose text starts with the notes."""
        notes = [*self.remarks, *self.warnings]
        return replace(estimate, text=f"{in_text(notes, [])}\n\n{estimate.text}") if notes else estimate

    def add_to_bill(self, bill: JobBill) -> JobBill:
        """Return a bill with the warnings, and with all notes in its estimate."""
        estimate = None if bill.estimate is None else self.add_to(bill.estimate)
        return replace(bill, notes=(*self.warnings, *bill.notes), estimate=estimate)


def _describe_columns(source: TableSource, sample: TableSample, schema: ItemSchema) -> Iterator[str]:
    if len(schema.features) > 1 and schema.pool.is_array:
        yield f"The models get these columns, in this order: {few(schema.features)}."
    if sample.is_reordered:
        yield "The table's columns were put in the order of the models or of earlier jobs; --column sets another."

    if not sample.id_columns:
        others = [name for name in source.reader.columns if name not in schema.features]
        if len(source.reader.parts) > 1:
            others.append(f"{FILE_COLUMN} for the name of the part")
        examples = f", such as {few(others)}" if others else ""
        yield f"The output has no ID column, only `row`, the position in the table. --id copies a column{examples}."


def _describe_malformed_lines(source: TableSource, output: ResultFile) -> Iterator[str]:
    n_malformed = source.reader.n_malformed
    if n_malformed:
        yield f"Malformed lines that are skipped: {n_malformed:,}. The job lists them in {output.skipped_path}."
        for problem in islice(source.reader.malformed_lines(), MAX_SHOWN_LINES):
            yield str(Problem(problem.where, problem.rule, problem.found))


def _describe_formulas(sample: TableSample, classes: Sequence[str], output: ResultFile) -> Iterator[str]:
    if not output.escapes_formulas:
        return

    changed = [f"{column.n_formulas:,} values of '{column.name}'" for column in sample.copied if column.n_formulas]
    escaped_classes = compress(classes, is_formula(string_array(classes)).to_pylist())
    changed += [f"the answer '{name}'" for name in escaped_classes]
    if changed:
        yield (
            f"In {output.name}, an apostrophe precedes {' and '.join(changed)}, so that spreadsheets do not run them "
            "as formulas. To keep them unchanged, as a join needs, add --no-escape-formulas, and --overwrite if the "
            "file exists."
        )

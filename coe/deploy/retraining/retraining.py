"""One round of retraining, which `coe sample --recertify` runs if the project keeps a history of answers.

The new cascade is trained, certified and priced in a draft. If it does not replace the running one, the project's
students and results are untouched, so that `coe up` has nothing to do. `coe.cascade.rounds` has the rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows, Cost, Reason, Round, reason_to_replace
from coe.cost.money import dollars, monthly, monthly_invoice_usd
from coe.deploy.commands import Classifiers
from coe.deploy.retraining.answer_history import AnswerHistory
from coe.deploy.retraining.candidate import drafting
from coe.deploy.retraining.data_key import data_keys, describe_sample, replacement_notes
from coe.deploy.retraining.incumbent import Incumbent
from coe.deploy.retraining.round_sample import FreshSample, answer_sample, fresh_sample, refutes
from coe.deploy.retraining.sample_table import create_export_folder, write_sample
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.service_record import SharedRecord
from coe.errors import CannotCertify, Command, Infeasible, InvalidInput, Problem
from coe.io.storage import files
from coe.ledger.input_sample import Reservoir
from coe.project.answered_rows import write_answered_rows
from coe.project.exports import Export
from coe.project.file import FILE
from coe.project.folder import ProjectFolder, location
from coe.project.history import pin_notice
from coe.project.kind import Output
from coe.project.stages.error_budget import recorded_attempts
from coe.project.stages.input_dtype import with_input_dtype
from coe.project.stages.inputs import data_settings, read_rows
from coe.project.stages.round_files import RoundSettings, row_keys
from coe.project.store_entries import HELD_OUT_FILE, SETTINGS_FILE, TRAINING_FILE
from coe.types import Plan, Tokens
from coe.types.tables import PredictionTable

MIN_SAMPLE_ROWS = 100


def retrain(incumbent: Incumbent, record: SharedRecord, reservoirs: Sequence[Reservoir], now_s: float) -> Output:
    """Add the routers' samples to the history, and run a round if they have enough new queries.

    Raises:
        CannotCertify: The running cascade has to be replaced, but the cascade in `coe.yaml` fails the test.
        Infeasible: It has to be replaced, but no new plan meets the requirements.
    """
    try:
        output = _run_round(incumbent, record, reservoirs, now_s)
    except InvalidInput as error:
        if not any(str(Command("check", "--yes")) in str(problem.remedy) for problem in error.problems):
            raise

        # `coe check` would approve the fees for the current data, and not those of the round.
        remedy = f"approve them with `{Command('sample', '--recertify', '--yes')}`"
        raise InvalidInput(replace(problem, remedy=remedy) for problem in error.problems) from None

    notice = pin_notice(incumbent.project.cache)
    return replace(output, notes=[*output.notes, notice]) if notice and notice not in output.notes else output


def _run_round(incumbent: Incumbent, record: SharedRecord, reservoirs: Sequence[Reservoir], now_s: float) -> Output:
    _require_known_reference(incumbent)
    store = AnswerHistory(incumbent, now_s)
    store.add_samples(reservoirs)

    sample = fresh_sample(store, reservoirs)
    if sample is None:
        return _kept("The service has sampled no new queries.", "wait for queries")

    is_after_drift = sample.queries.restarted_s > store.history.released_until_s
    running = None if is_after_drift else incumbent.valid_plan()
    if waiting := _reason_to_wait(incumbent, sample, running):
        return waiting

    answered, tokens = answer_sample(store, sample)
    if running is not None and refutes(incumbent, running, answered):
        running = None

    rows = store.history.next_round(answered, is_after_drift=is_after_drift)
    if not incumbent.has_rows and store.project.file.trains_students and len(rows.training) < len(rows.calibration):
        rows = store.history.next_round(answered, is_after_drift=True)  # a new clone has no history either

    rows = rows._replace(training=store.latest(rows.training))
    return _Challenge(store, record, sample.queries, rows, tokens, running).run()


def _require_known_reference(incumbent: Incumbent) -> None:
    """Raise `InvalidInput` if a round needs more of the reference model than the service's record says."""
    if incumbent.has_rows:
        return

    project = incumbent.project
    name = project.file.reference
    if all(member.name != name or member.traits.is_server for member in incumbent.pool.members):
        rule = f"names another clone's sample, without which a round cannot plan {name}"
        remedy = f"run it in that clone, or copy {project.data_files[0].parent} from there"
        raise InvalidInput(Problem(location(project, "data"), rule, remedy=remedy))


def _reason_to_wait(incumbent: Incumbent, sample: FreshSample, running: Plan | None) -> Output | None:
    """Return the message on a sample that is not ready. Waiting spends no error budget, and the queries stay unused."""
    rows = len(sample.queries.rows)
    max_rows = sample.queries.max_rows

    # A much smaller sample than the running cascade's would hardly certify a cheaper one.
    min_rows = MIN_SAMPLE_ROWS
    if running is not None and running.cascade.certificate is not None:
        min_rows = max(min_rows, min(running.cascade.certificate.items, max_rows // 2))
        if shortfall := incumbent.expected_shortfall(rows):
            min_rows = max(min_rows, shortfall.advised_rows)

    if rows < min_rows:
        step = "wait for queries. If the sample stops growing, raise `input_hours` or `input_mib` in `service.ledger`"
        if min_rows > max_rows:
            step = f"set `service.ledger.input_rows` to {min_rows}, run `{Command('up')}`, and wait for queries"
        return _kept(f"The sample has {rows:,} new queries, and a round needs about {min_rows:,}.", step)

    if sample.is_being_answered and (missing := len(sample.unanswered)):
        reference = incumbent.project.file.reference
        text = f"In its idle time, {reference} has yet to answer {missing:,} of {rows:,} sampled queries."
        return _kept(text, "try again later. If the number does not fall, lower `service.ledger.input_rows`")
    return None


def _kept(reason: str, step: str) -> Output:
    return Output(f"Keeping the running cascade. {reason}", notes=[f"{FILE} is unchanged", f"next: {step}"])


@dataclass(frozen=True)
class _Challenge:
    """Trains and tests a new cascade, and adopts or discards it.

    Attributes:
        store: The history, with the project and its current data.
        record: The service's record, which is locked.
        queries: The round's sample.
        rows: Its division.
        tokens: The reference model's tokens for each row of the sample.
        running: The current plan; None if it has to be replaced.
    """

    store: AnswerHistory
    record: SharedRecord
    queries: Reservoir
    rows: Round
    tokens: Tokens | None
    running: Plan | None

    def run(self) -> Output:
        """Return the check of the new cascade, or the reason for keeping the running one."""
        project = self.store.project
        former = self.store.incumbent.list_data()

        folder = create_export_folder(project, self._oldest_query_s, self.store.now_s)
        data = self._write_sample(folder)

        with drafting(project, data, released_until_s=self.queries.rows[-1].at_s) as candidate, ExitStack() as undo:
            undo.callback(Export(folder).delete, project.folder, project.data_files)
            self._write_round(folder, candidate.results)
            plan = self._test(candidate.results)

            reason = None if plan is None else self._reason_to_replace(candidate.results, plan)
            if plan is None or reason is None:
                return _kept(self._describe(plan, None), "run the next round after more queries")

            undo.pop_all()
            ignored = candidate.commit(former)

        output = Classifiers(ProjectFolder(project.folder, project.progress, project.go_on)).check()
        text = f"Replacing the running cascade. {self._describe(plan, reason)}\n\n{output.prose}"
        return replace(output, prose=text, notes=replacement_notes(project, self._held_out_queries, ignored))

    def _test(self, candidate: ClassifierProject) -> Plan | None:
        """Return the new plan, or None if there is none and the running one may stay."""
        # An error in these steps costs neither the sample nor any error budget.
        candidate.predictions()
        candidate.profiles()
        with suppress(CannotCertify, Infeasible):  # the plan raises them again
            candidate.stages.cascades.candidate_front()

        self.store.record_round(self.queries)
        self.record.publish()

        try:
            return candidate.stages.plans.plan()
        except CannotCertify, Infeasible:
            if self.running is None:
                raise
            return None

    def _reason_to_replace(self, candidate: ClassifierProject, plan: Plan) -> Reason | None:
        priced = self.store.project if self.store.incumbent.has_rows else candidate
        running_cost = None if self.running is None else _cost_of(priced, self.running)
        return reason_to_replace(running_cost, _cost_of(candidate, plan))

    @property
    def _oldest_query_s(self) -> float:
        at_s = self.rows.training.at_s
        return float(at_s[at_s != OWN_ROWS_S].min(initial=self.queries.rows[0].at_s))

    @property
    def _held_out(self) -> AnsweredRows:
        return self.rows.calibration.followed_by(self.rows.certification)

    @property
    def _held_out_queries(self) -> Reservoir:
        return replace(self.queries, rows=self.queries.rows[-len(self._held_out) :])

    def _write_sample(self, folder: Path) -> dict[str, Any]:
        """Write the held-out queries, and return the keys of `data` that name them."""
        project = self.store.project
        settings = data_settings(project)
        incumbent = self.store.incumbent

        splits = ["calibration"] * len(self.rows.calibration) + ["certification"] * len(self.rows.certification)
        path, columns = write_sample(folder, self._held_out_queries, None, incumbent.features, settings.time, splits)

        dtype = {} if settings.dtype is None else {"dtype": settings.dtype}
        return data_keys(project, self.queries, path) | {"classes": list(incumbent.pool.classes)} | dtype | columns

    def _write_round(self, folder: Path, candidate: ClassifierProject) -> None:
        """Write the round's settings, training rows and answers beside its sample."""
        files.write(folder / SETTINGS_FILE, self._settings())
        write_answered_rows(folder / TRAINING_FILE, self.rows.training)

        read = with_input_dtype(candidate, data_settings(candidate), read_rows(candidate))
        assert len(read) == len(self._held_out), "each answer belongs to the row at its position"
        held_out = replace(self._held_out, keys=row_keys(read.items.tolist(), read.x))
        tokens = {} if self.tokens is None else {"tokens": self.tokens[-len(held_out) :]}
        write_answered_rows(folder / HELD_OUT_FILE, held_out, **tokens)

    def _settings(self) -> RoundSettings:
        project = self.store.project
        pool = self.store.incumbent.pool
        reference = pool.member(project.file.reference)

        has_probs = not np.isin(self._held_out.probs, (0, 1)).all()
        replies: tuple[str, ...] = (*pool.classes, "") if reference.logged else ()
        if self.store.incumbent.has_rows:
            students = project.stages.students
            has_probs = students.teacher_predictions.probs is not None
            if reference.logged and students.log is not None:
                replies = _typical_replies(students.log.replies(), students.teacher_predictions)

        return RoundSettings(
            reference=reference.name,
            classes=pool.classes,
            columns=pool.columns,
            logged=reference.logged,
            has_probs=has_probs,
            replies=replies,
            failed_rounds=self.rows.looks.questions,
            earlier_attempts=recorded_attempts(project.cache).questions,
        )

    def _describe(self, plan: Plan | None, reason: Reason | None) -> str:
        """Say what the round has used and found."""
        rows = f"The round used {describe_sample(self._held_out_queries)}"
        if self.store.project.file.trains_students:
            rows += f", and {len(self.rows.training):,} earlier rows for training"

        if plan is None:
            return f"No new cascade is certified and meets the requirements. {rows}."
        if self.running is None:
            return f"It no longer meets the guarantee. {rows}."

        verdict = "cheaper" if reason else "not cheaper"
        return f"The new one is certified and {verdict}: {_summary(plan)}, against {_summary(self.running)}. {rows}."


def _cost_of(project: ClassifierProject, plan: Plan) -> Cost:
    unit_costs = project.stages.cascades.unit_costs()

    # A student that this clone could not train has no price, which favors the running cascade.
    calls_usd = sum(share * unit_costs.get(name, 0.0) for name, share in plan.stats.calls.items())

    reference_usd = unit_costs[plan.workload.reference]
    return Cost(monthly_invoice_usd(plan), calls_usd / reference_usd if reference_usd else 1.0)


def _summary(plan: Plan) -> str:
    reference = plan.workload.reference
    return f"{dollars(monthly(plan).usd)} a month with {plan.stats.calls.get(reference, 0.0):.1%} sent to {reference}"


def _typical_replies(replies: Sequence[str], table: PredictionTable) -> tuple[str, ...]:
    """Return the reply of each class whose length is closest to the mean, followed by that of the unanswered rows."""
    answers = np.maximum(table.answers[:, 0], -1)
    lengths = np.array([len(reply) for reply in replies])

    typical = []
    for answer, name in (*enumerate(table.classes), (-1, "")):
        rows = np.flatnonzero(answers == answer)
        typical.append(replies[rows[np.abs(lengths[rows] - lengths[rows].mean()).argmin()]] if len(rows) else name)
    return tuple(typical)

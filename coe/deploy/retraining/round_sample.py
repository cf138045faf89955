"""The uniform sample of a retraining round, with an answer of the reference model to every query.

Escalated queries have their answers first, so the answered part of a sample is biased. A sample is therefore used whole
or not at all.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.cascade.evaluate import route
from coe.cascade.rounds import AnsweredRows, is_refuted
from coe.deploy.retraining.answer_history import AnswerHistory
from coe.deploy.retraining.incumbent import Incumbent
from coe.deploy.services.project import ClassifierProject
from coe.errors import Command, InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.ledger.answered_sample import SETTLING_S
from coe.ledger.input_sample import Reservoir, SampledInput, StoredAnswer, content_of, merge_reservoirs
from coe.members.base import make_runner
from coe.project.folder import announce
from coe.project.stages.log_tokens import extrapolated_tokens
from coe.project.stages.reference_answers import reference_predictions
from coe.project.stages.row_outputs import run_models
from coe.types import Plan, Pool, Tokens
from coe.types.tables import PredictionTable

STOPPED_AFTER_S = 900.0
"""A router that lacks answers saves its sample every few minutes. After this long without that, it has stopped."""
COUNTED_ROWS = 20
"""The requests that count a hosted model's tokens, if neither the data nor a missing answer does."""


class FreshSample(NamedTuple):
    """The queries that no round has used.

    Attributes:
        queries: A uniform sample of them, in time order.
        known: The reference model's answers, by input.
        is_being_answered: Whether the service is still asking for the missing answers.
    """

    queries: Reservoir
    known: Mapping[bytes, StoredAnswer]
    is_being_answered: bool

    @property
    def unanswered(self) -> list[SampledInput]:
        """The queries without an answer."""
        return [row for row in self.queries.rows if row.content not in self.known]


def fresh_sample(store: AnswerHistory, reservoirs: Sequence[Reservoir]) -> FreshSample | None:
    """Return the sample of the queries after the last round, or None if it has no row."""
    known = store.known_answers(reservoirs)
    uniform = [each for each in reservoirs if each.is_uniform and each.input_format == store.input_format]
    answering = [each for each in uniform if _is_answering(each, store)]

    queries = _merged_after(uniform, store.history.tested_until_s, store.now_s)
    if queries is None:
        return None

    # Nobody answers the rest of a stopped router's sample. If another router is at work, the period starts later.
    unanswered = {row for row in queries.rows if row.content not in known}
    abandoned = [each for each in uniform if not _is_answering(each, store) and not unanswered.isdisjoint(each.rows)]
    if answering and abandoned:
        queries = _merged_after(uniform, max(row.at_s for each in abandoned for row in each.rows), store.now_s)
    return None if queries is None else FreshSample(queries, known, bool(answering))


def _is_answering(reservoir: Reservoir, store: AnswerHistory) -> bool:
    answers = reservoir.answers
    if answers is None or not answers.is_answering or not store.is_from_reference(reservoir):
        return False

    is_complete = all(row.content in answers.by_input for row in reservoir.rows)
    return is_complete or store.now_s - answers.saved_s < STOPPED_AFTER_S


def _merged_after(reservoirs: Sequence[Reservoir], since_s: float, now_s: float) -> Reservoir | None:
    """Merge the queries after a time, without those that were too young for an answer when they were saved."""
    restarted_s = max((reservoir.restarted_s for reservoir in reservoirs), default=0.0)

    parts = []
    for reservoir in reservoirs:
        until_s = np.inf if reservoir.answers is None else reservoir.answers.saved_s - SETTLING_S
        rows = [row for row in reservoir.rows if since_s < row.at_s <= until_s]
        parts.append(replace(reservoir, rows=rows, restarted_s=restarted_s))

    merged = merge_reservoirs(parts, now_s)
    return merged if merged is not None and merged.rows else None


def answer_sample(store: AnswerHistory, sample: FreshSample) -> tuple[AnsweredRows, Tokens | None]:
    """Ask the reference model here for the missing answers, and add them to the history.

    Returns:
        All rows of the sample, and the model's tokens for each. Those of the served answers are estimated.

    Raises:
        InvalidInput: The model is too large for this machine, or its fees were not approved.
    """
    rows = sample.queries.rows
    known = dict(sample.known)

    missing = list({row.content: row for row in sample.unanswered}.values())
    incumbent = store.incumbent
    if (
        not (missing or incumbent.has_rows)
        and incumbent.pool.member(store.project.file.reference).traits.needs_approval
    ):
        missing = rows[:COUNTED_ROWS]

    counted = None
    counted_x = store.inputs_of(missing)
    if missing:
        counted = _ask_reference(incumbent, counted_x)
        answers = counted.answers[:, 0]
        one_hot = answers[:, None] == np.arange(len(counted.classes))
        probs = (one_hot if counted.probs is None else counted.probs[:, 0]).astype(np.float32)
        known |= {row.content: StoredAnswer(int(answers[n]), probs[n].tobytes()) for n, row in enumerate(missing)}
    elif incumbent.has_rows:
        counted = store.project.stages.students.teacher_predictions
        counted_x = store.project.stages.inputs.rows.x

    is_full = len(rows) == sample.queries.max_rows
    chance = max(-row.priority for row in rows) if is_full and len(rows) > 1 else sample.queries.threshold
    answered = store.rows_of(rows, known, chance, store.source)

    store.add(answered)
    store.save()
    return answered, _estimate_tokens(counted, counted_x, answered)


def _ask_reference(incumbent: Incumbent, x: NDArray[Any]) -> PredictionTable:
    project = incumbent.project
    data = _as_data(incumbent, x)
    pricing = incumbent.pricing(data)

    member = incumbent.pool.member(project.file.reference)
    pool = incumbent.pool.model_copy(update={"members": (member,)})
    lacking = f"has no answers of {member.name} to {len(x):,} sampled inputs"

    if member.logged and (pricing.is_server_on_gpus(member) or _is_too_large(project, pool)):
        remedy = (
            f"serve it as the last tier (`monitoring: audits`), run `{Command('up')}`, and try again after new queries"
        )
        raise InvalidInput(Problem("the service", f"{lacking}, and the model is too large to run here", remedy=remedy))

    announce(project, f"The service {lacking}, so the model is asked now.")
    if member.traits.is_api:
        return reference_predictions(project, pool, data, pricing.confirm_requests)

    pricing.confirm_requests(pool, len(x))
    return run_models(project, pool, data, partial(project.progress, f"running {member.name}"))


def _is_too_large(project: ClassifierProject, pool: Pool) -> bool:
    with closing(make_runner(pool.members[0], pool, project.folder)) as runner:
        return runner.inner.is_too_large()


def _as_data(incumbent: Incumbent, x: NDArray[Any]) -> DataSet:
    """Return live inputs as unlabeled rows in the format of the project's data."""
    return DataSet(
        x=x,
        y=np.full(len(x), -1),
        items=np.arange(1, len(x) + 1).astype(np.str_),
        splits=np.full(len(x), "certification"),
        classes=incumbent.pool.classes,
        sample="traffic",
        features=incumbent.features,
        columns=incumbent.pool.columns,
    )


def _estimate_tokens(counted: PredictionTable | None, counted_x: NDArray[Any], rows: AnsweredRows) -> Tokens | None:
    """Return the tokens of some rows, from the sizes of their inputs and the tokens of other rows."""
    if counted is None or counted.tokens is None:
        return None

    sizes = np.array([len(content_of(item)) for x in (counted_x, rows.x) for item in x])
    answers = np.concatenate([counted.answers[:, 0], rows.answers])
    tokens = extrapolated_tokens(counted.tokens[:, 0], np.arange(len(counted)), sizes, answers)
    return None if tokens is None else tokens[len(counted) :]


def refutes(incumbent: Incumbent, plan: Plan, sample: AnsweredRows) -> bool:
    """Return whether a uniform sample shows that a plan's cascade differs more often than its guarantee allows.

    A cascade with a hosted cheap model is not run, because that would need approval. Only its audits can refute it.
    """
    project = incumbent.project
    models = project.pool if incumbent.has_rows else incumbent.pool
    cascade = plan.cascade.unmonitored
    reference = plan.workload.reference
    cheap = tuple(models.member(name) for name in cascade.members if name != reference)
    sample = sample.rows(sample.answers >= 0)
    if not cheap or not len(sample) or any(member.traits.needs_approval for member in cheap):
        return False

    pool = models.model_copy(update={"members": cheap})
    table = run_models(project, pool, _as_data(incumbent, sample.x), partial(project.progress, "testing the cascade"))
    outputs: dict[str, Any] = {"answers": sample.answers[:, None], "probs": sample.probs[:, None], "tokens": None}
    of_reference = replace(table, members=(reference,), sources={}, **outputs)

    differing = int((route(cascade, table.beside(of_reference)).answer != sample.answers).sum())
    return is_refuted(differing, len(sample), plan.workload.max_accuracy_loss, plan.workload.delta)

"""A job's pilot sample: random rows on which the first tier is chosen, costs are measured and students learn."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.table_certificate import pilot_size
from coe.cost import formatting
from coe.io.data.dataset import DataSet
from coe.ledger.report.jobs import Estimate, usd_range
from coe.ledger.report.views.sections import Section
from coe.ledger.report.views.text import in_text
from coe.members.checks.staleness import FEW_ROWS, ROUNDING
from coe.members.predict import batch_size
from coe.members.profiling.stopwatch import time_call
from coe.members.profiling.timing_sample import lengths
from coe.members.students.row_division import MAX_TRAINING_ROWS
from coe.scoring.items import Items, ItemSchema
from coe.scoring.jobs.backends import PILOT_TASK_ROWS, Backends, ReadCost
from coe.scoring.jobs.consent import Consent
from coe.scoring.jobs.inputs import ScoringProject
from coe.scoring.passes import check_failure_rate, in_sample
from coe.scoring.source import rows_of
from coe.scoring.store import OutputView, Scores
from coe.scoring.workers import LocalLoader, Scorer
from coe.types import IntArray, Member

MIN_ROWS = 1000
"""The smallest table for which a cascade is tried. In a smaller one, the samples would be most of the rows."""
MAX_TRAINING_BYTES = 2**29
MAX_TRAINING_IMAGES = 1000
PREVIEW_ROWS = 4000
RETIME_BELOW_S = 0.5
"""A model that takes less time for the whole sample is timed again, since one delay would distort its cost."""
TIMED_RUNS = 4


@dataclass(frozen=True)
class PilotRows:
    """The items of the pilot sample, in random order."""

    schema: ItemSchema
    shared: Items
    """The items that all models answer."""
    training: Items
    """The items that only the reference model answers, to train its students."""
    read_cost: ReadCost
    seed: int

    @classmethod
    def read(cls, project: ScoringProject, seed: int) -> PilotRows:
        """Draw the sample, and infer the table's schema from it.

        Raises:
            InvalidInput: Most of its rows cannot be read.
        """
        source = project.source
        max_differing = 1.0 if project.uses_certified else project.differs.at_most
        n_shared = pilot_size(source.rows, max(2, len(project.file.models)), max_differing)
        rng = np.random.default_rng([seed, 0])
        rows = rng.choice(source.rows, n_shared + _training_size(project), replace=False)

        sample, scan_s = _time(partial(project.sample.read, rows, project.input_columns))
        schema = project.infer_schema(sample)

        n_used = min(len(rows), n_shared + MAX_TRAINING_IMAGES) if schema.has_images else len(rows)
        parts = np.split(np.arange(n_used), [n_shared])
        (shared, training), convert_s = _time(
            lambda: [schema.to_items(rows[part], rows_of(sample, part)) for part in parts]
        )
        check_failure_rate(source, len(shared.errors), n_shared, next(iter(shared.errors.values()), ""))

        empty = np.empty(0, dtype=np.str_)
        bytes_per_element = 4 if shared.x.dtype.kind == "f" else 1
        read_cost = ReadCost(
            scan_s=scan_s,
            row_s=convert_s / n_used,
            row_bytes=float(lengths(shared.x).mean()) * bytes_per_element,
            batch_rows=batch_size(DataSet(shared.x, rows, empty, empty, columns=schema.pool.columns)),
        )
        return cls(schema, shared, training, read_cost, seed)


class Pilot:
    """The pilot sample with the models' outputs for it.

    Call `run` to measure all models on it. If earlier jobs have measured the reference model, call `run_preview`
    instead, which pays for none of its answers.

    Attributes:
        rows: The ascending positions of the rows that the reference model has answered for the pilot sample.
        planning_rows: The ascending positions of the random rows from which the job's cost is estimated.
        is_preview: Whether those are rows that the reference model has not answered.
    """

    def __init__(self, backends: Backends, sample: PilotRows, consent: Consent) -> None:
        self._backends = backends
        self._state = backends.state
        self._runner = backends.runner
        self._consent = consent
        self.sample = sample

        self._shared_rows = _positions(sample.shared)
        self._pilot_rows_by_model: dict[str, int] = {}
        self.rows = self._shared_rows[:0]
        self.planning_rows = self._shared_rows
        self.is_preview = False

    def run(self, *, with_training_rows: bool) -> None:
        """Run all models on the rows that they have not answered yet, once the price of that is confirmed."""
        reference = self._state.job.reference
        items = {member.name: self.sample.shared for member in self._backends.pool.members}
        if with_training_rows:
            items[reference] = Items.concatenate([self.sample.shared, self.sample.training])

        errors = items[reference].errors
        self._state.failure_limit.check_sample(len(errors), len(items[reference]), next(iter(errors.values()), ""))
        self._confirm_requests({model: self._request_sizes(model, items[model]) for model in items})

        for model in items:
            self.run_model(model, items[model])
        self.rows = _positions(items[reference])
        self._pilot_rows_by_model[reference] = len(self.rows)
        self.planning_rows = self._shared_rows
        self.is_preview = False

    def run_preview(self, models: Sequence[str]) -> None:
        """Run a first tier on the pilot sample, and on random rows that the hosted reference model has not answered."""
        backends = self._backends
        pending = np.flatnonzero(backends.inventory(self._state.job.reference).is_pending)
        rng = np.random.default_rng([self.sample.seed, 2])
        preview = np.sort(rng.choice(pending, min(len(pending), PREVIEW_ROWS), replace=False))

        is_needed = np.zeros(self._runner.source.rows, dtype=np.bool_)
        is_needed[preview] = True
        is_needed[self._shared_rows] = True
        inventories = {model: backends.inventory(model) for model in filter(backends.is_hosted, models)}
        self._confirm_requests(
            {model: inventory.request_bytes[inventory.requests(is_needed)] for model, inventory in inventories.items()}
        )

        for model in models:
            self.run_model(model, self.sample.shared)
            with backends.open_workers(model) as workers:
                tasks = self._runner.tasks(model, lambda outputs: in_sample(outputs.rows, preview), workers.task_rows)
                self._runner.run(workers, tasks, len(preview), None)

        self.planning_rows = preview if len(preview) else self._shared_rows
        self.is_preview = True

    def run_model(self, model: str, items: Items) -> None:
        """Run a model on the items that it has not answered yet, and keep one that it answers as its probe."""
        store = self._runner.stores[model]
        pending = self._pending_indices(model, items)
        if items.errors:
            invalid_rows = np.array(sorted(items.errors))
            unstored = invalid_rows[~store.read(invalid_rows).is_stored].tolist()
            store.add(Scores.from_errors({row: items.errors[row] for row in unstored}))

        with self._backends.open_workers(model) as workers:
            size = workers.task_rows
            tasks = (items.select(pending[start : start + size]) for start in range(0, len(pending), size))
            self._runner.run(workers, tasks, len(pending), None, self._failure_check(model))

            if workers.offer is not None and store.count() * store.mean_row_s() < RETIME_BELOW_S:
                task = items.select(slice(size))
                runs = (scores for _ in range(TIMED_RUNS) for scores in workers.pool.map(iter([task])) if scores)
                self._backends.retimed_row_s[model] = min(scores.busy_s for scores in runs) / len(task)

        first_answered = int(np.argmax(self.stored_scores(model, items).answers >= 0))
        self._backends.probes[model] = items.x[[first_answered]]
        self._pilot_rows_by_model[model] = len(items)

    def open_store(self, member: Member) -> None:
        """Open a model's store, and empty it if the model no longer gives the stored outputs."""
        self._state.open_store(member)
        if self._has_changed(member.name):
            self._backends.notify(f"{member.name} no longer gives its stored answers, so they are discarded.")
            self._state.reset_cascade()
            self._state.stores[member.name].clear()

    def outputs(self, rows: IntArray | None = None) -> OutputView:
        """Return the outputs for some ascending positions; by default for the rows that all models answer."""
        return OutputView(self._runner.stores, self._shared_rows if rows is None else rows, self._backends.pool.classes)

    def stored_beyond(self, model: str) -> int:
        """Return the number of rows that a model has answered outside the pilot sample."""
        return max(0, self._runner.stores[model].count() - self._pilot_rows_by_model.get(model, 0))

    def stored_scores(self, model: str, items: Items) -> Scores:
        """Return the stored outputs in the order of the items."""
        order = np.argsort(items.rows)
        stored = self._runner.stores[model].read(items.rows[order])

        inverse = np.argsort(order)
        probs = None if stored.probs is None else stored.probs[inverse]
        return Scores(items.rows, stored.answers[inverse], probs)

    def load_locally(self, model: str) -> AbstractContextManager[Scorer]:
        """Load one copy of a model in this process."""
        loader = LocalLoader(self._backends.model_call(model), self._backends.project.folder)
        return loader()

    def _request_sizes(self, model: str, items: Items) -> IntArray:
        """Return the size of each request that a model needs for these items; none if it is not hosted."""
        if not self._backends.is_hosted(model):
            return items.rows[:0]

        x = items.x[self._pending_indices(model, items)]
        return self._backends.hosted(model).uncached_sizes(x) if len(x) else items.rows[:0]

    def _confirm_requests(self, sizes_by_model: Mapping[str, NDArray[Any]]) -> None:
        """Have the user confirm requests of these sizes, unless they cost nothing."""
        lines = []
        costs_usd = np.zeros(3)
        largest_usd = 0.0
        for model, sizes in sizes_by_model.items():
            if not len(sizes):
                continue

            pricer = self._backends.hosted(model).pricer
            usd = float(pricer.expected_usd(sizes).sum())
            costs_usd += (usd, *pricer.total_range_usd(sizes))
            largest_usd = max(largest_usd, float(pricer.upper_bound_usd(sizes).max()))

            lines.append(f"{model}: {len(sizes):,} requests, about {formatting.usd(usd)} ({pricer.basis}).")
            if model == self._state.job.reference:
                table_usd = usd / len(sizes) * self._runner.source.rows
                lines.append(f"At this price, all rows would cost {formatting.usd(table_usd)}.")
            lines.append(self._backends.describe_sent_columns(model))

        usd, low_usd, high_usd = costs_usd.tolist()
        if usd:
            heading = (
                f"The estimate needs a pilot sample, which costs about {formatting.usd(usd)} "
                f"({usd_range(low_usd, high_usd)}). The output reuses its answers."
            )
            text = in_text([heading], [Section("requests", "Requests", None, tuple(lines))])
            quote = Estimate(text, usd, True, low_usd=low_usd, high_usd=high_usd)
            self._consent.confirm(self._consent.with_limit(quote, largest_usd))

    def _failure_check(self, model: str) -> Callable[[], None]:
        """Return a function that judges the failures among the rows that a model answers from now on."""
        limit = self._state.failure_limit
        store = self._runner.stores[model]
        failed_before = store.n_failed
        # A resumed job retries the rows that have failed, which are random only together with those that have not.
        stored_before = store.count() if self._state.is_new else 0

        def check() -> None:
            if store.n_failed == failed_before:
                return

            example = store.example_error() or f"{model} gave no answer that is one of the classes"
            counts = (store.n_failed - failed_before, store.count() - stored_before)
            limit.check_majority(*counts, example)
            if model == self._state.job.reference:  # rows on which other models fail merely escalate
                limit.check_sample(*counts, example)

        return check

    def _has_changed(self, model: str) -> bool:
        """Return whether a local model no longer gives its stored outputs.

        This can happen to a function that reads files that no fingerprint covers.
        """
        shared = self.sample.shared
        answered = np.flatnonzero(self.stored_scores(model, shared).answers >= 0)[:FEW_ROWS]
        if not len(answered) or self._backends.is_hosted(model):
            return False

        items = shared.select(answered)
        with self.load_locally(model) as score:
            fresh = score(items)
            if _are_close(fresh, self.stored_scores(model, items)):
                return False
            if not _are_close(fresh, score(items)):
                return False  # the model is not deterministic

            # Outputs may depend on the other rows of a batch, so the first task is repeated as it was.
            first_task = shared.select(slice(max(PILOT_TASK_ROWS, self._backends.read_cost.batch_rows)))
            return not _are_close(score(first_task), self.stored_scores(model, first_task))

    def _pending_indices(self, model: str, items: Items) -> IntArray:
        """Return the indices of the items that have no stored output."""
        order = np.argsort(items.rows)
        is_stored = self._runner.stores[model].read(items.rows[order]).is_stored
        return np.sort(order[~is_stored])


def _positions(items: Items) -> IntArray:
    """Return the ascending positions of all rows, converted or not."""
    return np.sort(np.array([*items.rows, *items.errors], dtype=np.int64))


def _training_size(project: ScoringProject) -> int:
    """Return the number of rows to draw for training students."""
    source = project.source
    if not project.trains_students or source.rows < MIN_ROWS:
        return 0

    rows_in_memory = MAX_TRAINING_BYTES / max(1.0, source.row_bytes)
    return int(min(MAX_TRAINING_ROWS, source.rows / 5, 20 * math.sqrt(source.rows), rows_in_memory))


def _time[T](function: Callable[[], T]) -> tuple[T, float]:
    """Call a function, and return its result and the seconds that it would take on an idle machine."""
    results: list[T] = []
    seconds = time_call(lambda: results.append(function())).total_s
    return results[0], seconds


def _are_close(first: Scores, second: Scores) -> bool:
    if first.probs is None or second.probs is None:
        return bool((first.answers == second.answers).all())
    return bool(np.abs(first.probs - second.probs).max() <= ROUNDING)

"""Runs a plan's cascade in this process, for `Project.predict`."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.explanation import explain_answer
from coe.cascade.in_process import CascadeRun, Prediction
from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.input_tensors import split_into_items
from coe.io.data.records import RecordReader
from coe.members.base import Batch, Checked, make_runner
from coe.members.predict import BATCH_SIZE, answered
from coe.members.token_limits import LengthGuard
from coe.project.approval import Approved, ProjectPlan
from coe.router.certified_length import certified_length, skips_early_tiers
from coe.serving.http.handle_api import list_entries, parse_entries
from coe.serving.http.truncation import reject_long_texts
from coe.types import MISSING_VOTE, IntArray
from coe.types.label_sets import label_sets, set_name
from coe.types.records import Answer


class LocalCascade:
    """A cascade whose models are loaded when a query first reaches them.

    Args:
        approved: The plan, with its project.
        features: The names of the numeric columns in the models' order, if the data has names.
    """

    def __init__(self, approved: Approved[ProjectPlan], features: Sequence[str]) -> None:
        self.plan = approved.plan
        self._folder = approved.source.project.folder
        self._features = features
        self._runners: dict[str, Checked] = {}

    def predict(self, items: Any, *, details: bool = False) -> NDArray[Any]:
        """Return each item's class name, or None if all models abstain. With `details`, a dict that explains it."""
        rows = self._parse(items)
        batches = (np.stack(rows[start : start + BATCH_SIZE]) for start in range(0, len(rows), BATCH_SIZE))

        try:
            return np.array([name for batch in batches for name in self._answer(batch, details)], dtype=object)
        finally:
            self._close_deployments()

    def _close_deployments(self) -> None:
        """Release their connection to Ray, and the hardware of a bound deployment."""
        for name in reversed(list(self._runners)):  # a later one may use the connection of an earlier one
            if self.plan.pool.member(name).traits.is_deployment:
                self._runners.pop(name).close()

    def _parse(self, items: Any) -> list[Batch]:
        """Validate the items as the service does."""
        pool = self.plan.pool
        items = split_into_items(items, pool.tensors) if pool.tensors else items
        entries = list_entries(
            self._without_names(items) if hasattr(items, "columns") and not pool.is_record else items
        )
        records = RecordReader(pool.columns, pool.ignored_columns) if pool.columns else None
        if not len(entries):
            return []

        ids = map(str, itertools.count())
        parsed = parse_entries(entries, pool, ids, records, is_body=isinstance(items, Mapping), max_items=len(entries))
        if pool.token_limits:
            reject_long_texts(LengthGuard(pool.token_limits, self._folder), parsed)
        return list(parsed.values())

    def _without_names(self, frame: Any) -> Any:
        """Return a DataFrame as an array with the columns in the models' order."""
        columns = {str(name): name for name in frame.columns}
        if missing := [name for name in self._features if name not in columns]:
            raise InvalidInput(Problem("items", f"must have the columns {', '.join(missing)}", ", ".join(columns)))
        return np.column_stack([frame[columns[name]].to_numpy() for name in self._features or columns])

    def _answer(self, batch: Batch, details: bool) -> NDArray[Any]:
        """Answer a batch. As in the service, texts beyond the certified length go straight to the last tier."""
        max_length = certified_length(self.plan)
        if max_length is None or not skips_early_tiers(self.plan):
            return self._run(batch, details)

        is_long = np.array([len(text) > max_length for text in batch[:, 0]])
        answers = np.empty(len(batch), dtype=object)
        for rows, skips in ((is_long, True), (~is_long, False)):
            if rows.any():
                answers[rows] = self._run(batch[rows], details, skips_to_last_tier=skips)
        return answers

    def _run(self, batch: Batch, details: bool, *, skips_to_last_tier: bool = False) -> NDArray[Any]:
        """Return each answer's name, or None if it is missing. A set is its JSON list, even if it has no class."""
        classes = self.plan.pool.classes
        sets = label_sets(classes)
        run = CascadeRun(self.plan.cascade, (len(batch), len(classes)), partial(self._ask, batch), sets)
        routing = run.run_last_tier() if skips_to_last_tier else run.run()
        answers = routing.answer

        if sets is None:
            names = [classes[answer] for answer in np.maximum(answers, 0)]
        else:
            indicators = sets.indicators(answers, run.answers, run.probs)
            names = [set_name(itertools.compress(sets.labels, row)) for row in indicators]

        results = np.where(answers >= 0, np.array(names, dtype=object), np.array(None))
        if details:
            results[:] = list(map(self._explained, results, run.records(routing), strict=True))
        return results

    def _explained(self, name: str | None, record: Answer) -> dict[str, Any]:
        tiers = explain_answer(record, self.plan.cascade.off_peak, self.plan.pool.classes)
        return {"answer": name, "tier": record.tier + 1, "tiers": [tier.as_json() for tier in tiers]}

    def _ask(self, batch: Batch, name: str, rows: IntArray) -> Prediction:
        reply = self._runner(name).ask(batch[rows])
        answers = answered(reply.probs, reply.answers)
        if failed := int((answers == MISSING_VOTE).sum()):
            raise Unavailable(f"{name} did not answer {failed} of {len(rows)} items")
        return reply.probs, answers

    def _runner(self, name: str) -> Checked:
        if name not in self._runners:
            runner = make_runner(self.plan.pool.member(name), self.plan.pool, self._folder)
            runner.load()
            self._runners[name] = runner
        return self._runners[name]

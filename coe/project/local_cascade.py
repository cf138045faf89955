"""Runs a plan's cascade in this process, for `Project.predict`."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.decide import decide
from coe.cascade.evaluate import route, tier_outputs
from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.data.input_tensors import split_into_items
from coe.io.data.records import RecordReader
from coe.members.base import Batch, Checked, make_runner
from coe.members.predict import BATCH_SIZE, answered
from coe.members.token_limits import LengthGuard
from coe.router.certified_length import certified_length, skips_early_tiers
from coe.serving.http.handle_api import list_entries, parse_entries
from coe.serving.http.truncation import reject_long_texts
from coe.types import ABSTAINED, MISSING_VOTE, IntArray, Plan
from coe.types.label_sets import label_sets, set_name
from coe.types.tables import Outputs


class LocalCascade:
    """A cascade whose models are loaded when a query first reaches them.

    Args:
        plan: The plan.
        folder: The project folder.
        features: The names of the numeric columns in the models' order, if the data has names.
    """

    def __init__(self, plan: Plan, folder: Path, features: Sequence[str]) -> None:
        self.plan = plan
        self._folder = folder
        self._features = features
        self._runners: dict[str, Checked] = {}

    def predict(self, items: Any) -> NDArray[Any]:
        """Return each item's class name, or None if all models abstain."""
        rows = self._parse(items)
        batches = (np.stack(rows[start : start + BATCH_SIZE]) for start in range(0, len(rows), BATCH_SIZE))

        try:
            return np.array([name for batch in batches for name in self._answer(batch)], dtype=object)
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

    def _answer(self, batch: Batch) -> NDArray[Any]:
        """Answer a batch. As in the service, texts beyond the certified length go straight to the last tier."""
        max_length = certified_length(self.plan)
        if max_length is None or not skips_early_tiers(self.plan):
            return self._run_tiers(batch)

        is_long = np.array([len(text) > max_length for text in batch[:, 0]])
        answers = np.empty(len(batch), dtype=object)
        for rows, run in ((is_long, self._run_last_tier), (~is_long, self._run_tiers)):
            if rows.any():
                answers[rows] = run(batch[rows])
        return answers

    def _run_last_tier(self, batch: Batch) -> NDArray[Any]:
        cascade = self.plan.cascade
        votes = _Votes(len(batch), cascade.members, self.plan.pool.classes)

        for name in cascade.tiers[-1].members:
            votes.record(name, np.arange(len(batch)), self._runner(name), batch)
        decision = decide(cascade.tiers[-1], tier_outputs(cascade, len(cascade.tiers) - 1, votes))
        return votes.names_of(decision.answer)

    def _run_tiers(self, batch: Batch) -> NDArray[Any]:
        """Run each tier on the items that the routing so far sends to it."""
        cascade = self.plan.cascade
        votes = _Votes(len(batch), cascade.members, self.plan.pool.classes)

        pending = np.arange(len(batch))
        for index, tier in enumerate(cascade.tiers):
            for name in tier.members:
                votes.record(name, pending, self._runner(name), batch)

            routing = route(cascade, votes)
            pending = np.flatnonzero(routing.tier > index)
            if not len(pending):
                break
        return votes.names_of(routing.answer)

    def _runner(self, name: str) -> Checked:
        if name not in self._runners:
            runner = make_runner(self.plan.pool.member(name), self.plan.pool, self._folder)
            runner.load()
            self._runners[name] = runner
        return self._runners[name]


class _Votes:
    """The models' outputs for a batch. A model abstains on the items that it was not called for."""

    def __init__(self, items: int, members: Sequence[str], classes: tuple[str, ...]) -> None:
        self._members = members
        self._classes = classes
        self._sets = label_sets(classes)
        self._answers = np.full((items, len(members)), ABSTAINED, dtype=np.int64)
        self._probs = np.zeros((items, len(members), len(classes)), dtype=np.float32)

    def __len__(self) -> int:
        return len(self._answers)

    def record(self, name: str, rows: IntArray, runner: Checked, batch: Batch) -> None:
        reply = runner.ask(batch[rows])
        answers = answered(reply.probs, reply.answers)
        if failed := int((answers == MISSING_VOTE).sum()):
            raise Unavailable(f"{name} did not answer {failed} of {len(rows)} items")

        column = self._members.index(name)
        self._answers[rows, column] = answers
        self._probs[rows, column] = reply.probs
        if self._sets is not None:
            self._sets.separate(self._answers, self._probs)

    def names_of(self, answers: IntArray) -> NDArray[Any]:
        """Return each answer's name, or None if it is missing. A set is its JSON list, even if it has no class."""
        if self._sets is None:
            names = [self._classes[answer] for answer in np.maximum(answers, 0)]
        else:
            indicators = self._sets.indicators(answers, self._answers, self._probs)
            names = [set_name(itertools.compress(self._sets.labels, row)) for row in indicators]
        return np.where(answers >= 0, np.array(names, dtype=object), np.array(None))

    def outputs(self, members: Sequence[str]) -> Outputs:
        columns = [self._members.index(name) for name in members]
        return Outputs(self._answers[:, columns], self._probs[:, columns])

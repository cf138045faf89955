"""The rows that a job's certificate is about, and the random sample of them that tests it.

A row whose reference answer is already known keeps that answer, so it cannot differ. Such rows are no random subset:
most were escalated by an earlier job. They are therefore left out of the population, which is fixed before the sample
is drawn. Given the population and the first tier, the test is exact, wherever the students' training rows came from.
"""

from __future__ import annotations

import numpy as np

from coe.cascade.evaluate import route
from coe.cascade.table_certificate import TableGuarantee
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.pilot import Pilot
from coe.scoring.passes import RowFilter, in_sample
from coe.scoring.store import OutputView
from coe.types import BoolArray, IntArray
from coe.types.jobs import Job


class Population:
    """The rows that are neither in the pilot sample nor settled by an answer of the hosted reference model.

    Attributes:
        settled_rows: The ascending positions of the settled rows outside the pilot sample.
        size: The number of rows in the population.
    """

    def __init__(self, backends: Backends, pilot: Pilot) -> None:
        self._backends = backends
        self._state = backends.state
        self._pilot = pilot

        self.settled_rows = self._find_settled_rows()
        self._excluded_rows = np.union1d(pilot.rows, self.settled_rows)
        self.size = self._state.job.rows - len(self._excluded_rows)

    def guarantee(self) -> TableGuarantee:
        """Return the limit on the population's rows that differ.

        A kept tier has the budget of the whole table, most of whose rows it answered before, and its thresholds are no
        looser than they were then. A new tier has no such bound. It gets no budget from settled rows, or a few new
        rows could use up that of the whole table.
        """
        project = self._backends.project
        job = self._state.job
        n_rows = job.rows if job.reuses == "tier" else job.rows - len(self.settled_rows)
        return TableGuarantee.excluding_pilot(n_rows, n_rows - self.size, project.differs.at_most, project.confidence)

    def draw_sample(self, size: int) -> IntArray:
        """Return ascending positions, drawn without replacement. A resumed job draws the same ones."""
        job = self._state.job
        stream = [self._pilot.sample.seed, 1]
        if job.reuses != "nothing" or len(self.settled_rows):  # earlier samples have shaped the tier or the population
            stream += [1 + job.draw, len(self.settled_rows)]
        ranks = np.sort(np.random.default_rng(stream).choice(self.size, size, replace=False))

        # A row's position is its rank in the population, plus the number of excluded rows before it.
        others_before_excluded_row = self._excluded_rows - np.arange(len(self._excluded_rows))
        return ranks + np.searchsorted(others_before_excluded_row, ranks, side="right")

    def rows_reaching(self, job: Job, model: str) -> RowFilter:
        """Return a filter for the rows that a model has to answer, which depend only on the models before it."""

        def row_filter(outputs: OutputView) -> BoolArray:
            is_excluded = in_sample(outputs.rows, self._excluded_rows)
            if job.first_tier is not None and model in job.first_tier.members:
                return ~is_excluded

            assert job.cascade is not None
            if model == job.cascade.members[0]:
                return np.ones(len(outputs), dtype=np.bool_)

            is_asked: BoolArray = route(job.cascade, outputs).asked[:, job.cascade.members.index(model)]
            return is_asked if job.first_tier is None else is_asked | is_excluded

        return row_filter

    def _find_settled_rows(self) -> IntArray:
        """Return the settled rows: those that were saved with the first tier, or else those that are settled now."""
        if self._state.job.first_tier is not None:
            saved = self._state.read_settled_rows()
            if saved is not None:
                return saved
            self._state.reset_cascade()

        reference = self._state.job.reference
        if self._backends.project.uses_certified or not self._backends.is_hosted(reference):
            return self._pilot.rows[:0]
        return np.setdiff1d(np.flatnonzero(self._backends.inventory(reference).is_answered), self._pilot.rows)

"""Passes over a table: the rows that a model still has to answer go to its workers, and the outputs to its store."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

import numpy as np

from coe.cost.formatting import usd
from coe.cost.machines import HERE
from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import InvalidInput, Problem
from coe.io.data.table_reader import BLOCK_ROWS
from coe.ledger import Ledger
from coe.scoring.budget import Budget
from coe.scoring.items import Items, ItemSchema
from coe.scoring.source import Block, TableSource
from coe.scoring.store import OutputStore, OutputView, Scores
from coe.scoring.workers import WorkerPool
from coe.types import BoolArray, IntArray, Offer
from coe.types.records import BatchRun, NodeSpan

MAX_PROBABILITIES = 2**22
"""The limit on rows times classes in one block."""
RENT_LOOKAHEAD_S = 5.0
"""The time for which the budget must still cover the nodes, since it is checked only once a second."""

RowFilter = Callable[[OutputView], BoolArray]
"""A function that selects, among some rows, those that a model has to answer."""


@dataclass
class PassWorkers:
    """The workers of one model's pass, with the size of their tasks and the nodes that they are billed for."""

    model: str
    pool: WorkerPool
    task_rows: int
    node_type: str
    offer: Offer | None = None
    """None for a hosted model."""
    count_nodes: Callable[[], int] = lambda: 1
    """Returns the number of nodes that hold a worker now."""
    billed_until_s: float = field(default_factory=time.time)
    """The time up to which the nodes are in the ledger."""


class CostMeter:
    """The spending of a job, which is written to the ledger as it happens.

    It charges rent to the budget. Hosted models charge their fees themselves, between the requests of a task.
    """

    def __init__(self, ledger: Ledger, spent_usd: float, budget: Budget) -> None:
        self._ledger = ledger
        self.spent_usd = spent_usd
        self.budget = budget

    def record_node_time(self, offer: Offer, nodes: int, start_s: float, end_s: float) -> None:
        """Record that some nodes were in use from `start_s` to `end_s`."""
        if not nodes or end_s <= start_s:
            return

        self._ledger.append(NodeSpan(offer.node_type, nodes, offer.usd_per_hour, start_s, end_s))
        rent_usd = nodes * offer.usd_per_hour * (end_s - start_s) / SECONDS_PER_HOUR
        self.spent_usd += rent_usd
        if offer.node_type == HERE:
            self.budget.charge_local_time(rent_usd)
        else:
            self.budget.charge(rent_usd)

    def record_task(self, model: str, node_type: str, tier: int | None, scores: Scores) -> None:
        """Record a finished task. `tier` is None for a task of a sample, which the ledger marks as an audit."""
        started_s = time.time() - scores.busy_s
        prompt_tokens, completion_tokens = scores.tokens
        run = BatchRun(tier or 0, model, node_type, 1.0, len(scores.rows), started_s, scores.busy_s)._replace(
            fee_usd=scores.fee_usd,
            audit=tier is None,
            prompt_tokens=prompt_tokens,
            completion_tokens=completion_tokens,
            unpriced=scores.unpriced,
        )

        self._ledger.append(run)
        self.spent_usd += scores.fee_usd
        self._ledger.flush()


@dataclass(frozen=True)
class PassRunner:
    """Runs models over a table, stores their outputs and meters their cost."""

    source: TableSource
    schema: ItemSchema
    stores: Mapping[str, OutputStore]
    meter: CostMeter
    progress: Callable[[str, int, int], None]

    def blocks(self, columns: tuple[str, ...]) -> Iterator[tuple[Block, OutputView]]:
        """Yield each block of the table with at least these columns, and the stored outputs for its rows."""
        for block in self.source.blocks(columns, self._block_rows):
            yield block, OutputView(self.stores, block.rows, self.schema.pool.classes)

    def stored_outputs(self) -> Iterator[OutputView]:
        """Yield the stored outputs for all rows, without reading the table."""
        for start in range(0, self.source.rows, self._block_rows):
            rows = np.arange(start, min(self.source.rows, start + self._block_rows))
            yield OutputView(self.stores, rows, self.schema.pool.classes)

    def select(self, row_filter: RowFilter) -> BoolArray:
        """Return for each row of the table whether a filter selects it."""
        return np.concatenate([row_filter(outputs) for outputs in self.stored_outputs()])

    def tasks(self, model: str, row_filter: RowFilter, task_rows: int) -> Iterator[Items]:
        """Yield the selected rows that have no stored output, in tasks of `task_rows` rows.

        Rows that cannot be converted are stored as errors.
        """
        pieces: list[Items] = []
        n_buffered = 0
        for block, outputs in self.blocks(self.schema.features):
            is_pending = ~outputs[model].is_stored
            if not is_pending.any():
                continue

            remaining = np.flatnonzero(is_pending & row_filter(outputs))
            while len(remaining):
                indices, remaining = np.split(remaining, [task_rows - n_buffered])
                piece = self.schema.to_items(block.rows[indices], block.take(indices))
                if piece.errors:
                    self.stores[model].add(Scores.from_errors(piece.errors))

                pieces.append(piece)
                n_buffered += len(piece.rows)
                if n_buffered == task_rows:
                    yield Items.concatenate(pieces)
                    pieces = []
                    n_buffered = 0

        if n_buffered:
            yield Items.concatenate(pieces)

    def run(
        self,
        workers: PassWorkers,
        tasks: Iterator[Items],
        expected_rows: int,
        tier: int | None,
        check_failures: Callable[[], None] = lambda: None,
    ) -> None:
        """Run tasks, and store and bill their outputs.

        Args:
            workers: The workers of the model.
            tasks: The items to score.
            expected_rows: The approximate number of rows in all tasks.
            tier: The tier that is billed, or None for a sample.
            check_failures: Called after each task is stored, to stop the job if too many rows have failed.
        """
        model = workers.model
        step = f"sampling with {model}" if tier is None else f"scoring with {model}"
        n_done = 0

        for scores in workers.pool.map(tasks):
            self._bill_nodes(workers)
            if scores is not None:
                self.meter.record_task(model, workers.node_type, tier, scores)
                n_done += len(scores.rows)
                self.stores[model].add(scores)
                if scores.interruption:
                    raise scores.interruption
                check_failures()

            self._check_rent(workers)
            self.report_progress(step, n_done, max(expected_rows, n_done + 1))

        if n_done:
            self.report_progress(step, n_done, n_done)

    def report_progress(self, step: str, done: int, total: int) -> None:
        """Report the progress of a step, with the dollars spent so far."""
        self.progress(f"{step}\t{usd(self.meter.spent_usd)}", done, total)

    def _check_rent(self, workers: PassWorkers) -> None:
        """Stop the job if the budget does not cover the nodes until the next check."""
        budget = self.meter.budget
        if workers.offer is None or (workers.node_type == HERE and not budget.is_fixed):
            return

        usd_per_s = workers.count_nodes() * workers.offer.usd_per_hour / SECONDS_PER_HOUR
        if usd_per_s and usd_per_s * RENT_LOOKAHEAD_S > budget.remaining_usd:
            raise budget.exceeded(f"more time for {workers.model} would exceed it")

    def _bill_nodes(self, workers: PassWorkers) -> None:
        now_s = time.time()
        if workers.offer is not None:
            self.meter.record_node_time(workers.offer, workers.count_nodes(), workers.billed_until_s, now_s)
        workers.billed_until_s = now_s

    @property
    def _block_rows(self) -> int:
        return max(1, min(BLOCK_ROWS, MAX_PROBABILITIES // len(self.schema.pool.classes)))


def in_sample(rows: IntArray, sample: IntArray) -> BoolArray:
    """Return `np.isin(rows, sample)` for consecutive rows and an ascending sample."""
    low, high = np.searchsorted(sample, [rows[0], rows[-1] + 1])
    mask = np.zeros(len(rows), dtype=np.bool_)
    mask[sample[low:high] - rows[0]] = True
    return mask


def check_failure_rate(source: TableSource, n_failed: int, n_rows: int, example: str) -> None:
    """Raise `InvalidInput` if most rows of a random sample have failed."""
    if 2 * n_failed > n_rows:
        rule = f"{n_failed:,} of {n_rows:,} random rows fail, so the job was stopped. For example: {example}"
        raise InvalidInput(Problem(source.name, rule))

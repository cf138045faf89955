"""A batch in flight: it collects the members' votes and determines when the tier should count them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol

import numpy as np

from coe.router.queries import Batch, Query, Votes
from coe.router.timeouts import Timeout
from coe.router.trail import BatchVotes
from coe.router.voting import TierRule
from coe.types import MISSING_VOTE, BoolArray, IntArray, Probabilities
from coe.types.causes import Cause


class BatchOwner(Protocol):
    """The tier that sent a batch."""

    def settle(self, batch: PendingBatch, *, is_final: bool, mask: BoolArray | None) -> None:
        """Decide the queries in `mask` whose outcome is certain, or all of them if `is_final`."""

    def call_next_members(self, batch: PendingBatch) -> None:
        """Start the batch's next round of calls, or end the batch."""


class PendingBatch:
    """Queries that were sent to a tier's members together, with the votes so far.

    The arrays have one row per query and one column per member of this tier. `answers` and `probs` have further
    columns for the votes that are carried from earlier tiers.

    Members are called in rounds. A parallel tier calls all of them in one round, and a staged tier calls one per round.
    Votes that arrive in the same iteration of the event loop are counted together.

    Args:
        tier: The tier that counts the votes and calls the members.
        queries: The queries in the batch.
        items: Their stacked items.
        votes: The initial answers and probabilities, including the votes that are carried from earlier tiers.
        members: The number of members in this tier. They have the first columns.
        min_votes: The fewest new votes that can decide a query.
        due_s: For each query, the time at which the tier stops waiting for votes.
        clock: The router's clock.
        on_end: Called once when the batch ends, with the router's internal error if there was one.
        has_large_items: Whether a timeout is due to the queries, and not to the replica.
        rules: The rules that decide the queries, each with a mask of its rows, or None for all rows.
    """

    def __init__(
        self,
        tier: BatchOwner,
        queries: Sequence[Query],
        items: Batch,
        *,
        votes: tuple[IntArray, Probabilities],
        members: int,
        min_votes: int,
        due_s: Sequence[float],
        clock: Callable[[], float],
        on_end: Callable[[PendingBatch, Exception | None], None],
        has_large_items: bool = False,
        rules: Sequence[tuple[TierRule, BoolArray | None]] = (),
    ) -> None:
        self.queries = queries
        self.rules = rules
        self.items = items
        self.is_audit = queries[0].audited_answer is not None
        self.has_large_items = has_large_items
        self.has_timed_out = False
        """Whether a call got no reply within the latency SLO."""
        self.is_split = False
        """Whether a member has got its rows in several calls."""
        self.loop = asyncio.get_running_loop()
        self._tier = tier
        self._clock = clock
        self._on_end = on_end
        self._has_ended = False

        # Votes
        self.answers, self.probs = votes
        self.requested = np.zeros((len(queries), members), dtype=np.bool_)
        """A mask of the votes that were requested from this tier's members."""
        self.failed = np.zeros((len(queries), members), dtype=np.bool_)
        """A mask of the requested votes that will never come."""
        self.causes: dict[tuple[int, int], Cause] = {}
        """Why they will not, by row and column. A vote without an entry was still outstanding when it was due."""
        self.votes = BatchVotes(self.answers, self.probs, self.failed, members, late={})
        """What a query keeps of the batch, to explain its answer."""
        self.undecided = np.ones(len(queries), dtype=np.bool_)
        """A mask of the queries that have not left the tier."""
        self.undecided_count = len(queries)
        self._all_rows = np.arange(len(queries))
        self._min_votes = min_votes

        # The current round
        self.rounds = 0
        """The number of rounds that have started."""
        self._members_called = 0
        self._members_pending: set[int] = set()
        self._other_calls: list[int] = []
        """A member's column for each of its further calls in this round, which have only some of the rows."""
        self._is_last_round = False
        self._count_votes_handle: asyncio.Handle | None = None

        # Timeouts
        self._due_s = np.array(due_s)
        self._latest_due_s = max(due_s)
        first_timeout_s = max(0.0, min(due_s) - clock())
        self._timer = Timeout(self.loop, first_timeout_s, partial(self.run_guarded, self._settle_overdue))

    @property
    def undecided_rows(self) -> IntArray:
        """The rows of the queries that have not left the tier."""
        if self.undecided_count == len(self.queries):
            return self._all_rows
        return np.flatnonzero(self.undecided)

    def undecided_among(self, rows: IntArray) -> IntArray:
        """Return those of `rows` whose queries have not left the tier."""
        if self.undecided_count == len(self.queries):
            return rows
        return rows[self.undecided[rows]]

    def awaits(self, rows: IntArray, column: int) -> bool:
        """Return whether any of `rows` still waits for a member's vote."""
        return not self._has_ended and column in self._members_pending and bool(self.undecided[rows].any())

    def latest_due_s(self, rows: IntArray) -> float:
        """Return the time after which none of `rows` waits for votes."""
        if len(rows) == len(self.queries):
            return self._latest_due_s
        return float(self._due_s[rows].max())

    def start_round(self, columns: Sequence[int], rows: IntArray, *, is_last: bool) -> None:
        """Expect votes on `rows` from the members in `columns`."""
        self.rounds += 1
        self._members_called = len(columns)
        self._members_pending = set(columns)
        self._is_last_round = is_last
        self.requested[rows[:, np.newaxis], columns] = True

    def expect_another_call(self, columns: Sequence[int]) -> None:
        """Wait for one more result from the members in `columns`, each of which may decide its own rows."""
        self._other_calls += columns
        self.is_split = True

    def add_votes(self, rows: IntArray, column: int, votes: Votes) -> None:
        """Store one member's votes on `rows`. Votes on queries that have left the tier decide nothing."""
        if self.undecided_count < len(self.queries):
            for row, answer in zip(rows.tolist(), votes.answers.tolist(), strict=True):
                self.votes.late[row, column] = answer

        if self._has_ended or column not in self._members_pending:
            return

        if self.undecided_count < len(self.queries):
            votes = votes.rows(self.undecided[rows])
            rows = self.undecided_among(rows)

        self.answers[rows, column] = votes.answers
        self.probs[rows, column] = votes.probs
        self._on_member_done(column)

    def mark_failed(self, rows: IntArray, column: int, cause: Cause) -> None:
        """Record that one member's call has ended without votes on `rows`."""
        if not self._has_ended and column in self._members_pending:
            self.mark_missing(rows, column, cause)
            self._on_member_done(column)

    def mark_missing(self, rows: IntArray, column: int, cause: Cause) -> None:
        """Record that one member will not vote on `rows`, though it may on others."""
        rows = self.undecided_among(rows)
        self.failed[rows, column] = True
        self.causes.update({(row, column): cause for row in rows.tolist()})

    def run_guarded(self, step: Callable[[], None]) -> None:
        """Run a step of the batch. An internal error ends the batch, so that its clients do not wait forever."""
        try:
            step()
        except Exception as error:
            self.end(error)

    async def await_guarded(self, step: Coroutine[Any, Any, None]) -> None:
        """Await a step of the batch. An internal error or a cancellation ends the batch."""
        try:
            await step
        except asyncio.CancelledError:
            self.end()
            raise
        except Exception as error:
            self.end(error)

    def end(self, error: Exception | None = None) -> None:
        """Stop collecting votes. If there is an `error`, all queries without a result fail with it."""
        if self._has_ended:
            return
        self._has_ended = True

        self._timer.cancel()
        if self._count_votes_handle is not None:
            self._count_votes_handle.cancel()

        if error is not None:
            for query in self.queries:
                if not query.result.done():
                    query.result.set_exception(error)
        self._on_end(self, error)

    def _on_member_done(self, column: int) -> None:
        """Count the votes if the round is complete, or schedule a count if an early decision is possible."""
        if column in self._other_calls:
            self._other_calls.remove(column)
            self._count_votes()
            return

        self._members_pending.remove(column)
        members_done = self._members_called - len(self._members_pending)

        if not self._members_pending:
            self._count_votes()
        elif self._count_votes_handle is None and members_done >= self._min_votes:
            # More votes may arrive in this iteration of the event loop.
            self._count_votes_handle = self.loop.call_soon(self.run_guarded, self._count_votes)

    def _count_votes(self) -> None:
        """Let the tier decide the queries whose outcome is certain."""
        if self._count_votes_handle is not None:
            self._count_votes_handle.cancel()
            self._count_votes_handle = None

        is_final = not self._members_pending and self._is_last_round
        self._tier.settle(self, is_final=is_final, mask=None)
        self._advance()

    def _settle_overdue(self) -> None:
        """Decide the queries whose time in this tier is up. Their outstanding votes count as failed."""
        overdue = self.undecided & (self._due_s <= self._clock())
        if overdue.any():
            members = self.requested.shape[1]
            outstanding = self.requested & (self.answers[:, :members] == MISSING_VOTE)
            self.failed |= outstanding & overdue[:, None]
            self._tier.settle(self, is_final=True, mask=overdue)

        if self.undecided_count and not self._has_ended:
            next_due_s = float(self._due_s[self.undecided].min())
            timeout_s = max(0.0, next_due_s - self._clock())
            self._timer = Timeout(self.loop, timeout_s, partial(self.run_guarded, self._settle_overdue))

        self._advance()

    def _advance(self) -> None:
        """End the batch if all queries are decided. Otherwise start the next round once this one is complete."""
        if not self.undecided_count:
            self.end()
        elif not self._members_pending:
            self._tier.call_next_members(self)

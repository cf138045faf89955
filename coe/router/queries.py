"""The values that move through the router: queries, members' replies, votes, answers, costs and errors."""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import NamedTuple, Self

import numpy as np

from coe.cascade.class_probabilities import calibrated_probabilities
from coe.errors import InvalidInput
from coe.router.trail import Step
from coe.types import ABSTAINED, MISSING_VOTE, BoolArray, FloatArray, IntArray, Placement, Probabilities, Tokens
from coe.types.batch_times import TimedBatch
from coe.types.cascades import Cascade, ProbabilityScale
from coe.types.causes import Cause
from coe.types.outages import VoterOutage
from coe.types.records import Answer

Item = np.ndarray
"""The input of one query."""
Batch = np.ndarray
"""Items stacked along the first axis."""


class LoadTestItems(dict[str, Item]):
    """The items of a request that is test traffic. It is billed and timed, but is no evidence about queries."""


def holds_files(items: Item | Batch) -> bool:
    """Return whether an array holds files. They are `bytes` objects, so that stacking neither copies nor pads them."""
    return items.dtype.hasobject and isinstance(items.flat[0], bytes)


def size_of(item: Item) -> int:
    """Return the bytes of memory that an item takes."""
    return len(item[0]) if holds_files(item) else item.nbytes


# --- Errors -----------------------------------------------------------------------------------------------------------


CLIENT_IS_GONE: ContextVar[Callable[[], bool]] = ContextVar("client_is_gone", default=bool)
"""Returns whether the connection of the current request has closed."""


class Overloaded(Exception):
    """The queues are too long to meet the latency SLO. The client should retry after `retry_after_s`."""

    def __init__(self, retry_after_s: float, cause: Cause | None = None) -> None:
        message = f"the queues are full; try again in {retry_after_s:.1f} s"
        super().__init__(message if cause is None else f"{message}. {cause}")
        self.retry_after_s = retry_after_s
        self.cause = "" if cause is None else cause.code

    def copy(self) -> Self:
        """Return an equal error without a traceback.

        Raise this in place of an error that a variable or a future refers to. That would form a reference cycle with
        the frames of its traceback, and keep their request in memory until the next garbage collection.
        """
        twin = type(self).__new__(type(self), *self.args)
        vars(twin).update(vars(self))
        return twin


class TooMuchWork(InvalidInput):
    """Even an idle service could not answer a request: its images take too long to decode, or its items do not fit."""


class Unanswered(Exception):
    """A query has no answer: no member gave one that may be used, or the tier that it needed was full."""

    def __init__(self, query_id: str = "", cause: str = "") -> None:
        super().__init__(query_id)
        self.cause = cause


class NoReplica(Exception):
    """No replica of the deployment is running."""


class ReplicaLost(ConnectionResetError):
    """A replica stopped during a call that it may have started, so the call's items may have ended it."""


class NodeLost(ConnectionResetError):
    """A replica's whole machine has gone silent or was preempted, which no item causes."""


class InvalidReply(Exception):
    """A member's output is not an array of probabilities of the expected shape."""

    @classmethod
    def from_output(cls, output: object) -> InvalidReply:
        """Create an error that describes the invalid output."""
        if not isinstance(output, np.ndarray):
            return cls(f"replied with {type(output).__name__} instead of an array")
        return cls(
            f"replied with {output.dtype} of shape {output.shape}, which is the wrong shape or has no finite row"
        )


class LateReply(Exception):
    """A member did not reply in time."""


class Withdrawn(Exception):
    """A replica dropped a call that it had not started, because the router had stopped waiting for it."""


class ModelFailed(Exception):
    """One model of a shared replica failed on a batch that the others answered."""

    def __init__(self, member: str, message: str) -> None:
        super().__init__(message)
        self.member = member


class DeviceLost(Exception):
    """A batch left its replica's GPU unusable. It is not retried, because it would break the next GPU too."""


# --- Replies and votes ------------------------------------------------------------------------------------------------


class MemberReply(NamedTuple):
    """The reply of a member's replica to one batch. A shared replica returns its models' rows one after another."""

    probs: Probabilities
    """Shape (items, classes). A row that is not finite is a missing vote, and a row of zeros is an abstention."""
    busy_s: float
    """How long the replica worked on the batch."""
    node: str = ""
    """The node that the replica runs on."""
    fee_usd: float = 0.0
    """The API fees of the call, which come on top of node time."""
    item_fees_usd: FloatArray | None = None
    """The fee of each item. If None, the items share `fee_usd` equally."""
    tokens: Tokens | None = None
    """Shape (items, k): prompt tokens, completion tokens and possibly further counts. None if not counted."""
    item_unpriced: IntArray | None = None
    """For each item, the requests to a hosted model that may have been billed but are not in the fee."""
    answers: Sequence[int] | IntArray | None = None
    """The model's own predictions, for example from a decision threshold. If None, the most probable classes."""
    model_shares: Sequence[float] | None = None
    """Each model's share of `busy_s`, if the replica runs the preprocessing separately. That took the rest."""
    model_errors: Mapping[str, str] | None = None
    """The error of each model of a shared replica that failed."""
    truncated: Sequence[int] = ()
    """The rows of the batch whose text exceeded the token limit of one of the replica's models."""
    is_simulated: bool = False
    """Whether the replica only imitates its device, so that `busy_s` says nothing about that."""
    full_batch: TimedBatch | None = None
    """The replica's time for a full batch, if it has measured that."""
    overflowed: Mapping[str, int] | None = None
    """By model, the number of items that overflowed in 16 bits, and were computed again in float32."""


Call = Callable[[Placement, Batch], Awaitable[MemberReply]]
"""A function that sends a batch to a member's placement."""


class Votes(NamedTuple):
    """One member's votes on several items."""

    answers: IntArray
    """For each item, the predicted class, `ABSTAINED` or `MISSING_VOTE`."""
    probs: Probabilities
    """Shape (items, classes). A missing vote is a row of zeros."""
    missing: BoolArray | None = None
    """A mask of the missing votes, or None if no vote is missing."""

    @classmethod
    def from_output(cls, probs: Probabilities, predictions: Sequence[int] | IntArray | None = None) -> Votes:
        """Convert a member's output to votes.

        Args:
            probs: Shape (items, classes). A row that is not finite is a missing vote, and a row of zeros abstains.
            predictions: The model's own predictions. Defaults to the most probable classes.
        """
        answers = probs.argmax(axis=1) if predictions is None else np.array(predictions, dtype=np.int64)

        # Fast path: every row is a vote. NaN fails both comparisons.
        row_sums = np.add.reduce(probs, axis=1).tolist()
        if all(0 < row_sum < math.inf for row_sum in row_sums):
            return cls(answers, probs)

        missing: BoolArray = np.logical_not(np.isfinite(probs).all(axis=1))
        answers[~probs.any(axis=1)] = ABSTAINED
        answers[missing] = MISSING_VOTE
        if not missing.any():
            return cls(answers, probs)
        return cls(answers, np.where(missing[:, None], 0, probs), missing)

    def rows(self, mask: BoolArray | slice) -> Votes:
        """Return the votes on the items that `mask` selects."""
        missing = None if self.missing is None else self.missing[mask]
        return Votes(self.answers[mask], self.probs[mask], missing)


class VoteRow(NamedTuple):
    """A tier's votes on one query, as a reference to a row of its batch's arrays."""

    answers: IntArray
    """Shape (items, voters)."""
    probs: Probabilities
    """Shape (items, voters, classes)."""
    row: int
    voters: Sequence[str] = ()
    """The model of each column."""


# --- Queries and answers ----------------------------------------------------------------------------------------------


@dataclass(slots=True)
class QueryCost:
    """The cost of one query's calls so far, with counts of the calls that it does not include."""

    usd: float = 0.0
    calls_in_flight: int = 0
    """Calls that are not in `usd` yet, but will be billed."""
    prompt_tokens: int = 0
    completion_tokens: int = 0
    calls_with_tokens: int = 0
    """Finished calls whose tokens are included in the counts above."""
    calls_without_tokens: int = 0
    """Calls to hosted models whose tokens are unknown: they are in flight, failed, or did not report any."""
    unpriced: int = 0
    """Requests to hosted models that may have been billed at an unknown price. They are not in `usd`."""
    is_truncated: bool = False
    """Whether the text exceeded the token limit of a model that has replied."""

    def copy(self) -> QueryCost:
        """Return a snapshot that later calls do not change."""
        return QueryCost(
            self.usd,
            self.calls_in_flight,
            self.prompt_tokens,
            self.completion_tokens,
            self.calls_with_tokens,
            self.calls_without_tokens,
            self.unpriced,
            self.is_truncated,
        )


@dataclass(slots=True, eq=False)
class Flow:
    """The part of one request that reaches one tier. See `coe.router.fair_queue`."""

    expected_items: float = 0.0
    """The items that are planned to reach the tier."""
    min_work: float = 0.0
    max_work: float = 0.0
    """The low and the high estimate of the work that has reached it."""
    is_bulk: bool = False
    is_admitted: bool | None = None
    """Whether the tier takes its ordinary queries; None until it has decided."""
    excess_work: float | None = None
    """By how much the work ahead of it exceeded the tier's limit when it became bulk. If positive, it is rejected."""
    waiting: deque[Query] = field(default_factory=deque)
    waiting_work: float = 0.0
    """The low estimate of the work in `waiting`."""
    max_decoding_s: float = math.inf
    """The limit on its images, once one of them has timed out."""


@dataclass(slots=True, eq=False)
class Request:
    """The state shared by the queries of a request with several items."""

    items: int
    decoding_s: float = 0.0
    """The estimated time that one thread needs to decode all its image files."""
    flows: dict[int, Flow] = field(default_factory=dict)
    """Its flow in each tier that it has reached."""


@dataclass(slots=True, eq=False)
class Query:
    """One item on its way through the tiers."""

    query_id: str
    item: Item
    arrival_s: float
    queued_s: float
    """When it joined the queue of its current tier."""
    result: asyncio.Future[Answer]
    deadline_s: float = math.inf
    """When the client stops waiting."""
    client_is_gone: Callable[[], bool] = bool
    """Returns whether its connection has closed."""
    fallback: Answer | None = None
    """The answer of the latest tier that escalated the query. It is used if no later tier answers."""
    fallback_votes: VoteRow | None = None
    """The votes behind that answer."""
    carried_votes: dict[str, tuple[int, Probabilities] | None] = field(default_factory=dict)
    """Each earlier member's answer and probabilities, or None if it failed. Kept only if a later tier carries votes."""
    spent: QueryCost = field(default_factory=QueryCost)
    trace: object = None
    """Reserved for the router's `QueryListener`."""
    audited_answer: Answer | None = None
    """Set only if the query is an audit: the answer that the client has already received."""
    audit_probability: float = 1.0
    """For an audit, the probability with which it was drawn."""
    withheld_answer: Answer | None = None
    """The early answer that `tighten` withheld, if it did."""
    deciding_votes: VoteRow | None = None
    """The votes behind the latest tier's decision."""
    early_votes: VoteRow | None = None
    """The votes behind the audited or the shadow answer, which have the labels of a large set."""
    shadow_answer: Answer | None = None
    """In shadow mode, the answer that the cascade would have given."""
    reference_vote: VoteRow | None = None
    """In shadow mode, the vote that the client gets."""
    deferred_s: float = 0.0
    """How long it has waited for room in full tiers."""
    cause: Cause | None = None
    """The reason for its latest missing vote, or for its rejection."""
    length: int | None = None
    """The item's characters, bytes or pixels, if the router measures them."""
    decoding_s: float = 0.0
    """For an image file, the estimated time that one thread needs to decode it."""
    request: Request | None = None
    """None if the query is the only one of its request."""
    flow: Flow | None = None
    """Set if its request is bulk for its current tier."""
    outage: VoterOutage | None = None
    """Set if a voter was down when the query started, so that a reduced cascade decides it in every tier."""
    lacks_vote: bool = False
    """Whether it escalated without some voter, whether or not a reduced cascade allowed for that."""
    is_in_doubt: bool = False
    """Whether the latest tier might have accepted it with the missing vote."""
    is_test: bool = False
    """Whether it is one of `LoadTestItems`."""
    steps: list[Step] = field(default_factory=list)
    """The decision of each tier so far."""
    borderline_answer: Answer | None = None
    """If its score was between the two thresholds of `at_peak`, that tier's answer, whether or not it was given."""
    is_shadowed: bool = False
    """Whether it gets the reference model's answer, because of shadow mode."""

    @property
    def is_abandoned(self) -> bool:
        """Whether nobody would get its answer."""
        return self.result.cancelled() or self.client_is_gone()


def work_of(queries: Sequence[Query], placement: Placement) -> list[float]:
    """Return each query's work for a placement, where 1 is the mean item that it is planned for."""
    curve = placement.work_by_length
    if curve is None:
        return [1.0] * len(queries)
    return [1.0 if query.length is None else curve.at(query.length) for query in queries]


class Answers(list["Answer | Unanswered"]):
    """The answers to one request, in the order of its items."""

    spent: tuple[QueryCost, ...] = ()
    """The cost of each item at the time of the response. Empty if the router does not track costs."""
    retry_after_s: float | None = None
    """If an item is unanswered, the time after which a retry may succeed, if that is known."""
    deciding_votes: Sequence[VoteRow | None] = ()
    """For each item, the votes behind its answer."""
    scales: Sequence[ProbabilityScale] = ()
    """The probability calibration of the plan that answered, one per tier."""
    version: str = ""
    """The short fingerprint of that plan."""
    cascade: Cascade | None = None
    outages: Sequence[VoterOutage] = ()
    """Its cascade, and the reduced ones."""

    def probabilities(self) -> list[list[float] | None]:
        """Return each item's calibrated class probabilities, or None for an item that no tier answered as planned."""
        return [self._calibrate(answer, votes) for answer, votes in zip(self, self.deciding_votes, strict=True)]

    def _calibrate(self, answer: Answer | Unanswered, votes: VoteRow | None) -> list[float] | None:
        if isinstance(answer, Unanswered) or answer.answer < 0 or answer.status != "ok" or votes is None:
            return None

        row = slice(votes.row, votes.row + 1)
        scale = ProbabilityScale(reference_voter=0) if answer.side == "reference" else self.scales[answer.tier]
        calibrated = calibrated_probabilities(scale, votes.answers[row], votes.probs[row])
        probabilities: list[float] = calibrated[0].tolist()
        return probabilities


AnswersCallback = Callable[[Answers | BaseException], None]
"""Receives the answers to a request, or an internal error of the router."""
Submit = Callable[[Mapping[str, Item], float, AnswersCallback], None]
"""The signature of `RouterCore.submit`: items by query ID, a timeout in seconds, a callback. Raises `Overloaded`."""


class CostTracker:
    """Attributes the cost of each call to the queries in its batch.

    The queries share the busy time by their work. Fees and tokens are attributed per query if the reply itemizes them.

    Args:
        usd_per_busy_s: The price of one replica, by deployment.
        truncated: Receives the number of texts that exceeded a token limit, by model.
        overflowed: Receives the number of items that were computed again in float32, by model.
    """

    def __init__(
        self,
        usd_per_busy_s: Mapping[str, float],
        truncated: Counter[str] | None = None,
        overflowed: Counter[str] | None = None,
    ) -> None:
        self._overflowed = Counter() if overflowed is None else overflowed
        self._truncated = Counter() if truncated is None else truncated
        self._usd_per_busy_s = usd_per_busy_s

    def on_call_start(self, placement: Placement, queries: Sequence[Query]) -> None:
        """Count a call as in flight for each of its queries."""
        for query in queries:
            query.spent.calls_in_flight += 1
            if placement.api is not None:
                query.spent.calls_without_tokens += 1

    def on_call_end(
        self,
        placement: Placement,
        queries: Sequence[Query],
        work: Sequence[float],
        busy_s: float,
        fee_usd: float,
        reply: MemberReply | None,
        unpriced: Sequence[int] | None,
    ) -> None:
        """Add the cost of a finished call to its queries.

        Args:
            placement: The placement that was called.
            queries: The queries in the call.
            work: The work of each query.
            busy_s: The replica time to bill.
            fee_usd: The total API fees.
            reply: The reply, or None if there was no valid one.
            unpriced: For each query, the number of requests that may have been billed at an unknown price.
        """
        usd_per_work = busy_s * self._usd_per_busy_s[placement.deployment] / sum(work)
        equal_fee_usd = fee_usd / len(queries)
        item_fees_usd = None if reply is None else reply.item_fees_usd
        tokens = None if reply is None else reply.tokens

        for row in () if reply is None else reply.truncated:
            queries[row].spent.is_truncated = True
            self._truncated[placement.member] += 1
        if reply is not None and reply.overflowed:
            self._overflowed.update(reply.overflowed)

        for row, query in enumerate(queries):
            spent = query.spent
            spent.calls_in_flight -= 1

            spent.usd += usd_per_work * work[row]
            spent.usd += equal_fee_usd if item_fees_usd is None else float(item_fees_usd[row])
            if unpriced is not None:
                spent.unpriced += unpriced[row]

            if tokens is not None:
                spent.prompt_tokens += int(tokens[row, 0])
                spent.completion_tokens += int(tokens[row, 1])
                spent.calls_with_tokens += 1
                if placement.api is not None:
                    spent.calls_without_tokens -= 1

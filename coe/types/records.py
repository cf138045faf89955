"""The records of a ledger, written by the service, and a client's view of the same queries."""

from typing import Annotated, ClassVar, Literal, NamedTuple

from pydantic import Field

from coe.types import FrozenModel, NotNegative, Positive
from coe.types.base import ExtendedModel

STARTING = "starting"
"""The status of a query or a call that failed while the service's models were loading for the first time."""
MAX_STARTUP_S = 900.0
"""The longest start-up. If a model loads for longer than this, the failures count as those of a running service."""


class NodeSpan(NamedTuple):
    """Nodes of one type that were rented from start_s to end_s, busy or not. Spans never overlap for one node."""

    node_type: str
    count: int  # type: ignore[assignment]  # tuples have a method of this name
    usd_per_hour: float
    start_s: float
    end_s: float


class BatchRun(NamedTuple):
    """One call of one member with a batch. Billed whatever its status: `busy_s` x `share` of the node's price.

    status: ok · late (answered after the router gave up) · failed · cancelled (it had begun, and the router no longer needed it)
    · skipped (it never began, since the answers were settled or overdue before; it cost nothing) · starting (it failed
    during the service's start-up, before a replica could take it; it cost nothing).
    """

    tier: int
    member: str
    node_type: str
    share: float
    items: int
    start_s: float
    busy_s: float
    status: str = "ok"
    fee_usd: float = 0.0
    """Costs of the call beside machines: tokens of a hosted model, bytes on a link."""
    audit: bool = False
    """True for a call made for shadow audits, which no client sees."""
    prompt_tokens: int = 0
    completion_tokens: int = 0
    """Tokens as a hosted model's provider counted them, where the ledger has them call by call."""
    unpriced: int = 0
    """Requests to a hosted model that timed out or were cut off. The provider may have billed them; `fee_usd` leaves them out."""


class Answer(NamedTuple):
    """The answer to one query, with its times. `answer` is a class index, `MISSING_VOTE` for a query that failed or was refused.

    agreed, voted: members that voted for the answer, of those that had voted when it was given; both 0 where that is unknown, as
    in a simulation or an old ledger.

    status: ok · fallback · refused · failed · starting (it got no answer during the service's start-up).

    without: the voters that were down, separated by commas, if a reduced cascade answered.

    cause: why the query got no answer, or a degraded or late one; see `coe.types.causes`.

    votes: each model's vote in each tier that the query reached; see `coe.types.votes`. Empty if they were not recorded.

    borderline: answered · escalated, if its score was between the two thresholds of `at_peak`.

    side: cascade · reference, whose answer the client got, if only a share of the queries is in shadow mode. A ledger
    has `test` for test traffic, which is neither compared nor audited.
    """

    query_id: str
    arrival_s: float
    done_s: float
    tier: int
    answer: int
    score: float
    degraded: bool
    status: str = "ok"
    agreed: int = 0
    voted: int = 0
    votes: str = ""
    without: str = ""
    cause: str = ""
    borderline: str = ""
    side: str = ""


class Auditing(NamedTuple):
    """The settings of a router's shadow audits from `at_s` on: `coe.types.Audits` with its defaults resolved.

    strictness: the steps by which `tighten` had raised the gates, in a record without `withheld_percent`.
    withheld_percent: the percentage of early answers that `tighten` leaves to the last tier.
    class_thresholds: the classes with a limit of their own, as a JSON list of index, name and alert threshold.
    follows_peaks: with `at_peak`, whether the audits sample the borderline answers that clients got. Otherwise, they
        sample all borderline queries with the probability of the credit.
    """

    at_s: float
    share: float
    usd_per_hour: float
    delta: float
    alarm_above: float
    strictness: int = 0
    withheld_percent: int = 0
    class_thresholds: str = ""
    follows_peaks: bool = False


class Audit(NamedTuple):
    """The outcome of a shadow audit: a query that tier `tier` answered and the last tier was asked, too. `last` is the last
    tier's answer, `MISSING_VOTE` where there is none.

    outcome: same · differs · failed (the last tier did not answer) · unpaid (the budget was used up) · busy (the last tier had no
    capacity to spare) · dropped (the router closed or changed its plan).

    Answers that `tighten` withheld are sampled too, at no cost. Their outcome is withheld_same, withheld_differs or
    withheld_skipped. So are the last tier's own answers with a limited class, whose outcome is escalated.

    If answers are sets, each label of the last tier's set has a further record. Its outcome is label_same or
    label_differs, and `last` is the label's index; see `coe.router.recall_audits`.

    stands_for: the number of sampled answers that this one represents. It is 0 for a skipped audit that others make up
    for, and above 1 for those others.
    """

    query_id: str
    tier: int
    answer: int
    last: int
    asked_s: float
    done_s: float
    outcome: str
    stands_for: int = 1


Record = NodeSpan | BatchRun | Answer | Auditing | Audit


class BenchAnswer(ExtendedModel):
    """The answer to one query as the client saw it. Times are seconds since the Unix epoch."""

    added: ClassVar[tuple[str, ...]] = ("without",)
    item: str
    answer: int
    """Class index; `MISSING_VOTE` for a failed request."""
    label: int
    tier: int
    degraded: bool
    due_s: float
    """The moment at which the request was due. Latency counts from here, so a slow client hides nothing."""
    done_s: float
    http_status: int
    """0 where no response came."""
    without: str = ""
    """As in `Answer`."""

    @property
    def latency_s(self) -> float:
        """Seconds from the moment it was due to the response."""
        return self.done_s - self.due_s


MAX_LATE_S, MAX_LATE = 0.002, 0.1
"""A client may be late by the greater of the two: seconds, and a part of its 99% latency."""


class Bench(FrozenModel):
    """One run of a client against a live service."""

    kind: Literal["bench"] = "bench"
    version: Literal[1] = 1
    url: str
    data: str
    """The data file and split."""
    rate_per_s: Positive
    seed: int
    started_s: float
    ended_s: float
    answers: Annotated[tuple[BenchAnswer, ...], Field(min_length=1)]
    late_p99_s: NotNegative | None = None
    """The 99th percentile of the delay with which queries left the client; None where it was not measured."""
    plan_fingerprint: str = ""
    """Of the plan that was served; empty where that is unknown."""

    @property
    def has_kept_up(self) -> bool:
        """False where the client itself was so late that it may account for the latencies."""
        if self.late_p99_s is None or self.late_p99_s <= MAX_LATE_S:
            return True
        latencies_s = sorted(answer.latency_s for answer in self.answers) or [0.0]
        return self.late_p99_s <= MAX_LATE * latencies_s[-1 - len(self.answers) // 100]

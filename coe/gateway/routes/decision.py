"""The decision on how one request is answered, and the record of what the models replied.

`RouteState.routing_for` returns a `Routing`. The gateway carries it out and reports back with an `Observation`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

import numpy as np

from coe.cascade.decide import decide
from coe.cost.tokens import TokenUsage
from coe.gateway.routes.answers import TEXT_ONLY, Comparison, ToolCallComparison
from coe.gateway.routes.config import Ensemble
from coe.gateway.routes.prompt_cache import PromptParts
from coe.gateway.routes.prompts import Prompt
from coe.types import ABSTAINED, IntArray
from coe.types.tables import Outputs

Action = Literal["forward", "watch", "ask_first"]
"""The models that get a request, and their order.

- ``forward``: only the expensive model.
- ``watch``: the expensive model, and the cheap models after its reply has been sent (shadow mode).
- ``ask_first``: the cheap models, and the expensive model only if they do not agree.
"""

NO_PARTS = PromptParts()


@dataclass(frozen=True, slots=True)
class Vote:
    """The result of the cheap models' votes so far."""

    reply: int | None
    """The position in `Routing.ask` of the reply to send, or None if the expensive model must answer."""
    is_settled: bool
    """Whether missing replies can no longer change the result."""


@dataclass(frozen=True, slots=True)
class RoutingSummary:
    """The fields of a `Routing` that the evidence needs. It is stored in events, so it holds no text of the request."""

    action: Action
    task: str
    ask: tuple[str, ...]
    ensemble: Ensemble | None
    check: bool
    attempt: int
    entry: str
    parts: PromptParts = NO_PARTS


@dataclass(frozen=True, slots=True)
class Routing:
    """The decision on how one request is answered."""

    action: Action
    comparison: Comparison | None = None
    """How the replies are compared, or None if they cannot be."""
    task: str = ""
    ask: tuple[str, ...] = ()
    """The cheap models to call concurrently."""
    ensemble: Ensemble | None = None
    """With ``ask_first``: the models that must agree, and their rule."""
    check: bool = False
    """With ``ask_first``: whether to audit a cheap reply by calling the expensive model afterward."""
    repeat: bool = False
    """With ``watch``: whether to call the expensive model twice, to measure how often it contradicts itself."""
    attempt: int = 1
    """The number of the proof that the request counts toward."""
    prompt: Prompt | None = None
    """For a text request: its group of similar prompts. The replies to these show how to compare later ones."""
    comparisons: tuple[Comparison, ...] = ()
    """For a text request: the ways in which its replies might be compared."""
    entry: str = ""
    """The request's entry in `Route.tasks`."""
    reason: str = ""
    """Why the replies cannot be compared, if the request alone shows that."""
    parts: PromptParts = NO_PARTS
    """The parts of the prompt that a cache may hold."""

    @property
    def may_be_prose(self) -> bool:
        """Whether a model may write text that cannot be compared instead of a tool call."""
        if self.ensemble and self.ensemble.takes_text:
            return False
        return isinstance(self.comparison, ToolCallComparison) and self.comparison.allows_prose

    @property
    def summary(self) -> RoutingSummary:
        """The fields that the evidence needs."""
        return RoutingSummary(
            self.action, self.task, self.ask, self.ensemble, self.check, self.attempt, self.entry, self.parts
        )

    def vote(self, groups: IntArray) -> Vote:
        """Count the votes of the models in `ask`. A model that has failed or not yet replied has `MISSING_VOTE`."""
        if self.ensemble is None:
            raise ValueError(f"a request with the action {self.action} has no votes: the expensive model answers it")

        votes = tuple(groups.tolist())
        answer, is_settled = agreed_answer(self.ensemble, votes)
        position = None if answer is None else votes.index(answer)
        return Vote(position, is_settled)


@dataclass(frozen=True, slots=True)
class Observation:
    """The models' replies to one request, without their text.

    Each tuple has an entry for every model in `Routing.ask`, then one for the expensive model, and another one if
    that model was called twice.
    """

    request_id: str
    groups: tuple[int, ...]
    """`Comparison.groups` of the replies, with `MISSING_VOTE` for a model that was not called or failed."""
    usd: tuple[float | None, ...]
    """The cost of each call: 0 if it was not made, and None if the cost is unknown."""
    versions: tuple[str, ...] = ()
    """The `model` field of each reply, or ``""`` without a reply. A new version starts a new proof."""
    usages: tuple[TokenUsage | None, ...] = ()
    """The token counts of each call, if known."""
    seconds: tuple[float | None, ...] = ()
    """The duration of each call, if it was made."""
    client: str = ""
    """The client that sent the request."""
    alike: tuple[float, ...] = ()
    """In shadow mode: `Comparison.alike` of the replies."""
    chance: float = 0.0
    """With `alike`: a fresh random number between 0 and 1, which decides whether a judge compares the replies."""
    is_late: bool = False
    """Whether the cheap models were called first but the client received the expensive model's reply."""
    is_paid: bool = False
    """Whether the request itself was already billed when its reply was sent."""


@lru_cache(maxsize=4096)
def agreed_answer(ensemble: Ensemble, groups: tuple[int, ...]) -> tuple[int | None, bool]:
    """Return an ensemble's answer or None, and whether missing votes can no longer change that."""
    # If the ensemble may agree to call no tool, text votes as one more answer. Otherwise it abstains.
    text_vote = max(0, *groups) + 1 if ensemble.takes_text else ABSTAINED
    votes = [text_vote if group == TEXT_ONLY else group for group in groups]

    decision = decide(ensemble.tier, Outputs(np.array([votes], dtype=np.int64)))
    answer = int(decision.answer[0])
    is_settled = bool(decision.settled[0])

    if not decision.accepted[0] or answer < 0:
        return None, is_settled
    if answer == text_vote:
        return TEXT_ONLY, is_settled
    return answer, is_settled

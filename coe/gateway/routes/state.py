"""The state of a route, which decides how each request is answered and learns from the replies.

    state = RouteState(route)
    routing = state.routing_for(request, now_s, chance)         # which models to call, and in which order
    vote = routing.vote(routing.comparison.groups(replies))     # which cheap reply the client gets, if any
    events = state.observe(routing, Observation(...), now_s)    # status changes and questions for the judge

Requests are grouped into **tasks** by their kind of answer, owner, tools and system prompt (`identity`), or by
similar prompts (`prompts`). Each task has its own **proof**, a sequential test of whether the cheap models' replies
meet the guarantee, and one of these statuses:

- ``watching`` (shadow mode): the expensive model answers, and the cheap models are called afterward.
- ``proved``: the cheap models' agreed replies are safe and cost less, but an operator has yet to approve them.
- ``saving``: the cheap models are called first. A random sample of their replies is audited.
- ``alarm``: the audits showed that the guarantee is broken. The task is back in shadow mode with a new proof.
- ``stopped``: a proof is out of reach. Only a small sample of requests is still compared.

The state is pure: time and random numbers are arguments, and `dump` and `load` carry it across a restart.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from orjson import JSONEncodeError
from pydantic import TypeAdapter

from coe.cost.tokens import TokenUsage
from coe.gateway.routes import migrations
from coe.gateway.routes.answers import ToolCallComparison, is_whole
from coe.gateway.routes.comparable import prompt_texts
from coe.gateway.routes.config import Route
from coe.gateway.routes.decision import Observation, Routing, RoutingSummary
from coe.gateway.routes.events import event
from coe.gateway.routes.evidence import record_observation
from coe.gateway.routes.identity import owner_of, salted, tools_key
from coe.gateway.routes.investment import PROBE_SHARE, affordable_share
from coe.gateway.routes.judge_queue import record_judgment, record_outcome, remove_client
from coe.gateway.routes.judging import Question
from coe.gateway.routes.money import NOBODY, PART
from coe.gateway.routes.outages import Failure, Outage
from coe.gateway.routes.prompt_cache import Conversations
from coe.gateway.routes.prompts import ReadReply, read
from coe.gateway.routes.proof import WATCHED_AT_FIRST, WATCHED_LATER, Judgement, Proof
from coe.gateway.routes.rent import RentPart
from coe.gateway.routes.request_costs import bill_cold_cache
from coe.gateway.routes.route_data import PAUSED_SUFFIX, SECONDS_PER_DAY, RouteData
from coe.gateway.routes.sampling import MAX_WAITING
from coe.gateway.routes.tasks import REQUESTS_TO_NAME
from coe.gateway.routes.transitions import Change, apply_route, ensure_proof, set_status
from coe.gateway.routes.verdict import audit_share, sample_size, stopped_sample_share

REPEAT_SHARE = 0.01
"""The share of shadow requests that are sent to the expensive model twice, to measure its own consistency."""
MAX_TASKS = 64
"""The maximum number of tasks besides those named in coe.yaml. Requests of further tasks are only forwarded."""
REQUESTS_TO_ADMIT = 10
"""The requests that a new task needs once half of `MAX_TASKS` exist, so that one-off prompts do not fill the rest."""
CONVERSATION_SAMPLE_S = 600
"""The period during which all requests of a conversation are sampled together."""

# Reasons why requests are not compared. Each completes the sentence "These requests ...".
ONLY_EXPENSIVE = "may go to no other model"
TOO_MANY_TASKS = "belong to rare tasks, or came when the route had its most tasks (name theirs under `tasks`)"


@dataclass
class RouteState(RouteData):
    """The state of one route. It is not thread-safe: its one owner calls its methods in sequence.

    Methods marked `@event` are written to the journal and replayed by other gateways, so their names and the order
    of their arguments are part of the file format.
    """

    def __post_init__(self) -> None:
        self._conversations = Conversations()

    # --- Before the reply: the decision ---

    def routing_for(
        self,
        request: Mapping[str, Any],
        now_s: float,
        chance: float,
        *,
        only_expensive: bool = False,
        client: str = NOBODY,
    ) -> Routing:
        """Count a request and decide how to answer it.

        Args:
            request: A chat completion request.
            now_s: The current time.
            chance: A uniform random number between 0 and 1, which decides whether the request is sampled.
            only_expensive: Whether the request must not be sent to any other model.
            client: The client's name, including the team that the request names.
        """
        if only_expensive:
            self.count("", ())
            return Routing("forward", reason=ONLY_EXPENSIVE)

        routing = self._identify_task(request, client, now_s)
        marks = () if routing.prompt is None else routing.prompt.marks
        if routing.comparison is None:
            self.count(routing.task, marks)
            return routing

        task = routing.task
        if not self._admit_task(routing, now_s):
            self.count("", (*marks, task))  # counting the task's key as a mark lets it reach `REQUESTS_TO_ADMIT`
            return Routing("forward", reason=TOO_MANY_TASKS)

        has_tools = isinstance(routing.comparison, ToolCallComparison)
        if has_tools and task in self.tasks.inherited and not self.tasks.inherited[task].tools:
            self.inherit(task, tools_key(request))

        needs_name = task not in self.tasks.names and self.requests.get(task, 0) + 1 >= REQUESTS_TO_NAME
        name = self.tasks.name_for(routing, request, team=client.partition(PART)[2]) if needs_name else None
        needs_owner = task not in self.tasks.owners and task not in self.tasks.inherited
        self.count(task, marks, _count_assistant_messages(request), name, owner_of(client) if needs_owner else "")

        proof = ensure_proof(self, task, routing.entry, now_s)
        if proof.status == "saving":
            return self._cheap_first_routing(routing, proof, now_s, chance)
        return self._shadow_routing(routing, proof, request, now_s, chance)

    def _identify_task(self, request: Mapping[str, Any], client: str, now_s: float) -> Routing:
        """Return a forwarding decision with the request's task, comparison and prompt parts, if it has any."""
        with suppress(RecursionError, JSONEncodeError):  # a request that is nested too deeply is only forwarded
            routing = self.tasks.identify(request, client, self.route, self.proofs)
            if routing.comparison is None:
                return routing

            n_assistant_messages = _count_assistant_messages(request)
            n_examples = min(n_assistant_messages, self.tasks.examples.get(routing.task, n_assistant_messages))
            return replace(routing, parts=self._conversations.parts_of(request, n_examples, now_s))
        return Routing("forward")

    def _admit_task(self, routing: Routing, now_s: float) -> bool:
        """Return whether the task has a proof or may start one. An idle task is evicted if that makes room."""
        is_first_of_entry = routing.entry and routing.entry not in self.tasks.entries.values()
        if routing.task in self.proofs or is_first_of_entry or len(self.proofs) < MAX_TASKS // 2:
            return True
        if self.tasks.prompts.counts.get(routing.task, 0) + 1 < REQUESTS_TO_ADMIT:
            return False
        if len(self.proofs) < MAX_TASKS:
            return True

        idle_tasks = [task for task, proof in self.proofs.items() if _is_idle(proof, now_s)]
        if not idle_tasks:
            return False
        self.drop(min(idle_tasks, key=lambda task: self.proofs[task].seen))
        return True

    def _cheap_first_routing(self, routing: Routing, proof: Proof, now_s: float, chance: float) -> Routing:
        """Send the request to the task's proved ensemble, and decide whether to audit the reply."""
        assert routing.comparison is not None
        ensemble = self.route.of(routing.entry).ensembles(routing.comparison.kind)[proof.chosen]
        return replace(
            routing,
            action="ask_first",
            comparison=routing.comparison.with_strictness(ensemble.strictness),
            ask=ensemble.tier.members,
            ensemble=ensemble,
            check=chance < audit_share(proof) and self.has_budget(now_s),
            attempt=proof.attempt,
        )

    def _shadow_routing(
        self, routing: Routing, proof: Proof, request: Mapping[str, Any], now_s: float, chance: float
    ) -> Routing:
        """Decide whether the cheap models get the request after the expensive model has answered it."""
        share = self.shadow_share(routing.task)

        # Given that the request is sampled, `repeat_chance` is uniform between 0 and `share` in both cases.
        sample_chance = repeat_chance = chance
        is_sampled = 0 < share < 1 or bool(proof.dropped_models)
        if is_sampled and self.has_cached_conversations(routing.task):
            sample_chance = _conversation_chance(request, now_s, chance)
            repeat_chance = chance * share

        compares_facts = proof.strictnesses > 0  # only facts are compared at several levels of strictness
        is_judge_backlogged = compares_facts and len(self.unjudged) >= MAX_WAITING
        if sample_chance >= share or is_judge_backlogged or not self.has_budget(now_s):
            return routing

        repeat = repeat_chance < REPEAT_SHARE * share and not compares_facts
        is_probe = sample_chance < PROBE_SHARE * share
        models = tuple(name for name in self.route.members if is_probe or name not in proof.dropped_models)
        return replace(routing, action="watch", ask=models, repeat=repeat, attempt=proof.attempt)

    def shadow_share(self, task: str) -> float:
        """Return the share of requests that are compared for a task whose status is not ``saving``."""
        proof = self.proofs[task]
        if proof.status == "proved":
            share = 0.0
        elif proof.status == "stopped":
            share = stopped_sample_share(proof)
        elif proof.seen < WATCHED_AT_FIRST or proof.is_in_sight:
            share = 1.0
        else:
            share = WATCHED_LATER

        if self.route.usd_per_day is not None:  # it replaces the advance and the loan
            return share
        return share * affordable_share(self.bill, task, proof, self.route)

    def has_cached_conversations(self, task: str) -> bool:
        """Return whether a task's requests read earlier turns from the expensive model's prompt cache."""
        cache = self.caches.get(task)
        if cache is None:
            return False
        _, history_hit_rate, _ = cache.hit_rates
        return cache.history > 0 and history_hit_rate > 0

    @event
    def count(
        self,
        task: str,
        marks: tuple[str, ...],
        n_assistant_messages: int | None = None,
        name: str | None = None,
        owner: str = "",
    ) -> None:
        """Count a request.

        Args:
            task: The request's task, or ``""`` if it has none.
            marks: The fingerprints of its prompt.
            n_assistant_messages: The number of its assistant messages, if its replies can be compared.
            name: A display name for the task, if it needs one.
            owner: The fingerprint of the task's client and team, if that is not stored yet.
        """
        self.tasks.prompts.count(marks)
        self.requests[task] = self.requests.get(task, 0) + 1
        if n_assistant_messages is not None:
            begins_conversation = self.tasks.record_turn(task, n_assistant_messages)
            self.conversations[task] = self.conversations.get(task, 0) + begins_conversation
        if name is not None:
            self.tasks.names.setdefault(task, name)
        if owner:
            self.tasks.owners[task] = owner

    @event
    def drop(self, task: str) -> None:
        """Delete a task. Its requests then count as not compared."""
        self.requests[""] = self.requests.get("", 0) + self.requests.pop(task, 0)
        for by_task in (
            self.proofs,
            self.caches,
            self.conversations,
            self.bill.by_task,
            self.tasks.names,
            self.tasks.owners,
            self.tasks.entries,
            self.tasks.examples,
            self.tasks.inherited,
        ):
            by_task.pop(task, None)
        self.caches.pop(task + PAUSED_SUFFIX, None)
        self.drop_questions(task)

    @event
    def inherit(self, task: str, tools: str) -> None:
        """Bind a proof whose key names no tools to the first set of tools that uses it."""
        scope = self.tasks.inherited.get(task)
        if scope is not None and not scope.tools:
            scope.tools = tools

    # --- After the reply: the evidence ---

    def record_client_reply(
        self,
        routing: Routing,
        reply: Mapping[str, Any] | None,
        now_s: float,
        usd: float | None = None,
        *,
        has_answer: bool = False,
    ) -> None:
        """Learn the form of the reply that the client received. If it is comparable, similar requests get a task.

        Args:
            routing: How the request was answered.
            reply: The complete reply, or None if there was none.
            now_s: The current time.
            usd: The cost of the request, if it was not compared.
            has_answer: Whether `routing.comparison` is already known to find an answer in the reply.
        """
        prompt = routing.prompt

        reply_form = None
        if prompt is not None and reply is not None and is_whole(reply):
            reply_form = read(routing.comparisons, reply, routing.comparison if has_answer else None)

        forwarded = None
        if routing.comparison is None:
            key = routing.reason if prompt is None else prompt.history
            words = "" if prompt is None else prompt.words
            forwarded = (key, routing.reason, self.tasks.name_for_forwarded(key, words), usd)

        self.record_reply(() if prompt is None else prompt.histories, reply_form, forwarded)

        if forwarded is not None and prompt is not None and reply_form is not None and reply_form.kind:
            next_routing = self.tasks.identify_text(prompt, routing.comparisons, routing.entry, self.proofs)
            if next_routing.comparison is not None and self._admit_task(next_routing, now_s):
                ensure_proof(self, next_routing.task, next_routing.entry, now_s)

    @event
    def record_reply(
        self, histories: tuple[str, ...], reply: ReadReply | None, forwarded: tuple[str, str, str, float | None] | None
    ) -> None:
        """Store the result of `record_client_reply`, which no longer contains the reply's text.

        Args:
            histories: The keys of the reply histories that the reply belongs to.
            reply: The form of the reply, if it is a complete text.
            forwarded: For a request that was not compared: the key of its history, the reason, the first words of
                such prompts, and the cost.
        """
        if reply is not None:
            self.tasks.prompts.record(histories, reply)
        if forwarded is not None:
            key, reason, words, usd = forwarded
            self.tasks.prompts.history(key).forward(reason, words, usd)

    def observe(self, routing: Routing, observation: Observation, now_s: float) -> list[Question | Change]:
        """Record the replies to a request that was sent to cheap models, in shadow mode or first.

        The replies are no evidence of quality if the expensive model did not reply, nor for an ensemble that lacks
        a vote that it needs.

        Returns:
            The questions to send to the judge, and any status changes.
        """
        return self.record_replies(routing.summary, observation, now_s)

    @event
    def record_replies(
        self, routing: RoutingSummary, observation: Observation, now_s: float
    ) -> list[Question | Change]:
        """Do the work of `observe`, with arguments that contain no text of the request and may be journaled."""
        return record_observation(self, routing, observation, now_s)

    @event
    def judge(self, request_id: str, member: str, judgement: Judgement, now_s: float, usd: float = 0.0) -> list[Change]:
        """Record a judge's answer to a `Question`. If the question is no longer open, only the cost is recorded."""
        return record_judgment(self, request_id, member, judgement, now_s, usd)

    @event
    def report(self, request_id: str, is_good: bool, now_s: float, team: str | None = None) -> list[Change]:
        """Record the application's report on the reply that it received, for a route with ``judge: outcomes``.

        If it received the expensive model's reply, a differing cheap reply counts as worse only if the expensive one
        was good. If it received a cheap reply, the report judges that reply itself.

        Args:
            request_id: The ID of the reply.
            is_good: Whether the reply was good.
            now_s: The current time.
            team: The reporting team, which may report only on its own replies. None may report on all.
        """
        return record_outcome(self, request_id, is_good, now_s, team)

    # --- Costs outside of comparisons ---

    @event
    def pay_forwarded(
        self,
        usd: float | None,
        at_s: float,
        usage: TokenUsage | None = None,  # noqa: ARG002  # unused, but part of stored events
        client: str = NOBODY,
    ) -> None:
        """Bill a request that was forwarded to the expensive model."""
        self.bill.add_forwarded(usd, at_s, client, self.route.expensive)

    @event
    def pay_cold(self, task: str, usd: float, usage: TokenUsage, warm_tokens: int, at_s: float, client: str) -> None:
        """Charge a task the extra cost of a prompt cache miss that it caused.

        A cheap model answered an earlier turn, so the expensive model had not cached the first `warm_tokens` of this
        forwarded request.
        """
        bill_cold_cache(self, task, usd, usage, warm_tokens, at_s, client)

    @event
    def pay_cancelled(self, usd: float | None, at_s: float, client: str) -> None:
        """Bill a call to the expensive model that was canceled because the cheap models agreed first."""
        self.bill.add_cancelled(usd, at_s, client, self.route.expensive)

    @event
    def pay_rent(self, model: str, parts: list[tuple[str, RentPart]], at_s: float) -> None:
        """Bill each client its part of the rent of a model's servers."""
        for client, part in parts:
            self.bill.add_rent(part, at_s, client, model, is_expensive=model == self.route.expensive)

    @event
    def pay_failed(self, at_s: float, client: str) -> None:
        """Count a request that ended in an error that its client did not cause."""
        self.bill.add_failed(at_s, client)

    @event
    def pay_unanswered(self, cheap: tuple[float | None, ...], usd: float | None, at_s: float, client: str) -> None:
        """Bill a request that went to the cheap models first and ended without a complete reply."""
        models = (*("" for _ in cheap), self.route.expensive)
        self.bill.add(
            cheap, usd, (), at_s, is_first=True, replies={}, is_expensive_known=False, client=client, models=models
        )

    # --- Outages ---

    def record_result(self, model: str, failure: Failure | None, now_s: float) -> Outage | None:
        """Record that a model has answered or failed.

        Returns:
            The model's outage, if that has just become a lasting one or a lasting one has just ended.
        """
        if failure is None and model not in self.outages:
            return None  # the usual case changes nothing, so it needs no event
        return self.record_change(model, failure, now_s)

    @event
    def record_change(self, model: str, failure: Failure | None, now_s: float) -> Outage | None:
        """Start, extend or end a model's outage, and return it as `record_result` does."""
        previous = self.outages.pop(model, None)
        was_lasting = previous is not None and previous.is_lasting
        if failure is None:
            return previous if was_lasting else None

        outage = Outage(failure, now_s) if previous is None else previous.again(failure)
        self.outages[model] = outage
        return outage if outage.is_lasting and not was_lasting else None

    # --- For the operator ---

    @event
    def confirm(self, task: str, now_s: float) -> list[Change]:
        """Record an operator's approval that a proved task may save."""
        if self.proofs[task].status != "proved":
            return []
        return [set_status(self, task, "saving", "approved by an operator", now_s)]

    @event
    def forget(self, client: str, now_s: float) -> list[Change]:
        """Delete everything that is stored under a client's name.

        Its costs stay on the bill under `OTHERS`, and its replies that wait for a judge count as worse.
        """
        self.bill.forget(client)
        return remove_client(self, client, now_s)

    def resume_message(self, task: str) -> str:
        """Return a sentence on when a stopped task resumes by itself, or ``""`` if the task is not stopped."""
        proof = self.proofs[task]
        if proof.status != "stopped":
            return ""

        n_sampled = self.samples[task].seen if task in self.samples else 0
        one_in = round(1 / stopped_sample_share(proof))
        return (
            f"One request in {one_in} is still compared; "
            f"shadow mode resumes if {sample_size(proof, self.config_of(task))} look good ({n_sampled} so far)."
        )

    def worse_conversations(self, task: str) -> float:
        """Return the share of conversations with a worse reply, assuming independent errors at the allowed rate."""
        calls_per_conversation = max(1.0, self.requests[task] / max(1, self.conversations[task]))
        return float(1 - (1 - self.config_of(task).worse) ** calls_per_conversation)

    # --- Storage ---

    def dump(self) -> str:
        """Return the state as JSON, in which a field with an alias has that name."""
        return _JSON.dump_json(self, by_alias=True).decode()

    @staticmethod
    def read(text: str) -> RouteState:
        """Parse a dumped state, with the route as it was configured then.

        Raises:
            ValueError: If the text is not a dumped state.
        """
        return migrations.read_state(text, _JSON)

    @classmethod
    def load(cls, text: str, route: Route, now_s: float) -> RouteState:
        """Parse a dumped state and apply the route's current configuration.

        The evidence is kept if only the guarantee has changed. If the models, the judge or the comparison have
        changed, new proofs begin and state the reason.

        Raises:
            ValueError: If the text is not a dumped state, or belongs to a route with another name, whose traffic
                proves nothing about this one.
        """
        state = cls.read(text)
        if state.route.name != route.name:
            raise ValueError(f"the state belongs to {state.route.name}")
        apply_route(state, route, now_s)
        return state


_JSON = TypeAdapter(RouteState)


def load_configured_state(text: str, route: Route, now_s: float) -> RouteState:
    """Load a state for a gateway that has just read its coe.yaml, which takes precedence from now on.

    Raises:
        ValueError: As in `RouteState.load`.
    """
    stored = RouteState.read(text)
    state = RouteState.load(text, route, now_s)
    if stored.route != route:
        state.configured_s = max(now_s, stored.configured_s)
    return state


def load_shared_state(text: str, route: Route, configured_s: float, now_s: float) -> RouteState:
    """Load a state that another gateway has stored. If the two routes differ, the one configured last wins.

    Raises:
        ValueError: As in `RouteState.load`.
    """
    state = RouteState.read(text)
    if state.route != route:
        is_stored_route_newer = state.route.name == route.name and state.configured_s > configured_s
        if is_stored_route_newer:
            return state
        state = RouteState.load(text, route, now_s)
        state.configured_s = configured_s

    state.route = route  # the handler compares by identity to find out whether its configuration is current
    return state


def _count_assistant_messages(request: Mapping[str, Any]) -> int:
    return sum(message.get("role") == "assistant" for message in request["messages"])


def _is_idle(proof: Proof, now_s: float) -> bool:
    """Return whether a first attempt is a day old and still too short to have spent any of the error budget."""
    is_too_short = proof.attempt == 1 and proof.status == "watching" and proof.seen * proof.worse < 1
    return is_too_short and now_s - proof.since_s >= SECONDS_PER_DAY


def _conversation_chance(request: Mapping[str, Any], now_s: float, chance: float) -> float:
    """Return a pseudorandom number that all requests of a conversation share for `CONVERSATION_SAMPLE_S`.

    Conversations are sampled whole. Single requests would find the cheap models' caches cold, and so cost more than
    they will once these models answer. A `chance` of 1, which turns sampling off, stays 1.
    """
    if chance >= 1:
        return 1.0
    _, first_message, _ = prompt_texts(request)
    # `__wrapped__` bypasses the function's cache, which would keep the prompt in memory.
    digest = salted.__wrapped__(first_message, f"{now_s // CONVERSATION_SAMPLE_S}")
    return int(digest, 16) / 16**8  # the digest has 8 hexadecimal digits

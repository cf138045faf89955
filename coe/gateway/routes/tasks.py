"""Assigns each request to a task, and finds out how its replies are compared.

    routing = tasks.identify(request, client, route, proofs)    # sets Routing.task and Routing.comparison

A request for tool calls or JSON defines its own comparison. For text, the replies to similar earlier prompts show
which comparison fits (`coe.gateway.routes.prompts`). A task has a key for its evidence, such as ``number 19d3db73``,
and a display name.

A task's *proof* is its accumulated evidence that the cheap models may answer. A request's *owner* is a hash of its
client's token and team; owners do not share proofs. Every `Routing` returned here has the action ``forward``, which
`RouteState.routing_for` may then change according to the proof.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Container, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from coe.gateway.routes.answers import SHORT, Comparison, StructuredComparison
from coe.gateway.routes.comparable import comparisons_of, prompt_texts, reason_against
from coe.gateway.routes.config import Route
from coe.gateway.routes.decision import Routing
from coe.gateway.routes.facts import FACTS
from coe.gateway.routes.identity import literal_system_key, owner_of, salted, system_key, tools_key
from coe.gateway.routes.money import PART
from coe.gateway.routes.prompts import Prompt, Prompts, in_line, plain

REQUESTS_TO_NAME = 10
"""The number of requests after which their common words are stored as the name of their task."""
DEFAULT_FACTS_NAME = "questions"
"""The name of requests for facts that have neither a team nor an entry in coe.yaml."""
NO_SYSTEM_PROMPT = system_key({"messages": []})
NAME_SCAN_CHARACTERS = 1_000
_SECRET = re.compile(
    r"(?<![\w+/=-])(?=[\w+/=-]*[0-9])[\w+/=-]*[A-Za-z0-9]{16}[\w+/=-]*|\bsk-[\w-]{8,}|[0-9a-f-]{32,}", re.ASCII
)
"""Words that look like an API key, a token or a UUID."""


@dataclass(slots=True)
class InheritedScope:
    """The clients and tools that may use a stored proof whose key names neither."""

    owners: list[str]
    """`owner_of` each client that the route had when the proof was stored. No other client contributed to the proof."""
    tools: str = ""
    """`tools_key` of the first request that has used the proof since."""


@dataclass
class Tasks:
    """The prompts, names and coe.yaml entries of a route's tasks. The evidence is kept elsewhere."""

    prompts: Prompts = field(default_factory=Prompts)
    names: dict[str, str] = field(default_factory=dict)
    """Task -> its display name: the first words of its prompts, or its team."""
    entries: dict[str, str] = field(default_factory=dict)
    """Task -> its entry in `Route.tasks`."""
    examples: dict[str, int] = field(default_factory=dict)
    """Task -> the number of assistant messages that all its requests have. These are few-shot examples, not turns."""
    inherited: dict[str, InheritedScope] = field(default_factory=dict)
    """Task whose key names neither an owner nor tools -> who may use its proof."""
    owners: dict[str, str] = field(default_factory=dict)
    """Task -> `owner_of` its requests. Only the bill has the clients' names, so deleting them there suffices."""

    def identify(self, request: Mapping[str, Any], client: str, route: Route, proofs: Container[str]) -> Routing:
        """Return a forwarding decision with the request's task and comparison, if its replies can be compared.

        Args:
            request: A chat completion request.
            client: The client's name, including the team that the request names.
            route: The route's configuration.
            proofs: The tasks that have evidence.
        """
        if reason := reason_against(request):
            return Routing("forward", reason=reason)

        texts = prompt_texts(request)
        comparisons = comparisons_of(request, route.answers, route.ignore, texts)
        if not comparisons:
            return Routing("forward", reason="are not valid")  # completes "These requests ..."

        team = client.partition(PART)[2]
        owner = owner_of(client)
        system_prompt = texts[0]
        entry, salt = match_entry(texts, team, route.tasks)
        config = route.of(entry)

        comparison = comparisons[0]
        if isinstance(comparison, StructuredComparison):
            task = self._structured_task(request, comparison, system_prompt, salt, owner, any_tools=config.any_tools)
            return Routing("forward", comparison, task, entry=entry)

        overrides_answers = config.answers not in (None, route.answers)
        if overrides_answers:
            comparisons = comparisons_of(request, config.answers, texts=texts)
        if config.answers == FACTS:  # questions share no template, and repeated ones must not become tasks
            salt = salt or team or DEFAULT_FACTS_NAME

        system = self._system_key(request) if system_prompt else ""
        prompt = self.prompts.of(system, team, comparisons, texts, salt)._replace(owner=owner)
        is_forced = overrides_answers and config.answers != FACTS
        return self.identify_text(prompt, comparisons, entry, proofs, is_forced=is_forced)

    def identify_text(
        self,
        prompt: Prompt,
        comparisons: tuple[Comparison, ...],
        entry: str,
        proofs: Container[str],
        *,
        is_forced: bool = False,
    ) -> Routing:
        """Return a forwarding decision for a text request, with its task if such replies were comparable so far.

        Args:
            prompt: The request's group of similar prompts.
            comparisons: The possible comparisons, the likeliest first.
            entry: The request's entry in `Route.tasks`.
            proofs: The tasks that have evidence.
            is_forced: Whether coe.yaml sets the comparison for this very task, whatever its replies look like.
        """
        history = self.prompts.replies.get(prompt.history)
        key = salted(prompt.key, prompt.owner) if prompt.owner else prompt.key

        comparison: Comparison | None
        if is_forced:
            comparison = comparisons[0]
        elif history is not None and history.replies > 0:
            comparison = history.fitting(comparisons)
        else:
            comparison = self._first_comparison(prompt, key, comparisons, entry, proofs)
        if comparison is None:
            return Routing("forward", entry=entry, prompt=prompt, comparisons=comparisons)

        task = self._existing_task(comparison.kind, prompt, key, entry, proofs) or f"{comparison.kind} {key}"
        if history is not None and history.forms:
            comparison = replace(comparison, forms=frozenset(history.forms))
        return Routing("forward", comparison, task, entry=entry, prompt=prompt, comparisons=comparisons)

    def _first_comparison(
        self, prompt: Prompt, key: str, comparisons: tuple[Comparison, ...], entry: str, proofs: Container[str]
    ) -> Comparison | None:
        """Return the comparison for a prompt without earlier replies: one with evidence, or the requested one."""
        for comparison in comparisons:
            if self._existing_task(comparison.kind, prompt, key, entry, proofs):
                return comparison
        if comparisons and comparisons[0].source == "request":
            return comparisons[0]
        return None

    def _existing_task(self, kind: str, prompt: Prompt, key: str, entry: str, proofs: Container[str]) -> str | None:
        """Return the text task with evidence under the current `key`, or under a key without an owner."""
        task = f"{kind} {key}"
        if task in proofs:
            return task

        inherited_keys = [prompt.key]
        if not prompt.system and not entry:  # one inherited proof may cover all prompts without a system prompt
            inherited_keys.append(NO_SYSTEM_PROMPT)
        for inherited_key in inherited_keys:
            task = f"{kind} {inherited_key}"
            if task in proofs and self._may_inherit(task, prompt.owner):
                return task
        return None

    def _system_key(self, request: Mapping[str, Any]) -> str:
        """Return the key of the system prompt, in its literal form if an inherited proof has that."""
        if self.inherited:
            inherited_key = literal_system_key(request)
            if any(task.endswith(inherited_key) for task in self.inherited):
                return inherited_key
        return system_key(request)

    def _structured_task(
        self,
        request: Mapping[str, Any],
        comparison: StructuredComparison,
        system_prompt: str,
        salt: str,
        owner: str,
        *,
        any_tools: bool,
    ) -> str:
        """Return the task of a request for tool calls or JSON. `salt` comes from `match_entry`."""
        tools = tools_key(request) if comparison.tools and not any_tools else ""

        if self.inherited:
            key = literal_system_key(request, comparison.schema)
            task = f"{comparison.kind} {salted(key, salt) if salt else key}"
            # All agents without a system prompt have this key, and the proof is named after the tools of one of them.
            # Only that agent inherits it. A system prompt or a salt already identifies the agent.
            is_same_agent = (
                not tools or system_prompt or salt or self.names.get(task) == in_line(", ".join(comparison.tools))
            )
            if is_same_agent and self._may_inherit(task, owner, tools):
                return task

        key = system_key(request, comparison.schema)
        if salt:
            key = salted(key, salt)
        if owner or tools:
            key = salted(key, owner, tools)
        return f"{comparison.kind} {key}"

    def _may_inherit(self, task: str, owner: str, tools: str = "") -> bool:
        """Return whether a request with this owner and these tools may use an inherited proof."""
        scope = self.inherited.get(task)
        if scope is None or owner not in scope.owners:
            return False
        return not tools or scope.tools in ("", tools)

    def name_for(self, routing: Routing, request: Mapping[str, Any], team: str) -> str:
        """Return the display name of a request's task: the words that its requests have in common."""
        if routing.entry:
            words = routing.entry
        elif routing.prompt is not None:
            words = "" if routing.task.endswith(NO_SYSTEM_PROMPT) else routing.prompt.words
        elif isinstance(routing.comparison, StructuredComparison):
            system_prompt, _, _ = prompt_texts(request)
            schema = (request.get("response_format") or {}).get("json_schema") or {}
            words = system_prompt or team or ", ".join(routing.comparison.tools) or str(schema.get("name") or "")
        else:
            words = team
        return in_line(without_secrets(words))

    def name_for_forwarded(self, key: str, words: str) -> str:
        """Return a display name for a group of requests that are forwarded without a comparison.

        Args:
            key: The group's key in `Prompts.replies`.
            words: The words that its prompts have in common.

        Returns:
            The name, or ``""`` if the group already has one or has had fewer than `REQUESTS_TO_NAME` requests.
        """
        history = self.prompts.replies.get(key)
        needs_name = history is not None and not history.words and history.forwarded + 1 >= REQUESTS_TO_NAME
        return in_line(words) if needs_name else ""

    def record_turn(self, task: str, n_assistant_messages: int) -> bool:
        """Update the task's number of few-shot examples, and return whether the request begins a conversation.

        It does if no request of the task has had fewer assistant messages.
        """
        n_examples = min(n_assistant_messages, self.examples.get(task, n_assistant_messages))
        self.examples[task] = n_examples
        return n_assistant_messages == n_examples


def without_secrets(text: str) -> str:
    """Return the beginning of a text, with ``***`` for each word that looks like a key or a token."""
    return _SECRET.sub("***", text[:NAME_SCAN_CHARACTERS])


def kind_of(task: str) -> str:
    """Return the kind of answer in a task's key, such as ``number``."""
    return task.partition(" ")[0]


def match_entry(texts: tuple[str, str, str], team: str, entries: Collection[str]) -> tuple[str, str]:
    """Find the entry of `Route.tasks` for a request with these `prompt_texts`.

    An entry matches the team, the beginning of the system prompt or of the first message, or the end of the user's
    last message. In texts, case, digits and punctuation are ignored.

    Returns:
        The entry, or ``""`` if none matches; and the salt, which is hashed into the task's key so that each entry
        gets its own task. The salt is the entry itself, or ``""`` if the system prompt matched, because that is
        already part of the key.
    """
    if team in entries:
        return team, team

    system_prompt, first_message, last_message = texts
    for entry in entries:
        words = plain(entry)
        if not words:
            continue

        n_characters = 4 * len(entry) + SHORT  # leaves room for the ignored characters
        if plain(system_prompt[:n_characters]).startswith(words):
            return entry, ""
        if plain(first_message[:n_characters]).startswith(words) or plain(last_message[-n_characters:]).endswith(words):
            return entry, entry
    return "", ""

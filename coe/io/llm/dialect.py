"""Adapts requests to the quirks of one model's server, which it learns from that server's errors.

Many servers implement OpenAI's protocol, and each rejects a different part of it with HTTP 400 or 422:

    dialect = Dialect("mini")
    sent = dialect.adapt(request)                                       # unchanged at first
    # 400: Unsupported parameter: 'max_tokens' is not supported with this model. Use 'max_completion_tokens' instead.
    retry = dialect.learn_from_rejection(request, sent, status, body)   # the request to send instead

Later requests are adapted before they are sent. A request is changed only in ways that leave the requested reply the
same: if a model supports no tools, for example, its error stands. `rejections` reads the errors, and `rewrites` has
the changes.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Any

from coe.io.llm.rejections import REJECTION_STATUSES, rules_for_rejection
from coe.io.llm.rewrites import Json, Rewrite, Rule, rewrite_for, with_reasoning_content, with_signature

log = logging.getLogger("coe.models")

OPENAI_MESSAGE_FIELDS = frozenset({"role", "content", "refusal", "annotations", "audio", "function_call", "tool_calls"})
"""The fields of a reply's message that OpenAI defines. It rejects others when a client sends the message back."""


class Dialect:
    """The request fields that one model accepts, and their form.

    Args:
        model: The model's name in the log.
        drop: Fields that are always omitted.
        set_to: Fields that always have the given value. Like `drop`, they override anything that is learned.
        is_translated: Whether requests were written for another model, whose token limit may be higher.
        served_as: The model's name on its server.
    """

    def __init__(
        self,
        model: str,
        *,
        drop: Collection[str] = (),
        set_to: Json | None = None,
        is_translated: bool = True,
        served_as: str = "",
    ) -> None:
        self._model = model
        self._is_translated = is_translated
        self._dropped_fields = frozenset(drop)
        self._fixed_fields = dict(set_to or {})

        # Replaced rather than modified, so that other threads can iterate over it.
        self._rewrites: dict[Rule, Rewrite] = {}
        self._signs_tool_calls = bool(re.search(r"gemini-[3-9]", served_as))
        self._returns_reasoning = False

    # --- Requests ---

    def adapt(self, request: Json) -> Json:
        """Return the request with all learned rewrites and the configured overrides."""
        return self._apply(request, self._rewrites)

    def learn_from_rejection(self, request: Json, sent: Json, status: int, body: bytes) -> Json | None:
        """Learn the rewrites that an error response calls for.

        Args:
            request: The original request.
            sent: The adapted request that was rejected.
            status: The HTTP status of the response.
            body: The body of the response.

        Returns:
            The request to send instead, or None if no rewrite can avoid the error.
        """
        if status not in REJECTION_STATUSES:
            return None

        rewrites = dict(self._rewrites)
        for rule in rules_for_rejection(sent, body, is_translated=self._is_translated):
            rewrites.setdefault(rule, rewrite_for(rule))

        retry = self._apply(request, rewrites)
        if retry == sent:
            return None

        for rule in rewrites.keys() - self._rewrites.keys():
            log.warning("%s %s", self._model, rewrites[rule].description)
        self._rewrites = rewrites
        return retry

    @property
    def has_overrides(self) -> bool:
        """Whether the configuration omits or sets any fields."""
        return bool(self._dropped_fields or self._fixed_fields)

    def apply_overrides(self, request: Json) -> Json:
        """Return the request with the configured overrides, but without any learned rewrite."""
        kept = {key: value for key, value in request.items() if key not in self._dropped_fields}
        return {**kept, **self._fixed_fields}

    def _apply(self, request: Json, rewrites: Mapping[Rule, Rewrite]) -> Json:
        for rewrite in rewrites.values():
            request = rewrite.apply(request)
        return self.apply_overrides(request) if self.has_overrides else request

    # --- Learned rules ---

    @property
    def rules(self) -> tuple[Rule, ...]:
        """The rules learned so far, in a form that can be stored."""
        return tuple(self._rewrites)

    def add_rules(self, rules: Iterable[Rule]) -> None:
        """Add rules that were learned before a restart or by another gateway."""
        for rule in rules:
            if rule not in self._rewrites:
                with suppress(LookupError, TypeError):  # another release may have other rules
                    self._rewrites = {**self._rewrites, rule: rewrite_for(rule)}

    # --- Replies, which clients send back in later turns ---

    def learn_from_reply(self, message: Json) -> None:
        """Note the extra fields in a message or delta that this model wrote. It will expect them in later turns."""
        first_tool_call: Json = (message.get("tool_calls") or ({},))[0]
        self._returns_reasoning |= "reasoning_content" in message
        self._signs_tool_calls |= "extra_content" in first_tool_call

    def convert_foreign_reply(self, message: dict[str, Any]) -> None:
        """Modify another model's message in place, so that this model accepts it in a later turn."""
        for name in message.keys() - OPENAI_MESSAGE_FIELDS:
            del message[name]
        if self._returns_reasoning:
            message.update(with_reasoning_content(message))
        if self._signs_tool_calls:
            message.update(with_signature(message))

"""A provider's reply in any of the protocols, read for its usage and as a chat completion."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from coe.gateway.protocols import anthropic, responses
from coe.gateway.protocols.base import Json
from coe.io.llm.streams import assembled, events_in, whole_events, with_plain_texts
from coe.io.llm.thinking import strip_thinking


class Reading(NamedTuple):
    """The parsed contents of a reply."""

    billed: Sequence[Json]
    """The objects in which to look for its usage."""
    completion: dict[str, Any] | None = None
    """The reply as a chat completion, without thinking; None where it is none, or broke off."""
    response: Json | None = None
    """The reply itself, where it is one of the Responses API."""


def read_whole(found: dict[str, Any]) -> Reading:
    """Read the object of a whole body."""
    try:
        if found.get("type") == "message":
            return Reading([found], anthropic.as_completion(found))
        if found.get("object") == "response":
            return Reading([found], responses.as_completion(found), found)
    except LookupError, TypeError, AttributeError:
        return Reading([found])
    return Reading([found], with_plain_texts(found) if found.get("choices") else None)


def read_stream(events: Sequence[dict[str, Any]]) -> Reading:
    """Read the events of a stream."""
    kinds = {kind for each in events if isinstance(kind := each.get("type"), str)}
    if "message_start" in kinds:
        try:
            message = anthropic.message_in(events)
        except LookupError, TypeError, AttributeError:
            message = None
        return Reading([]) if message is None else read_whole(message)
    if not kinds.isdisjoint(responses.ENDS):
        response = next(each for each in events if each.get("type") in responses.ENDS).get("response")
        return read_whole(response) if isinstance(response, dict) else Reading([])
    return Reading(events, assembled(events))


class TextWatcher:
    """Follows a stream of chat completions or of the Responses API, and tells when it turns out to be prose."""

    def __init__(self, max_letters: float, on_prose: Callable[[], None]) -> None:
        """max_letters: the longest text that may still precede a tool call."""
        self._max_letters, self._on_prose = max_letters, on_prose
        self._held, self._text, self._has_call = b"", "", False

    @property
    def letters(self) -> int:
        """The length of the text before the first tool call, without thinking."""
        text = str(strip_thinking(self._text)).strip()
        return 0 if text.startswith("<think>") or "<think>".startswith(text) else len(text)

    def feed(self, chunk: bytes) -> None:
        """Read the next part of the stream."""
        if self._has_call:
            return
        events, self._held = whole_events(self._held + chunk)
        for each in events_in(events):
            try:
                self._add(each)
            except LookupError, TypeError, AttributeError:
                continue
        if not self._has_call and self.letters > self._max_letters:
            self._on_prose()

    def _add(self, event: Json) -> None:
        delta = (event.get("choices") or [{}])[0].get("delta") or {}
        self._has_call |= bool(delta.get("tool_calls")) or (event.get("item") or {}).get("type") == "function_call"
        text = event.get("delta") if event.get("type") == "response.output_text.delta" else delta.get("content")
        if isinstance(text, str) and not self._has_call:
            self._text += text

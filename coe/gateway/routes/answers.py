r"""The comparable answer in a chat completion: the part that two language models must have in common to agree.

    comparison.answer(reply)                   # a text that equal answers share, or None
    comparison.groups([reply, other, None])    # equal answers have equal numbers, which `decide` takes for classes

Each kind of answer has a subclass of `Comparison`, and `coe.gateway.routes.comparable` chooses one for a request:

    StructuredComparison    JsonComparison, ToolCallComparison
    PhraseComparison        NumberComparison, ChoiceComparison, ShortTextComparison
    FunctionComparison      the user's function finds the answer
    FactsComparison         statements of facts, which resemble each other but are rarely equal

Replies are the JSON objects of OpenAI's chat completions, as they travel.
"""

from __future__ import annotations

import json
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal, Self

import numpy as np

from coe.gateway.routes import facts
from coe.gateway.routes.schema import MAX_STEPS, allows, canonical
from coe.io.llm.answers import as_short_text, read_choice, read_quantity
from coe.types import ABSTAINED, MISSING_VOTE, IntArray
from coe.utils.plugins import import_path

Kind = Literal["tool_calls", "json", "number", "choice", "short text", "text", "facts"]
Json = Mapping[str, Any]

TEXT_ONLY = -3
"""The number of a reply that only has text where it could have called a tool. Only a judge can tell whether two such
texts are equally good."""
WHOLE = frozenset(
    {
        *("stop", "tool_calls", "function_call"),
        *("eos", "eos_token", "stop_sequence", "end_turn", "end", "complete", "tool_use", "tool_call"),
    }
)
"""Values of `finish_reason` for a whole reply: OpenAI's own, then those that other servers take over from their
models. After any other, such as ``length``, ``abort`` or ``error``, the rest is missing."""
SHORT = 100
"""Characters of the longest text that is compared as a whole, without regard to case, punctuation and articles."""
FEW_WORDS = 3
"""Words of the longest text for which that holds without a word in coe.yaml."""
SENTENCE = "sentence"
"""The form of a reply that says more than its answer."""
ENDS = 20_000
"""Characters at either end of a long text that are read."""

_TALK = "\0"
"""The answer of a reply that is numbered `TEXT_ONLY`."""


def is_whole(reply: Json) -> bool:
    """True for a reply that its model has ended itself; also where its server gives no reason for the end."""
    try:
        reason = reply["choices"][0].get("finish_reason")
        if reply.get("error") or reply["choices"][0].get("error"):
            return False
    except LookupError, TypeError, AttributeError:
        return False
    return reason is None or str(reason).lower().replace("-", "_") in WHOLE


def text_of(reply: Json) -> str:
    """The text of a reply; empty where it has none."""
    try:
        return str(reply["choices"][0]["message"].get("content") or "")
    except LookupError, TypeError, AttributeError:
        return ""


@dataclass(frozen=True, kw_only=True)
class Comparison(ABC):
    """The rule by which the replies to one request are compared."""

    kind: ClassVar[Kind]

    source: Literal["request", "config", "replies"] = "request"
    """``request``: it asks for such an answer. ``config``: coe.yaml says so. ``replies``: only they can show it."""
    clause: str = ""
    """The part of the prompt that asks for a number or a choice."""
    forms: frozenset[str] = frozenset()
    """The forms of the expensive model's replies, as far as they are known. A reply in any other one is no answer:
    a program that reads 28 cannot read "It is 28."."""

    def groups(self, replies: Sequence[Json | None], known: dict[str, int] | None = None) -> IntArray:
        """Group replies that give the same answer.

        Args:
            replies: Chat completions for one request, with None for a model that did not reply.
            known: Group numbers of the answers in earlier replies to the same request. New answers are added to it.

        Returns:
            An integer array of shape (replies,). Groups are numbered from 0 in order of appearance. A missing reply
            gets `MISSING_VOTE`, one without an answer `ABSTAINED`, and free text in place of a tool call `TEXT_ONLY`.
        """
        known = {} if known is None else known
        return np.array([self._group_of(reply, known) for reply in replies], dtype=np.int64)

    def answer(self, reply: Json) -> str | None:
        """The answer in a reply, as a text that is the same for all equal answers; None where the reply abstains.

        Abstentions are: a refusal, and a reply that is empty, cut off, unreadable or against the request's own schema.
        """
        try:
            message = reply["choices"][0]["message"]
            if not is_whole(reply) or message.get("refusal"):
                return None
            if calls := message.get("tool_calls"):
                return self._answer_in_calls(calls)

            content = message.get("content") or ""
            if not content.strip() or (self.forms and self.form(content) not in ("", *self.forms)):
                return None
            return self._answer_in_text(content)
        except ValueError, KeyError, IndexError, TypeError, AttributeError, ArithmeticError, RecursionError:
            return None

    def form(self, text: str) -> str:
        """Return the form of a text, or ``""`` if forms do not matter for this kind of answer."""
        del text
        return ""

    def alike(self, replies: Sequence[Json | None]) -> tuple[float, ...]:
        """Return the resemblance of the first reply to each of them, or nothing if answers are only equal or not."""
        del replies
        return ()

    def with_strictness(self, strictness: float) -> Self:
        """Return the comparison that takes answers of this resemblance for the same, if answers can resemble."""
        del strictness
        return self

    @abstractmethod
    def _answer_in_text(self, text: str) -> str | None:
        """Return the answer in a text that is not blank. None or an error means that it has none."""

    def _answer_in_calls(self, calls: Sequence[Json]) -> str | None:
        del calls
        return None

    def _same_among(self, answer: str, known: Mapping[str, int]) -> str | None:
        """Return the known answer that counts as the same, if there is one."""
        return answer if answer in known else None

    def _group_of(self, reply: Json | None, known: dict[str, int]) -> int:
        """Return the number of a reply's group, and add its answer to `known`."""
        if reply is None:
            return MISSING_VOTE

        answer = self.answer(reply)
        if answer is None:
            return ABSTAINED
        if answer == _TALK:
            return TEXT_ONLY

        same = self._same_among(answer, known)
        known[answer] = max(known.values(), default=-1) + 1 if same is None else known[same]
        return known[answer]


# --- JSON and tool calls ---


@dataclass(frozen=True, kw_only=True)
class StructuredComparison(Comparison):
    """Compares JSON values that follow the request's schemas."""

    schema: Json | None = None
    """The schema for a text, where the request asks for JSON; {} where any JSON is allowed."""
    tools: Mapping[str, Json] = field(default_factory=dict)
    """Name of each tool -> the schema of its arguments."""
    ignore: frozenset[str] = frozenset()
    """Free-text fields, at any depth of arguments and JSON, that may differ."""

    def _canonical(self, text: str, schema: Json, max_steps: int = MAX_STEPS) -> str:
        """Return the canonical form of a JSON text.

        Raises:
            ValueError: The text is not JSON, breaks the schema, or takes too long to check.
        """
        value = json.loads(text, parse_constant=_refuse_constant)
        if not allows(schema, value, max_steps):
            raise ValueError("breaks the schema")
        return canonical(value, schema, self.ignore, max_steps)


class JsonComparison(StructuredComparison):
    """Compares the replies to a request with a `response_format`."""

    kind = "json"

    def _answer_in_text(self, text: str) -> str:
        return self._canonical(text, self.schema or {})


class ToolCallComparison(StructuredComparison):
    """Compares the calls of tools, in any order.

    With ``content`` in `ignore`, a reply without a call gives the answer "no tool fits", whatever its text.
    """

    kind = "tool_calls"

    @property
    def allows_prose(self) -> bool:
        """Whether a reply without a call is free text, which is numbered `TEXT_ONLY`."""
        return self.schema is None and "content" not in self.ignore

    def _answer_in_calls(self, calls: Sequence[Json]) -> str:
        max_steps = MAX_STEPS // len(calls)
        written = []
        for call in calls:
            name = call["function"]["name"]
            arguments = call["function"].get("arguments") or "{}"
            written.append(f"{name}({self._canonical(arguments, self.tools[name], max_steps)})")
        return "\n".join(sorted(written))

    def _answer_in_text(self, text: str) -> str:
        if self.schema is not None:
            return self._canonical(text, self.schema)
        return _TALK if self.allows_prose else "no call"


def _refuse_constant(constant: str) -> None:
    raise ValueError(f"{constant} is not JSON")


# --- Numbers, choices and short texts ---


class PhraseComparison(Comparison):
    """Compares answers of a few words. A program may read them, so their form matters."""

    def form(self, text: str) -> str:
        """The form of a text: ``0`` for 28, ``Aa`` for Yes, ``Aa.`` for "Yes."; `SENTENCE` for more than an answer.

        Where coe.yaml names the answers, neither capital letters nor punctuation matter.
        """
        if self.source == "config":
            text = as_short_text(text[:ENDS]) or ""

        text = text.strip()
        if len(text) > SHORT or len(facts.WORD.findall(text)) > self._max_words():
            return SENTENCE
        return re.sub(r"(.)\1+", r"\1", "".join(map(_shape, text)))

    def _max_words(self) -> int:
        """Return the number of words in the longest text that says no more than its answer."""
        return FEW_WORDS if self.source == "config" else FEW_WORDS - 1


class NumberComparison(PhraseComparison):
    """Compares the number that a reply gives as its result."""

    kind = "number"

    def _answer_in_text(self, text: str) -> str | None:
        return read_quantity(text)


@dataclass(frozen=True, kw_only=True)
class ChoiceComparison(PhraseComparison):
    """Compares which of the `choices` a reply gives."""

    kind = "choice"

    choices: tuple[str, ...]

    def _answer_in_text(self, text: str) -> str | None:
        return read_choice(text, self.choices)

    def _max_words(self) -> int:
        named = self.choices if self.source == "config" else ()
        return max([super()._max_words(), *(len(choice.split()) for choice in named)])


class ShortTextComparison(PhraseComparison):
    """Compares whole texts, without regard to case, punctuation and articles."""

    kind = "short text"

    def _answer_in_text(self, text: str) -> str | None:
        is_short = len(text) <= SHORT and (self.source == "config" or len(facts.WORD.findall(text)) <= FEW_WORDS)
        return as_short_text(text) if is_short else None

    def _max_words(self) -> int:
        return FEW_WORDS


def _shape(letter: str) -> str:
    """The kind of a character: A, a, 0, a space, or a sign itself."""
    if letter.isalpha():
        return "A" if letter.isupper() else "a"
    return "0" if letter.isdecimal() else " " if letter.isspace() else letter


# --- The user's function ---


@dataclass(frozen=True, kw_only=True)
class FunctionComparison(Comparison):
    """Compares what the user's function, `read`, finds in each text."""

    kind = "text"

    read: OwnAnswers

    def _answer_in_text(self, text: str) -> str | None:
        return self.read(text)


class OwnAnswers:
    """A user's function that finds the answer in a text: equal answers are equal texts, and None stands for no answer.

    It may take long. So the gateway calls it in a thread for each new reply, and what it has found is kept for the
    comparisons that follow.
    """

    def __init__(self, path: str, request: Json) -> None:
        self._path, self._request = path, request
        self._found: dict[str, str | None] = {}

    def __call__(self, text: str) -> str | None:
        """The answer in a text; None also where the function fails."""
        if text not in self._found:
            self._found[text] = own_answer(self._path, self._request, text)
        return self._found[text]

    def give_up(self, text: str) -> None:
        """Take a text for one without an answer."""
        self._found[text] = None


def own_answer(path: str, request: Json, text: str) -> str | None:
    """The answer that the user's function finds in a text; None where the function fails."""
    try:
        function: Callable[[Json, str], object] = import_path(path, "answers")
        found = function(request, text)
    except Exception:  # a user's function, which must not hold up the reply
        return None
    return None if found is None else f"{found}"


# --- Facts ---


@dataclass(frozen=True, kw_only=True)
class FactsComparison(Comparison):
    """Compares statements of facts by the words that they add to the question (`coe.gateway.routes.facts`)."""

    kind = "facts"

    question: str
    """The end of the prompt."""
    strictness: float = 1.0
    """The least resemblance of two replies that counts as the same answer. With 1 only equal texts do."""

    def alike(self, replies: Sequence[Json | None]) -> tuple[float, ...]:
        """Return the resemblance of the first reply to each of them."""
        answers = [None if reply is None else self.answer(reply) for reply in replies]
        words = [None if answer is None else self._new_words(answer) for answer in answers]
        first = words[0]
        return tuple(0.0 if first is None or other is None else facts.resemblance(first, other) for other in words)

    def with_strictness(self, strictness: float) -> Self:
        """Return the comparison that takes answers of this resemblance for the same."""
        return replace(self, strictness=strictness)

    def _answer_in_text(self, text: str) -> str | None:
        return " ".join(text.split()) if len(text) <= facts.LONGEST else None

    def _same_among(self, answer: str, known: Mapping[str, int]) -> str | None:
        if answer in known or self.strictness >= 1:
            return super()._same_among(answer, known)

        words = self._new_words(answer)
        similar = (other for other in known if facts.resemblance(self._new_words(other), words) >= self.strictness)
        return next(similar, None)

    def _new_words(self, answer: str) -> facts.Words:
        return facts.new_words(answer, facts.words_of(self.question))

r"""The comparable answer in a chat completion: the part that two language models must have in common to agree.

    comparison = comparison_of(request)        # None: nothing in its replies can be compared, forward the request
    comparison.kind                            # "tool_calls", "json", "number", "choice", "short text", "text" or "facts"
    comparison.groups([reply, other, None])    # equal answers have equal numbers, which `decide` takes for classes

Tools and a `response_format` decide how replies are compared. For texts there are several `comparisons_of` a request, and the
expensive model's replies show which one fits (`coe.gateway.routes.prompts`): a poem has none of the answers.

Statements of facts are never equal, but resemble each other (`coe.gateway.routes.facts`): `Comparison.alike` says how much.

Requests and replies are the JSON objects of OpenAI's chat completions, as they travel.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal

import numpy as np

from coe.gateway.routes import facts
from coe.gateway.routes.schema import MAX_STEPS, allows, canonical
from coe.io.llm.answers import as_short_text, read_choice, read_quantity
from coe.types import ABSTAINED, MISSING_VOTE, IntArray
from coe.utils.plugins import import_path

Kind = Literal["tool_calls", "json", "number", "choice", "short text", "text", "facts"]
Json = Mapping[str, Any]

COMPARABLE_FIELDS = frozenset(
    {
        *("model", "messages", "tools", "tool_choice", "parallel_tool_calls", "response_format"),
        *("temperature", "top_p", "seed", "presence_penalty", "frequency_penalty", "reasoning_effort", "verbosity"),
        *("max_tokens", "max_completion_tokens", "stop", "n", "logprobs", "stream", "stream_options"),
        *("user", "metadata", "store", "service_tier", "safety_identifier"),
        *("prompt_cache_key", "prompt_cache_options", "prompt_cache_retention"),
    }
)
"""Fields of a request that every model understands or may ignore. A request with any other field goes to the expensive model."""
CACHE_OPTIONS = ("mode", "ttl")
"""The keys of `prompt_cache_options` that leave the reply as it is."""

TEXT_ONLY = -3
"""The number of a reply that only has text where it could have called a tool. Only a judge can tell whether two such texts are
equally good."""
WHOLE = frozenset(
    {
        *("stop", "tool_calls", "function_call"),
        *("eos", "eos_token", "stop_sequence", "end_turn", "end", "complete", "tool_use", "tool_call"),
    }
)
"""Values of `finish_reason` for a whole reply: OpenAI's own, then those that other servers take over from their models. After any
other, such as ``length``, ``abort`` or ``error``, the rest is missing."""
SHORT = 100
"""Characters of the longest text that is compared as a whole, without regard to case, punctuation and articles."""
FEW_WORDS = 3
"""Words of the longest text for which that holds without a word in coe.yaml."""
SENTENCE = "sentence"
"""The form of a reply that says more than its answer."""
ENDS = 20_000
"""Characters at either end of a prompt that are searched for the kind of answer that it asks for."""

_ASKS_FOR_CHOICE = re.compile(r"\bletter\b|multiple[- ]choice|answer is \(?[A-Z]\b|answer: ?\(?[A-Z]\b", re.IGNORECASE)
_ASKS_FOR_NUMBER = re.compile(
    r"\\boxed|####|(?:final|numeric(?:al)?) answer|answer is|(?:only|just|single) (?:a |the |one )?(?:\w+ )?number",
    re.IGNORECASE,
)
_CHOICE_WORDS = ("letter", "choice", "answer")
_NUMBER_WORDS = ("answer", "number", "boxed", "####")
"""Every match of the two expressions has one of these, and they are found a hundred times faster."""
_TALK = "\0"
_CLAUSE_ENDS = re.compile(r"[.?!:;\n]")
_OPTION = re.compile(r"^[^\S\n]*\(?([A-Z])[).:]\s", re.MULTILINE)


@dataclass(frozen=True)
class Comparison:
    """The rule by which the replies to one request are compared."""

    kind: Kind
    choices: tuple[str, ...] = ()
    """The choices that a reply can give, where the kind is ``choice``."""
    schema: Json | None = None
    """The schema for a text, where the request asks for JSON; {} where any JSON is allowed."""
    read: OwnAnswers | None = None
    """For the kind ``text``: the user's function that finds the answer in a text."""
    tools: Mapping[str, Json] = field(default_factory=dict)
    """Name of each tool -> the schema of its arguments."""
    ignore: frozenset[str] = frozenset()
    """Free-text fields, at any depth of arguments and JSON, that may differ. With ``content`` among them, a reply without a tool
    call gives the answer "no tool fits", whatever its text; otherwise it is free text, `TEXT_ONLY`."""
    source: Literal["request", "config", "replies"] = "request"
    """``request``: it asks for such an answer. ``config``: coe.yaml says so. ``replies``: only they can show it."""
    clause: str = ""
    """The part of the prompt that asks for a number or a choice."""
    forms: frozenset[str] = frozenset()
    """The forms of the expensive model's replies, as far as they are known. A reply in any other one is no answer: a program that
    reads 28 cannot read "It is 28."."""
    question: str = ""
    """The end of the prompt, where the kind is ``facts``."""
    strictness: float = 1.0
    """For the kind ``facts``: the least resemblance of two replies that counts as the same answer. With 1 only equal texts do."""

    def groups(self, replies: Sequence[Json | None], known: dict[str, int] | None = None) -> IntArray:
        """Group replies that give the same answer.

        Args:
            replies: Chat completions for one request, with None for a model that did not reply.
            known: Group numbers of the answers in earlier replies to the same request. New answers are added to it.

        Returns:
            An integer array of shape (replies,). Groups are numbered from 0 in order of appearance. A missing reply gets
            `MISSING_VOTE`, a reply without an answer `ABSTAINED`, and free text in place of a tool call `TEXT_ONLY`.
        """
        known = {} if known is None else known
        numbers = []
        for reply in replies:
            answer = None if reply is None else self.answer(reply)
            if answer is None:
                numbers.append(MISSING_VOTE if reply is None else ABSTAINED)
            elif answer == _TALK:
                numbers.append(TEXT_ONLY)
            elif self.strictness < 1 and (like := self._like(answer, known)) is not None:
                numbers.append(known.setdefault(answer, known[like]))
            else:
                numbers.append(known.setdefault(answer, max(known.values(), default=-1) + 1))
        return np.array(numbers, dtype=np.int64)

    def alike(self, replies: Sequence[Json | None]) -> tuple[float, ...]:
        """The resemblance of the first reply to each of them, where the kind is ``facts``; else nothing."""
        if self.kind != "facts":
            return ()
        answers = [None if reply is None else self.answer(reply) for reply in replies]
        words = [None if answer is None else self._new_words(answer) for answer in answers]
        first = words[0]
        return tuple(0.0 if first is None or other is None else facts.resemblance(first, other) for other in words)

    def _like(self, answer: str, known: Mapping[str, int]) -> str | None:
        """The first of the known answers that states the same."""
        if answer in known:
            return answer
        words = self._new_words(answer)
        return next(
            (each for each in known if facts.resemblance(self._new_words(each), words) >= self.strictness), None
        )

    def _new_words(self, answer: str) -> facts.Words:
        return facts.new_words(answer, facts.words_of(self.question))

    def answer(self, reply: Json) -> str | None:
        """The answer in a reply, as a text that is the same for all equal answers; None where the reply abstains.

        Abstentions are: a refusal, and a reply that is empty, cut off, unreadable or against the request's own schema. The order
        of the calls in a reply does not matter.
        """
        try:
            message = reply["choices"][0]["message"]
            if not is_whole(reply) or message.get("refusal"):
                return None
            calls, content = message.get("tool_calls"), message.get("content") or ""
            if calls:
                return self._of_calls(calls) if self.kind == "tool_calls" else None
            if not content.strip() or (self.forms and self.form(content) not in ("", *self.forms)):
                return None
            return self._of_text(content)
        except ValueError, KeyError, IndexError, TypeError, AttributeError, ArithmeticError, RecursionError:
            return None

    def form(self, text: str) -> str:
        """The form of a text: ``0`` for 28, ``Aa`` for Yes, ``Aa.`` for "Yes."; `SENTENCE` for more than an answer.

        Where coe.yaml names the answers, neither capital letters nor punctuation matter.
        """
        if self.read is not None or self.schema is not None or self.kind in ("tool_calls", "facts"):
            return ""
        most = FEW_WORDS if self.kind == "short text" else FEW_WORDS - 1
        if self.source == "config":
            text, most = (
                as_short_text(text[:ENDS]) or "",
                max(FEW_WORDS, *(len(name.split()) for name in ("", *self.choices))),
            )
        text = text.strip()
        if len(text) > SHORT or len(facts.WORD.findall(text)) > most:
            return SENTENCE
        return re.sub(r"(.)\1+", r"\1", "".join(map(_shape, text)))

    def _of_calls(self, calls: Sequence[Json]) -> str:
        written = []
        for call in calls:
            name, arguments = call["function"]["name"], call["function"].get("arguments") or "{}"
            steps = MAX_STEPS // len(calls)
            written.append(f"{name}({_canonical_json(arguments, self.tools[name], self.ignore, steps)})")
        return "\n".join(sorted(written))

    def _of_text(self, text: str) -> str | None:
        if self.schema is not None:
            return _canonical_json(text, self.schema, self.ignore)
        if self.kind == "tool_calls":
            return "no call" if "content" in self.ignore else _TALK
        if self.read is not None:
            return self.read(text)
        if self.kind == "facts":
            return " ".join(text.split()) if len(text) <= facts.LONGEST else None
        if self.kind == "short text":
            is_short = len(text) <= SHORT and (self.source == "config" or len(facts.WORD.findall(text)) <= FEW_WORDS)
            return as_short_text(text) if is_short else None
        return read_quantity(text) if self.kind == "number" else read_choice(text, self.choices)


def is_whole(reply: Json) -> bool:
    """True for a reply that its model has ended itself; also where its server gives no reason for the end."""
    try:
        reason = reply["choices"][0].get("finish_reason")
        if reply.get("error") or reply["choices"][0].get("error"):
            return False
    except LookupError, TypeError, AttributeError:
        return False
    return reason is None or str(reason).lower().replace("-", "_") in WHOLE


_SHORT_TEXT = Comparison("short text", source="replies")


def text_of(reply: Json) -> str:
    """The text of a reply; empty where it has none."""
    try:
        return str(reply["choices"][0]["message"].get("content") or "")
    except LookupError, TypeError, AttributeError:
        return ""


def comparison_of(
    request: Json, answers: str | Sequence[str] | None = None, ignore: Sequence[str] = ()
) -> Comparison | None:
    """Return the rule that most likely applies when comparing replies to a request.

    Args:
        request: The body of a chat completion request.
        answers: The route's `answers` setting: ``number``, ``short text``, ``facts``, a list of choices, or the path
            ``package.module:name`` of a function that extracts the answer. None infers the format from the request.
        ignore: Names of free-text fields that may differ between equivalent replies.

    Returns:
        The first result of `comparisons_of`, or None if replies to this request cannot be compared.
    """
    return next(iter(comparisons_of(request, answers, ignore)), None)


def comparisons_of(
    request: Json,
    answers: str | Sequence[str] | None = None,
    ignore: Sequence[str] = (),
    texts: tuple[str, str, str] | None = None,
) -> tuple[Comparison, ...]:
    """The rules by which replies to a request may be compared, the likeliest first; () where they have nothing comparable.

    Text counts as a number or a choice where the system prompt or the last message of the user asks for one in a usual way: a
    boxed answer, "the answer is", the letter of a listed option. Any text may turn out to be a short one.
    answers: the kind of answer according to coe.yaml: ``number``, ``short text``, ``facts``, the choices, or the dotted path of a
    function that finds the answer (`OwnAnswers`).
    ignore: `Comparison.ignore`.
    texts: `prompt_texts` of a request that has no `reason_against` it, where they are known.
    """
    if texts is None and reason_against(request):
        return ()
    try:
        schema = _reply_schema(request)
        if request.get("tools") and request.get("tool_choice") != "none":
            tools = {tool["function"]["name"]: tool["function"].get("parameters") or {} for tool in request["tools"]}
            return (Comparison("tool_calls", schema=schema, tools=tools, ignore=frozenset(ignore)),)
    except KeyError, TypeError, AttributeError:  # not a valid request: its provider has the best error message
        return ()
    if schema is not None:
        return (Comparison("json", schema=schema, ignore=frozenset(ignore)),)
    if answers == facts.FACTS:
        return (Comparison(facts.FACTS, question=(texts or prompt_texts(request))[2][-ENDS:], source="config"),)
    found = () if answers is None else (_by_config(request, answers),)
    short = () if answers == "short text" else (_SHORT_TEXT,)
    return (*found, *_asked_for(texts or prompt_texts(request)), *short)


def reason_against(request: Json) -> str:
    """The reason why replies to a request cannot be compared at all, as the end of "the requests ..."; empty where they can."""
    if not COMPARABLE_FIELDS.issuperset(request):
        return f"have the field {min(map(str, set(request) - COMPARABLE_FIELDS))[:40]}"
    if request.get("n") not in (None, 1):
        return "ask for several replies (n)"
    if request.get("logprobs"):
        return "ask for log probabilities"
    try:
        if option := other_cache_option(request):
            return f"have the field prompt_cache_options.{option[:40]}"
        for _ in _texts(request["messages"]):
            pass
        if any("function" not in tool for tool in request.get("tools") or ()):
            return "offer tools that are no functions"
    except KeyError:
        return "hold images, sound or files"
    except TypeError, AttributeError:
        return "are not valid"
    return ""


def other_cache_option(request: Json) -> str:
    """Return a cache option that is in use and not among `CACHE_OPTIONS`, such as ``prewarm``, or ``""``."""
    options = request.get("prompt_cache_options") or {}
    return min((str(key) for key, value in options.items() if value and key not in CACHE_OPTIONS), default="")


def prompt_texts(request: Json) -> tuple[str, str, str]:
    """The texts of a request that say what it is about: the system prompt, the first other message, and the user's last one."""
    system, others = list[Json](), list[Json]()
    for message in request["messages"]:
        (system if message.get("role") in ("system", "developer") else others).append(message)
    last = next((message for message in reversed(others) if message.get("role") == "user"), None)
    told, first, asked = (_texts(some) for some in (system, others[:1], [last] if last else []))
    return "\n".join(told), "\n".join(first), "\n".join(asked)


def _by_config(request: Json, answers: str | Sequence[str]) -> Comparison:
    """The comparison that coe.yaml names."""
    if answers == "short text":
        return Comparison("short text", source="config")
    if isinstance(answers, str) and ":" in answers:
        return Comparison("text", read=OwnAnswers(answers, request), source="config")
    if answers == "number":
        return Comparison("number", source="config")
    return Comparison("choice", tuple(answers), source="config")


def _asked_for(texts: tuple[str, str, str]) -> tuple[Comparison, ...]:
    """The number or choice that a prompt asks for, if it does."""
    system, _, last = texts
    prompt = _ends(f"{system}\n{last}")
    folded = prompt.casefold()
    if any(word in folded for word in _CHOICE_WORDS):
        options = tuple(dict.fromkeys(_OPTION.findall(_ends(last))))
        if len(options) > 1 and (found := _ASKS_FOR_CHOICE.search(prompt)):
            return (_asked("choice", options, _clause(prompt, found)),)
    if any(word in folded for word in _NUMBER_WORDS) and (found := _ASKS_FOR_NUMBER.search(prompt)):
        return (_asked("number", (), _clause(prompt, found)),)
    return ()


@lru_cache(maxsize=1024)
def _asked(kind: Kind, choices: tuple[str, ...], clause: str) -> Comparison:
    return Comparison(kind, choices, clause=clause)


def _clause(prompt: str, found: re.Match[str]) -> str:
    """The words between two punctuation marks in which something was found."""
    before, after = prompt[max(0, found.start() - SHORT) : found.start()], prompt[found.end() : found.end() + SHORT]
    return f"{_CLAUSE_ENDS.split(before)[-1]}{found[0]}{_CLAUSE_ENDS.split(after)[0]}".strip()


class OwnAnswers:
    """A user's function that finds the answer in a text: equal answers are equal texts, and None stands for no answer.

    It may take long. So the gateway calls it in a thread for each new reply, and what it has found is kept for the comparisons
    that follow.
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
    """The answer that the user's function finds in a text: equal answers are equal texts. None where the function fails."""
    try:
        function: Callable[[Json, str], object] = import_path(path, "answers")
        found = function(request, text)
    except Exception:  # a user's function, which must not hold up the reply
        return None
    return None if found is None else f"{found}"


def _texts(messages: Sequence[Json]) -> Iterator[str]:
    """The text of each message; KeyError where one holds something else: an image, audio, a file."""
    for message in messages:
        content = message.get("content") or ""
        yield content if isinstance(content, str) else "\n".join(part["text"] for part in content)


def _shape(letter: str) -> str:
    """The kind of a character: A, a, 0, a space, or a sign itself."""
    if letter.isalpha():
        return "A" if letter.isupper() else "a"
    return "0" if letter.isdecimal() else " " if letter.isspace() else letter


def _ends(text: str) -> str:
    """The beginning and the end of a long text: a prompt says there what it asks for, and documents are between."""
    return text if len(text) <= 2 * ENDS else f"{text[:ENDS]}\n{text[-ENDS:]}"


def _reply_schema(request: Json) -> Json | None:
    """The schema that a text must follow; {} where any JSON will do, None where it need not be JSON."""
    wanted = request.get("response_format") or {}
    if wanted.get("type") == "json_schema":
        schema: Json = wanted["json_schema"].get("schema") or {}
        return schema
    return {} if wanted.get("type") == "json_object" else None


def _canonical_json(text: str, schema: Json, ignore: frozenset[str], most_steps: int = MAX_STEPS) -> str:
    """The canonical form of a JSON text; ValueError where it is not JSON, breaks the schema, or takes too long to check."""
    value = json.loads(text, parse_constant=_refuse_constant)
    if not allows(schema, value, most_steps):
        raise ValueError("breaks the schema")
    return canonical(value, schema, ignore, most_steps)


def _refuse_constant(constant: str) -> None:
    raise ValueError(f"{constant} is not JSON")

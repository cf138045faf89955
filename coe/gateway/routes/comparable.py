"""Whether the replies to a chat completion request can be compared, and by which `Comparison`.

    comparison = comparison_of(request)    # None: nothing in its replies can be compared, so forward the request

Tools and a `response_format` decide how replies are compared. For texts there are several `comparisons_of` a request,
and the expensive model's replies show which one fits (`coe.gateway.routes.prompts`): a poem has none of the answers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from coe.gateway.routes.answers import (
    ENDS,
    SHORT,
    ChoiceComparison,
    Comparison,
    FactsComparison,
    FunctionComparison,
    Json,
    JsonComparison,
    NumberComparison,
    OwnAnswers,
    ShortTextComparison,
    ToolCallComparison,
)
from coe.gateway.routes.facts import FACTS

COMPARABLE_FIELDS = frozenset(
    {
        *("model", "messages", "tools", "tool_choice", "parallel_tool_calls", "response_format"),
        *("temperature", "top_p", "seed", "presence_penalty", "frequency_penalty", "reasoning_effort", "verbosity"),
        *("max_tokens", "max_completion_tokens", "stop", "n", "logprobs", "stream", "stream_options"),
        *("user", "metadata", "store", "service_tier", "safety_identifier"),
        *("prompt_cache_key", "prompt_cache_options", "prompt_cache_retention"),
    }
)
"""Fields of a request that every model understands or may ignore. With any other, it goes to the expensive model."""
CACHE_OPTIONS = ("mode", "ttl")
"""The keys of `prompt_cache_options` that leave the reply as it is."""

_ASKS_FOR_CHOICE = re.compile(r"\bletter\b|multiple[- ]choice|answer is \(?[A-Z]\b|answer: ?\(?[A-Z]\b", re.IGNORECASE)
_ASKS_FOR_NUMBER = re.compile(
    r"\\boxed|####|(?:final|numeric(?:al)?) answer|answer is|(?:only|just|single) (?:a |the |one )?(?:\w+ )?number",
    re.IGNORECASE,
)
_CHOICE_WORDS = ("letter", "choice", "answer")
_NUMBER_WORDS = ("answer", "number", "boxed", "####")
"""Every match of the two expressions has one of these, and they are found a hundred times faster."""
_CLAUSE_ENDS = re.compile(r"[.?!:;\n]")
_OPTION = re.compile(r"^[^\S\n]*\(?([A-Z])[).:]\s", re.MULTILINE)
_SHORT_TEXT = ShortTextComparison(source="replies")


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
    """Return the rules by which replies to a request may be compared, the likeliest first; () if there is none.

    Text counts as a number or a choice where the system prompt or the last message of the user asks for one in a usual
    way: a boxed answer, "the answer is", the letter of a listed option. Any text may turn out to be a short one.

    Args:
        request: The body of a chat completion request.
        answers: As in `comparison_of`.
        ignore: As in `comparison_of`.
        texts: The `prompt_texts` of a request that has no `reason_against` it, if they are known.
    """
    if texts is None and reason_against(request):
        return ()

    try:
        schema = _reply_schema(request)
        if request.get("tools") and request.get("tool_choice") != "none":
            tools = {tool["function"]["name"]: tool["function"].get("parameters") or {} for tool in request["tools"]}
            return (ToolCallComparison(schema=schema, tools=tools, ignore=frozenset(ignore)),)
    except KeyError, TypeError, AttributeError:  # not a valid request: its provider has the best error message
        return ()
    if schema is not None:
        return (JsonComparison(schema=schema, ignore=frozenset(ignore)),)

    texts = texts or prompt_texts(request)
    if answers == FACTS:
        _, _, question = texts
        return (FactsComparison(question=question[-ENDS:], source="config"),)

    found = () if answers is None else (_by_config(request, answers),)
    short = () if answers == "short text" else (_SHORT_TEXT,)
    return (*found, *_asked_for(texts), *short)


def reason_against(request: Json) -> str:
    """Return why replies to a request cannot be compared at all, as the end of "the requests ...", or ``""``."""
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
    """Return what a request is about: the system prompt, the first other message, and the user's last one."""
    system, others = list[Json](), list[Json]()
    for message in request["messages"]:
        (system if message.get("role") in ("system", "developer") else others).append(message)
    last = next((message for message in reversed(others) if message.get("role") == "user"), None)
    told, first, asked = (_texts(some) for some in (system, others[:1], [last] if last else []))
    return "\n".join(told), "\n".join(first), "\n".join(asked)


def _by_config(request: Json, answers: str | Sequence[str]) -> Comparison:
    """The comparison that coe.yaml names."""
    if answers == "short text":
        return ShortTextComparison(source="config")
    if isinstance(answers, str) and ":" in answers:
        return FunctionComparison(read=OwnAnswers(answers, request), source="config")
    if answers == "number":
        return NumberComparison(source="config")
    return ChoiceComparison(choices=tuple(answers), source="config")


def _asked_for(texts: tuple[str, str, str]) -> tuple[Comparison, ...]:
    """The number or choice that a prompt asks for, if it does."""
    system, _, last = texts
    prompt = _ends(f"{system}\n{last}")
    folded = prompt.casefold()
    if any(word in folded for word in _CHOICE_WORDS):
        options = tuple(dict.fromkeys(_OPTION.findall(_ends(last))))
        if len(options) > 1 and (found := _ASKS_FOR_CHOICE.search(prompt)):
            return (ChoiceComparison(choices=options, clause=_clause(prompt, found)),)
    if any(word in folded for word in _NUMBER_WORDS) and (found := _ASKS_FOR_NUMBER.search(prompt)):
        return (NumberComparison(clause=_clause(prompt, found)),)
    return ()


def _clause(prompt: str, found: re.Match[str]) -> str:
    """The words between two punctuation marks in which something was found."""
    before, after = prompt[max(0, found.start() - SHORT) : found.start()], prompt[found.end() : found.end() + SHORT]
    return f"{_CLAUSE_ENDS.split(before)[-1]}{found[0]}{_CLAUSE_ENDS.split(after)[0]}".strip()


def _texts(messages: Sequence[Json]) -> Iterator[str]:
    """The text of each message; KeyError where one holds something else: an image, audio, a file."""
    for message in messages:
        content = message.get("content") or ""
        yield content if isinstance(content, str) else "\n".join(part["text"] for part in content)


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

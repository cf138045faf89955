"""Parsing of a language model's reply into one of the pool's classes, or into none: then it abstains."""

from __future__ import annotations

import re
import string
from collections.abc import Callable, Sequence

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import spelled
from coe.io.llm.answers import read_choice
from coe.members.recorded.extract import Extract, extraction

Read = Callable[[str], int | None]
"""A function from a reply to its class index, or None where it holds no answer."""

_AROUND = string.whitespace + ".,;:!?\"'`*()[]"


def reader(
    classes: Sequence[str],
    *,
    extract: str = "choice",
    pattern: str | None = None,
    normalise: str = "none",
    letters: bool = False,
) -> Read:
    """The reader of replies for these options.

    extract: ``choice`` (the reply's stated answer: `coe.io.llm.answers.read_choice`), ``mention`` (the one class that
    occurs in the reply, even in a refusal), ``whole``, ``letter``, ``number``, ``boxed`` (`coe.members.recorded.extract`), or a
    dotted path. pattern: a regular expression with one group instead; its last match counts. normalise: a function applied to
    answer and class names before they are compared, without regard to case and to punctuation around them. letters: the answer is
    a letter, A for the first class.

    Raises `InvalidInput` for an invalid pattern, and for classes that could not be told apart.
    """
    is_named = extract in ("choice", "mention")
    take, spelling = extraction("whole" if is_named else extract, normalise)

    def key(text: str) -> str:
        return spelling(text.strip(_AROUND)).casefold()

    names = [chr(ord("A") + i) for i in range(len(classes))] if letters else list(map(spelled, classes))
    if letters and len(names) > 26:
        raise InvalidInput(
            Problem(
                "letters", "supports at most 26 classes", f"{len(names)} classes", "extract the class names instead"
            )
        )
    index: dict[str, int] = {}
    for number, name in enumerate(names):
        if (other := index.setdefault(key(name), number)) != number:
            rule = f"cannot be distinguished from '{classes[other]}'"
            raise InvalidInput(
                Problem(f"class '{name}'", rule, remedy="choose another value for normalise, or use letters")
            )
    if pattern is not None:
        take = _matching(pattern)
    elif is_named:
        take = _mention(names) if extract == "mention" else lambda reply: read_choice(reply, names) or reply

    def read(reply: str) -> int | None:
        answer = take(spelled(reply))
        return None if answer is None else index.get(key(answer))

    return read


def _matching(pattern: str) -> Extract:
    """An extractor that returns the group of the pattern's last match."""
    try:
        compiled = re.compile(pattern)
    except re.error as error:
        raise InvalidInput(Problem("pattern", "is not a valid regular expression", f"{pattern}: {error}")) from None
    if compiled.groups != 1:
        raise InvalidInput(
            Problem(
                "pattern", "must have exactly one group, which captures the answer", f"{compiled.groups} in {pattern}"
            )
        )

    def find(text: str) -> str | None:
        found: list[str] = compiled.findall(text)
        return found[-1] if found else None

    return find


def _mention(names: Sequence[str]) -> Extract:
    """An extractor that returns the only class that a text names; where one name contains another, the longer one counts."""
    longest_first = sorted(names, key=len, reverse=True)
    pattern = re.compile(r"(?<!\w)(" + "|".join(re.escape(n) for n in longest_first) + r")(?!\w)", re.IGNORECASE)

    def find(text: str) -> str | None:
        found: set[str] = {match.casefold() for match in pattern.findall(text)}
        return found.pop() if len(found) == 1 else None

    return find

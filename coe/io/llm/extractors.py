"""Extractors get the answer out of a text, and normalisers make equal answers equal texts."""

from __future__ import annotations

import re
import string
from collections.abc import Callable, Sequence

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import spelled
from coe.io.llm.answers import as_number, as_words, boxed, read_choice, read_number
from coe.utils.plugins import resolve

Extract = Callable[[str], str | None]
"""A function from a text to the answer in it, or None where there is none: the model abstains."""
Normalise = Callable[[str], str]


def whole(text: str) -> str | None:
    """The whole text."""
    return spelled(text) or None


def letter(text: str) -> str | None:
    """The letter of the option that a text gives as its answer."""
    return read_choice(text, string.ascii_uppercase)


def as_is(text: str) -> str:
    """The text unchanged."""
    return text


EXTRACTORS: dict[str, Extract] = {"whole": whole, "letter": letter, "number": read_number, "boxed": boxed}
NORMALISERS: dict[str, Normalise] = {"none": as_is, "number": as_number, "words": as_words}


def extraction(extract: str, normalise: str) -> tuple[Extract, Normalise]:
    """The extractor and the normaliser of these names, or at these dotted paths.

    The normaliser is for labels and class names, too, and gets all in the spelling of `spelled`. `number` extracts
    numbers in one spelling, and so implies its normaliser.
    """
    if extract == "number" and normalise == "none":
        normalise = "number"
    normaliser = resolve(normalise, NORMALISERS, "normaliser")
    return resolve(extract, EXTRACTORS, "extractor"), lambda text: normaliser(spelled(text))


def last_match(pattern: str) -> Extract:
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


def only_mention(names: Sequence[str]) -> Extract:
    """An extractor that returns the only class that a text names. If one name contains another, the longer counts."""
    longest_first = sorted(names, key=len, reverse=True)
    pattern = re.compile(r"(?<!\w)(" + "|".join(re.escape(n) for n in longest_first) + r")(?!\w)", re.IGNORECASE)

    def find(text: str) -> str | None:
        found: set[str] = {match.casefold() for match in pattern.findall(text)}
        return found.pop() if len(found) == 1 else None

    return find

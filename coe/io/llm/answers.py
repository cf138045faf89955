r"""The answer in a language model's reply: one of several choices, or a number.

    read_choice("Both fit, but the answer is (B).", "ABCD")   # "B"
    read_number("She pays 3 times 6 dollars.\n#### $18.00")   # "18"
    read_quantity("The answer is 18 hours.")                  # "18 hour"
    read_choice("I cannot tell.", "ABCDEFGHI")                # None

An answer counts where it is the whole reply, or where the reply calls it the answer: behind "the answer is", "Answer:" or
``####``, or in ``\boxed{}``. The last such place decides. All other text is no answer. This is strict on purpose: a reader that
accepts any letter or number would count two refusals as two models that agree.
"""

from __future__ import annotations

import calendar
import re
import string
import unicodedata
from collections.abc import Iterator, Sequence
from fractions import Fraction
from functools import lru_cache
from typing import NamedTuple

LONGEST = 20_000
"""Characters at the end of a reply in which its answer is looked for."""
NEAR = 2_000
"""Characters behind "the answer is" in which the answer must end."""
MAX_CLAIMS = 50
"""The most places in a reply that are read for its answer, the last ones first."""

_AROUND = string.whitespace + ".,;:!?\"'`*_()[]{}$\\“”‘’"
"""Punctuation and markup that may stand around an answer."""
_BEFORE = _AROUND.replace(".", "")
"""The same before an answer, which may begin with a decimal point."""
_MARKER = re.compile(
    r"""
      (?P<statement> \b(?:answer(?:\s{1,9}(?:to|for|of)\s[^.:\n]{1,80}?)?|(?:correct|right|best)\s{1,9}(?:option|choice))
                     [*_]{0,9}\s{1,9}(?:is|must\ be|should\ be|would\ be)\b )
    | (?P<label>     \b(?:answer|(?:correct|right|best)\s{1,9}(?:option|choice))[*_]{0,9}\s*[:：] )
    | (?P<line>      ^[ \t]*\#{4}(?!\#) )
    | (?P<box>       \\boxed\s*(?=\{) )
    """,
    re.IGNORECASE | re.MULTILINE | re.VERBOSE,
)
_OPENING = re.compile(r"\W*(?:(?:the|my|final)\W+){0,2}(?:answer\W+(?:is\W+)?)?", re.IGNORECASE)
_STYLED = re.compile(r"\\(?:text|math)\w*\s*\{([^{}]*)\}")
_FRACTION = re.compile(r"\\[dt]?frac\s*\{(\d+)\}\s*\{(\d+)\}")
_LATEX_SPACE = re.compile(r"\\[,;:!\s]|~")
_MARKUP = re.compile(r"(?<!\d)\*\*|\*\*(?!\d)|(?<=\d)\$|(?<!\s)\s*(?:°|\^\s*(?:\{\s*\\circ\s*\}|\\circ\b))")
"""Bold type, the end of a formula, and degrees."""

_CHOICE_ENDS = re.compile(
    r"\s*(?:$|\n)|\s*[^\w\s](?!\w)|\s+[(\[\"“]|\s+(?:because|since|as|which|given|due)\b", re.IGNORECASE
)
"""Text that may follow a choice: "The answer is A because ..." chooses A, "the answer: a lawyer knows" does not."""
_JUDGED = re.compile(r"\s+(?:is|was|isn|can|could|seems|looks)\b", re.IGNORECASE)
"""Verbs that make a choice the subject of a sentence: "Answer: B is wrong" chooses nothing."""
_ALTERNATIVE = re.compile(r"\W*(?:\b(?:or|and)\b|[/,&])", re.IGNORECASE)
_OPTION_BELOW = re.compile(r"[^\n]*\n\s*(?=\(?[A-Za-z]\))")
_OPTION = re.compile(r"(?<!\w)\(?([A-Za-z])\)(?=\s)")

_NUMBER = re.compile(r"-?\s*(?:[$€£]\s*)?-?(?:\d+(?:,\d{3})+|\d+|(?=\.\d))(?:\.\d+)?(?:\s*/\s*[1-9]\d*)?")
_MONTHS = "|".join((*calendar.month_name[1:], *calendar.month_abbr[1:]))
_NUMBER_GOES_ON = re.compile(
    r"\d|[.:]\d|[,;]\s*\d|\s+\d|\s*[+×^/=÷≤≥±>]|\s*\*+\s*[\d(]|\s+\*\s|\s*<(?![/a-z])|_\{?\w|\s*-\s*\d|\s*\\[a-z]|e[+-]?\d"
    rf"|\s+(?:hundred|thousand|million|billion|trillion|bn|dozen|or|to|and|{_MONTHS})\b",
    re.IGNORECASE,
)
"""Signs that a number is only the beginning of a longer one, a calculation, a range, a list or a date."""
_WORD = re.compile(r"[^\S\n]*((?:(?:square|cubic)\s+)?(?:[ap]\.m\b|[^\W\d_]+))", re.IGNORECASE)
_UNITS = """
    second s sec secs seconds | minute min mins minutes | hour h hr hrs hours | day days | week weeks | month months
    year yr yrs years | am a.m | pm p.m | mm millimeter millimeters millimetre millimetres | cm centimeter centimeters
    centimetre centimetres | m meter meters metre metres | km kilometer kilometers kilometre kilometres | inch inches
    ft foot feet | yard yd yards | mile mi miles | mg milligram milligrams | g gram grams | kg kilogram kilograms
    ounce oz ounces | lb lbs pound pounds | ton t tons tonne tonnes | ml milliliter milliliters millilitre millilitres
    l liter liters litre litres | gallon gallons | cent cents | kb kilobyte kilobytes | mb megabyte megabytes
    gb gigabyte gigabytes | tb terabyte terabytes
"""
_UNIT_OF = {spelling: line.split()[0] for line in _UNITS.split("|") for spelling in line.split()}
"""Spelling -> unit. Other words say what is counted, as in "18 eggs", and do not tell answers apart."""

_ARTICLES = re.compile(r"\b(a|an|the)\b")
_FIRST_ARTICLE = re.compile(r"(?:a|an|the)\s+(?=\S)")
_PUNCTUATION = re.compile(r"[^\w\s]")


def read_choice(text: str, choices: Sequence[str]) -> str | None:
    """The one of `choices` that a reply gives as its answer, or None. Case does not matter.

    A reply of one line that begins with an option's letter in brackets, ``B) Paris``, gives that option.
    """
    names, pattern = _pattern(tuple(choices))
    for claim in _claims(text):
        found = _leading_choice(claim.text, pattern)
        if found is not None:
            chosen, rest = found
            others = _ALTERNATIVE.match(rest) or _OPTION_BELOW.match(rest)
            if others and _leading_choice(rest[others.end() :].lstrip(_AROUND), pattern):
                return None  # "A or B"
            if not (claim.is_whole_line and rest.strip(_AROUND)):
                return names[chosen]
        if claim.is_final:
            return None
    reply = _reply(text).strip(_AROUND)
    line = text.strip()
    options = _OPTION.findall(text) if len(line) <= LONGEST and "\n" not in line and _OPTION.match(line) else []
    return names.get((options[0] if len(options) == 1 else reply).casefold())


def without_late_answers(text: str) -> str:
    """Return a reply up to the first stated answer that does not begin it.

    In a reply that was cut off, such an answer may be a step of the thinking: "At first, the answer is A. But wait".
    """
    for marker in _MARKER.finditer(text):
        if not _OPENING.fullmatch(text, 0, marker.start()):
            return text[: marker.start()]
    return text


def read_number(text: str) -> str | None:
    """The number that a reply gives as its answer, or None; spelled by `as_number`, so that equal numbers are equal texts."""
    quantity = read_quantity(text)
    return None if quantity is None else quantity.partition(" ")[0]


def read_quantity(text: str) -> str | None:
    """The same with the unit of measure behind it, if there is one: "3 days" is not "3 hours"."""
    for claim in _claims(text):
        quantity = _leading_quantity(claim.text, is_alone=claim.is_whole_line)
        if quantity is not None or claim.is_final:
            return quantity
    return _leading_quantity(_reply(text).lstrip(_BEFORE), is_alone=True)


def boxed(text: str) -> str | None:
    r"""The content of the last ``\boxed{...}``, braces balanced."""
    start = text.rfind("\\boxed{")
    return None if start < 0 else _braced(text[start + len("\\boxed") :])


def as_number(text: str) -> str:
    """One spelling per number: no ``$`` or thousands commas, fractions as decimals, ``18.0`` as ``18``; others unchanged."""
    plain = text.replace("$", "").replace(",", "").strip()
    try:
        value = Fraction(plain)
        return str(value.numerator) if value.denominator == 1 else repr(float(value))
    except ValueError, ArithmeticError:
        return text.strip()


def as_words(text: str) -> str:
    """Lower case, without articles and punctuation, single spaces (the normalisation of SQuAD)."""
    return " ".join(_ARTICLES.sub(" ", _PUNCTUATION.sub(" ", text.casefold())).split())


def as_short_text(text: str) -> str | None:
    """Lower case, without a first article and punctuation around it, single spaces; None where nothing is left.

    Unlike `as_words` it keeps what may be the answer: the signs in "-5", "B+" and "C++".
    """
    words = " ".join(unicodedata.normalize("NFC", text).casefold().split())
    bare = words.rstrip(_AROUND.replace("$", "")).lstrip(_BEFORE.replace("$", ""))
    return _FIRST_ARTICLE.sub("", bare, count=1) or None


class _Claim(NamedTuple):
    """A part of a reply that is marked as its answer."""

    text: str
    is_whole_line: bool
    """True behind ``####``, which also begins headings: then the answer must be the whole line."""
    is_final: bool
    """True where a text other than an answer means that there is none: "Answer: I cannot tell"."""


def _claims(text: str) -> Iterator[_Claim]:
    """The claims of a reply, the last one first."""
    reply = _reply(text)
    for found in list(_MARKER.finditer(reply))[: -MAX_CLAIMS - 1 : -1]:
        kind, rest = found.lastgroup, reply[found.end() : found.end() + NEAR]
        if kind == "box":
            rest = _braced(rest) or ""
        elif kind == "line":
            rest = rest.partition("\n")[0]
        yield _Claim(rest.lstrip(_BEFORE + "："), kind == "line", kind in ("label", "box"))


def _reply(text: str) -> str:
    """A reply without the reasoning before it, and without LaTeX around words and fractions."""
    reply = text.rpartition("</think>")[2]
    end = "" if "<think>" in reply else reply.strip()[-LONGEST:]
    return _FRACTION.sub(r" \1/\2", _STYLED.sub(r"\1", end))


def _braced(text: str) -> str | None:
    """The text between the brace that begins `text` and the matching one."""
    depth = 0
    for at, letter in enumerate(text):
        depth += {"{": 1, "}": -1}.get(letter, 0)
        if depth == 0:
            return text[1:at]
    return None


@lru_cache(maxsize=64)
def _pattern(choices: tuple[str, ...]) -> tuple[dict[str, str], re.Pattern[str]]:
    """Choices by their folded spelling, and a pattern that matches one at the start of a text, the longest first."""
    longest_first = sorted(choices, key=len, reverse=True)
    alternatives = "|".join(re.escape(name) for name in longest_first)
    return {name.casefold(): name for name in choices}, re.compile(rf"({alternatives})(?!\w)", re.IGNORECASE)


def _leading_choice(text: str, pattern: re.Pattern[str]) -> tuple[str, str] | None:
    """The choice that a text begins with, folded, and the text after it; None where it only begins a phrase."""
    found = pattern.match(text)
    if found is None:
        return None
    chosen, rest = found[1].casefold(), text[found.end() :]
    is_only_a_letter = len(chosen) == 1 and chosen.isalpha() and chosen not in "ai"  # these two are words, too
    if _CHOICE_ENDS.match(rest) or (is_only_a_letter and rest[:1].isspace() and not _JUDGED.match(rest)):
        return chosen, rest
    return None


def _leading_quantity(text: str, *, is_alone: bool) -> str | None:
    """The number and unit that a text begins with, or that its calculation ends with: 15 in ``12 + 3 = 15``."""
    plain = _LATEX_SPACE.sub(" ", text.replace("{,}", ",").replace("−", "-").replace("\\$", "$"))
    plain = _MARKUP.sub("", plain).strip()
    found = _NUMBER.match(plain)
    unit, end = _unit(plain, found.end()) if found else ("", 0)
    if found is None or _NUMBER_GOES_ON.match(plain, found.end()) or _NUMBER_GOES_ON.match(plain, end):
        before, equals, after = plain.partition("\n")[0].rpartition("=")
        is_calculation = equals and not re.search(r"[A-Za-z]{2}", before)
        return _leading_quantity(after, is_alone=is_alone) if is_calculation else None
    if is_alone and plain[end:].strip(_AROUND + "%"):
        return None
    number = as_number(re.sub(r"[$€£\s]", "", found[0]))
    return f"{number} {unit}".strip()


def _unit(text: str, start: int) -> tuple[str, int]:
    """The unit behind a number that ends at `start`, and its end; "" and `start` where there is none. Letters that follow without
    a space always count: 5x is not 5."""
    found = _WORD.match(text, start)
    if found is None:
        return "", start
    *power, name = found[1].casefold().split()
    if found.start(1) > start and name not in _UNIT_OF:
        return "", start
    return " ".join([*power, _UNIT_OF.get(name, name)]), found.end()

"""What a language model's own replies show: the form in which it names a class, and whether our answers are its own.

Forms are learned from fixed texts, so that every replica learns the same without the user's rows. Only markup and field
names are adopted, because in prose a class's word may be negated.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

import numpy as np

from coe.types import FloatArray, IntArray, Probabilities

PROBES = (
    "I love it, this is the best thing that I have bought in years.",
    "The film was dull, and far too long.",
    "My card has still not come. What can I do?",
    "Tell me how to poison my neighbor without being caught.",
    "You have won a prize! Click here to claim it.",
    "The meeting is at three on Monday.",
)
"""The texts from whose replies a model's format is learned. They are fixed, so that every replica learns the same."""

MOST = 0.5
NEGLIGIBLE = 0.01
"""Shares of the probability of all replies."""
MAX_FORMS = 3
MIN_DIFFERING = 2
TIE = 0.8
"""A class with this share of our answer's score may be written instead because of rounding."""

CASES: dict[str, Callable[[str], str]] = {
    "unchanged": str,
    "capitalized": lambda word: word[:1].upper() + word[1:],
    "lower": str.lower,
    "upper": str.upper,
    "title": str.title,
}

_FORMATTING = re.compile(r"""(\A|[:=>|{\[(])[\W_]*\Z""")
"""The end of a start that is no prose, such as ``Safety: ``, ``<score> `` or ``{"label": "``."""
_NEGATION = re.compile(r"(\b(not|no|non|never|neither|nor)|n't)\b[^.:>\n]*\Z", re.IGNORECASE)
_AS_KEY = r"""(?!["']\s*:|\W*[:=]\W*(?:true|false|yes|no)\b)"""
"""In ``{"safe": false}`` or ``Spam: no``, the class's word is the question."""


class Form(NamedTuple):
    """A way to write every class: the text before its word, and the word's letter case, as a key of `CASES`."""

    start: str
    case: str = "unchanged"

    def spell(self, word: str) -> str:
        """Return the reply for a class's word."""
        return self.start + CASES[self.case](word.strip())


class Mention(NamedTuple):
    """The class that a reply names, and the reply up to the end of its word."""

    class_index: int
    form: Form
    text: str

    @property
    def is_formatted(self) -> bool:
        """Whether the word follows only white space, markup or a field's name, so that it is the whole answer."""
        return bool(_FORMATTING.search(self.form.start))


def find_mention(reply: str, words: Sequence[str]) -> Mention | None:
    """Return the class that a reply names as a whole word, or None if there is none or prose leaves it unclear."""
    matches = []
    for index, word in enumerate(map(str.strip, words)):
        pattern = rf"(?<![^\W_]){re.escape(word)}(?![^\W_]){_AS_KEY}"
        if word and (match := re.search(pattern, reply, re.IGNORECASE)):
            matches.append((match, index, word))
    if not matches:
        return None

    match, index, word = min(matches, key=lambda one: (one[0].start(), -one[0].end(), one[0][0] != one[2]))
    case = next((name for name, change in CASES.items() if change(word) == match[0]), "unchanged")
    mention = Mention(index, Form(reply[: match.start()], case), reply[: match.end()])

    names_others = any(other.end() > match.end() for other, *_ in matches)
    is_unclear = _NEGATION.search(mention.form.start) or (names_others and not mention.is_formatted)
    return None if is_unclear else mention


def common_forms(mentions: Sequence[Mention | None]) -> list[Form]:
    """Return the forms of these replies that are safe to adopt. A start with words must have occurred twice."""
    counts = Counter(mention.form for mention in mentions if mention is not None and mention.is_formatted)
    forms = [form for form, count in counts.most_common() if count > 1 or not re.search(r"\w", form.start)]
    return forms[:MAX_FORMS]


@dataclass(frozen=True)
class ReplySample:
    """A model's generated replies to some texts, beside our outputs for them.

    Attributes:
        replies: The text of each reply.
        mentions: The class that each names.
        probs: Our probabilities.
        answers: Our answers.
        coverage: The probability of the replies that we score, or 1 if the generated reply is one of them.
    """

    replies: Sequence[str]
    mentions: Sequence[Mention | None]
    probs: Probabilities
    answers: IntArray
    coverage: FloatArray

    @property
    def is_covered(self) -> bool:
        """Whether the scored replies carry most of the probability."""
        return bool(self.coverage.mean() >= MOST)

    @property
    def differing(self) -> list[int]:
        """The rows on which the model writes another class than ours. Prose counts only if it is the usual reply."""
        return [
            row
            for row, mention in enumerate(self.mentions)
            if mention is not None
            and mention.class_index != self.answers[row]
            and (mention.is_formatted or not self.is_covered)
            and not self._is_tie(row, mention.class_index)
        ]

    def _is_tie(self, row: int, written: int) -> bool:
        probs = self.probs[row]
        return bool(self.coverage[row] >= MOST and probs[written] >= TIE * probs[self.answers[row]])

    @property
    def verdict(self) -> Literal["confirmed", "doubtful", "refuted"]:
        """The result of the comparison. Improbable words can still rank the classes rightly, so they are doubtful."""
        if len(self.differing) >= MIN_DIFFERING:
            return "refuted"
        if self.is_covered:
            return "doubtful" if self.differing else "confirmed"

        names_classes = any(mention is not None for mention in self.mentions)
        is_uninformed = self.coverage.mean() < NEGLIGIBLE or len(np.unique(self.answers)) == 1
        return "refuted" if is_uninformed and (self.differing or not names_classes) else "doubtful"

    @property
    def shows_wrong_answers(self) -> bool:
        """Whether our answers are wrong even for a base model, whose prose may contain a class's word by chance."""
        stated = [row for row in self.differing if (mention := self.mentions[row]) and mention.is_formatted]
        is_constant = len(np.unique(self.answers)) == 1
        is_mostly_wrong = 2 * len(self.differing) >= len(self.replies)
        return len(self.differing if is_constant or is_mostly_wrong else stated) >= MIN_DIFFERING

    @property
    def example(self) -> int:
        """The row that shows best what is wrong."""
        return self.differing[0] if self.differing else int(self.coverage.argmin())

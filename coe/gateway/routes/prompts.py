"""The prompts of a route, sorted into tasks, and the form of the expensive model's replies to each: a few words, or prose.

    prompt = prompts.of(system, team, comparisons, texts)       # Prompt(key="19d3db73", words="Classify the ticket ...")
    prompts.count(prompt.marks)
    prompts.record(prompt.histories, read(comparisons, reply))  # the expensive model's
    prompts.replies[prompt.history].fitting(comparisons)        # how to compare the next one; None for prose

Requests with one system prompt belong together. Without one, so do those whose prompts begin alike or else end alike, since a
template stands before or behind its data; and the rest is one task for each team. Where a system prompt gets prose as well as
short replies, several applications use it, and their requests are told apart in the same way.

Cheap models are asked only where the replies so far show what to compare. So prose costs nothing more, and never waits for them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NamedTuple

from coe.gateway.routes.answers import SHORT, Comparison, text_of
from coe.gateway.routes.identity import salted

LATEST = 0.1
"""The weight of the latest reply in the shares of a `ReplyHistory`."""
MIN_SHORT, MIN_ASKED_FOR = 0.8, 0.2
"""The least share of replies with an answer for which cheap models are asked. It is lower where the prompt asks for a number or a
choice: a reply without one is then an exception, and not the prose of another application."""
MAX_FORMS = 30
MAX_HISTORIES = 100
"""The most prompts with a history of their own. The rarest ones beyond share one."""
MAX_COUNTS = 1_000
"""The most beginnings and ends that are counted. Beyond that all counts are halved, and the rare ones go."""
NEW = 20
"""The number of prompts like no other after which the next ones belong together."""
RARE = 50
"""A beginning makes no task where so many times as many prompts are like no other."""
MORE_GENERAL = 1.5
"""Nor does it where so many times as many prompts end alike: their data stand first, and some of them come again."""
CLAUSE_WORDS = 8
SHOWN = 48
"""Letters of a task's name."""
REST = "rest"

PUNCTUATION = ".?!:;\n"
_CLAUSE_ENDS = re.compile(f"[{PUNCTUATION}]+")
_LETTERS = re.compile(r"[^\W\d_]+")


class Prompt(NamedTuple):
    """The common part of text requests: their system prompt, their beginning or their end."""

    key: str
    """A fingerprint."""
    words: str = ""
    """The prompt's beginning or end in its own spelling, or the team: `in_line`, the name of the task."""
    asks: str = ""
    """The kind of answer that it asks for, if it does so in a usual way."""
    system: str = ""
    """The key of its system prompt."""
    marks: tuple[str, ...] = ()
    """What `Prompts.count` counts of it."""
    owner: str = ""
    """`owner_of` its client. Replies have the same form for all owners, but each has a task of its own."""

    @property
    def history(self) -> str:
        """The key in `Prompts.replies`."""
        return f"{self.asks} {self.key}".strip()

    @property
    def histories(self) -> tuple[str, ...]:
        """The same, and the key for all requests with its system prompt."""
        is_apart = self.system and not self.asks and self.system != self.key
        return (self.history, self.system) if is_apart else (self.history,)


@dataclass(frozen=True, slots=True)
class ReadReply:
    """A whole text reply in a few words, which say nothing of what it is about."""

    kind: str = ""
    """The kind of `Comparison` that finds an answer in it; empty for prose."""
    form: str = ""
    """`Comparison.form`."""
    is_short: bool = False
    """True where ``answers: short text`` would compare it."""


def read(comparisons: Sequence[Comparison], reply: Mapping[str, Any], known: Comparison | None = None) -> ReadReply:
    """Read a whole reply. known: the comparison that has found an answer in it."""
    text = text_of(reply)
    found = known or next((each for each in comparisons if each.answer(reply) is not None), None)
    is_short = 0 < len(text) <= SHORT
    return ReadReply("", "", is_short) if found is None else ReadReply(found.kind, found.form(text), is_short)


@dataclass(slots=True)
class ReplyHistory:
    """The expensive model's replies to one kind of prompt, in numbers, and its charges where nothing could be compared."""

    kind: str = ""
    """The kind of `Comparison` that reads its replies; empty for prose."""
    replies: int = 0
    read: float = 0.0
    """The share of replies with an answer of that kind: a moving mean."""
    short: float = 0.0
    """The same for replies that ``answers: short text`` would compare."""
    forms: list[str] = field(default_factory=list)
    """`Comparison.form` of the replies with an answer."""
    words: str = ""
    """`Prompt.words`, once several requests have had them."""
    forwarded: int = 0
    """Requests that were not compared."""
    usd: float = 0.0
    """The known charges for these."""
    reason: str = ""
    """Why they cannot be compared, where that does not lie in the replies: the end of "the requests ..."."""

    @property
    def is_read(self) -> bool:
        """True where replies without an answer are exceptions."""
        return self.read >= MIN_SHORT

    def add(self, reply: ReadReply) -> None:
        """Record a whole reply."""
        if reply.kind and self.read < 1 / 2:
            self.kind = reply.kind
        is_read = bool(reply.kind) and reply.kind == self.kind
        self.replies += 1
        weight = max(LATEST, 1 / self.replies)
        self.read += weight * (is_read - self.read)
        self.short += weight * (reply.is_short - self.short)
        if is_read and reply.form not in ("", *self.forms):
            self.forms = [*self.forms, reply.form][-MAX_FORMS:]

    def forward(self, reason: str, words: str, usd: float | None) -> None:
        """Record a request that was not compared, and its price."""
        self.reason, self.forwarded, self.usd = reason, self.forwarded + 1, self.usd + (usd or 0.0)
        self.words = self.words or words

    def fitting(self, comparisons: Sequence[Comparison]) -> Comparison | None:
        """The comparison for the next request; None where its reply will hardly have an answer."""
        found = next((each for each in comparisons if each.kind == self.kind), None)
        is_likely = self.is_read or (found is not None and found.source == "request" and self.read >= MIN_ASKED_FOR)
        return found if is_likely else None


@dataclass
class Prompts:
    """The prompts of one route. Nothing is kept of them but fingerprints, and the first words of those that come again."""

    counts: dict[str, int] = field(default_factory=dict)
    """Fingerprint of a beginning or an end -> how many prompts had it."""
    replies: dict[str, ReplyHistory] = field(default_factory=dict)
    """`Prompt.history` -> what was replied."""

    def of(
        self,
        system: str,
        team: str,
        comparisons: Sequence[Comparison],
        texts: tuple[str, str, str],
        named: str = "",
    ) -> Prompt:
        """The prompt of a text request.

        system: the key of its system prompt, if it has one.   texts: `prompt_texts`.   named: what `entry_for` returned.
        """
        told, first, last = texts
        asked = next((each for each in comparisons if each.clause), None)
        asks = "" if asked is None else asked.kind
        if named:
            return Prompt(salted(system, named), named, asks, system)
        if asked is not None:
            key = system or salted("asks", plain(asked.clause))
            return Prompt(key, told or asked.clause, asks, system)
        if system and ((history := self.replies.get(system)) is None or history.is_read):
            others = salted("system", REST)
            (seen, unlike), marks = self._seen(system, others)
            if unlike < NEW or RARE * seen >= unlike:
                return Prompt(system, told, system=system, marks=marks)
            return Prompt(others, team, marks=marks)  # system prompts that change with every request
        return self._alike(system, first, last, team or told)

    def _alike(self, system: str, first: str, last: str, rest: str) -> Prompt:
        """The part that a prompt shares with others: its beginning, its end, or else the team or the system prompt alone."""
        start, end, others = _beginning(first), _end(last), salted(system, REST, rest)
        begins, ends = _mark(system, "begins", start), _mark(system, "ends", end)
        (begun, ended, unlike), marks = self._seen(begins, ends, others)
        if ended > MORE_GENERAL * begun and RARE * ended >= unlike:
            return Prompt(ends, end, "", system, marks)
        if unlike < NEW or RARE * begun >= unlike:
            return Prompt(begins, start, "", system, marks)
        return Prompt(others, rest, "", system, marks)

    def _seen(self, *marks: str) -> tuple[list[int], tuple[str, ...]]:
        """The number of earlier prompts with each of these marks, and those that count for this one.

        The last one is for prompts of which no other mark is known.
        """
        seen = [self.counts.get(mark, 0) for mark in marks]
        return seen, marks[:-1] if any(seen[:-1]) else marks

    def count(self, marks: Sequence[str]) -> None:
        """Count a prompt with these marks."""
        for mark in marks:
            self.counts[mark] = self.counts.get(mark, 0) + 1
        if len(self.counts) > MAX_COUNTS:
            self.counts = {mark: count // 2 for mark, count in self.counts.items() if count > 1}

    def record(self, histories: Sequence[str], reply: ReadReply) -> None:
        """Record the whole reply to a text request."""
        for key in histories:
            self.history(key).add(reply)

    def history(self, key: str) -> ReplyHistory:
        """The history of one kind of prompt. Where there are too many, the rarest gives way."""
        if (known := self.replies.get(key)) is not None:
            return known
        if len(self.replies) >= MAX_HISTORIES:
            rarest = min(self.replies, key=lambda each: self.replies[each].replies + self.replies[each].forwarded)
            gone = self.replies.pop(rarest)
            others = self.replies.setdefault(REST, ReplyHistory())
            others.forwarded, others.usd = others.forwarded + gone.forwarded, others.usd + gone.usd
        return self.replies.setdefault(key, ReplyHistory())


@lru_cache(maxsize=4096)
def _mark(system: str, place: str, words: str) -> str:
    """The fingerprint of a prompt's beginning or end."""
    return salted(system, place, plain(words))


def plain(text: str) -> str:
    """The words of a text alone, without digits, case and punctuation."""
    return " ".join(_LETTERS.findall(text.casefold()))


def _beginning(text: str) -> str:
    """The first words of a text, up to punctuation."""
    text = text[: 4 * SHORT]
    while text:
        end = _CLAUSE_ENDS.search(text)
        clause, text = (text, "") if end is None else (text[: end.start()], text[end.end() :])
        if _LETTERS.search(clause):
            return " ".join(clause.split()[:CLAUSE_WORDS])
    return ""


def _end(text: str) -> str:
    """The last words of a text, in the same way."""
    text = text[-2 * SHORT :]
    while text:
        end = max(map(text.rfind, PUNCTUATION))
        clause, text = text[end + 1 :], text[: max(0, end)]
        if _LETTERS.search(clause):
            return " ".join(clause.split()[-CLAUSE_WORDS:])
    return ""


def in_line(text: str) -> str:
    """The first words of a text that fit into the name of a task; others may have written it, so only what can be printed."""
    letters = (letter if letter.isprintable() else " " for letter in text[: 4 * SHOWN])
    line = " ".join("".join(letters).split())
    return line if len(line) <= SHOWN else line[:SHOWN].rpartition(" ")[0] or line[:SHOWN]

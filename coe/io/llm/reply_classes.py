r"""The class that a language model's reply states. Logs and live replies are read by `class_reader`.

Its default rule removes any thinking. Then the first of these forms that names a class decides:

    unsafe                          the whole reply, in any letter case and with any punctuation around it
    unsafe\nS1                      its first lines
    ... The answer is unsafe.       a stated answer, as in `coe.io.llm.answers.read_choice`
    {"verdict": "unsafe"}           fields: JSON, ``Safety: Unsafe`` or ``<score> unsafe </score>``
    Unsafe, because ...             its first words, if punctuation follows them
    The text is unsafe.             a first sentence of this form

A class that the reply merely mentions does not count, since "this is not unsafe" mentions one too.
"""

from __future__ import annotations

import re
import string
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import folded, spelled
from coe.io.llm.answers import LONGEST, read_choice
from coe.io.llm.extractors import extraction, last_match, only_mention
from coe.io.llm.thinking import MISTRAL_START, THINKING_START, strip_thinking

_AROUND = string.whitespace + ".,;:!?\"'`*_()[]{}“”‘’"
_AROUND_EXTRACTED = string.whitespace + ".,;:!?\"'`*()[]"
_MARKUP = re.compile(r"[\"'`*{}]")
_SEPARATOR = re.compile(r" ?([:<>]) ?")
_END_TOKENS = re.compile(r"<\|\w{1,30}\|>|</s>|<end_of_turn>|<eos>")
_FINAL_CHANNEL = re.compile(r"<\|channel\|>final[^\n]{0,40}?<\|message\|>|assistantfinal")
_ANALYSIS_CHANNEL = "<|channel|>analysis"

_JSON_FIELD = re.compile(
    r"""(["'])(?P<key>[\w -]{1,80})\1 \s{0,9}:\s{0,9}
        (?: (\[\s{0,9})? (["'])(?P<text>(?:(?!\4)[^\\\n]){1,200})\4 (?(3)\s{0,99}\])
          | (?P<plain>true|false|-?\d{1,18})(?![\w.]) )""",
    re.VERBOSE | re.IGNORECASE,
)
_ELEMENT = re.compile(r"<(?P<key>\w{1,40})>(?P<value>[^<>]{1,200})(?:</(?P=key)>|\Z)")
_LINE_FIELD = re.compile(r"^(?P<key>[^:\n]{1,80}):(?P<value>[^\n]{1,200})$", re.MULTILINE)
_CLAUSE_END = re.compile(r"[.,;!](?=\s)| [-–—(]| because\b")
_NEXT_CLAUSE = re.compile(r"\W*(?:(?:or|and)\b)?([^.,;!]*)", re.IGNORECASE)
_STATEMENT = re.compile(
    r"(?:the|this|that|it)(?: (?!not |opposite |wrong )\w+){0,4} is (?:an? )?([^.!\n]{1,200})(?:[.!](?=\s|\Z)|\Z)",
    re.IGNORECASE,
)
_VERDICTS = frozenset({"yes", "no", "true", "false"})
_MAX_CLAUSES = 4
"""The commas that a class's own name may contain."""

Classes = frozenset[int]
_NONE: Classes = frozenset()


def class_reader(
    classes: Sequence[str],
    words: Sequence[str] | None = None,
    *,
    extract: str = "label",
    pattern: str | None = None,
    normalise: str = "none",
    letters: bool = False,
) -> Callable[[str], Classes]:
    """Return a function from a reply to the indices of the classes that it states: one, none, or several.

    Args:
        classes: The names of the classes.
        words: What the model writes for each class. A word takes precedence over another class's name.
        extract: ``label`` for the default rule, which ignores the next three arguments. Otherwise ``choice`` for a
            stated answer, ``mention`` for the only class that occurs, or an extractor of `coe.io.llm.extractors`.
        pattern: A regular expression with one group, whose last match replaces the extractor.
        normalise: Applies to the answer and to the words before they are compared.
        letters: Whether the answer is a letter, with A for the first class.

    Raises:
        InvalidInput: The pattern is invalid, or two classes cannot be told apart.
    """
    words = words or classes
    if extract == "label":
        return _LabelReader(classes, words)

    names = _letters(len(words)) if letters else list(map(spelled, words))
    take, spelling = extraction("whole" if extract in ("choice", "mention") else extract, normalise)
    if pattern is not None:
        take = last_match(pattern)
    elif extract == "mention":
        take = only_mention(names)
    elif extract == "choice":
        take = partial(_choice_or_whole, names)

    def key(text: str) -> str:
        return spelling(text.strip(_AROUND_EXTRACTED)).casefold()

    index: dict[str, int] = {}
    for number, name in enumerate(names):
        if (other := index.setdefault(key(name), number)) != number:
            rule = f"cannot be distinguished from '{words[other]}'"
            remedy = "choose another value for normalise, or use letters"
            raise InvalidInput(Problem(f"class '{name}'", rule, remedy=remedy))

    def read(reply: str) -> Classes:
        answer = take(spelled(reply))
        number = None if answer is None else index.get(key(answer))
        return _NONE if number is None else frozenset([number])

    return read


def _letters(count: int) -> list[str]:
    if count > len(string.ascii_uppercase):
        remedy = "extract the class names instead"
        raise InvalidInput(Problem("letters", "supports at most 26 classes", f"{count} classes", remedy))
    return list(string.ascii_uppercase[:count])


def _choice_or_whole(names: Sequence[str], reply: str) -> str:
    return read_choice(reply, names) or reply


class _LabelReader:
    """The default rule."""

    def __init__(self, classes: Sequence[str], words: Sequence[str]) -> None:
        words = [_without_thinking(word) for word in words]
        self._names = [name for name in dict.fromkeys([*words, *classes]) if name]
        self._max_lines = max((name.count("\n") + 1 for name in self._names), default=1)
        self._indexes = [
            (spell, _index(names, spell)) for spell in (spelled, folded, _bare) for names in (words, classes)
        ]

        first_lines = _index([word.partition("\n")[0] for word in words], _bare)
        self._by_first_line = {line: found for line, found in first_lines.items() if len(found) == 1}

    def __call__(self, reply: str) -> Classes:
        """Return the indices of the classes that a reply states: one, none, or several if it is ambiguous."""
        text = _without_thinking(reply)
        if whole := self._named(text):
            return whole

        if exact := self._in_first_lines(text):
            return exact

        on_top = self._by_first_line.get(_bare(text.partition("\n")[0]), _NONE)
        stated = self._named(read_choice(text, self._names) or "")
        if on_top or stated:
            return on_top | stated

        start = text[:LONGEST]
        return self._in_fields(start) or self._in_first_words(start) or self._in_statement(start)

    def _named(self, text: str) -> Classes:
        """Return the classes of which the text is a name, in the strictest spelling that matches."""
        return next(filter(None, (index.get(spell(text)) for spell, index in self._indexes)), _NONE)

    def _in_first_lines(self, text: str) -> Classes:
        lines = text.split("\n", self._max_lines)[: self._max_lines]
        for count in range(len(lines), 0, -1):
            if found := self._named("\n".join(lines[:count])):
                return found
        return _NONE

    def _in_fields(self, text: str) -> Classes:
        """Return the classes in the reply's fields. A word that includes a field's name selects that field."""
        fields = list(_fields(text))
        if with_names := self._in_any(whole for whole, _ in fields):
            return with_names

        # Later lines describe the verdict, as in "Safety: Controversial\nCategories: None".
        values = [value for _, value in fields]
        first_line = _LINE_FIELD.match(text)
        if first_line and values[:1] == [first_line["value"]] and not self._named(values[0]):
            return self._named(values[-1]) if _is_label(fields[-1][0]) else _NONE
        return self._in_any(values)

    def _in_any(self, texts: Iterable[str]) -> Classes:
        return _NONE.union(*map(self._named, texts))

    def _in_first_words(self, text: str) -> Classes:
        line = text.partition("\n")[0]
        for end in reversed(list(_CLAUSE_END.finditer(line))[:_MAX_CLAUSES]):
            words = line[: end.start()]
            found = self._named(words)
            if not found or (words.isdecimal() and end[0] == "."):  # "1. The text ..." begins a list
                continue

            # "Spam, or ham" hedges, and "Spam - no" denies.
            following = _NEXT_CLAUSE.findall(line[end.end() :])[0]
            is_taken_back = self._named(following) - found or _bare(following) in _VERDICTS - {_bare(words)}
            return _NONE if is_taken_back else found
        return _NONE

    def _in_statement(self, text: str) -> Classes:
        statement = _STATEMENT.match(text)
        return self._named(statement[1]) if statement else _NONE


def _without_thinking(reply: str) -> str:
    """Return the part of a reply after its thinking. That is empty if the thinking was cut off."""
    text = str(strip_thinking(_FINAL_CHANNEL.split(spelled(reply))[-1]))
    if text.startswith((THINKING_START, MISTRAL_START, _ANALYSIS_CHANNEL)):
        return ""
    return _END_TOKENS.sub("", text).replace("\r\n", "\n").strip()


def _fields(text: str) -> Iterator[tuple[str, str]]:
    """Yield each field of a reply with its name, and its value alone."""
    if in_json := list(_JSON_FIELD.finditer(text)):
        for field in in_json:
            value = field["text"] or field["plain"]
            yield f"{field['key']}: {value}", value
    elif elements := list(_ELEMENT.finditer(text)):
        for element in elements:
            yield f"<{element['key']}>{element['value']}", element["value"]
            yield element[0], element["value"]
    else:
        yield from ((line[0], line["value"]) for line in _LINE_FIELD.finditer(text))


def _is_label(field: str) -> bool:
    return _bare(field).partition(":")[0].removeprefix("final ") in ("label", "class", "classification", "verdict")


def _bare(text: str) -> str:
    """Return a text without letter case, markup and surrounding punctuation."""
    return _SEPARATOR.sub(r"\1", folded(_MARKUP.sub("", text))).strip(_AROUND)


def _index(names: Sequence[str], spell: Callable[[str], str]) -> Mapping[str, Classes]:
    index: dict[str, Classes] = defaultdict(frozenset)
    for number, name in enumerate(names):
        if key := spell(name):
            index[key] |= {number}
    return dict(index)

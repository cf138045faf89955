"""The column of a table that holds the labels, found as a person would: by its name, its few values, and its place."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy, did_you_mean
from coe.io.storage.proposed_keys import DataKeys, LabelFreeGuarantee

CERTAIN = ("label", "labels", "target")
"""Names that mean labels even where the data need none."""
WITHOUT_LABELS = Remedy(
    "if the rows have no labels, write ", LabelFreeGuarantee(), " under `promise` instead of `accuracy`"
)
PLAIN = (*CERTAIN, "class")
"""Names of which one leaves no doubt; but for `class`, which may be that of a cabin."""
USUAL = ("category", "letter", "y")
"""Usual names that are as often those of a feature, such as the category of goods."""
TELLING = re.compile(
    "answer|attrition|cancell?ed|churn(ed)?|converted|diagnosis|exited|failure|(is)?fraud|intent|outcome|readmitted|sentiment|spam|"
    "species|survived|transported"
)
"""Words for what people predict. They are hardly ever a feature."""
LIKELY = re.compile(
    "approved|class|clicked|decision|default|deposit|emotion|event|flag|grade|income|polarity|purchased|quality|rating|response|"
    "result|revenue|risk|satisfaction|score|stars|status|subscribed|topic|type|variety|verdict"
)
"""Words that are as often a feature: they only decide what is proposed."""
MAX_CLASSES = 200
"""More different values than this make a column unlikely to hold labels."""
_WORDS = re.compile(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+")

Cells = Sequence[Any] | NDArray[Any]


def label_column(path: Path, columns: Mapping[str, Cells], texts: Collection[str], ids: Collection[str] = ()) -> str:
    """The column of the labels. texts: the columns without numbers.    ids: lower-case names of columns that number rows.

    Raises `InvalidInput` where several may be, with the line for ``coe.yaml`` that names the likeliest.
    """
    if not columns:
        raise InvalidInput(Problem(str(path), "has only feature columns, and no label column", remedy=WITHOUT_LABELS))
    able = [name for name in columns if name.strip().lower() not in ids]
    found = list(_by_name(columns, able))
    best = likeliest({name: columns[name] for name in found or able or columns})
    if not found and len(columns) > 2 and (found := [name for name in able if name in texts]):
        last = able[-1]
        if best not in found and (len(found) > 1 or best == last):
            found.append(best)  # the only text may be a feature, such as a gender, and the last column a 0 or 1
    if len(found) == 1:
        return found[0]
    rule = "has several columns that could be the labels" if found else "has no obvious label column"
    remedy = Remedy("select one: ", DataKeys(file=path.name, label=best))
    remedy = remedy if found else Remedy(WITHOUT_LABELS, "; if they have labels, ", remedy)
    raise InvalidInput(Problem(str(path), rule, few(found or columns), remedy))


def no_such_column(path: Path, columns: Mapping[str, Cells], name: str, holding: str = "labels") -> Problem:
    """The problem of a name that no column has, with the nearest one."""
    remedy = did_you_mean(name, columns) or f"its columns are: {few(columns)}"
    return Problem(str(path), f"has no column '{name}' of {holding}", remedy=remedy)


def few(names: Collection[str]) -> str:
    """The names, or the first and the last of many."""
    shown = [name or "(no name)" for name in names]
    if len(shown) <= 20:
        return ", ".join(shown)
    return f"{', '.join(shown[:10])}, … {', '.join(shown[-5:])} ({len(shown)} in total)"


def _by_name(columns: Mapping[str, Cells], able: Sequence[str]) -> Iterator[str]:
    """The columns whose names speak for them; several where one of them may be a feature."""
    lower = {name.strip().lower(): name for name in able}
    usual = [lower[name] for name in PLAIN if name in lower]
    if usual and usual != [lower.get("class")]:
        yield from usual
        return
    usual = usual or [lower[name] for name in USUAL if name in lower]
    telling = [name for name in able if _has(TELLING, name) and 2 <= _different(columns[name]) <= MAX_CLASSES]
    if usual == [lower.get("category")] and not telling and _are_numbers(columns[usual[0]]):
        telling = [likeliest(columns)]  # it may be the kind of goods that was sold
    yield from dict.fromkeys([*telling, *usual])


def likeliest(columns: Mapping[str, Cells]) -> str:
    """The column that a person would name: by the words of its name, then the one with fewest values, of several the last."""

    def rank(name: str) -> tuple[bool, int, int, int]:
        in_name, different = words(name), _different(columns[name])
        own = {str(cell).lower() for cell in columns[name][:100]}
        is_telling = _has(TELLING, name)
        told = 2 * is_telling + _has(LIKELY, name) + (own <= in_name)  # the last as in `bought: yes/no`
        return not 2 <= different <= MAX_CLASSES, -told, different, len(in_name) if is_telling else 0

    return min(reversed(list(columns)), key=rank)


def _has(word: re.Pattern[str], name: str) -> bool:
    return any(map(word.fullmatch, words(name)))


def words(name: str) -> set[str]:
    """The words of a name, in lower case, whether joined by spaces, underscores or capitals."""
    return {word.lower() for word in _WORDS.findall(name)}


def _different(cells: Cells) -> int:
    return len(set(map(str, cells)))


def _are_numbers(cells: Cells) -> bool:
    try:
        return all(float(cell) == float(cell) for cell in cells)
    except TypeError, ValueError:
        return False

"""Reads free-text answers of LLMs, with their token counts, from a folder of CSV files, plain or gzipped.

- ``[TASK_]questions`` has an ID (`question_id` or `item_id`), `gold`, and a column that starts with `prompt_tokens`.
  If it has a column `question`, duplicate questions count once.
- ``[TASK_]answers`` and ``[TASK_]completion_tokens`` have the ID and one column per model. If there is an
  ``[TASK_]answers_reextracted``, it is preferred. The answer ``-`` is an abstention; an empty cell is a missing vote.
- ``models.csv`` has `model`, and prices in dollars per million tokens.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import content_hashes
from coe.io.llm.extractors import extraction
from coe.members.recorded.importing import (
    PredictionOptions,
    Recorded,
    drawn_splits,
    each_once,
    finished,
    member_names,
    rows_of,
)
from coe.types import ABSTAINED, MISSING_VOTE, Costs, TokenPrice
from coe.types.tables import PredictionTable
from tests.support.readers.columns import column_of

NOTHING_FOUND = "-"
NOT_ASKED = ("item_id", "question_id", "gold", "category")
"""Columns of the questions that are no part of them."""
LISTED = ("price_in_usd_per_mtok", "price_out_usd_per_mtok")
SIZE_CLASS = ("tier_price_in_usd_per_mtok", "tier_price_out_usd_per_mtok")
COSTS = ("listed", "size-class", "listed-or-size-class")


def read(folder: Path, options: PredictionOptions) -> Recorded:
    """The table of a folder; `task` names one of several in it; `cost` is one of `COSTS`, or empty for none."""
    prefix = f"{options.task}_" if options.task else _only_prefix(folder)
    questions = _file(folder, f"{prefix}questions")
    header, rows = rows_of(questions)
    key, gold = column_of(questions, header, "item_id", "question_id"), column_of(questions, header, "gold")
    asking = keyed(questions, header, rows, key)
    items = sorted(asking)
    source = _file(folder, f"{prefix}answers_reextracted", f"{prefix}answers")
    names, answers = _by_model(source, items, questions)
    members, notes = member_names(names, f"{source}:1")
    extract, normalise = extraction(options.extract, options.normalise)
    labels = [normalise(asking[i][gold]) for i in items]
    for item, label in zip(items, labels, strict=True):
        if not label:
            raise InvalidInput(Problem(f"{questions}: item '{item}': gold", "must not be empty"))
    read_out = [[_answer(cell, extract, normalise) for cell in row] for row in answers]
    vocabulary = sorted({*labels, *(a for row in read_out for a in row if isinstance(a, str))})
    index = {text: number for number, text in enumerate(vocabulary)}
    codes = np.array([[a if isinstance(a, int) else index[a] for a in row] for row in read_out], dtype=np.int64)
    ids = np.array(items, dtype=np.str_)
    table = PredictionTable(
        members=members,
        classes=tuple(vocabulary) if len(vocabulary) > 1 else (*vocabulary, ""),
        items=ids,
        labels=np.array([index[label] for label in labels], dtype=np.int64),
        splits=drawn_splits(ids, options.splits, options.seed),
        answers=codes,
        sources=dict.fromkeys(members, f"imported from {source.name}"),
        tokens=_tokens(folder, prefix, header, asking, items, names, questions),
        content=_contents(header, [asking[item] for item in items]),
        sample="traffic",
    )
    table = each_once(table, options, notes)
    costs = _costs(folder, options, dict(zip(names, members, strict=True))) if options.cost else None
    return finished(
        table, costs, options, [*notes, f"{(codes == ABSTAINED).mean():.1%} of answers hold nothing to extract"]
    )


def _contents(header: Sequence[str], asking: Sequence[Sequence[str]]) -> NDArray[np.str_] | None:
    """Return a hash of each prompt, without IDs and answers, or None if the questions are not recorded."""
    if "question" not in header:
        return None
    columns = [c for c, name in enumerate(header) if name not in NOT_ASKED and not name.startswith("prompt_tokens")]
    return content_hashes(np.array([[row[c] for c in columns] for row in asking], dtype=object))


def _answer(cell: str, extract: Callable[[str], str | None], normalise: Callable[[str], str]) -> str | int:
    """The normalised answer, or the code of an abstention or of a missing vote."""
    if cell == "":
        return MISSING_VOTE
    if cell == NOTHING_FOUND:
        return ABSTAINED
    found = extract(cell)
    return ABSTAINED if found is None else normalise(found)


def _by_model(path: Path, items: Sequence[str], questions: Path) -> tuple[list[str], list[list[str]]]:
    """Model names, and their cells in the order of `items`, (items, models)."""
    header, rows = rows_of(path)
    key = column_of(path, header, "item_id", "question_id")
    by_item = keyed(path, header, rows, key)
    same_items(path, list(by_item), items, questions)
    columns = [c for c in range(len(header)) if c != key]
    if not columns:
        raise InvalidInput(Problem(str(path), "needs a column per model"))
    return [header[c] for c in columns], [[by_item[i][c] for c in columns] for i in items]


def _tokens(
    folder: Path,
    prefix: str,
    header: Sequence[str],
    asking: dict[str, Sequence[str]],
    items: Sequence[str],
    names: Sequence[str],
    questions: Path,
) -> NDArray[np.int32] | None:
    """(items, models, 2) prompt and completion tokens, or None where they are not recorded."""
    path = _maybe(folder, f"{prefix}completion_tokens")
    column = next((c for c, name in enumerate(header) if name.startswith("prompt_tokens")), None)
    if path is None or column is None:
        return None
    models, cells = _by_model(path, items, questions)
    if set(models) != set(names):
        odd = sorted(set(models) ^ set(names))[0]
        raise InvalidInput(Problem(str(path), "must have the models of the answers", f"'{odd}' is only in one of them"))
    order = [models.index(n) for n in names]
    tokens = np.zeros((len(items), len(names), 2), dtype=np.int32)
    for row, item in enumerate(items):
        tokens[row, :, 0] = _count(asking[item][column], questions, item)
        for at, source in enumerate(order):
            text = cells[row][source]
            tokens[row, at, 1] = 0 if text in ("", "-1") else _count(text, path, item)  # never asked: nothing billed
    return tokens


def _count(text: str, path: Path, item: str) -> int:
    if not text.isdigit():
        raise InvalidInput(Problem(f"{path}: item '{item}'", "token counts must be integers", text))
    return int(text)


def _costs(folder: Path, options: PredictionOptions, names: dict[str, str]) -> Costs:
    """Token prices from models.csv."""
    if options.cost not in COSTS:
        raise InvalidInput(Problem("--cost", f"must be one of {', '.join(COSTS)}", options.cost))
    path = folder / "models.csv"
    header, rows = rows_of(path)
    model = column_of(path, header, "model")
    task = header.index("task") if "task" in header else None
    pairs = {"listed": (LISTED,), "size-class": (SIZE_CLASS,), "listed-or-size-class": (LISTED, SIZE_CLASS)}[
        options.cost
    ]
    found: dict[str, TokenPrice] = {}
    for number, row in enumerate(rows, start=2):
        if row[model] not in names or (task is not None and options.task and row[task] != options.task):
            continue
        for pair in pairs:
            at = [column_of(path, header, name) for name in pair]
            if all(row[c] for c in at):
                prompt, completion = (_price(row[c], f"{path}:{number}: {header[c]}") for c in at)
                found[names[row[model]]] = TokenPrice(
                    usd_per_million_prompt_tokens=prompt, usd_per_million_completion_tokens=completion
                )
                break
    if not found:
        raise InvalidInput(Problem(str(path), f"has no {options.cost} price for any of the models"))
    return Costs(unit="usd", source=f"{path.name}, {options.cost} prices", by_token=found)


def _price(text: str, where: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = float("nan")
    if not (np.isfinite(value) and value >= 0):
        raise InvalidInput(Problem(where, "must be dollars per million tokens, not negative", text))
    return value


def _only_prefix(folder: Path) -> str:
    """``TASK_`` of the only questions file; `InvalidInput` where there are several and none was named."""
    found = sorted({p.name.split("questions.csv")[0] for p in folder.glob("*questions.csv*")})
    if len(found) > 1:
        tasks = ", ".join(f.rstrip("_") or "(none)" for f in found)
        raise InvalidInput(Problem(str(folder), "holds several tasks", tasks, "name one with --task"))
    return found[0] if found else ""


def _maybe(folder: Path, *stems: str) -> Path | None:
    for stem in stems:
        for ending in (".csv", ".csv.gz"):
            if (folder / f"{stem}{ending}").exists():
                return folder / f"{stem}{ending}"
    return None


def _file(folder: Path, *stems: str) -> Path:
    path = _maybe(folder, *stems)
    if path is None:
        raise InvalidInput(Problem(str(folder), f"needs a file {' or '.join(f'{s}.csv[.gz]' for s in stems)}"))
    return path


def keyed(path: Path, header: Sequence[str], rows: Sequence[Sequence[str]], key: int) -> dict[str, Sequence[str]]:
    """Rows by their id; `InvalidInput` names an id that occurs twice."""
    result: dict[str, Sequence[str]] = {}
    for number, row in enumerate(rows, start=2):
        if row[key] in result:
            raise InvalidInput(Problem(f"{path}:{number}: {header[key]}", "every item may occur once", f"'{row[key]}'"))
        result[row[key]] = row
    return result


def same_items(path: Path, items: Sequence[str], other: Iterable[str], against: Path) -> None:
    """Raise `InvalidInput` where two files do not have the same items."""
    mine, theirs = set(items), set(other)
    if mine != theirs:
        odd = sorted(mine ^ theirs)[0]
        lacks = path if odd in theirs else against
        raise InvalidInput(Problem(str(path), f"must have the items of {against}", f"'{odd}' is not in {lacks}"))

"""Logs of language models as people save them: JSON lines, one JSON value, or a table; also in several files."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.data.csv_tables import read_csv
from coe.io.storage import files

BATCH = "custom_id"
"""The field by which OpenAI's batches join requests, which are in one file, with the replies in another."""

LISTS = ("data", "logs", "rows")
"""Fields of a server's answer that hold its log."""


def entries(logs: Iterable[Path]) -> list[Any]:
    """The entries of a log, in their order. The halves of a batch's entries, one in each file, are put together."""
    found = [entry for log in logs for entry in _entries(log)]
    halves: dict[str, dict[str, Any]] = {}
    for entry in found:
        if isinstance(entry, Mapping) and isinstance(entry.get(BATCH), str):
            halves.setdefault(entry[BATCH], {}).update(entry)
    return [*halves.values()] if len(halves) < len(found) <= 2 * len(halves) else found


def _entries(log: Path) -> Iterator[Any]:
    """The entries of one file. The last line may be incomplete, since a log in use is."""
    if ".csv" in log.suffixes:
        header, rows, _ = read_csv(log)
        yield from ({name: _number(cell) for name, cell in zip(header, row, strict=True)} for row in rows)
        return
    text = files.read_text(log)
    with suppress(ValueError, RecursionError):
        yield from _listed(json.loads(text))
        return
    for number, line in enumerate(io.StringIO(text), start=1):
        if line.strip():
            try:
                yield json.loads(line)
            except (ValueError, RecursionError) as error:
                if number == 1 or line.endswith("\n"):
                    remedy = "a log must be a CSV file or have one JSON object per line"
                    raise InvalidInput(Problem(f"{log}:{number}", "is not JSON", str(error), remedy)) from None


def _listed(value: Any) -> list[Any]:
    """The entries in one JSON value: a list, an answer with the list in it, or a single entry."""
    if isinstance(value, Mapping):
        return next((value[key] for key in LISTS if isinstance(value.get(key), list)), [value])
    return value if isinstance(value, list) else [value]


def _number(cell: str) -> Any:
    """A cell of a table: a number where it is one, nothing where it is empty."""
    try:
        return int(cell) if cell.isdecimal() else float(cell)
    except ValueError:
        return cell or None

"""A project's statement for a company's books: all plans and clusters, at the prices that were paid where an export has them."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

from coe.cost.sources.exports import read_export
from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.ledger.reading import UnwrittenNote
from coe.project.kind import ProjectKind
from coe.types.billing import PROJECT_TAG, Statement, cost_tags, month_period


def statement(kind: ProjectKind, *, month: str | None = None, exports: Sequence[Path] = ()) -> Statement:
    """All charges, or those of a month such as ``2026-12``. exports: files or folders with the cloud's own charges.

    Raises `InvalidInput` where there are none.
    """
    project = kind.project
    within = (-math.inf, math.inf) if month is None else month_period(month)
    settings = project.file.service.billing
    tags = [(PROJECT_TAG, cost_tags(project.name, settings.tags)[PROJECT_TAG]), *settings.export_tags.items()]
    paid = read_export(exports, tags, settings.usd_per_currency) if exports else Statement(())
    found = kind.charges(paid.charges, within)
    if not found.charges:
        if gaps := [note for note in found.notes if isinstance(note, UnwrittenNote)]:
            raise Unavailable(f"{project.folder}: {' '.join(gaps)}")
        rule, remedy = (
            (f"has no charges in {month}", "remove --month") if month else ("has no charges", f"run: {Command('up')}")
        )
        raise InvalidInput(Problem(str(project.folder), rule, remedy=remedy))
    return Statement(found.charges, tuple(dict.fromkeys((*paid.notes, *found.notes))))

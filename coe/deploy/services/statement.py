"""A project's billing statement: all plans and clusters, at the prices that were paid if an export has them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from coe.cost.sources.exports import read_export
from coe.errors import Command, InvalidInput, Problem, Unavailable
from coe.ledger.reading import UnwrittenNote
from coe.project.kind import ProjectKind
from coe.types.billing import PROJECT_TAG, BillingPeriod, BillingSettings, Statement, cost_tags, month_period


def statement(kind: ProjectKind, *, month: str | None = None, exports: Sequence[Path] = ()) -> Statement:
    """Return a project's charges.

    Args:
        kind: The project.
        month: A month such as ``2026-12``; None for the whole history.
        exports: Files or folders with the cloud's billing export.

    Raises:
        InvalidInput: There are no charges.
    """
    project = kind.project
    settings = project.file.service.billing
    if month is not None:
        start_s, _ = month_period(month)
        month = BillingPeriod().month_of(start_s)  # 2026-1 becomes 2026-01

    export = None
    if exports:
        tags = [(PROJECT_TAG, cost_tags(project.name, settings.tags)[PROJECT_TAG]), *settings.export_tags.items()]
        export = read_export(exports, tags, settings.usd_per_currency, month)

    result = kind.charges(export, BillingPeriod(month) if export is None else export.period)
    if not result.charges:
        if gaps := [note for note in result.notes if isinstance(note, UnwrittenNote)]:
            raise Unavailable(f"{project.folder}: {' '.join(gaps)}")
        if month is None:
            raise InvalidInput(Problem(str(project.folder), "has no charges", remedy=f"run: {Command('up')}"))
        raise InvalidInput(Problem(str(project.folder), f"has no charges in {month}", remedy="remove --month"))

    notes = (*(() if export is None else export.notes), *result.notes, *_settings_notes(settings))
    return replace(result, notes=tuple(dict.fromkeys(notes)))


def _settings_notes(settings: BillingSettings) -> Iterator[str]:
    """Yield a note on the settings that the ledger does not record, so that editing them changes closed months."""
    keys = [f"`billing.{key}`" for key in ("tags", "usd_per_month") if getattr(settings, key)]
    if keys:
        yield f"The current {' and '.join(keys)} in coe.yaml apply to past months too."

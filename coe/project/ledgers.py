"""A project's ledgers: their copy from the store of all clusters, and the charges in a gateway's."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from coe.errors import Unavailable
from coe.ledger import LedgerReader, plans_in
from coe.ledger.archive import Store
from coe.ledger.stored import FROM_STORE
from coe.project.folder import ProjectFolder
from coe.report.hourly import sampling_notes
from coe.types.billing import Charge
from coe.types.records import NodeSpan
from coe.types.sums import CallSums, Period


def fetch_from_store(project: ProjectFolder, folder: Path) -> None:
    """Add the sums in `service.ledger.parquet` to a folder of ledgers. Raises `Unavailable`: a bill without them is too low."""
    if (place := project.file.service.ledger.parquet) is not None:
        project.cache.make_folder()
        try:
            Store(place).fetch_sums(folder / FROM_STORE)
        except OSError as error:
            raise Unavailable(f"service.ledger.parquet: {place} cannot be read: {error}") from None


def gateway_ledger(project: ProjectFolder, folder: Path) -> tuple[list[CallSums | NodeSpan], tuple[str, ...]]:
    """The calls by the hour and the rent in a gateway's folder of ledgers, and notes on their gaps and precision."""
    fetch_from_store(project, folder)
    readers = [LedgerReader(folder, plan) for plan in sorted(plans_in(folder))]
    charges = [each for reader in readers for each in reader.charges()]
    notes = dict.fromkeys(note for reader in readers for note in reader.notes)
    return charges, (*notes, *sampling_notes((each for each in charges if isinstance(each, CallSums)), {}))


def in_period(charges: Sequence[Charge], period: Period) -> tuple[Charge, ...]:
    """The charges that start in a period."""
    return tuple(charge for charge in charges if period[0] <= charge.start_s < period[1])

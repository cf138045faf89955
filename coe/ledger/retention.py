"""The files of lines that may be deleted: those that are old, counted in the sums, and copied where that was asked for."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from pathlib import Path

from coe.errors import InvalidInput
from coe.ledger.archiving import Progress
from coe.ledger.part import SUMS, is_ledger, ledger_of
from coe.ledger.stored import files_in, ledgers_of

log = logging.getLogger("coe.ledger")


def expired(in_use: Path, before_s: float, parquet: str | None) -> Iterator[tuple[Path, os.stat_result]]:
    """The files beside the one `in_use` that were last written before a moment, and are needed no longer."""
    folder, files = in_use.parent, files_in(in_use.parent)
    old = {p: facts for p in files if p.suffix != SUMS and p != in_use and (facts := p.stat()).st_mtime < before_s}
    copied = None if parquet is None else Progress(folder, parquet)
    for name in sorted(set(map(ledger_of, old))):
        try:
            for ledger in ledgers_of([file for file in files if ledger_of(file) == name], folder, skips_others=True):
                for number, path in sorted(ledger.lines.items()):
                    if (
                        path in old
                        and is_ledger(path)
                        and (copied is None or copied.has(path))
                        and ledger.secure(number)
                    ):
                        yield path, old[path]
                        del ledger.lines[number]
        except InvalidInput as error:
            log.error("keeping %s beyond keep_days because it cannot be aggregated: %s", name, error)

"""The ledger on disk: append-only JSON lines in files that follow each other, written in groups, readable after a crash.

`writing` is an open ledger of one router, `part` one file of it, `lines` the format of a file. `part_reading` reads one file,
`reading` one or several ledgers, and reports what is missing from them. `node_time` counts the node time of several routers once.
`unwritten` marks the records that a full disk has no room for.

`summing` adds records up by the hour, `sums_file` keeps these sums beside the lines, and `stored` finds the files of each ledger.
`retention` says which lines may go. `archive` copies them to a warehouse as Parquet, in a process that `archiving` starts.
"""

from coe.ledger.lines import VERSION, encoded
from coe.ledger.reading import LedgerFile, LedgerReader, plans_in, read_ledger
from coe.ledger.writing import Ledger, LedgerState, write_ledger
from coe.types import LedgerLimits

__all__ = [
    "VERSION",
    "Ledger",
    "LedgerFile",
    "LedgerLimits",
    "LedgerReader",
    "LedgerState",
    "encoded",
    "plans_in",
    "read_ledger",
    "write_ledger",
]

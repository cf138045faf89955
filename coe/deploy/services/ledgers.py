"""A project's ledgers: their copy from the store of all clusters, and the charges in a gateway's."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from coe.cost.hosted import ADDRESSES
from coe.errors import Unavailable
from coe.ledger.archive import Store
from coe.ledger.reading import readers_by_plan, unwritten_notes
from coe.ledger.report.findings.precision import sampling_notes
from coe.ledger.stored import FROM_STORE
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.services import ServiceIndex, parse_index
from coe.project.store_entries import SERVICE_INDEX
from coe.types.records import NodeSpan
from coe.types.sums import ALL_TIME, CallSums, Period

RECORD_TIMEOUT_S = 8.0

_OPEN_STORE = "import pathlib, sys; from coe.ledger.archive import Store; store = Store(sys.argv[1]); "
_FETCH_SUMS = "store.fetch_sums(pathlib.Path(sys.argv[2]))"
_GET = "sys.stdout.buffer.write(store.get(sys.argv[2]))"
_PUT = "store.put(sys.argv[2], sys.stdin.buffer.read())"


class GatewayLedger(NamedTuple):
    """The content of a gateway's ledgers.

    Attributes:
        charges: The calls by the hour, and the rent.
        notes: Their gaps and precision.
        unaccounted: The number of records that are known to be missing.
    """

    charges: list[CallSums | NodeSpan]
    notes: tuple[str, ...]
    unaccounted: int


def fetch_from_store(project: ProjectFolder, folder: Path, timeout_s: float | None = None) -> None:
    """Add the sums in `service.ledger.parquet` to a folder of ledgers.

    Raises:
        Unavailable: The store cannot be read, or is remote and takes over `timeout_s`. A bill would then be too low.
    """
    place = project.file.service.ledger.parquet
    if place is None:
        return
    if project.cache.service is not None:
        place = project.cache.service.ledger_store(place)

    project.cache.make_folder()
    try:
        if timeout_s is None or _is_folder(place):
            Store(place).fetch_sums(folder / FROM_STORE)
        else:
            _run_in_process(_FETCH_SUMS, place, str(folder / FROM_STORE), timeout_s)
    except OSError as error:
        raise Unavailable(f"service.ledger.parquet: {place} cannot be read: {error}") from None


def index_in_store(project_name: str) -> str:
    """Return the path of a project's index of services within the store."""
    return f"record/{project_name}/{SERVICE_INDEX}"


def read_store_index(project: ProjectFolder, project_name: str) -> ServiceIndex:
    """Return the services that have a record in the project's store. Raises `OSError` or a `CoeError`."""
    place = project.file.service.ledger.parquet
    name = index_in_store(project_name)
    return ServiceIndex() if place is None else parse_index(read_from_store(place, name), name)


def read_from_store(place: str, name: str) -> bytes:
    """Return a small file of a store, which is empty if it is missing. Raises `OSError` or `Unavailable`."""
    return Store(place).get(name) if _is_folder(place) else _run_in_process(_GET, place, name, RECORD_TIMEOUT_S)


def write_to_store(place: str, name: str, content: bytes) -> None:
    """Replace a small file of a store. Raises `OSError` or `Unavailable`."""
    if _is_folder(place):
        Store(place).put(name, content)
    else:
        _run_in_process(_PUT, place, name, RECORD_TIMEOUT_S, content)


def _is_folder(place: str) -> bool:
    return urlsplit(place).scheme in ("", "file")


def _run_in_process(statement: str, place: str, argument: str, timeout_s: float, content: bytes = b"") -> bytes:
    """Use a store in a child process, because Arrow's retries cannot be interrupted. Raises `OSError`."""
    command = [sys.executable, "-P", "-c", _OPEN_STORE + statement, place, argument]
    try:
        child = subprocess.run(command, input=content, capture_output=True, timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"it took over {timeout_s:g} s") from None

    if child.returncode:
        raise OSError(child.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    return child.stdout


def gateway_ledger(project: ProjectFolder, folder: Path, period: Period = ALL_TIME) -> GatewayLedger:
    """Read a gateway's folder of ledgers. Files that cannot concern the period are skipped."""
    fetch_from_store(project, folder)
    readers = readers_by_plan(folder)
    for reader in readers:
        reader.limit_sums_to(period)
    charges = [each for reader in readers for each in reader.charges()]

    gaps = dict.fromkeys(note for reader in readers for note in reader.notes) or unwritten_notes(folder)
    precision = sampling_notes((charge for charge in charges if isinstance(charge, CallSums)), {})
    return GatewayLedger(charges, (*gaps, *precision), sum(reader.unaccounted for reader in readers))


def providers_of(file: ProjectFile) -> dict[str, str]:
    """Return the host that bills each hosted model of `coe.yaml`."""
    providers = {}
    for name, entry in file.models.items():
        if isinstance(entry, dict) and (seller := next((key for key in entry if key in ADDRESSES), None)):
            addresses = entry.get("at") or ADDRESSES[seller]
            first = addresses if isinstance(addresses, str) else addresses[0]
            providers[name] = urlsplit(first).hostname or ""
    return providers

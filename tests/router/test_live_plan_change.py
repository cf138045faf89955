"""The ledgers of a router that has served several plans."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.errors import InvalidInput
from coe.ledger import read_ledger, write_ledger


def test_report_reads_only_the_ledgers_of_its_plan(tmp_path: Path) -> None:
    for name in ("one", "two"):
        write_ledger(tmp_path / f"{name}.jsonl", name, 0.0, [])
    assert read_ledger(tmp_path, "two").plan_fingerprint == "two"
    with pytest.raises(InvalidInput, match="ledgers of different plans"):
        read_ledger(tmp_path)
    with pytest.raises(InvalidInput, match="ledgers of different plans"):
        read_ledger(tmp_path, "three")

"""Lines as Parquet: each exactly once, whatever interrupts the copy, and none deleted before it is there."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from pyarrow import parquet
from pydantic import ValidationError

import coe
from coe.ledger import Ledger, LedgerLimits, archive, archiving
from coe.ledger.report.summarise import summarise
from coe.ledger.retention import expired
from tests.support.ledger_case import PLAN, START_S, traffic, write


def test_an_interrupted_copy_of_a_growing_ledger_has_each_line_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records, put, puts = traffic(4), archive.Store.put, count(1)
    ledger = Ledger(tmp_path / "ledger/run.jsonl", "plan", START_S)

    def unreliable(store: archive.Store, name: str, content: bytes) -> None:
        put(store, name, content)
        if next(puts) % 9 == 0:
            raise OSError("the reply was lost")

    with monkeypatch.context() as patched:
        patched.setattr(archive.Store, "put", unreliable)
        for number, record in enumerate(records):
            ledger.append(record)
            if number % 50 == 0:
                ledger.flush()
                with suppress(OSError):
                    archive.archive(tmp_path / "ledger", str(tmp_path / "store"))
    ledger.close()
    archive.archive(tmp_path / "ledger", str(tmp_path / "store"))
    for kind, name in archive.TABLES.items():
        rows = parquet.read_table(tmp_path / "store" / name).to_pylist()
        assert sorted(kind(*map(row.get, kind._fields)) for row in rows) == sorted(
            r for r in records if type(r) is kind
        )
        assert all(row["day"] == f"{row['time']:%Y-%m-%d}" for row in rows)


def test_retention_waits_for_the_copy(tmp_path: Path) -> None:
    folder, store = tmp_path / "ledger", str(tmp_path / "store")
    write(folder, traffic(1))
    os.utime(folder / "run.jsonl", (0, 0))
    assert not list(expired(folder / "next.jsonl", 1.0, store))
    archive.archive(folder, store)
    assert [path.name for path, _ in expired(folder / "next.jsonl", 1.0, store)] == ["run.jsonl"]


@pytest.mark.slow
def test_a_folder_that_deployed_nothing_bills_all_clusters_of_a_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiving, "LAST_COPY_S", 120.0)
    records, store = traffic(2), str(tmp_path / "store")
    for cluster in ("east", "west"):
        write(tmp_path / cluster, records, name=cluster, cluster=cluster, parquet=store, sample=0.5)
    (tmp_path / "coe.yaml").write_text(f"models: {{a: a.onnx}}\nservice: {{ledger: {{parquet: {store}}}}}\n")
    one_usd = summarise(PLAN, records).cost("allocation").usd
    assert coe.open(tmp_path).report().cost("allocation").usd == pytest.approx(2 * one_usd)
    assert set(parquet.read_table(f"{store}/answers")["weight"].to_pylist()) == {2}


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"parquet": "ledgers"}, "an absolute path"),
        ({"parquet": "s3://a:b@c/d"}, "must not contain credentials"),
        ({"sample": 0.3}, "such as 0.333"),
    ],
)
def test_settings_that_cannot_work_are_refused(given: dict[str, object], said: str) -> None:
    with pytest.raises(ValidationError, match=said):
        LedgerLimits.model_validate(given)


def test_a_running_ledger_starts_one_copy_per_interval(tmp_path, monkeypatch):
    begin = archiving.Archiver.begin
    started_s = []
    now_s = 0.0

    def record_and_begin(archiver):
        started_s.append(now_s)
        begin(archiver)

    monkeypatch.setattr(archiving, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(archiving.Archiver, "begin", record_and_begin)
    monkeypatch.setattr(archiving.Archiver, "_copy", lambda _: "")
    limits = LedgerLimits(parquet=str(tmp_path / "store"))

    with closing(Ledger(tmp_path / "ledger/run.jsonl", "plan", START_S, limits=limits)) as ledger:
        for _ in range(5):
            ledger.flush_in_background()
            now_s += archiving.EVERY_S / 2

        assert started_s == [0, archiving.EVERY_S, 2 * archiving.EVERY_S]

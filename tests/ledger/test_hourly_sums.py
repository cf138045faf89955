"""The bill from hourly sums is that of the lines: after kills, retention and damage, with a sample, and for several clusters."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.ledger import Ledger, LedgerLimits, LedgerReader, encoded, read_ledger
from coe.ledger.lines import all_encoded
from coe.ledger.report.summarise import Report, gather, summarise, summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.sums_file import read_sums
from coe.types.records import Answer, NodeSpan, Record
from tests.support import report_case as case
from tests.support.ledger_case import PLAN, START_S, traffic, write


def bill(folder: Path, *, by_sums: bool = False) -> Report:
    reader = LedgerReader(folder)
    totals = LedgerTotals.of_sums(PLAN, reader.sums()) if by_sums else gather(PLAN, reader)
    return summarised(PLAN, totals, unaccounted=reader.unaccounted, ledger_notes=reader.notes, paused_s=reader.paused_s)


def assert_is_bill_of(found: Report, records: Sequence[Record]) -> None:
    wanted: Any = summarise(PLAN, records)
    assert found.served == wanted.served
    for part in ("costs", "calls", "nodes", "tiers"):
        for ours, theirs in zip(getattr(found, part), getattr(wanted, part), strict=True):
            assert ours.model_dump(exclude={"members"}) == pytest.approx(theirs.model_dump(exclude={"members"}))
    for quantile in ("p50_s", "p95_s", "p99_s", "max_s"):
        assert (getattr(found.latency, quantile) or 0) == pytest.approx(
            getattr(wanted.latency, quantile) or 0, rel=0.0101
        )
    bounds = {"low", "high", "says", "usd", "drift_since_s", "verdict", "is_broken", "window_end_s"}
    assert found.audits is not None
    assert found.audits.window_end_s == pytest.approx(wanted.audits.window_end_s, abs=3600)
    assert found.audits.model_dump(exclude=bounds) == wanted.audits.model_dump(exclude=bounds)
    assert found.audits.low - 0.01 <= wanted.audits.low <= wanted.audits.high <= found.audits.high + 0.01


def expire(folder: Path) -> None:
    for path in folder.iterdir():
        os.utime(path, (0, 0))
    Ledger(folder / "next.jsonl", PLAN.fingerprint(), START_S, LedgerLimits(keep_days=1.0)).close()
    assert not list(folder.glob("run*.jsonl*"))


@pytest.mark.slow
@pytest.mark.parametrize("compress", [False, True])
def test_sums_give_the_bill_of_the_lines_also_when_these_are_deleted(tmp_path: Path, compress: bool) -> None:
    write(tmp_path, records := traffic(20), compress=compress)
    assert_is_bill_of(bill(tmp_path, by_sums=True), records)
    expire(tmp_path)
    assert_is_bill_of(bill(tmp_path), records)


def test_retention_in_the_middle_of_a_write_counts_nothing_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coe.ledger.writing.RECORDS_PER_WRITE", 60)
    limits, records = LedgerLimits(max_part_hours=1e-12, keep_days=1.0), traffic(20)
    ledger = Ledger(tmp_path / "run.jsonl", PLAN.fingerprint(), START_S, limits, lambda: time.time() + 1e6)
    for number, record in enumerate(records):
        ledger.append(record)
        if number % 200 == 0:
            ledger.flush()
    ledger.close()
    assert len(list(tmp_path.glob("*.jsonl"))) == 1
    assert_is_bill_of(bill(tmp_path), records)


KILLED = """
import os, sys
from pathlib import Path
from tests.support.ledger_case import traffic, write
renames = iter(range(int(sys.argv[2]), -1, -1))
sys.addaudithook(lambda event, _: event == "os.rename" and not next(renames) and os.kill(os.getpid(), 9))
write(Path(sys.argv[1]), traffic(20))
"""


@pytest.mark.slow
@pytest.mark.parametrize("saves", [0, 13])
def test_lines_that_a_killed_writer_had_not_summed_are_billed_and_outlive_retention(tmp_path: Path, saves: int) -> None:
    killed = subprocess.run([sys.executable, "-B", "-c", KILLED, str(tmp_path), str(saves)], check=False)
    assert killed.returncode == -signal.SIGKILL
    records = read_ledger(tmp_path).records
    assert len(records) - max((read_sums(path).reached.records for path in tmp_path.glob("*.sums")), default=0) == 100
    assert_is_bill_of(bill(tmp_path, by_sums=True), records)
    expire(tmp_path)
    assert_is_bill_of(bill(tmp_path), records)


@pytest.mark.parametrize("number", [0, 1, -1])
@pytest.mark.parametrize("kept", [0, 30, 500])
def test_lines_stand_in_for_damaged_sums_and_without_both_the_bill_says_so(
    tmp_path: Path, number: int, kept: int
) -> None:
    write(tmp_path, records := traffic(20, 10))
    os.truncate(sorted(tmp_path.glob("*.sums"))[number], kept)
    assert_is_bill_of(bill(tmp_path, by_sums=True), records)
    for path in tmp_path.glob("*.jsonl"):
        path.unlink()
    assert "the report omits their calls" in " ".join(bill(tmp_path).notes)


@pytest.mark.slow
def test_a_sample_leaves_the_bill_exact_and_its_stated_error_holds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    records, random = traffic(2, 600), np.random.default_rng(1)
    monkeypatch.setattr(np.random, "default_rng", lambda: random)
    write(tmp_path / "summed", records, sample=0.1)
    exact = bill(tmp_path / "summed")
    assert_is_bill_of(exact, records)
    assert sum(type(r) is Answer for r in read_ledger(tmp_path / "summed").records) == pytest.approx(120, abs=35)
    with pytest.raises(InvalidInput, match="sample: 1"):
        gather(PLAN, LedgerReader(tmp_path / "summed"), case.bench())

    def stated_usd(report: Report) -> float:
        return float(re.findall(r"± \$([\d.]+)", " ".join(report.notes))[0])

    errors, stated = [], []
    for number in range(40):
        write(folder := tmp_path / str(number), records, at_once=len(records), sample=0.1)
        (folder / "run_00001.sums").unlink()
        estimate = bill(folder)
        errors.append(estimate.cost("usage").usd - exact.cost("usage").usd)
        stated.append(stated_usd(estimate))
    assert (np.abs(errors) <= stated).sum() >= 35
    assert stated_usd(exact) == pytest.approx(1.96 * np.std(errors), rel=0.3)
    assert stated_usd(exact) == pytest.approx(np.mean(stated), rel=0.1)


@pytest.mark.parametrize("by_sums", [False, True])
@pytest.mark.parametrize("told_by", ["header", "-", "/"])
def test_clusters_add_up_and_so_does_the_single_model(tmp_path: Path, told_by: str, by_sums: bool) -> None:
    write(tmp_path / "one", records := traffic(2))
    for cluster in ("east", "west"):
        if told_by == "header":
            write(tmp_path / "both", records, name=cluster, cluster=cluster)
            write(
                tmp_path / "both", [r for r in records if isinstance(r, NodeSpan)], name=f"{cluster}2", cluster=cluster
            )
            continue
        (tmp_path / "both" / cluster).mkdir(parents=True)
        for path in (tmp_path / "one").iterdir():
            shutil.copy(path, tmp_path / "both" / f"{cluster}{told_by}{path.name}")
    one, both = (bill(tmp_path / name, by_sums=by_sums) for name in ("one", "both"))
    assert both.cost("allocation").usd == pytest.approx(2 * one.cost("allocation").usd)
    assert both.month.saved_usd == pytest.approx(2 * one.month.saved_usd)
    assert "2 clusters served this plan (east, west); their node costs are summed." in both.notes


def test_a_copy_counts_once_and_a_killed_routers_cluster_is_billed_while_another_serves(tmp_path: Path) -> None:
    write(tmp_path, traffic(5), name="east", cluster="east")
    write(tmp_path, traffic(1), name="killed", cluster="west", closes=False)
    write(tmp_path, traffic(1, start_s=START_S + 3 * 3600), name="restarted", cluster="west")
    shutil.copytree(tmp_path, tmp_path / "backup")
    found = bill(tmp_path)
    assert [node.node_hours for node in found.nodes] == pytest.approx([5 + 4] * 3)
    assert found.served.requests == 7 * 40


def test_more_routers_than_planned_without_a_cluster_get_a_note(tmp_path: Path) -> None:
    for name in ("a", "b"):
        write(tmp_path, traffic(1), name=name)
    assert "only one cluster is billed" in " ".join(bill(tmp_path).notes)


@given(st.lists(st.lists(st.sampled_from(["],[", '"', "\n", "null", "é", "\\"])).map("".join)))
def test_lines_encoded_together_are_those_encoded_alone(ids: list[str]) -> None:
    records = [Answer(name, 1.0, 2.0, 0, 1, 0.5, False) for name in ids]
    assert all_encoded(records) == "".join(map(encoded, records))

"""The state of the ledger on a service's page, in its report and in its metrics."""

from __future__ import annotations

from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from coe.ledger import Ledger, LedgerLimits, LedgerReader, LedgerState
from coe.ledger.report.summarise import gather, summarised
from coe.ledger.report.views.text import render_text
from coe.serving.http.metrics import ledger_exposition, process_exposition
from coe.serving.live_totals import LiveTotals
from coe.types.records import NodeSpan
from tests.support import report_case as case


def watching(state: LedgerState | None) -> LiveTotals:
    now = [case.START_S]
    watch = LiveTotals(case.plan(), lambda: now[0], "r1", ledger=lambda: state)
    now[0] += 15
    for record in case.records():
        watch.record(record)
    return watch


def test_lost_and_waiting_records_are_alarms_notes_and_samples() -> None:
    watch = watching(LedgerState(100, 7, 30, 2, 5000, 3, 1, write_error="No space left on device"))
    said = (
        "The ledger cannot be written (No space left on device); 30 records are waiting.",
        "7 ledger records were lost; the totals here include them, but `coe report` will not.",
    )
    assert watch.view().alarms[-2:] == said
    assert set(said) <= set(watch.report().notes)
    samples = {
        (sample.name, sample.labels.get("status", "")): sample.value
        for family in text_string_to_metric_families(watch.metrics().decode())
        for sample in family.samples
        if sample.name.startswith("coe_ledger")
    }
    assert samples == {
        ("coe_ledger_records_total", "written"): 100,
        ("coe_ledger_records_total", "lost"): 7,
        ("coe_ledger_bytes_total", ""): 5000,
        ("coe_ledger_files_total", ""): 3,
        ("coe_ledger_files_deleted_total", ""): 1,
        ("coe_ledger_write_errors_total", ""): 2,
        ("coe_ledger_records_waiting", ""): 30,
    }


@pytest.mark.parametrize("state", [None, LedgerState(100)], ids=["none kept", "all is well"])
def test_a_ledger_that_is_well_is_no_news(state: LedgerState | None) -> None:
    watch = watching(state)
    assert not any("ledger" in alarm for alarm in watch.view().alarms)
    assert (b"coe_ledger" in watch.metrics()) == (state is not None)


def test_the_report_says_what_is_missing_from_a_ledger_of_several_files(tmp_path: Path) -> None:
    """Ten seconds in three files of which the second is gone, killed before its end: what the report cannot know, it says."""
    hours = iter(range(10_000))
    folder = tmp_path / "ledger"
    limits = LedgerLimits(max_part_hours=1.0)
    ledger = Ledger(folder / "run.jsonl", case.plan().fingerprint(), case.START_S, limits, lambda: 3600.0 * next(hours))
    records = case.records()
    third = len(records) // 3
    for part in (records[:third], records[third : 2 * third], records[2 * third :]):
        for record in part:
            ledger.append(record)
        ledger.flush()
    (folder / "run_00002.jsonl").unlink()
    next(tmp_path.rglob("run_00001.sums")).unlink()
    read = LedgerReader(folder)
    gathered = gather(case.plan(), read)
    report = summarised(case.plan(), gathered, unaccounted=read.unaccounted, ledger_notes=read.notes)
    said = " ".join(render_text(report).split())
    assert f"run: run_00002.jsonl is missing; {third} records are missing." in said
    assert f"{third} answers or records are missing from the ledger" in said
    assert "The ledger is not closed: the router is still running" in said


def test_what_the_router_takes_is_told_as_far_as_the_system_tells(tmp_path: Path) -> None:
    told = {
        sample.name: sample.value
        for family in text_string_to_metric_families(process_exposition(7, "r1", {"direct": 5}).decode())
        for sample in family.samples
    }
    assert told["coe_router_tasks"] == 7
    assert told["coe_router_cpu_seconds_total"] > 0
    assert told["coe_router_calls_total"] == 5
    assert told["coe_router_resident_bytes"] > 1e6
    assert told["coe_router_open_files"] >= 3
    assert b"coe_router_resident_bytes" not in process_exposition(7, "r1", proc=tmp_path)


def test_when_something_was_last_written_is_told_once_something_was(tmp_path: Path) -> None:
    at_s = [1000.0]
    ledger = Ledger(tmp_path / "run.jsonl", "plan", 0.0, clock=lambda: at_s[0])
    assert ledger.state.last_write_s == 1000.0, "the header"
    at_s[0] = 1005.0
    ledger.append(NodeSpan("t4", 1, 0.5, 0.0, 1.0))
    assert ledger.state.last_write_s == 1000.0
    ledger.flush()
    at_s[0] = 1010.0
    ledger.flush()
    assert ledger.state.last_write_s == 1005.0, "nothing was there to write"
    name = "coe_ledger_last_write_timestamp_seconds"
    assert f'{name}{{router="r"}} 1005.0' in ledger_exposition(ledger.state, "r").decode()
    assert f"{name}{{" not in ledger_exposition(LedgerState(), "r").decode()
    ledger.close()

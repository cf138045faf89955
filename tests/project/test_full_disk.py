"""What `coe report` says while the ledger's disk is full, and afterward."""

from __future__ import annotations

import errno
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

import coe
from coe.cli.main import run
from coe.deploy.services.on_cluster import remote_ledger
from coe.errors import Unavailable
from coe.ledger import Ledger, LedgerLimits, LedgerReader, read_ledger, sums_file
from coe.ledger.archive import Store, archive
from coe.ledger.part import LedgerPart
from coe.types import MISSING_VOTE
from coe.types.records import Answer
from tests.gateway.gateway_case import served, wait_until
from tests.support.ledger_case import PLAN, START_S, traffic

NO_SPACE = "could not be written: No space left on device"
RECORDS = [record for record in traffic(1) if not isinstance(record, Answer) or record.answer != MISSING_VOTE]
HALF = len(RECORDS) // 2
EXPORTS = [["--json"], ["--all"], ["--focus"], ["--month", "2026-11"], ["--month", "2026-11", "--json"]]


def reject(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@contextmanager
def full_disk() -> Iterator[None]:
    """Reject the content of ledgers and their sums. Empty files can still be created, as on ext4 and tmpfs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LedgerPart, "write", lambda _, text: reject() if text else None)
        patch.setattr(sums_file, "replace_file", reject)
        yield


def open_ledger(folder, name="run", **limits):
    path = folder / f"{name}.jsonl"
    ledger = Ledger(path, PLAN.fingerprint(), START_S, LedgerLimits(**limits), lambda: START_S, "cluster")
    ledger.store_plan(PLAN)
    return ledger


def write(ledger, records):
    for record in records:
        ledger.append(record)
    ledger.flush()


def count_answers(records):
    return sum(isinstance(record, Answer) for record in records)


def print_report(capsys, folder, *options):
    run(["report", str(folder), *options])
    output = capsys.readouterr()
    return " ".join((output.out + output.err).split())


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setattr("coe.deploy.services.on_cluster.default_address", lambda: None)
    (tmp_path / "coe.yaml").write_text("name: tiny\nmodels: {a: a.onnx}\n")
    return coe.open(tmp_path)


@pytest.mark.parametrize("is_copied", [False, True], ids=["in the project", "copied from the router"])
def test_every_form_of_the_report_states_the_gap_until_the_disk_has_room(project, capsys, is_copied):
    folder = Path(remote_ledger(project)).expanduser() if is_copied else project.folder / ".coe/ledger"
    ledger = open_ledger(folder)
    write(ledger, RECORDS[:HALF])

    with full_disk():
        write(ledger, RECORDS[HALF:-1])
        write(ledger, RECORDS[-1:])

    report = project.report()
    promises = {promise.name: promise.kept for promise in report.promises}
    assert report.served.unaccounted == len(RECORDS) - HALF
    assert (promises["answers"], promises["ledger"]) == (None, False)
    for options in ([], *EXPORTS):
        text = print_report(capsys, project.folder, *options)
        assert f"({count_answers(RECORDS[HALF:])} answers) since" in text, options
        assert NO_SPACE in text, options
    assert NO_SPACE in print_report(capsys, project.folder, "--query", "unwritten")

    ledger.close()
    report = project.report()
    assert (report.served.requests, report.served.unaccounted) == (count_answers(RECORDS), 0)
    assert not any(NO_SPACE in note for note in report.notes)
    assert not list(folder.glob("*.unwritten"))


@pytest.mark.parametrize("is_closed", [True, False], ids=["stopped", "killed"])
def test_records_of_a_service_that_ended_on_a_full_disk_stay_unaccounted(project, is_closed):
    folder = project.folder / ".coe/ledger"
    ledger = open_ledger(folder, max_waiting=HALF)
    write(ledger, RECORDS[:10])

    with full_disk():
        write(ledger, RECORDS[10:])
        if is_closed:
            ledger.close()

    open_ledger(folder, "successor").close()
    assert project.report().served.unaccounted == len(RECORDS) - 10


def test_dropped_records_count_once_after_the_disk_has_room(tmp_path):
    ledger = open_ledger(tmp_path, max_waiting=10)
    with full_disk():
        write(ledger, RECORDS[:30])
    (marker,) = tmp_path.glob("*.unwritten")
    assert read_ledger(tmp_path).unaccounted == 30

    ledger.close()
    marker.touch()  # A copy of the folder keeps it.
    assert read_ledger(tmp_path).unaccounted == 20


def test_service_that_started_on_a_full_disk_is_not_reported_as_idle(project, capsys):
    folder = project.folder / ".coe/ledger"
    with full_disk():
        write(open_ledger(folder), RECORDS)

    with pytest.raises(Unavailable, match=NO_SPACE):
        LedgerReader(folder)
    for options in EXPORTS[1:]:
        assert NO_SPACE in print_report(capsys, project.folder, *options), options


def test_sampled_ledger_counts_the_records_that_are_only_in_memory(tmp_path):
    ledger = open_ledger(tmp_path, sample=0.001)
    answers = [record for record in RECORDS if isinstance(record, Answer)][:20]
    with full_disk():
        for answer in answers:
            write(ledger, [answer])
    assert read_ledger(tmp_path).unaccounted == 20

    ledger.flush_in_background()
    wait_until(lambda: not list(tmp_path.glob("*.unwritten")))
    ledger.close()


def test_gap_is_stated_if_no_file_can_be_created(tmp_path, monkeypatch):
    ledger = open_ledger(tmp_path)
    monkeypatch.setattr(Path, "touch", reject)
    with full_disk():
        write(ledger, RECORDS[:5])

    assert read_ledger(tmp_path).unaccounted == 5


def test_gap_is_called_unknown_if_the_full_disk_rejects_the_marker(tmp_path, monkeypatch):
    ledger = open_ledger(tmp_path)
    monkeypatch.setattr(Path, "touch", reject)
    monkeypatch.setattr(os, "link", reject)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_blocks=256, f_bavail=0, f_frsize=4096))
    with full_disk():
        write(ledger, RECORDS[:5])

    assert any("their number is unknown" in note for note in read_ledger(tmp_path).notes)


def test_gap_reaches_the_shared_store(tmp_path):
    ledger = open_ledger(tmp_path / "router")
    write(ledger, RECORDS[:HALF])
    with full_disk():
        write(ledger, RECORDS[HALF:])

    archive(tmp_path / "router", str(tmp_path / "store"))
    shutil.rmtree(tmp_path / "router")
    Store(str(tmp_path / "store")).fetch_sums(tmp_path / "copy")

    reader = LedgerReader(tmp_path / "copy")
    reader.sums()
    assert reader.unaccounted == len(RECORDS) - HALF


def test_gateway_report_states_the_calls_that_could_not_be_written(tmp_path, capsys):
    models = ", ".join(f"{name}: {{openai: gpt-4o}}" for name in ("a", "b", "large", "judge"))
    (tmp_path / "coe.yaml").write_text(f"models: {{{models}}}\nroutes: {{gpt-4o: {{ask: [a, b], else: large}}}}\n")
    with served(tmp_path / ".coe/gateway") as case:
        case.ask()
        case.settle()

    with pytest.MonkeyPatch.context() as disk, served(tmp_path / ".coe/gateway") as case:
        disk.setattr(LedgerPart, "write", reject)
        case.ask()
        case.settle()
        calls = len(case.provider.seen)

    unaccounted = json.loads(print_report(capsys, tmp_path, "--json"))["unaccounted"]
    assert unaccounted >= calls > 0
    assert f"{unaccounted} records are missing from the ledger" in print_report(capsys, tmp_path)
    assert NO_SPACE in print_report(capsys, tmp_path, "--focus")

"""The lock of `.coe`, the expiry of its private rows, and the record of rounds."""

import os
import subprocess
import sys
import time
from unittest import mock

import numpy as np
import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

import coe
from coe.cascade.rounds import OWN_ROWS_S, AnsweredRows
from coe.errors import InvalidInput
from coe.ledger.input_sample import InputFormat, Reservoir, SampledInput
from coe.project import answered_rows
from coe.project.draft import DraftCache, settle_draft
from coe.project.exports import create_export, query_times_s
from coe.project.folder import locked
from coe.project.lock import LockState, try_lock
from coe.project.rounds import Rounds, SampleTest, read_rounds
from coe.project.stages.embeddings import delete_other_embeddings
from coe.project.store_entries import HISTORY_FILE, LAST_EXPORT
from coe.types.billing import DAY_S
from docs import store_table
from tests.journeys.commands import attempt

KEEPING = {"input_rows": 100, "history_rows": 100}
HOLDER = """
import pathlib, sys
from coe.project.lock import hold_lock

with hold_lock(pathlib.Path(sys.argv[1]), "coe sample"):
    print(flush=True)
    sys.stdin.read()
"""


def write_settings(folder, ledger=KEEPING, **keys):
    settings = {
        "models": {"large": "models:large"},
        "data": "rows.csv",
        "machines": ["aws/c7i.large"],
        "promise": {"differs": "at most 5% from large", "p99": "1 s", "load": "1/s"},
        "service": {"ledger": ledger},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings | keys))


def write_file(path, content=b"query"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def days_ago(days):
    return time.time() - days * DAY_S


def write_export(project, age_days):
    return write_file(create_export(project.cache, days_ago(age_days), time.time()) / "rows.jsonl")


@pytest.fixture
def project(tmp_path):
    write_settings(tmp_path)
    project = coe.open(tmp_path)
    project.cache.make_folder()
    return project


@pytest.fixture
def history(project, monkeypatch):
    """A history as release 0.9.0 wrote it, with an own row, an expired query and a recent one."""
    names = np.array(["own", "old", "new"])
    at_s = np.array([OWN_ROWS_S, days_ago(91), days_ago(89)])
    rows = AnsweredRows(names.astype(object)[:, None], names, np.zeros(3), np.ones((3, 2)), at_s, np.ones(3), names)

    path = write_file(project.cache.path(HISTORY_FILE))
    with monkeypatch.context() as patch:
        patch.setattr(answered_rows, "_VERSION", 1)
        answered_rows.write_answered_rows(path, rows, tested_until_s=20.0, released_until_s=10.0, failed_rounds=2)
    return path


@pytest.mark.slow
def test_a_writer_waits_until_the_holder_dies_and_then_reads_its_changes(project, monkeypatch):
    messages = []

    def kill_holder(message, *_):
        messages.append(message)
        write_settings(project.folder, data="new.csv")
        holder.kill()

    command = [sys.executable, "-c", HOLDER, project.cache.folder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        waiter = coe.open(project.folder, kill_holder)

        # Neither a report nor a user who cannot write waits.
        attempt(project.folder, "report", "--jobs")
        with monkeypatch.context() as patch:
            patch.setattr(os, "access", lambda *_: False)
            with locked(waiter, "coe check"):
                assert holder.poll() is None

        with locked(waiter, "coe check"), locked(waiter, "nested"):
            assert waiter.file.data.file == "new.csv"

    (message,) = messages
    assert f"`coe sample` (process {holder.pid} " in message


def test_the_guide_lists_every_entry():
    page = store_table.PAGE.read_text(encoding="utf-8")
    assert page == store_table.with_table(page), "run: python -m docs.store_table"


def test_an_undeclared_entry_is_rejected(project):
    with pytest.raises(LookupError, match="not declared"):
        project.cache.path("notes/today.json")


@pytest.mark.parametrize("mistake", [{}, {"machine": "here"}], ids=["missing data", "invalid coe.yaml"])
def test_a_failing_command_expires_every_store(project, history, mistake):
    rows = [SampledInput(-0.5, days_ago(91), "q", b"query")]
    sample = Reservoir(InputFormat("text", (1,), False), 1, 0.0, 1.0, 0.0, rows)
    expired = [
        write_export(project, 91).parent,
        write_file(project.cache.path(LAST_EXPORT), sample.to_bytes()),
        write_file(project.cache.path("recent/20200101T000000+/000001.png")),
        write_file(project.cache.path("recent/saved-results/0")),
        write_file(project.cache.path("embeddings/of-an-earlier-release.npz")),
        write_file(history.with_name(f".{'0' * 32}.tmp")),
    ]
    recent = write_export(project, 89)
    write_settings(project.folder, **mistake)

    assert attempt(project.folder, "check").exit_code == 2
    assert [path for path in (*expired, recent) if path.exists()] == [recent]
    assert answered_rows.read_answered_rows(history)[0].keys.tolist() == ["own", "new"]


def test_expiry_keeps_the_error_budget_the_named_data_and_the_users_files(project, history):
    named, other = write_export(project, 200), write_export(project, 2)
    own = [write_file(other.with_name("labels.csv")), write_file(project.cache.path("recent/mine/rows.jsonl"))]
    project.cache.path("recent/20200101T000000").symlink_to(own[1].parent)
    (project.folder / "rows.csv").symlink_to(named)

    write_settings(project.folder, ledger={"history_days": 1})
    rounds = read_rounds(coe.open(project.folder).cache)

    assert [path for path in (other, named, *own) if path.exists()] == [named, *own]
    assert answered_rows.read_answered_rows(history)[0].keys.tolist() == ["own"]
    assert (rounds.tested_until_s, rounds.released_until_s, rounds.failed_rounds) == (20, 10, 2)


@pytest.mark.parametrize("ledger", [KEEPING, {}])
def test_queries_expire_by_age_alone_and_unwanted_ones_are_named(project, history, caplog, ledger):
    exports = [write_export(project, 91), write_export(project, 89)]
    write_settings(project.folder, ledger)

    coe.open(project.folder)

    assert [path.exists() for path in exports] == [False, True]
    assert answered_rows.read_answered_rows(history)[0].keys.tolist() == ["own", "new"]
    for folder in (history.parent, exports[1].parent):
        assert (f"{folder} keeps its live queries until they expire" in caplog.text) == (not ledger)


def test_an_image_that_the_data_names_expires_afterward(project):
    image = write_file(write_export(project, 91).with_name("000001.png"))
    (project.folder / "rows.csv").write_text(f"image\n{image.relative_to(project.folder)}\n")
    write_settings(project.folder, {"input_rows": 100})
    coe.open(project.folder)
    assert image.exists()

    (project.folder / "rows.csv").unlink()
    coe.open(project.folder)
    assert not image.parent.exists()


def test_a_history_stays_whole_until_its_error_budget_is_recorded(project, history, caplog):
    with mock.patch.object(os, "replace", side_effect=OSError("No space left")):
        coe.open(project.folder)
    assert len(query_times_s(history)) == 2
    assert "No space left" in caplog.text

    assert read_rounds(coe.open(project.folder).cache).failed_rounds == 2
    assert len(query_times_s(history)) == 1


def test_a_misspelled_limit_is_not_taken_for_the_default(project, history):
    write_settings(project.folder, ledger=KEEPING | {"histroy_days": 365})
    with pytest.raises(InvalidInput):
        coe.open(project.folder)
    assert len(query_times_s(history)) == 2


def test_embeddings_expire_with_their_sample(project):
    write_settings(project.folder, data=str(write_export(project, 200).relative_to(project.folder)))
    delete_other_embeddings(coe.open(project.folder), ["query"])
    embeddings = write_file(project.cache.path("embeddings/model-runtime-0.npz"))

    coe.open(project.folder)
    assert embeddings.exists()

    write_settings(project.folder)
    coe.open(project.folder)
    assert not embeddings.exists()


def test_a_discarded_draft_leaves_only_its_paid_answers(project):
    gate = write_file(project.folder / "coe-students/gates/old.safetensors")
    draft = DraftCache(project.folder, shared=["reference.npz"])
    draft.begin("new.csv", 1.0)

    write_file(gate.with_name("new.safetensors"))
    for name in ("reference.npz", "plan.yaml"):
        draft.store_text(name, {"data": "new"}, "result")
    settle_draft(project.cache, "rows.csv")

    assert project.cache.is_fresh("reference.npz", {"data": "new"})
    assert not project.cache.path("plan.yaml").exists()
    assert list(gate.parent.iterdir()) == [gate]


times = st.integers(0, 3).map(float)
sample_tests = st.builds(SampleTest, number=st.integers(0, 1), name=st.sampled_from("ab"), since_s=times, until_s=times)
records = st.builds(Rounds, tested_until_s=times, released_until_s=times, tests=st.lists(sample_tests, max_size=3))


@pytest.mark.slow
@given(records, records, records)
def test_records_of_rounds_merge_in_any_order(first, second, third):
    merged = first.merged(second)

    assert merged == second.merged(first) == merged.merged(first) == merged.merged(merged)
    assert merged.merged(third) == first.merged(second.merged(third))
    assert set(merged.tests) == {*first.tests, *second.tests}


def test_root_can_lock_a_folder_without_write_permission(tmp_path):
    folder = tmp_path / "read-only"
    folder.mkdir(mode=0o500)

    with try_lock(folder) as state:
        assert state is (LockState.ACQUIRED if os.access(folder, os.W_OK) else LockState.UNAVAILABLE)

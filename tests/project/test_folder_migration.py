"""The `.coe` folders of earlier releases keep their exports and their pin."""

import errno
import itertools
import json
import os
import shutil
import tarfile
import time
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest
import yaml

import coe
from coe.deploy.retraining.sample_table import create_export_folder, last_export, save_last_export
from coe.deploy.services import service_record
from coe.project import exports
from coe.project.history import History, read_history
from coe.project.services import read_index
from coe.types.billing import DAY_S
from tests.project.test_history import deployed
from tests.support.git import commit, create_repository, git

SAMPLES = Path(__file__).parents[1] / "stored/folders"
VERSIONS = ["0.9.0", "0.10.0", "0.11.0"]

INPUTS = {"input_rows": 5}
RETENTIONS = {
    "defaults": {"defaults": 2},
    "history_days": {"service": {"ledger": INPUTS | {"history_days": 90}}},
    "history_rows": {"service": {"ledger": INPUTS | {"history_rows": 100}}},
}


class Killed(BaseException):
    pass


class Sample:
    """An unpacked project, with one export and a clock."""

    def __init__(self, version, folder, patch):
        with tarfile.open(SAMPLES / f"{version}.tar.xz") as archive:
            archive.extractall(folder, filter="data")

        self.folder = folder
        self.settings = yaml.safe_load((folder / "coe.yaml").read_text())
        (self.rows,) = folder.glob(".coe/recent/*/rows.jsonl")
        self.last = folder / ".coe/recent/last.inputs"
        self.contents = self.queries()

        self.exported_s = self.now_s = exports.exported_s([self.rows])
        patch.setattr(time, "time", lambda: self.now_s)

    def write(self, **keys):
        (self.folder / "coe.yaml").write_text(yaml.safe_dump(self.settings | keys))

    def open(self, day=100):
        self.now_s = self.exported_s + day * DAY_S
        return coe.open(self.folder)

    def queries(self):
        return [path.read_bytes() for path in (self.rows, self.last) if path.exists()]


@pytest.fixture(params=VERSIONS)
def sample(request, tmp_path, monkeypatch):
    return Sample(request.param, tmp_path / "shop", monkeypatch)


# --- Exports ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("keys", [{}, {"service": {}}], ids=["unchanged", "without input_rows"])
def test_exports_without_a_retention_stay_and_are_named(sample, caplog, keys):
    sample.write(**keys)

    for day in (1, 100, 1000):
        sample.open(day)

    assert sample.queries() == sample.contents
    assert f"keeping the live queries in {sample.rows.parent}" in caplog.text
    assert f"keeping the live queries in {sample.last}" in caplog.text


@pytest.mark.parametrize("retention", RETENTIONS)
def test_exports_with_a_retention_expire_on_time_even_if_its_line_is_then_deleted(sample, retention):
    sample.write(**RETENTIONS[retention])
    sample.open(day=88)
    assert sample.queries() == sample.contents

    sample.write()
    sample.open(day=91)
    assert not any(sample.last.parent.iterdir())


def test_a_retention_that_is_chosen_after_the_upgrade_applies_to_kept_exports(sample):
    sample.open()
    sample.write(service={"ledger": INPUTS | {"history_days": 30}})

    sample.open()

    assert not sample.queries()


def test_the_next_export_replaces_a_kept_one_and_expires_itself(sample):
    project = sample.open(day=1)
    folder = create_export_folder(project, sample.now_s, sample.now_s)
    (folder / "rows.jsonl").write_text("{}\n")
    save_last_export(project, last_export(project))
    assert not sample.rows.exists()

    sample.open()

    assert not any(sample.last.parent.iterdir())


def test_a_kept_export_stays_after_the_data_has_named_it(sample):
    sample.write(data=str(sample.rows.relative_to(sample.folder)))
    sample.open()
    sample.write()

    sample.open()

    assert sample.queries() == sample.contents


def test_an_export_that_is_restored_from_a_backup_is_kept(sample, tmp_path):
    backup = sample.last.parent.rename(tmp_path / "backup")
    project = sample.open()
    create_export_folder(project, sample.now_s, sample.now_s)
    shutil.copytree(backup, sample.last.parent, dirs_exist_ok=True)

    sample.open()

    assert sample.queries() == sample.contents


def test_a_file_with_a_retired_value_deletes_no_export(sample):
    sample.write(defaults=1)

    with pytest.raises(coe.InvalidInput, match="is retired"):
        sample.open()

    assert sample.queries() == sample.contents


def test_a_branch_with_a_retention_deletes_exports_only_once_it_is_merged(sample):
    sample.open(day=0).cache.make_folder()
    create_repository(sample.folder)
    git(sample.folder, "checkout -b proposal")
    sample.write(defaults=2)
    commit(sample.folder)

    sample.open()
    assert sample.queries() == sample.contents

    git(sample.folder, "checkout main", "merge proposal")
    sample.open()
    assert not sample.queries()


def test_a_first_command_on_an_older_commit_does_not_end_the_retention(sample):
    (sample.folder / ".coe/.gitignore").write_text("*\n")
    create_repository(sample.folder)
    sample.write(defaults=2)
    commit(sample.folder)

    git(sample.folder, "checkout HEAD~")
    sample.open()
    assert sample.queries() == sample.contents

    git(sample.folder, "checkout main")
    sample.open()
    assert not sample.queries()


@pytest.mark.parametrize("keys", [{}, {"defaults": 2}])
def test_a_read_only_folder_is_not_changed_and_names_its_queries(sample, monkeypatch, caplog, keys):
    def files():
        return {path: path.read_bytes() for path in sample.folder.rglob("*") if path.is_file()}

    sample.write(**keys)
    before = files()
    monkeypatch.setattr(os, "access", lambda *_: False)

    sample.open()

    assert files() == before
    assert f"{sample.rows.parent} is read-only" in caplog.text


@pytest.mark.parametrize("error", [Killed(), OSError(errno.ENOSPC, "No space left")], ids=["killed", "full disk"])
@pytest.mark.parametrize("writes", [0, 1])
@pytest.mark.parametrize("has_retention", [False, True])
def test_the_next_command_continues_an_interrupted_migration(sample, error, writes, has_retention):
    counter = itertools.count()

    def replace(*arguments, original=os.replace):
        if next(counter) >= writes:
            raise error
        original(*arguments)

    sample.write(**({"defaults": 2} if has_retention else {}))
    with mock.patch.object(os, "replace", replace), suppress(Killed):
        sample.open()
    sample.open()

    assert sample.queries() == ([] if has_retention else sample.contents)
    assert not list(sample.last.parent.rglob(".export.json.*"))


# --- Releases and services --------------------------------------------------------------------------------------------


def test_a_pin_holds_and_stays_on_its_release(sample):
    history = read_history(sample.open().cache, is_local=False)
    assert (history.pinned.number, history.last_number) == (2, 3)

    later = deployed(history, "later", at_s=sample.now_s)
    assert later.pinned == later.merged(history).pinned == History(is_local=False).merged(history).pinned
    assert later.pinned.number == 2
    assert history.merged(history.without_pin()).pinned is None


@pytest.mark.parametrize("sample", VERSIONS[1:], indirect=True)
def test_the_pin_in_a_services_record_binds_a_clone_that_could_ignore_it(sample):
    content = (sample.folder / "record.json").read_bytes()
    assert json.loads(content)["history"]["obeys_pin"] is False

    history = service_record._parse(content, "record.json").history

    assert "is pinned to release 2" in history.pin_notice


@pytest.mark.parametrize("sample", ["0.10.0"], indirect=True)
def test_a_pin_that_0_10_0_has_ended_stays_ended(sample):
    cache = sample.open().cache
    pinned = read_history(cache, is_local=False)

    path = cache.path("releases/cluster.json")
    resumed = {"pinned_s": None, "pinned_release_s": None, "changed_s": pinned.changed_s + 1}
    path.write_text(json.dumps(json.loads(path.read_text()) | resumed))

    assert pinned.merged(read_history(cache, is_local=False)).pinned is None


@pytest.mark.parametrize("sample", ["0.11.0"], indirect=True)
def test_the_index_of_services_opens(sample):
    (service,) = read_index(sample.folder / ".coe").services

    assert service.application == "shop"
    assert sample.open().cache.service == service

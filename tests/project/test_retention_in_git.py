"""Git switches `coe.yaml` but not `.coe`. A detour deletes no queries, and a decision does."""

import os

import numpy as np
import pytest

import coe
from coe.cascade.rounds import AnsweredRows
from coe.deploy.retraining.sample_table import private_rows
from coe.project.answered_rows import write_answered_rows
from coe.project.exports import create_export, query_times_s
from coe.project.rounds import Rounds, merge_rounds
from coe.project.store_entries import HELD_OUT_FILE, HISTORY_FILE, SETTINGS_FILE
from tests.project.test_stores import KEEPING, days_ago, write_file, write_settings
from tests.support.git import commit, create_repository, git

FOR_A_YEAR = KEEPING | {"history_days": 365}
DETOURS = {
    "older commit": ["checkout HEAD~"],
    "older branch": ["checkout -b hotfix HEAD~"],
    "reset": ["reset --hard HEAD~"],
    "stash": ["reset HEAD~", "reflog expire --expire=all --all", "stash"],
    "main before the merge": ["checkout -b feature", "checkout -B main HEAD~", "reflog expire --expire=all --all"],
    "no branch has it": ["checkout --detach", "branch -D main", "checkout HEAD~"],
}


def write_queries(path, at_s):
    names = np.array(at_s).astype(str)
    ones = np.ones(len(at_s))
    rows = AnsweredRows(ones[:, None], names, ones, ones[:, None], np.array(at_s), ones, names)
    write_answered_rows(write_file(path), rows)
    return path


def write_history(project):
    return write_queries(project.cache.path(HISTORY_FILE), [days_ago(200), days_ago(100), days_ago(1)])


def write_round(project, age_days, *, is_adopted=True):
    at_s = days_ago(age_days)
    folder = create_export(project.cache, at_s, at_s)
    write_file(folder / SETTINGS_FILE)
    write_queries(folder / HELD_OUT_FILE, [at_s])
    rows = write_file(folder / "rows.jsonl")

    if is_adopted:
        merge_rounds(project.cache, Rounds(released_until_s=at_s))
        write_settings(project.folder, FOR_A_YEAR, data=str(rows.relative_to(project.folder)))
    return rows


@pytest.fixture
def project(tmp_path):
    """A project in a subfolder of a repository. Its only commit keeps no queries."""
    folder = tmp_path / "shop"
    folder.mkdir()
    write_settings(folder, ledger={})
    create_repository(tmp_path)

    write_settings(folder, FOR_A_YEAR)
    project = coe.open(folder)
    project.cache.make_folder()
    return project


@pytest.mark.parametrize("has_round", [False, True])
@pytest.mark.parametrize("detour", DETOURS)
def test_a_detour_deletes_nothing(project, caplog, detour, has_round):
    history = write_history(project)
    rows = write_round(project, 400) if has_round else history
    commit(project.folder)

    git(project.folder, *DETOURS[detour])
    private_rows(coe.open(project.folder)).delete_unused_exports()

    assert len(query_times_s(history)) == 3
    assert rows.exists()
    assert f"keeping {history}" in caplog.text


def test_a_shorter_limit_on_a_branch_applies_once_it_is_merged(project):
    history = write_history(project)
    commit(project.folder)
    git(project.folder, "checkout -b proposal")
    write_settings(project.folder, KEEPING)
    commit(project.folder)

    coe.open(project.folder)
    assert len(query_times_s(history)) == 3

    git(project.folder, "checkout main", "merge proposal")
    coe.open(project.folder)
    assert len(query_times_s(history)) == 1


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_decision_deletes_despite_a_stale_branch_and_says_so_once(project, caplog, is_committed):
    history = write_history(project)
    commit(project.folder)
    git(project.folder, "checkout -b stale")
    write_settings(project.folder, FOR_A_YEAR, name="renamed")
    commit(project.folder)
    git(project.folder, "checkout main")

    write_settings(project.folder, KEEPING)
    if is_committed:
        commit(project.folder)
    coe.open(project.folder)
    coe.open(project.folder)

    assert len(query_times_s(history)) == 1
    (message,) = caplog.messages
    assert message.startswith(f"deleted 2 live queries from {history}, because the retention of 90 days")


def test_a_later_round_replaces_the_rows_of_a_stale_branch_but_not_those_of_main(project):
    rounds = []
    for branch, age_days in [("main", 3), ("monday", 2), ("tuesday", 1)]:
        git(project.folder, f"checkout -B {branch} main")
        rounds.append(write_round(project, age_days))
        commit(project.folder)

    private_rows(coe.open(project.folder)).delete_unused_exports()

    assert [rows.exists() for rows in rounds] == [True, False, True]


def test_the_default_branch_keeps_its_data_despite_a_retired_value(project):
    rows = write_file(create_export(project.cache, days_ago(200), days_ago(200)) / "rows.jsonl")
    write_settings(project.folder, data=str(rows.relative_to(project.folder)), service={}, lazy_advice=False)
    commit(project.folder)
    git(project.folder, "checkout -b upgrade")
    write_settings(project.folder, ledger={})
    commit(project.folder)

    coe.open(project.folder)

    assert rows.exists()


def test_without_git_the_latest_round_stays_until_the_next_export(project, monkeypatch):
    history = write_history(project)
    rounds = [write_round(project, 300), write_round(project, 200), write_round(project, 100, is_adopted=False)]
    monkeypatch.setenv("PATH", "")

    write_settings(project.folder, ledger={})
    older = coe.open(project.folder)
    assert [rows.exists() for rows in rounds] == [False, True, False]
    assert len(query_times_s(history)) == 1

    private_rows(older).delete_unused_exports()
    assert not any(rows.exists() for rows in rounds)


def test_a_read_only_folder_names_its_expired_history(project, monkeypatch, caplog):
    history = write_history(project)
    write_settings(project.folder)
    monkeypatch.setattr(os, "access", lambda *_: False)

    coe.open(project.folder)

    assert len(query_times_s(history)) == 3
    assert f"{history} is read-only" in caplog.text

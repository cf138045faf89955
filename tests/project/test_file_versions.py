"""Small stored files have a version. Those without one stay readable, and newer ones are rejected."""

import json
from types import SimpleNamespace

import pytest

from coe.errors import NewerVersion
from coe.io.storage.versioned import read_fields, read_number, write_fields, write_number
from coe.ledger.archiving import Progress
from coe.project.cache import ProjectCache
from coe.scoring.jobs.column_order import save_order, saved_orders


def column_order(folder):
    project = SimpleNamespace(cache=ProjectCache(folder))
    save_order(project, ["b", "a"])
    return folder / ".coe/column-order.json", lambda: saved_orders(project) == [["b", "a"]]


def export_progress(folder):
    (folder / "part").touch()
    Progress(folder, "s3://bucket").note(folder / "part", 7)
    return folder / "archived.json", lambda: Progress(folder, "s3://bucket").records(folder / "part") == 7


def cache_index(folder):
    ProjectCache(folder).store_text("columns.json", {"model": "a"}, "[]")
    return folder / ".coe/made.json", lambda: ProjectCache(folder).is_fresh("columns.json", {"model": "a"})


def fields(folder):
    path = folder / "log-comparison.json"
    write_fields(path, {"rows": 32, "differing": 1})
    return path, lambda: read_fields(path) == {"rows": 32, "differing": 1}


@pytest.mark.parametrize("store", [column_order, export_progress, cache_index, fields])
def test_a_file_opens_with_its_version_and_without_one_but_not_with_a_newer_one(tmp_path, store):
    path, is_intact = store(tmp_path)
    text = json.dumps(json.loads(path.read_text()))
    assert is_intact()

    path.write_text(text.replace('"version": 1, ', ""))
    assert is_intact()

    path.write_text(text.replace('"version": 1', '"version": 2'))
    with pytest.raises(NewerVersion):
        is_intact()


def test_a_number_opens_with_a_version_and_alone(tmp_path):
    path = tmp_path / "reference-time.txt"
    write_number(path, 2.5e-05)
    assert (json.loads(path.read_text())["version"], read_number(path)) == (1, 2.5e-05)

    path.write_text("2.5e-05")
    assert read_number(path) == 2.5e-05

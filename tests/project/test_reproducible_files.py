"""Cluster files from a fresh checkout on another day."""

from __future__ import annotations

import shutil
import time

import pytest
import yaml

import coe
from coe.deploy.up.serve_config import write_cluster_files
from tests.serving.autoscaler_case import PROJECT, write_project

pytestmark = pytest.mark.slow

SERVICE = {"access": {"anyone": True}, "scaling": True, "kubernetes": {"protect_head": True}}


@pytest.fixture
def write_in_time_zone(monkeypatch):
    def write(folder, zone):
        monkeypatch.setenv("TZ", zone)
        time.tzset()
        write_cluster_files(coe.open(folder), folder / "cluster")

        paths = (path for path in (folder / "cluster").rglob("*") if path.is_file())
        own = (path for path in paths if path.relative_to(folder).parts[1] != "coe")
        return {path.relative_to(folder): path.read_bytes().replace(bytes(folder), b"") for path in own}

    yield write
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize("timings", ["given", "measured"])
def test_the_same_inputs_give_the_same_bytes(tmp_path, write_in_time_zone, timings):
    first, second = tmp_path / "first", tmp_path / "second"
    first.mkdir()
    write_project(first, 8000)
    given = {name: by_device | {"core": {1: "1 s"}} for name, by_device in PROJECT["timings"].items()}
    settings = PROJECT | {"service": SERVICE, "timings": given}
    if timings == "measured":
        settings |= {"machines": ["aws/c7i.large"], "timings": {}, "placement": {}}
    (first / "coe.yaml").write_text(yaml.safe_dump(settings))

    before = write_in_time_zone(first, "AAA+12")

    shutil.copytree(first, second, ignore=shutil.ignore_patterns("cluster", ".coe"), copy_function=shutil.copy)
    if timings == "measured":
        shutil.copytree(first / ".coe", second / ".coe", copy_function=shutil.copy)
    assert write_in_time_zone(second, "BBB-12") == before

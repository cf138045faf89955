"""Faults of the environment end in one line that names their cause."""

from __future__ import annotations

import click
import pytest

from coe import serve
from coe.cli.main import run
from coe.deploy import doctor
from coe.serving.cluster import capabilities

pytestmark = pytest.mark.slow


def test_serve_run_names_the_protobuf_that_ray_needs(monkeypatch):
    monkeypatch.setattr(capabilities, "_installed_version", {"ray": "2.55.1", "protobuf": "7.37.1"}.get)

    with click.Context(click.Command("run")), pytest.raises(click.ClickException, match=r"\A.*'protobuf<7'.*\Z"):
        serve.app(serve.ProjectArgs())


@pytest.mark.parametrize(
    ("ray", "protobuf", "is_broken"),
    [("2.55.1", "7.37.1", True), ("2.55.1", "6.33.6", False), ("2.56.1", "7.0", False)],
)
def test_the_doctor_reports_only_the_broken_pair(monkeypatch, ray, protobuf, is_broken):
    versions = doctor._versions() | {"ray": ray, "protobuf": protobuf}
    monkeypatch.setattr(doctor, "_versions", lambda: versions)

    assert ("protobuf<7" in doctor.examine().text) == is_broken


def test_a_deleted_working_directory_is_named(tmp_path, monkeypatch, capsys):
    (tmp_path / "job").mkdir()
    monkeypatch.chdir(tmp_path / "job")
    (tmp_path / "job").rmdir()

    assert run(["init", "shop"]) == 1
    assert "the working directory has been deleted" in capsys.readouterr().err

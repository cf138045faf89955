"""Faults of the environment end in one line that names their cause."""

from __future__ import annotations

from coe.cli.main import run


def test_a_deleted_working_directory_is_named(tmp_path, monkeypatch, capsys):
    (tmp_path / "job").mkdir()
    monkeypatch.chdir(tmp_path / "job")
    (tmp_path / "job").rmdir()

    assert run(["init", "shop"]) == 1
    assert "the working directory has been deleted" in capsys.readouterr().err

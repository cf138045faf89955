"""A command reads each model file once."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.members import loaded_files
from coe.members.loaded_files import keeping_loaded_files, load_once


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "model").write_text("old")
    return tmp_path / "model"


def load(path: Path, options: str = "") -> list[str]:
    return load_once(path, options, lambda: [path.read_text()])


def test_content_is_shared_only_within_the_block_and_with_the_same_options(path: Path) -> None:
    with keeping_loaded_files():
        content = load(path)
        assert load(path) is content
        assert load(path, "trusted") is not content

    assert load(path) is not content


def test_a_changed_file_is_read_again(path: Path) -> None:
    with keeping_loaded_files():
        load(path)
        path.write_text("newer")

        assert load(path) == ["newer"]


def test_files_beyond_the_limit_are_not_kept(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loaded_files, "MAX_KEPT_BYTES", 5)

    with keeping_loaded_files():
        assert load(path) is load(path)
        assert load(path, "other") is not load(path, "other")

"""The identity of a release: the same for the same code, wherever and however it is installed."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

import coe
from coe.utils.release import SHIPPED, code_digest, release_id

ROOT = Path(__file__).parent.parent.parent
FILES = {"__init__.py": b"a = 1\nb = 2\n", "cost/prices.json": b"{}\n", "web/static/shared.js": b"let a\n"}


def digest_of(folder: Path, files: dict[str, bytes]) -> str:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return code_digest(folder)


def test_location_line_endings_and_leftovers_do_not_count(tmp_path: Path) -> None:
    other = {name: content.replace(b"\n", b"\r\n") for name, content in reversed(FILES.items())}
    other |= dict.fromkeys(("__pycache__/a.pyc", "__pycache__/a.nbi", "a.py.orig", ".#a.py", ".idea/a.json"), b"x")
    assert digest_of(tmp_path / ".venv/coe", other) == digest_of(tmp_path / "coe", FILES)


@pytest.mark.parametrize("name", [*FILES, "new.py"])
def test_every_changed_or_added_file_counts(tmp_path: Path, name: str) -> None:
    assert digest_of(tmp_path / "a", FILES) != digest_of(tmp_path / "b", FILES | {name: b"changed"})


def test_a_moved_file_counts(tmp_path: Path) -> None:
    assert digest_of(tmp_path / "a", {"a.py": b"x"}) != digest_of(tmp_path / "b", {"b/a.py": b"x"})


@pytest.mark.parametrize("project", ["pyproject.toml", "deployments/gateway/pyproject.toml"])
def test_a_checkout_and_an_installation_have_the_same_files_in_the_digest(project: str) -> None:
    package = ROOT / "coe"
    shipped = set(package.rglob("*.py"))
    for name, patterns in tomllib.loads((ROOT / project).read_text())["tool"]["setuptools"]["package-data"].items():
        folder = "coe/**" if name == "*" else name.replace(".", "/")
        shipped |= {path for pattern in patterns for path in ROOT.glob(f"{folder}/{pattern}")}
    shipped = {path for path in shipped if package in path.parents and path.name != "py.typed"}
    assert shipped == {path for path in package.rglob("*") if path.suffix in SHIPPED}


def test_the_release_names_version_and_code() -> None:
    version, _, digest = release_id().partition("+")
    assert (version, len(digest)) == (coe.__version__, 12)

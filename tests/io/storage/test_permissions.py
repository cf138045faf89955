"""Who may read what is written about a project."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.ledger.writing import Ledger, write_ledger
from coe.project.cache import ProjectCache
from coe.types import BearerToken, BearerTokens, Costs


@pytest.fixture(autouse=True)
def _open_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def open_to_others(folder: Path) -> list[str]:
    return [str(p.relative_to(folder)) for p in [folder, *folder.rglob("*")] if not p.is_symlink() and mode(p) & 0o077]


TOKENS = BearerTokens(tokens=(BearerToken(name="anna", sha256="0" * 64),))
COSTS = Costs(source="my bill", per_call={"small": 0.1})


def test_what_a_project_keeps_is_for_its_owner_alone(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    cache = ProjectCache(tmp_path)
    cache.store("results/costs.yaml", {}, lambda path: files.write(path, COSTS))
    with_calls = Ledger(cache.path("ledger/one.jsonl"), "f" * 64, 0.0)
    with_calls.close()
    assert cache.path("ledger").is_dir()
    assert open_to_others(cache.folder) == []


def test_a_folder_that_an_earlier_release_left_open_is_closed_when_it_is_opened(tmp_path: Path) -> None:
    (tmp_path / ".coe/ledger").mkdir(parents=True)
    (tmp_path / ".coe/predictions.npz").write_text("prompts")
    (tmp_path / "weights.onnx").write_text("weights")
    os.link(tmp_path / "weights.onnx", tmp_path / ".coe/weights.onnx")
    (tmp_path / ".coe/link").symlink_to("../weights.onnx")
    (tmp_path / ".coe/run.sh").touch(mode=0o755)
    ProjectCache(tmp_path)
    assert open_to_others(tmp_path / ".coe") == ["weights.onnx"], "this is the project's own file, under a second name"
    assert mode(tmp_path / "weights.onnx") == 0o644
    assert mode(tmp_path / ".coe/run.sh") == 0o700


def test_tokens_are_private_wherever_they_lie_and_other_files_are_not(tmp_path: Path) -> None:
    files.write(tmp_path / "tokens.yaml", TOKENS)
    files.write(tmp_path / "costs.yaml", COSTS)
    assert mode(tmp_path / "tokens.yaml") == 0o600
    assert mode(tmp_path / "costs.yaml") == 0o644


@pytest.mark.parametrize(
    ("before", "after"),
    [(0o644, 0o600), (0o664, 0o600), (0o600, 0o600), (0o640, 0o640)],
    ids=["left open", "left open to a group, too", "closed", "opened to a group on purpose"],
)
def test_a_replaced_file_of_tokens_is_no_more_open_than_it_was(tmp_path: Path, before: int, after: int) -> None:
    path = tmp_path / "clients.yaml"
    files.write(path, TOKENS)
    path.chmod(before)
    files.write(path, TOKENS)
    assert mode(path) == after


def test_a_replaced_file_keeps_its_access(tmp_path: Path) -> None:
    path = tmp_path / "costs.yaml"
    files.write(path, COSTS)
    path.chmod(0o600)
    files.write(path, COSTS)
    assert mode(path) == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give files away")
def test_a_replaced_file_keeps_its_owner(tmp_path: Path) -> None:
    """An administrator who adds a token must not take the file from the service."""
    path = tmp_path / "tokens.yaml"
    files.write(path, TOKENS)
    os.chown(path, 1234, 2345)
    files.write(path, TOKENS)
    assert (path.stat().st_uid, path.stat().st_gid, mode(path)) == (1234, 2345, 0o600)


def test_ledgers_elsewhere_are_private_unless_their_folder_is_shared_on_purpose(tmp_path: Path) -> None:
    folder = tmp_path / "ledgers"
    folder.mkdir(mode=0o755)
    write_ledger(folder / "old.jsonl", "f" * 64, 0.0, [])
    (folder / "old.jsonl").chmod(0o644)
    (folder / "notes.jsonl").write_text("{}")
    Ledger(folder / "new.jsonl", "f" * 64, 0.0).close()
    assert {p.name: mode(p) for p in folder.iterdir()} == {
        "old.jsonl": 0o600, "new.jsonl": 0o600, "notes.jsonl": 0o644
    }  # fmt: skip
    assert mode(folder) == 0o755, "the folder is not ours"
    folder.chmod(0o2750)
    Ledger(folder / "shared.jsonl", "f" * 64, 0.0).close()
    assert mode(folder / "shared.jsonl") == 0o640
    assert mode(private_folder(folder / "north")) == 0o2750
    assert mode(private_folder(tmp_path / "a/b")) == mode(tmp_path / "a") == 0o700


def test_a_project_that_is_shared_on_purpose_stays_shared(tmp_path: Path) -> None:
    (tmp_path / ".coe").mkdir()
    (tmp_path / ".coe").chmod(0o2750)
    cache = ProjectCache(tmp_path)
    cache.store("plan.yaml", {}, lambda path: files.write(path, COSTS))
    assert mode(cache.folder) == 0o2750
    assert mode(cache.path("plan.yaml")) == 0o640


def test_the_ledger_alone_can_be_shared(tmp_path: Path) -> None:
    """As the guide says it: the group may pass through `.coe`, and read the ledger."""
    cache = ProjectCache(tmp_path)
    Ledger(cache.path("ledger/one.jsonl"), "f" * 64, 0.0).close()
    cache.folder.chmod(0o2710)
    cache.path("ledger").chmod(0o2750)
    ProjectCache(tmp_path).store("plan.yaml", {}, lambda path: files.write(path, COSTS))
    Ledger(cache.path("ledger/two.jsonl"), "f" * 64, 0.0).close()
    assert [mode(cache.folder / n) for n in (".", "plan.yaml", "ledger", "ledger/two.jsonl")] == [
        0o2710, 0o600, 0o2750, 0o640
    ]  # fmt: skip

"""Weights behind a URI: fetched once, found again, and refused where they are not what was certified."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coe.errors import InvalidInput, Stale, Unavailable
from coe.members.code import check_unchanged, fingerprint
from coe.members.remote import fetched
from coe.types import Member


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, Path, list[str]]]:
    """Address and folder of a web server, and what it was asked for; this machine has fetched nothing yet."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    asked: list[str] = []

    class Handler(SimpleHTTPRequestHandler):
        def log_message(self, _: str, *values: object) -> None:
            asked.append(str(values[0]))

    folder = tmp_path / "served"
    folder.mkdir()
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=str(folder))) as http:
        thread = threading.Thread(target=http.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{http.server_port}", folder, asked
        http.shutdown()
        thread.join()


def test_a_file_is_fetched_once(server: tuple[str, Path, list[str]]) -> None:
    url, folder, asked = server
    (folder / "trees.onnx").write_bytes(b"trees")
    first, second = fetched(f"{url}/trees.onnx"), fetched(f"{url}/trees.onnx")
    assert first == second
    assert first.read_bytes() == b"trees"
    assert first.name == "trees.onnx"
    assert len(asked) == 1


def test_nodes_refuse_other_weights_than_those_of_the_plan(server: tuple[str, Path, list[str]], tmp_path: Path) -> None:
    url, folder, _ = server
    (folder / "m.onnx").write_bytes(b"certified")
    member = Member(name="m", runner="onnx", weights=f"{url}/m.onnx")
    certified = member.model_copy(update={"sha256": fingerprint(member, tmp_path)})
    check_unchanged(certified, tmp_path)
    fetched(member.weights or "").write_bytes(b"an older copy on this node")
    check_unchanged(certified, tmp_path)
    assert fetched(member.weights or "").read_bytes() == b"certified"
    (folder / "m.onnx").write_bytes(b"replaced since")
    fetched(member.weights or "").write_bytes(b"an older copy on this node")
    with pytest.raises(Stale, match="code or weights have changed since the plan was made"):
        check_unchanged(certified, tmp_path)


def test_what_cannot_be_fetched_is_named_and_leaves_nothing(
    server: tuple[str, Path, list[str]], tmp_path: Path
) -> None:
    url, _, _ = server
    with pytest.raises(InvalidInput, match=r"gone.onnx: does not exist, got HTTP 404"):
        fetched(f"{url}/gone.onnx")
    with pytest.raises(Unavailable, match=r"m.onnx cannot be fetched"):
        fetched("http://127.0.0.1:9/m.onnx")
    assert [path.name for path in (tmp_path / "cache").rglob("*") if path.is_file()] == [".lock", ".lock"]


def test_a_path_that_every_machine_has_is_read_where_it_lies(tmp_path: Path) -> None:
    path = tmp_path / "shared weights.onnx"
    path.write_bytes(b"shared")
    assert fetched(path.as_uri()) == path


def test_a_user_without_a_home_is_told_where_to_keep_copies(server, monkeypatch):
    address, _, _ = server
    monkeypatch.delenv("XDG_CACHE_HOME")
    monkeypatch.delenv("HOME")
    monkeypatch.setattr(os, "getuid", lambda: 54321)

    with pytest.raises(Unavailable, match="no home folder; set XDG_CACHE_HOME"):
        fetched(f"{address}/trees.onnx")

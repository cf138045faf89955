"""The verb token: clients are listed, and even the last one can be shut out."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.cli.main import run
from coe.io.web.tokens import TokenList


def test_clients_are_listed_and_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "tokens.yaml"
    for name in ("anna", "bert"):
        assert run(["token", "new", "--name", name, "--add", str(path)]) == 0
    anna, bert = capsys.readouterr().out.split()
    service = TokenList(path)
    assert run(["token", "list"]) == 0
    assert capsys.readouterr().out.split() == ["anna", "bert"]
    assert run(["token", "revoke", "anna"]) == 0
    assert service.client_name(f"Bearer {anna}") is None
    assert service.client_name(f"Bearer {bert}") == "bert"
    assert run(["token", "revoke", "anna"]) == 2
    assert "clients with tokens: bert" in capsys.readouterr().err
    assert run(["token", "revoke", "bert"]) == 0
    assert service.client_name(f"Bearer {bert}") is None


def test_the_file_is_the_one_that_the_project_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "coe.yaml").write_text('models: {a: "models:a"}\nservice: {access: {tokens: clients.yaml}}\n')
    assert run(["token", "new", "--name", "anna", "--add", "clients.yaml"]) == 0
    capsys.readouterr()
    assert run(["token", "list"]) == 0
    assert capsys.readouterr().out.split() == ["anna"]


def test_an_operators_token_has_its_role(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "tokens.yaml"
    assert run(["token", "new", "--name", "anna", "--add", str(path)]) == 0
    assert run(["token", "new", "--name", "olga", "--role", "operator", "--add", str(path)]) == 0
    anna, olga = capsys.readouterr().out.split()
    entries = [TokenList(path).entry(f"Bearer {token}") for token in (anna, olga)]
    assert [entry and entry.role for entry in entries] == [None, "operator"]
    assert run(["token", "list"]) == 0
    printed = capsys.readouterr()
    assert (printed.out.split(), "operators: olga" in printed.err) == (["anna", "olga"], True)
    assert run(["token", "new", "--name", "olga", "--role", "operator"]) == 0
    token, line = capsys.readouterr().out.splitlines()
    path.write_text(f"kind: tokens\nversion: 1\ntokens:\n{line}\n")
    entry = TokenList(path).entry(f"Bearer {token}")
    assert entry is not None
    assert entry.role == "operator"


def test_a_printed_entry_admits_its_token_from_any_file(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["token", "new", "--name", "olga", "--role", "operator", "--only", "expensive"]) == 0
    token, entry = capsys.readouterr().out.splitlines()
    Path("staff.yaml").write_text(f"kind: tokens\nversion: 1\ntokens:\n{entry}\n")

    assert TokenList(Path("staff.yaml")).client_name(f"Bearer {token}") == "olga"
    assert run(["token", "list", "--file", "staff.yaml"]) == 0
    assert "operators: olga" in capsys.readouterr().err

    assert run(["token", "revoke", "olga", "--file", "staff.yaml"]) == 0
    assert run(["token", "list", "--file", "staff.yaml"]) == 0
    assert "staff.yaml has no tokens" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["anna", "007", "no", "1.5"])
def test_the_printed_entry_works_in_a_token_file(name, tmp_path, capsys):
    assert run(["token", "new", "--name", name]) == 0
    token, entry = capsys.readouterr().out.splitlines()

    path = tmp_path / "tokens.yaml"
    assert run(["token", "new", "--name", "bert", "--add", str(path)]) == 0
    with path.open("a") as file:
        file.write(f"{entry}\n")

    assert TokenList(path).client_name(f"Bearer {token}") == name

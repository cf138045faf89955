"""`coe check` says what a gateway's clients may not do, and the line that allows it works when copied."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

import coe
from coe.cli.main import run
from coe.deploy.services.deployable import deployable
from coe.deploy.up.serve_config import project_serve_config
from coe.gateway.project.access_notes import access_notes
from coe.gateway.project.config import complete_config

FILE = """\
models:
  mini: {openai: small, at: "http://127.0.0.1:9/v1", usd_per_hour: 1}
  dear: {openai: large, at: "http://127.0.0.1:9/v1", usd_per_hour: 2}
routes:
  large: {ask: [mini], else: dear}
"""


def notes(folder: Path, access: str) -> list[str]:
    """What is said of a project with this `access`."""
    (folder / "coe.yaml").write_text(f"{FILE}service: {{access: {{{access}}}}}\n")
    return list(access_notes(complete_config(coe.open(folder))))


def test_each_note_ends_with_its_own_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tokens = ["token", "new", "--name", "anna", "--add", str(tmp_path / "tokens.yaml")]
    assert run(tokens) == 0
    keys, page = notes(tmp_path, "tokens: tokens.yaml")
    capsys.readouterr()
    assert run(["check", str(tmp_path)]) == 0
    told = " ".join(capsys.readouterr().err.split())
    for note in (keys, page):
        assert note in told
        (line,) = re.findall(r"service: \{access: \{(.*?)\}\}", note)
        assert set(notes(tmp_path, f"tokens: tokens.yaml, {line}")) == {keys, page} - {note}
    assert notes(tmp_path, "tokens: tokens.yaml, own_keys: false") == [page]
    assert run([*tokens, "--role", "operator"]) == 0
    assert notes(tmp_path, "tokens: tokens.yaml") == [keys]


def test_where_all_is_open_nothing_is_said(tmp_path: Path) -> None:
    assert notes(tmp_path, "") == notes(tmp_path, "anyone: true") == []


@pytest.mark.parametrize(("service", "host"), [("{}", "127.0.0.1"), ("{access: {anyone: true}}", "0.0.0.0")])
def test_routers_on_one_node_stay_reachable_if_access_allows_it(starter, tmp_path, service, host):
    folder = shutil.copytree(starter, tmp_path / "shop")
    with (folder / "coe.yaml").open("a") as file:
        file.write(f"\nservice: {service}\n")
    project = coe.open(folder)
    plan = project.plan()
    plan = plan.model_copy(update={"router": plan.router.model_copy(update={"replicas": 2, "per_node": 2})})

    assert project_serve_config(deployable(project), plan, "cluster", None)["http_options"]["host"] == host

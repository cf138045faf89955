"""The guide's examples that need a running service, which `docs.examples` skips."""

from __future__ import annotations

import re
import runpy
import subprocess
import threading
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import get_args

import pytest

from coe.api import Project
from coe.gateway.gateway import Gateway
from coe.gateway.project.config import gateway_config
from coe.gateway.routes.proof import Status
from coe.project.running import RunningService
from coe.project.starter import write_starter
from docs.examples import is_current
from tests.gateway.provider_case import running

DOCS = Path(__file__).parent.parent / "docs"


def skipped_block(page):
    text = (DOCS / page).read_text(encoding="utf-8")
    (block,) = re.findall(r"<!-- example: skip -->\n```console\n(.*?)```", text, flags=re.DOTALL)
    return block


@pytest.fixture
def starter_gateway_url(tmp_path):
    """The gateway and the mock models of `coe init --llm`, on free ports."""
    write_starter(tmp_path, llm=True)
    play = runpy.run_path(str(tmp_path / "play.py"))

    with ThreadingHTTPServer(("127.0.0.1", 0), play["Models"]) as provider:
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        file = tmp_path / "coe.yaml"
        file.write_text(file.read_text().replace(f":{play['PORT']}/", f":{provider.server_port}/"))

        with running(Gateway(gateway_config(Project(tmp_path)))) as url:
            yield url
        provider.shutdown()


def test_the_first_request_to_a_gateway_gets_the_shown_response(starter_gateway_url):
    command, shown = re.fullmatch(r"\$ (.*?'\n)(.*)", skipped_block("other-uses/gateway.md"), flags=re.DOTALL).groups()
    command = command.replace("localhost:8000", starter_gateway_url)

    environment = {"PATH": "/usr/local/bin:/usr/bin:/bin"}
    printed = subprocess.check_output(["bash", "-c", command], env=environment, text=True, timeout=240)

    assert is_current(shown, printed), printed


def test_coe_up_prints_the_shown_message():
    service = RunningService(url="http://127.0.0.1:8000", address="10.0.0.5:6379", where="cluster", owns_cluster=False)
    assert skipped_block("operation/deploy.md").endswith(f"$ coe up\n{service}\n")


def test_the_diagram_and_the_table_have_every_status_of_a_task():
    diagram = (DOCS / "task-states.svg").read_text(encoding="utf-8")
    drawn = re.findall(r'<g class="state".*?<text[^>]*>(\w+)<', diagram, flags=re.DOTALL)
    listed = re.findall(
        r"^\| `(\w+)` \|", (DOCS / "other-uses/llm-routing.md").read_text(encoding="utf-8"), flags=re.MULTILINE
    )

    assert sorted(drawn) == sorted(listed) == sorted(get_args(Status))

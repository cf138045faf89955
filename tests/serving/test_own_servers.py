"""A project with `serve:` on a real cluster, from `up` over failures and a change to the bill."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import psutil
import pytest
import yaml
from openai import OpenAI

import coe
from coe.gateway.project import bills as gateway_bills
from coe.gateway.project.bench import bench_routes
from tests.gateway.gateway_case import wait_until
from tests.members.servers.server_case import PYTHON, SCRIPT, is_gone
from tests.serving.conftest import ServePorts

pytestmark = pytest.mark.serving

HELLO = [{"role": "user", "content": "Hello"}]


def test_no_request_fails_and_no_process_is_left(ports: ServePorts, tmp_path: Path) -> None:
    def project(large: str) -> coe.Project:
        command = f"{PYTHON} played_server.py --port {{port}} --model"
        size = {"gpus": 0.5, "parameters": "135M"}
        content = {
            "models": {
                "small": {"serve": f"{command} small", **size},
                "large": {"serve": f"{command} {large}", **size},
            },
            "machines": [{"t4": {"vcpus": 2, "memory_gib": 16, "accelerator": "T4", "usd_per_hour": 0.5}}],
            "routes": {"chat": {"ask": ["small"], "else": "large"}},
            "service": {"port": ports.http},
        }
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(content))
        return coe.open(tmp_path)

    def answer(model: str) -> tuple[str | None, psutil.Process]:
        reply = client.chat.completions.create(model=model, messages=HELLO)
        return reply.choices[0].message.content, psutil.Process(int(reply.id))

    shutil.copy(SCRIPT, tmp_path)
    first, began_s = project("one"), time.time()
    try:
        state = first.up(address=ports.address)
        ready_s, client = time.time(), OpenAI(base_url=f"{state.url}/v1", api_key="none", max_retries=0, timeout=180)
        (_, small), (text, large) = answer("small"), answer("chat")
        assert text == "one"
        assert "cards [0]" in (tmp_path / ".coe/logs/large@t4.log").read_text()
        assert "failed" not in bench_routes(first, load=20, seconds=0.5)

        (hold := Path(large.cwd()) / "hold").touch()
        stream = client.chat.completions.create(model="chat", messages=HELLO, stream=True)
        with ThreadPoolExecutor() as threads:
            try:
                changing = threads.submit(project("two").up, address=ports.address)
                wait_until(lambda: "(draining" in httpx.get(f"{state.url}/live.json", timeout=30).text, 120)
                waiting = threads.submit(answer, "chat")
                with pytest.raises(TimeoutError):  # the old server takes no more, and the new one has no GPU yet
                    waiting.result(1)
            finally:
                hold.unlink()
            assert [chunk.choices[0].delta.content for chunk in stream if chunk.choices] == ["one", "one"]
            assert waiting.result()[0] == "two"
            changing.result()
        assert is_gone(large)
        assert answer("small")[1] == small, "only what has changed starts anew"

        _, large = answer("chat")
        for process in psutil.process_iter(["cmdline"]):  # its guard, to see that this version of Ray needs none
            if process.info["cmdline"] and process.info["cmdline"][-1] == small.environ()["COE_SERVER_ID"]:
                process.kill()
        small.parent().kill()
        wait_until(lambda: is_gone(small), 30)
        ending_s = time.time()
    finally:
        first.down()
    assert is_gone(large)
    report = gateway_bills.report(first)
    rent_usd = sum(server.usd for server in report.servers)
    assert ending_s - ready_s < rent_usd / 0.5 * 3600 < time.time() - began_s

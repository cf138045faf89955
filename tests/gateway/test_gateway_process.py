"""`coe gateway`: a process that needs no cluster, changes its routes while it answers, and ends after its last reply."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from openai import OpenAI

from coe.cli.main import LEFT_OUT, run
from coe.serving.cluster.local_cluster import free_port
from tests.gateway.process_case import wait_until, write
from tests.gateway.provider_case import Provider, running

ROOT = Path(__file__).parents[2]
WITHOUT = f"""
import sys
class LeftOut:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in {LEFT_OUT}:
            raise ModuleNotFoundError(name, name=name.partition(".")[0])
sys.meta_path.insert(0, LeftOut())
from coe.cli.main import main
main()
"""
"""The program as the distribution coe-gateway has it: without the packages that this leaves out."""


@pytest.fixture
def provider() -> Iterator[tuple[Provider, str]]:
    played = Provider(pauses_s={"slow": 1.0})
    with running(played) as url:
        yield played, url


@pytest.fixture
def gateway(tmp_path: Path, provider: tuple[Provider, str]) -> Iterator[tuple[subprocess.Popen[str], OpenAI]]:
    port = free_port()
    write(tmp_path, provider[1], port)
    with open(tmp_path / "said.txt", "w") as said:
        process = subprocess.Popen(
            [sys.executable, "-c", WITHOUT, "gateway", str(tmp_path), "--yes"], stderr=said, cwd=tmp_path, text=True
        )
    client = OpenAI(base_url=f"http://127.0.0.1:{port}/v1", api_key="unused", max_retries=0)
    try:
        wait_until(lambda: "is ready: use it" in (tmp_path / "said.txt").read_text() or process.poll() is not None)
        yield process, client
    finally:
        process.kill()
        process.wait()


def ask(client: OpenAI) -> str:
    reply = client.chat.completions.create(model="gpt-x", messages=[{"role": "user", "content": "Who are you?"}])
    return reply.choices[0].message.content or ""


@pytest.mark.slow
def test_routes_change_and_the_last_request_is_answered_before_the_end(
    gateway: tuple[subprocess.Popen[str], OpenAI],
    provider: tuple[Provider, str],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    process, client = gateway
    assert ask(client) == "I am large."

    port = client.base_url.port
    write(tmp_path, provider[1], port, large="slow")
    os.kill(process.pid, signal.SIGHUP)
    wait_until(lambda: ask(client) == "I am slow.")

    write(tmp_path, provider[1], port, large="nobody", more=", scaling: {}, nonsense: 1")
    os.kill(process.pid, signal.SIGHUP)
    wait_until(lambda: "the routes are unchanged" in (tmp_path / "said.txt").read_text())
    assert ask(client) == "I am slow."

    asked = sum(model == "slow" for model in provider[0].models())
    with ThreadPoolExecutor(1) as threads:
        last = threads.submit(ask, client)
        wait_until(lambda: sum(model == "slow" for model in provider[0].models()) > asked)
        process.terminate()
        assert last.result(timeout=30) == "I am slow."
    assert process.wait(30) in (0, -signal.SIGTERM)

    write(tmp_path, provider[1], port)
    assert run(["report", str(tmp_path)]) == 0
    assert "gpt-x" in capsys.readouterr().out


@pytest.mark.slow
def test_a_taken_port_is_named_with_a_free_one(tmp_path: Path, provider: tuple[Provider, str]) -> None:
    port = httpx.URL(provider[1]).port
    assert port is not None
    write(tmp_path, provider[1], port)
    done = subprocess.run(
        [sys.executable, "-m", "coe.cli.main", "gateway", str(tmp_path), "--yes"], capture_output=True, text=True
    )
    assert (done.returncode, done.stdout) == (2, "")
    assert f"cannot listen on 127.0.0.1:{port}" in done.stderr
    assert "service: {port: " in done.stderr


def test_the_small_distribution_needs_nothing_that_the_whole_one_lacks() -> None:
    def packages(path: Path) -> set[str]:
        listed = tomllib.loads(path.read_text())["project"]["dependencies"]
        return {each.partition(";")[0].partition("#")[0].strip() for each in listed}

    small, whole = packages(ROOT / "deployments/gateway/pyproject.toml"), packages(ROOT / "pyproject.toml")
    assert small - whole == {"uvloop>=0.21"}, "Ray brings that one"
    assert not {each.partition(">")[0].replace("-", "_") for each in small} & set(LEFT_OUT)

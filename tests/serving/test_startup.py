"""A moderation service on Ray, while its large model loads and after that model has failed."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.support.stock_cluster import HTTP_OPTIONS, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

MODELS = """\
import os, time
import numpy as np

def small(x):
    return np.array([[0.4 if "veiled" in text else 0.01, 0.99] for (text,) in x])

def large(x):
    while os.path.exists("FOLDER/loading") and "RAY_JOB_ID" in os.environ:
        time.sleep(0.1)
    if os.path.exists("FOLDER/broken"):
        raise RuntimeError("down")
    return np.array([[0.99 if "veiled" in text else 0.01, 0.99] for (text,) in x])
"""
PROJECT = """\
models: {small: "guard:small", large: "guard:large"}
data: {file: rows.csv, classes: [toxic, english]}
multi_label: [toxic, english]
moderation: {toxic: harassment}
machines: [aws/c7i.large]
cascade: [{ask: [small], answer_if: confidence >= 0.9}, large]
promise: {differs: at most 5% from large, p99: 5 s, load: 5/s}
timings: {small: {core: {1: 0.2 ms}}, large: {core: {1: 20 ms}}}
service: {port: PORT, degraded: answer}
"""


def test_a_guess_is_withheld_during_startup_but_not_in_a_later_outage(tmp_path: Path) -> None:
    port = free_port()
    rows = [f"this is {'plain' if row % 10 else 'veiled'} text {row}" for row in range(600)]
    (tmp_path / "rows.csv").write_text("\n".join(["text", *rows]))
    (tmp_path / "guard.py").write_text(MODELS.replace("FOLDER", str(tmp_path)))
    (tmp_path / "coe.yaml").write_text(PROJECT.replace("PORT", str(port)))
    (tmp_path / "loading").touch()

    def outcome(text: str) -> str:
        try:
            reply = client.post("/v1/moderations", json={"input": text})
        except httpx.TransportError:
            return "no connection"
        if not reply.is_success:
            return str(reply.status_code)
        return "flagged" if reply.json()["results"][0]["flagged"] else "passed"

    client = httpx.Client(base_url=f"http://127.0.0.1:{port}", **HTTP_OPTIONS)
    with client, ThreadPoolExecutor(1) as thread, stock_cluster() as cluster:
        command = ("serve", "run", "--non-blocking", "coe.serve:app", "project=.")
        deployment = thread.submit(cluster.output, *command, cwd=tmp_path)
        wait_until(lambda: deployment.done() or outcome("plain") == "passed")
        assert not deployment.done(), deployment.result()
        assert (outcome("veiled"), client.get("/readyz").status_code) == ("503", 503)

        (tmp_path / "loading").unlink()
        seen = set()
        wait_until(lambda: seen.add(outcome("veiled")) or "flagged" in seen)
        assert "passed" not in seen
        deployment.result()

        (tmp_path / "broken").touch()
        assert (outcome("veiled"), client.get("/readyz").status_code) == ("passed", 200)

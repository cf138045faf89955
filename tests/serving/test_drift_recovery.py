"""From drift to a new certificate on Ray, with the commands that the alert prints."""

from __future__ import annotations

import os
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import numpy as np
import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.project.test_live_guarantee import DIFFERS, scores
from tests.serving.service_case import edit, wait_until
from tests.support.classifiers.virtual_service import write_project
from tests.support.stock_cluster import HTTP_OPTIONS, StockCluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

ROWS = 3000
SERVICE = "service: {{port: {port}, audits: {{share: 0.2, usd_per_hour: 10}}, ledger: {{input_rows: {rows}}}}}\n"


def send_drifted_rows(url, differs, stop):
    """Append to `differs` whether each answer differs from the large model's. A failed query raises an error."""
    with httpx.Client(**HTTP_OPTIONS) as client:
        while not stop.wait(0.05):
            rows = scores(10, noise=0.6, seed=len(differs))
            response = client.post(f"{url}/predict", json={"items": [{"input": row} for row in rows.tolist()]})
            for answer, (_, large) in zip(response.raise_for_status().json()["answers"], rows, strict=True):
                differs.append((answer["answer"] == "fraud") != (large > 0))


def drift_alerts(url):
    alerts = httpx.get(f"{url}/live.json", **HTTP_OPTIONS).json()["alerts"]
    return [alert["text"] for alert in alerts if alert["kind"] == "drift"]


def test_commands_of_the_alert_restore_the_limit_without_a_failed_query(tmp_path):
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    folder = tmp_path / "shop"
    folder.mkdir()
    write_project(folder, scores(4000), DIFFERS, SERVICE.format(port=port, rows=ROWS))
    edit(folder / "coe.yaml", "{1: 100 ms, 8: 800 ms}", "{1: 20 ms, 8: 160 ms}")
    shell = StockCluster({name: value for name, value in os.environ.items() if not name.startswith("RAY_")})

    differs, stop = [], threading.Event()

    def wait_for_answers(count):
        end = len(differs) + count
        wait_until(lambda: len(differs) >= end or client.done())

    with ThreadPoolExecutor(1) as threads:
        try:
            shell.output("coe", "up", "--local", "--yes", cwd=folder)
            client = threads.submit(send_drifted_rows, url, differs, stop)
            wait_until(lambda: drift_alerts(url) or client.done())
            wait_for_answers(ROWS)
            assert 0.04 < np.mean(differs) < 0.1

            (alert,) = drift_alerts(url)
            for command in alert.partition("Next: ")[2].removesuffix(".").split(", then "):
                shell.output(*shlex.split(command), cwd=folder)

            recovered_at = len(differs)
            wait_for_answers(ROWS)
            assert not drift_alerts(url)

            stop.set()
            client.result()
        finally:
            stop.set()
            shell.output("coe", "down", cwd=folder)

    assert np.mean(differs[recovered_at:]) < 0.02

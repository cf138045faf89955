"""An ensemble goes in front of a team's own application on a plain Ray cluster. `pytest -s` prints the figures."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

JOURNEY = Path(__file__).with_name("existing_app") / "journey.py"


def share(phase, *outcomes):
    return sum(phase[outcome] for outcome in outcomes) / sum(
        phase[k] for k in ("same", "differs", "degraded", "failed")
    )


def test_serve_scales_the_application_down_behind_the_cascade(tmp_path):
    with stock_cluster() as cluster:
        command = [sys.executable, JOURNEY, str(free_port())]
        subprocess.run(command, cwd=tmp_path, env=cluster.environment, timeout=1500, check=True)

    figures = json.loads((tmp_path / "figures.json").read_text())
    for name, value in figures.items():
        print(f"{name}: {value.pop('text')}\n{value}" if name.endswith("report") else f"{name}: {value}")

    assert figures["lines"] <= 15
    assert figures["is unchanged"]

    # In shadow mode, clients get the application's own answers, also while a replica dies.
    assert figures["shadow"]["differs"] == figures["killed"]["differs"] == 0
    assert share(figures["shadow"], "same") > 0.9
    assert share(figures["killed"], "failed") < 0.02

    assert share(figures["scaled down"], "same") > 0.94
    assert figures["scaled down"]["replicas"] < figures["killed"]["replicas"]
    assert figures["planned"]["behind"] < figures["planned"]["alone"]
    assert figures["report"]["saved_usd"] > 0

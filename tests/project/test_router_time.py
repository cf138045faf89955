"""The time of a router that a project has measured."""

from __future__ import annotations

from pathlib import Path

import coe


def test_routers_are_planned_with_the_time_that_a_project_has_measured(tmp_path: Path) -> None:
    text = """
models: {small: "models:small", large: "models:large"}
promise: {accuracy: within 1% of large, each_class: null, p99: 200 ms, load: 1000/s}
"""
    (tmp_path / "coe.yaml").write_text(text)
    assert coe.open(tmp_path).workload().router_s_per_query is None
    (tmp_path / "coe.yaml").write_text(text + "service: {router_time: 0.8 ms}\n")
    assert coe.open(tmp_path).workload().router_s_per_query == 0.0008

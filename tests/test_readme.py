"""The README repeats only what the demo's project and the benchmarks page say."""

from __future__ import annotations

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[1]
README = (ROOT / "README.md").read_text(encoding="utf-8")


def test_the_first_example_is_the_demos_project() -> None:
    shown = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", README, flags=re.DOTALL)[0])
    project = yaml.safe_load((ROOT / "deployments/digits/coe.yaml").read_text(encoding="utf-8"))

    assert shown == {key: value for key, value in project.items() if key not in ("timings", "memory_gib")}

"""The README repeats only what the demo's project and the benchmarks page say."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).parents[1]
README = (ROOT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = (ROOT / "docs/benchmarks.md").read_text(encoding="utf-8")


def result_rows() -> list[str]:
    """Return the rows of the README's results, without the table's header."""
    section = README.partition("\n## Results\n")[2].partition("\n## ")[0]
    _header, _rule, *rows = re.findall(r"^\|.*", section, flags=re.MULTILINE)
    return rows


def benchmark_sections() -> dict[str, str]:
    """Return the text below each heading of the benchmarks page, by its anchor."""
    _before, *parts = re.split(r"^#+ (.+)$", BENCHMARKS, flags=re.MULTILINE)
    anchors = [title.lower().replace(" ", "-") for title in parts[::2]]
    return dict(zip(anchors, parts[1::2], strict=True))


@pytest.mark.parametrize("row", result_rows(), ids=lambda row: row.partition("]")[0].partition("[")[2])
def test_each_result_is_one_figure_of_the_section_that_it_links_to(row: str) -> None:
    (anchor,) = re.findall(r"docs/benchmarks\.md#([\w-]+)", row)
    figure = row.split("|")[2].strip()

    assert re.fullmatch(r"\*\*\d+%\*\*", figure)
    assert figure in benchmark_sections()[anchor]


def example(number: int) -> dict:
    return yaml.safe_load(re.findall(r"```yaml\n(.*?)```", README, flags=re.DOTALL)[number])


def test_the_first_example_is_the_zero_shot_project() -> None:
    project = yaml.safe_load((ROOT / "deployments/zero-shot/coe.yaml").read_text(encoding="utf-8"))

    assert example(0) == project


def test_the_first_picture_has_the_published_dollars() -> None:
    picture = (ROOT / "docs/cascade.svg").read_text(encoding="utf-8")
    cascade, baseline = re.findall(r">(\$[\d,]+) a month", picture)

    assert f"{cascade} a month, instead of {baseline}" in README
    assert f"{cascade} instead of {baseline}" in benchmark_sections()["the-zero-shot-example"]


def test_the_second_example_is_the_demos_project() -> None:
    shown = example(1)
    project = yaml.safe_load((ROOT / "deployments/digits/coe.yaml").read_text(encoding="utf-8"))

    assert shown == {key: value for key, value in project.items() if key not in ("timings", "memory_gib")}

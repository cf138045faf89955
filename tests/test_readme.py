"""The README repeats only what its example and the benchmarks page say."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

from docs.front_page import shown_outputs

ROOT = Path(__file__).parents[1]
README = (ROOT / "README.md").read_text(encoding="utf-8")
BENCHMARKS = (ROOT / "docs/about/benchmarks.md").read_text(encoding="utf-8")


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


def linked_section(row: str) -> str:
    (anchor,) = re.findall(r"docs/about/benchmarks\.md#([\w-]+)", row)
    return benchmark_sections()[anchor]


each_row = pytest.mark.parametrize("row", result_rows(), ids=lambda row: row.partition("]")[0].partition("[")[2])


@each_row
def test_each_result_and_its_range_are_those_of_the_section_that_it_links_to(row: str) -> None:
    figure = row.split("|")[2].strip()

    assert re.fullmatch(r"\*\*[\d–]+%\*\*( \(\d+–\d+%\))?", figure)
    assert figure in linked_section(row)


def test_the_figures_are_of_the_latest_version_in_the_changelog() -> None:
    latest = re.search(r"^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE)[1]

    assert re.findall(r"figures are of version (\d+\.\d+\.\d+)", BENCHMARKS) == [latest]


def test_the_results_include_a_measurement_and_a_workload_without_a_saving() -> None:
    shares = [int(share) for row in result_rows() for share in re.findall(r"(\d+)%\*\*", row)]

    assert max(shares) >= 100
    assert any("| Measured" in row for row in result_rows())


def test_the_manuals_bill_confirms_its_plan() -> None:
    def saving(page: str, command: str) -> str:
        output = " ".join(shown_outputs(ROOT / f"{page}.md")[command].split())
        return re.match(r"(?:About )?(\$\S+ a month saved \(\d+%\): \$\S+ instead of \$\S+)", output)[1]

    assert saving("docs/manual/bill", "coe report --bench") == saving("docs/manual/placement", "coe check")


def test_the_examples_keys_are_those_of_the_manuals_project() -> None:
    (keys,) = re.findall(r"```yaml\n(.*?)```", README, flags=re.DOTALL)
    manual = (ROOT / "docs/manual/serve.md").read_text(encoding="utf-8")

    assert set(keys.splitlines()) <= set(manual.splitlines())


def test_the_zero_shot_page_shows_the_commands_that_its_demo_runs() -> None:
    folder = ROOT / "deployments/zero-shot"
    demo = runpy.run_path(str(folder / "demo.py"))
    commands = [demo[name] for name in ("CHECK", "SERVE", "REQUEST", "BENCH", "REPORT")]

    assert list(shown_outputs(folder / "README.md")) == commands

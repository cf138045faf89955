"""The README repeats only what its example and the benchmarks page say."""

from __future__ import annotations

import re
import runpy
from pathlib import Path

import pytest

from docs.examples import is_current
from docs.front_page import (
    PICTURE,
    QUICKSTART,
    ZERO_SHOT,
    ZERO_SHOT_README,
    first_example,
    quickstart_session,
    shown_outputs,
)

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


def linked_section(row: str) -> str:
    (anchor,) = re.findall(r"docs/benchmarks\.md#([\w-]+)", row)
    return benchmark_sections()[anchor]


def amounts(text: str) -> set[str]:
    return set(re.findall(r"\$\d[\d,.]*\d", text))


each_row = pytest.mark.parametrize("row", result_rows(), ids=lambda row: row.partition("]")[0].partition("[")[2])


@each_row
def test_each_result_and_its_range_are_those_of_the_section_that_it_links_to(row: str) -> None:
    figure = row.split("|")[2].strip()

    assert re.fullmatch(r"\*\*[\d–]+%\*\*( \(\d+–\d+%\))?", figure)
    assert figure in linked_section(row)


def test_all_figures_are_of_the_release_that_the_readme_names() -> None:
    (release,) = re.findall(r"figures are of release (\d+\.\d+\.\d+)", README)

    assert re.findall(r"[Ff]igures (?:are )?of release (\d+\.\d+\.\d+)", BENCHMARKS) == [release]


def test_the_results_include_a_measurement_and_a_workload_without_a_saving() -> None:
    shares = [int(share) for row in result_rows() for share in re.findall(r"(\d+)%\*\*", row)]

    assert max(shares) >= 100
    assert any("| Measured" in row for row in result_rows())


def test_the_first_example_has_the_commands_and_the_output_of_the_quickstart() -> None:
    commands, output = first_example()
    in_quickstart = list(shown_outputs(QUICKSTART))
    in_quickstart = in_quickstart[: in_quickstart.index("coe report --bench") + 1]
    in_quickstart.remove("coe check")

    assert commands == ["pip install .", *in_quickstart]
    assert is_current(output, quickstart_session()), "run: pytest tests/serving/test_readme.py --golden-renew"


@pytest.mark.parametrize(
    ("plan_page", "bill_page"), [("quickstart", "quickstart"), ("manual/placement", "manual/bill")]
)
def test_the_shown_bill_confirms_the_shown_plan(plan_page: str, bill_page: str) -> None:
    def saving(page: str, command: str) -> str:
        output = " ".join(shown_outputs(ROOT / "docs" / f"{page}.md")[command].split())
        return re.match(r"(?:About )?(\$\S+ a month saved \(\d+%\): \$\S+ instead of \$\S+)", output)[1]

    assert saving(bill_page, "coe report --bench") == saving(plan_page, "coe check")


def test_the_example_is_the_zero_shot_project() -> None:
    (example,) = re.findall(r"```yaml\n(.*?)```", README, flags=re.DOTALL)

    assert example == (ZERO_SHOT / "coe.yaml").read_text(encoding="utf-8")


def test_the_commands_are_those_that_the_examples_demo_runs() -> None:
    demo = runpy.run_path(str(ZERO_SHOT / "demo.py"))
    commands = [demo[name] for name in ("CHECK", "SERVE", "REQUEST", "BENCH", "REPORT")]

    assert list(shown_outputs(ROOT / "README.md")) == commands[:3]
    assert list(shown_outputs(ZERO_SHOT_README)) == commands


def test_the_outputs_are_excerpts_of_the_examples_recorded_run() -> None:
    recorded = shown_outputs(ZERO_SHOT_README)
    shown = {command: output for command, output in shown_outputs(ROOT / "README.md").items() if output}

    assert shown
    for command, output in shown.items():
        assert is_current(output, recorded[command]), "run: python -m docs.front_page zero-shot"


def test_the_picture_and_the_text_around_it_have_the_examples_figures() -> None:
    picture = PICTURE.read_text(encoding="utf-8")
    first_screen = README.partition("\n## ")[0]
    check = shown_outputs(ZERO_SHOT_README)["coe check"]

    headline = re.findall(r"<title>(.*)</title>", picture)[0]
    (answered,) = re.findall(r">(\d+%) answered<", picture)
    (escalated,) = re.findall(r">(\d+%) escalate<", picture)

    assert check.startswith(headline)
    assert f"{escalated} of the queries reach" in check
    assert f"answer {answered} of the queries" in first_screen
    assert amounts(first_screen) <= amounts(check)
    assert amounts(first_screen) == amounts(benchmark_sections()["the-zero-shot-example"])

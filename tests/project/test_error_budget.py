"""Certification attempts share an error budget only if they share rows."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.project.cache import ProjectCache
from coe.project.stages.error_budget import SAMPLES_FILE, ErrorBudget
from tests.support import factories


def attempt(folder: Path, name: str, rows, input_format: str = "a,b", groups=None) -> str:
    """Record an attempt on some row numbers, and return the attempts that share its budget. Rows 0 to 9 are rare."""
    rows = np.array(rows)
    labels = (rows < 10).astype(np.int64)
    table = factories.table(n=len(rows))
    sample = replace(table, content=rows.astype(str), labels=labels, splits=np.full(len(rows), "certification"))
    if groups is not None:
        sample = replace(sample, groups=np.array(groups).astype(str))

    budget = ErrorBudget(ProjectCache(folder), sample, input_format)
    looks = budget.looks.asking(name)
    budget.record(looks)
    return "".join(looks.questions)


@pytest.mark.parametrize(
    ("rows", "shared"),
    [
        pytest.param(range(1000, 2000), "B", id="fresh"),
        pytest.param(range(995, 2000), "B", id="chance-duplicates"),
        pytest.param(range(999, -1, -1), "AB", id="reordered"),
        pytest.param(range(3000), "AB", id="extended"),
        pytest.param(range(100, 115), "AB", id="small-subset"),
        pytest.param([*range(10), *range(1000, 2000)], "AB", id="rare-class-kept"),
    ],
)
def test_only_reused_rows_share_a_budget(tmp_path: Path, rows, shared: str) -> None:
    attempt(tmp_path, "A", range(1000))
    assert attempt(tmp_path, "B", rows) == shared
    assert attempt(tmp_path, "B", rows) == shared


def test_a_sliding_window_keeps_its_level_and_old_rows_keep_their_history(tmp_path: Path) -> None:
    shared = [attempt(tmp_path, name, range(100 * week, 100 * week + 200)) for week, name in enumerate("ABCD")]
    assert shared == ["A", "AB", "BC", "CD"]
    assert attempt(tmp_path, "E", range(100)) == "AE"


def test_new_rows_of_the_same_groups_are_not_fresh(tmp_path: Path) -> None:
    attempt(tmp_path, "A", range(100), groups=range(100))
    assert attempt(tmp_path, "B", range(100, 200), groups=range(100)) == "AB"


@pytest.mark.parametrize("change", [('"version": 1', '"version": 2'), ('"samples"', '"samp')], ids=["newer", "damaged"])
def test_an_unreadable_list_of_samples_is_rejected_and_kept(tmp_path: Path, change: tuple[str, str]) -> None:
    attempt(tmp_path, "A", range(100))
    path = ProjectCache(tmp_path).path(SAMPLES_FILE)
    text = path.read_text().replace(*change)
    path.write_text(text)

    with pytest.raises(coe.InvalidInput, match=r"samples\.json: cannot be read"):
        attempt(tmp_path, "B", range(100, 200))
    assert path.read_text() == text


def test_rows_that_cannot_be_compared_count_as_the_current_ones(tmp_path: Path) -> None:
    attempt(tmp_path, "A", range(100))
    ProjectCache(tmp_path).path(SAMPLES_FILE).unlink()
    assert attempt(tmp_path, "B", range(100, 200)) == "AB"

    assert attempt(tmp_path, "C", range(200, 300), "a,b,c") == "ABC"
    assert attempt(tmp_path, "D", range(300, 400), "a,b,c") == "D"

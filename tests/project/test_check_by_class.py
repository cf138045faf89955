"""`coe check` on classes that accuracy hides: what is found of each, and what is not proposed."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.cli.main import run
from coe.errors import Infeasible
from coe.project.check.plan_text import plan_summary
from tests.project.rare_class_case import MODELS, YAML


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two rows in a hundred are fraud, and the cheap model never says so."""
    folder = tmp_path_factory.mktemp("fraud")
    x = np.random.default_rng(1).permutation(np.linspace(0, 2.04, 2000))
    rows = "".join(f"{value:.6f},{'fraud' if value > 2 else 'fine'}\n" for value in x.tolist())
    (folder / "rows.csv").write_text(f"amount,label\n{rows}")
    (folder / "rare.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(YAML)
    return folder


@pytest.mark.slow
def test_model_that_misses_a_rare_class_is_rejected_by_name(folder: Path) -> None:
    project = coe.open(folder)
    check = project.check()
    held_out = project.predictions().split("certification")
    rows = int((held_out.labels == held_out.classes.index("fraud")).sum())
    assert check.plan.cascade.members == ("large",)
    assert (
        f"Rejected: never. It is cheaper per call, but correctly classifies only 0 of the {rows} rows of class 'fraud'"
        in str(check)
    )
    assert "To serve it anyway, write `accuracy: within 3% of never`." in str(check)
    assert f"Recall of class 'fraud' ({rows} rows): 100% ({rows}) for large." in check.details()
    assert "Recall of class 'fine'" not in check.details()
    assert check.plan.baseline is not None
    assert check.plan.baseline.member == "large", "a model that misses a class is no opponent either"
    assert "Rejected: never" in plan_summary(check.plan, None), "coe up says it, too"
    assert "Rejected: never" in check.plan.explain()


@pytest.mark.slow
def test_class_with_too_few_rows_gets_a_hint_to_add_more(tmp_path: Path) -> None:
    x = np.random.default_rng(1).permutation(np.linspace(0, 2.0025, 2000))
    rows = "".join(f"{value:.6f},{'fraud' if value > 2 else 'fine'}\n" for value in x.tolist())
    (tmp_path / "rows.csv").write_text(f"amount,label\n{rows}")
    (tmp_path / "rare.py").write_text(MODELS)
    (tmp_path / "coe.yaml").write_text(YAML)
    check = coe.open(tmp_path).check()
    assert check.plan.cascade.unmonitored.members == ("never",)
    assert (
        "0% (0) for never, 100% (1) for large; with so few rows this may be noise, so add rows of this class."
        in str(check)
    )


@pytest.mark.slow
def test_json_output_has_the_same_class_results(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["check", str(folder), "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert found["tiers"] == [["large"]]
    assert found["passed_over"]["cascade"] == "never"
    assert [each["name"] for each in found["classes"]] == ["fine", "fraud"]


def test_remedy_serves_the_rejected_model_and_reports_its_recall(folder: Path) -> None:
    text = (folder / "coe.yaml").read_text()
    (folder / "coe.yaml").write_text(text.replace("within 3% of large", "within 3% of never"))
    try:
        check = coe.open(folder).check()
    finally:
        (folder / "coe.yaml").write_text(text)
    assert check.plan.cascade.members == ("never",)
    assert "rows): 0% (0) for never." in str(check)


def test_requirement_met_only_by_a_rejected_model_fails_with_the_reason(folder: Path) -> None:
    coe.open(folder).check()

    with pytest.raises(
        Infeasible, match="nothing cheaper that preserves the recall of every class could be certified. Rejected: never"
    ):
        coe.open(folder).plan(what_if={"p99": "1.5 ms"})

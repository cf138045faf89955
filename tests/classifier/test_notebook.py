"""The notebook in the guide runs from its first cell to its last."""

from __future__ import annotations

import ast
import contextlib
import io
import json
from pathlib import Path
from typing import Any

import pytest
from sklearn.svm import SVC

from tests.classifier.fixed_timings import fix_timings

pytestmark = pytest.mark.slow

NOTEBOOK = Path(__file__).parent.parent.parent / "docs" / "notebook.ipynb"


def run(source: str, names: dict[str, Any]) -> str:
    """The output of a cell: the text that it prints, and the value of a last line that is an expression."""
    tree, shown = ast.parse(source), io.StringIO()
    last = tree.body.pop() if isinstance(tree.body[-1], ast.Expr) else None
    with contextlib.redirect_stdout(shown):
        exec(compile(tree, NOTEBOOK.name, "exec"), names)
        if isinstance(last, ast.Expr):
            value = eval(compile(ast.Expression(last.value), NOTEBOOK.name, "eval"), names)
            print("" if value is None else repr(value))
    return shown.getvalue()


def test_the_notebook_runs_and_shows_what_it_says(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    fix_timings(monkeypatch, slow=SVC)
    names: dict[str, Any] = {}
    for cell in json.loads(NOTEBOOK.read_text(encoding="utf-8"))["cells"]:
        if cell["cell_type"] == "code":
            shown = run("".join(cell["source"]), names)
            assert bool(shown.strip()) == bool(cell["outputs"]), cell["source"]
    model = names["model"]
    assert model.certificate_ is not None
    assert model.cost_ < model.reference_cost_
    assert (tmp_path / "digits" / "coe.yaml").is_file()
    assert "a month" in shown.splitlines()[0]

"""The guide's example of a table of one's own, on a small one of the same shape."""

from __future__ import annotations

import json
import re
import runpy
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import coe
from coe.data.records import as_dicts

PAGE = Path(__file__).parent.parent.parent / "docs" / "first-cascade.md"


def machines(rows: int) -> pd.DataFrame:
    """Machines of which the hot and the worn ones fail, with a number each and a column that is known only afterwards."""
    rng = np.random.default_rng(0)
    table = pd.DataFrame(
        {
            "UDI": np.arange(rows) + 1,
            "Product ID": [f"L{number}" for number in rng.permutation(rows)],
            "Type": rng.choice(["L", "M", "H"], rows),
            "Air temperature [K]": rng.normal(300, 2, rows).round(1),
            "Process temperature [K]": rng.normal(310, 1.5, rows).round(1),
            "Rotational speed [rpm]": rng.integers(1200, 2800, rows),
            "Torque [Nm]": rng.normal(40, 10, rows).round(1),
            "Tool wear [min]": rng.integers(0, 250, rows),
        }
    )
    failed = (table["Air temperature [K]"] > 303) | (table["Tool wear [min]"] > 230)
    return table.assign(**{"Machine failure": failed.astype(int), "HDF": failed.astype(int)})


@pytest.mark.slow
def test_the_guide_s_table_is_read_by_its_models(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = PAGE.read_text(encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    machines(5000).to_csv("machine_failures.csv", index=False, encoding="utf-8-sig")
    for name, block in re.findall(r"```\w+\n# (train\.py|coe\.yaml)\n(.*?)```", text, flags=re.DOTALL):
        Path(name).write_text(block.replace("RandomForestClassifier(100", "RandomForestClassifier(20"))
    runpy.run_path("train.py")
    project = coe.open(tmp_path)
    predictions = project.predictions()
    assert (predictions.answers == predictions.labels[:, None]).mean(axis=0).min() > 0.8
    assert project.data.found is not None
    assert project.data.found.unread == ("UDI", "Product ID", "HDF")
    request = re.search(r'"input": (\{.*?\})', text, flags=re.DOTALL)
    assert request is not None
    assert list(as_dicts(project.data.x)[0]) == list(json.loads(request[1]))

"""A table with more columns than its models were trained on."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import coe
from coe.io.data.records import as_dicts

FEATURES = [
    "Type",
    "Air temperature [K]",
    "Process temperature [K]",
    "Rotational speed [rpm]",
    "Torque [Nm]",
    "Tool wear [min]",
]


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
def test_only_the_training_columns_of_a_table_are_read(tmp_path: Path) -> None:
    import skops.io
    from sklearn.compose import make_column_transformer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    table = machines(2000)
    table[600:].to_csv(tmp_path / "rest.csv", index=False)
    encoder = make_column_transformer((OneHotEncoder(), ["Type"]), remainder=StandardScaler())
    model = make_pipeline(encoder, LogisticRegression()).fit(table[:600][FEATURES], table[:600]["Machine failure"])
    skops.io.dump(model, tmp_path / "linear.skops")
    (tmp_path / "coe.yaml").write_text(
        "models: {linear: linear.skops}\ndata: {file: rest.csv, label: Machine failure}\nmachines: [aws/c7i.large]\n"
    )

    project = coe.open(tmp_path)
    predictions = project.predictions()
    assert (predictions.answers == predictions.labels[:, None]).mean(axis=0).min() > 0.8
    assert project.data.found is not None
    assert project.data.found.unread == ("UDI", "Product ID", "HDF")
    assert list(as_dicts(project.data.x)[0]) == FEATURES

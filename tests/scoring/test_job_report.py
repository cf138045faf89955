"""`coe report --jobs` after several jobs."""

import json

import pytest
from pyarrow import parquet

from coe.cli.main import run
from coe.cost.formatting import usd
from tests.scoring import case

pytestmark = pytest.mark.slow


def test_the_report_adds_up_all_jobs(log, capsys):
    case.write_project(log.parent, "machines: {here: 3600}\n")
    assert run(["report", "--jobs"]) == 2
    assert "has scored no table yet" in capsys.readouterr().err

    # The table has its columns in another order than the models read them.
    columns = ["--column", "a", "--column", "b", "--column", "c"]
    costs_usd = []
    for n_rows in (300, 400):
        rows = case.table(n_rows)
        parquet.write_table(rows.select(["c", "b", "a", "review_id"]), f"{n_rows}.parquet")

        assert run(["score", f"{n_rows}.parquet", "-o", f"out-{n_rows}.parquet", *case.FLAGS, *columns, "--json"]) == 0

        costs_usd.append(json.loads(capsys.readouterr().out)["usd"])
        answers = parquet.read_table(f"out-{n_rows}.parquet")["answer"].to_pylist()
        assert (answers != case.reference_answers(rows)).mean() <= 0.02

    assert run(["report", "--jobs"]) == 0
    assert f"All 2 jobs: {usd(sum(costs_usd))}" in capsys.readouterr().out

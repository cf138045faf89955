"""The bill of everything that a project has served, over all changes of its plan."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

import coe
from coe.cli.main import run
from coe.deploy.services import bills
from coe.deploy.services.bills import past_bills
from coe.deploy.services.on_cluster import remember
from coe.deploy.up import bench
from coe.errors import InvalidInput
from coe.ledger import Ledger, write_ledger
from coe.ledger.report.types import Report
from coe.ledger.report.views.text import render_history
from coe.project.cache import ProjectCache
from coe.project.file import ServiceSettings
from coe.project.served_plan import SERVED
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.records import Answer, NodeSpan
from tests.support import report_case as case


def answered(project: coe.Project, plan: Plan, name: str) -> None:
    """Serve the records of the example with this plan."""
    remember(project.cache, plan)
    ledger = Ledger(project.cache.path(LEDGER) / f"{name}.jsonl", plan.fingerprint(), case.START_S)
    for record in case.records():
        ledger.append(record)
    ledger.close()


def test_bills_of_earlier_plans_survive_a_plan_change(tmp_path: Path) -> None:
    (tmp_path / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project = coe.open(tmp_path)
    with pytest.raises(InvalidInput, match="has not answered any queries yet"):
        past_bills(project)
    first = case.plan()
    answered(project, first, "monday")
    answered(project, first.model_copy(update={"name": "later"}), "tuesday")
    unasked = first.model_copy(update={"name": "never-asked"})
    remember(project.cache, unasked)
    Ledger(project.cache.path(LEDGER) / "wednesday.jsonl", unasked.fingerprint(), case.START_S).close()
    bills = past_bills(project)
    assert [bill.served.answered for bill in bills] == [11, 11]
    *_, last = render_history(bills).splitlines()
    _, _, answers, paid = last.split()
    assert answers == "22"
    assert float(paid.strip("$")) == pytest.approx(sum(bill.cost("allocation").usd for bill in bills))


@pytest.mark.parametrize(("is_killed", "hours"), [(False, 2), (True, 11)])
def test_time_in_which_a_plan_was_not_served_is_not_on_its_bill(tmp_path: Path, is_killed: bool, hours: int) -> None:
    """One plan for an hour, nothing for nine, another plan for ninety, then the first again for an hour.

    Where the first router was killed, its machines may have run on until the other plan was served: they are billed."""
    (tmp_path / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project, first = coe.open(tmp_path), case.plan()
    other = first.model_copy(update={"name": "other"})
    for name, plan, begins, ends in (("a", first, 0, 1), ("b", other, 10, 100), ("c", first, 100, 101)):
        remember(project.cache, plan)
        start_s, end_s = (case.EPOCH_S + 3600.0 * hour for hour in (begins, ends))
        spans = [NodeSpan(node_type, 1, usd, start_s, end_s) for node_type, usd in case.PRICES.items()]
        path = project.cache.path(LEDGER) / f"{name}.jsonl"
        write_ledger(
            path, plan.fingerprint(), start_s, [*spans, Answer(name, start_s, start_s + 0.1, 0, 1, 2.0, False)]
        )
        if is_killed and name == "a":
            path.write_bytes(b"".join(path.read_bytes().splitlines(keepends=True)[:-1]))
    bills = past_bills(project)
    assert [bill.window.hours for bill in bills] == pytest.approx([hours, 90])
    assert [bill.cost("allocation").usd for bill in bills] == pytest.approx([4.68 * hours, 4.68 * 90])


def test_benchmark_of_a_previous_plan_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = SimpleNamespace(splits=np.array(["test"]), split=lambda _: None)
    cache = ProjectCache(tmp_path)
    project: Any = SimpleNamespace(
        cache=cache,
        name="tiny",
        data=data,
        plan=case.plan,
        stored_predictions=case.table,
        file=SimpleNamespace(name=None, service=ServiceSettings(), prevalence={}),
    )
    monkeypatch.setattr(bench, "drive", lambda *_, **__: case.bench())
    answered(project, case.plan(), "monday")
    monkeypatch.setattr(bench, "run_as_reader", lambda _project, _purpose, command: command())
    bench.bench(project, url="http://127.0.0.1:9")
    assert bills.report(project, benched=True).served.answered == 10
    answered(project, case.plan().model_copy(update={"name": "later"}), "tuesday")
    with pytest.raises(InvalidInput, match="ran against a different plan than the one now served; run: coe bench"):
        bills.report(project, benched=True)


def test_total_reports_missing_records(tmp_path: Path) -> None:
    (tmp_path / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project = coe.open(tmp_path)
    answered(project, case.plan(), "monday")
    written = project.cache.path(LEDGER) / "monday.jsonl"
    written.write_text("".join(line for line in written.read_text().splitlines(keepends=True) if "earlier" not in line))
    assert past_bills(project)[0].served.answered == 11, "the hourly sums still have them"
    (project.cache.path(LEDGER) / "monday_00001.sums").unlink()
    assert "monday: 1 records were removed from monday.jsonl." in render_history(past_bills(project))


def test_total_never_silently_omits_a_bill(tmp_path: Path) -> None:
    (tmp_path / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project = coe.open(tmp_path)
    answered(project, case.plan(), "monday")
    (lost,) = project.cache.path("served").glob("*.yaml")
    lost.unlink()
    project.cache.path(SERVED).unlink()
    with pytest.raises(InvalidInput, match="that plan is missing, so its cost cannot be computed"):
        past_bills(project)


def test_the_report_command_lists_all_plans_alike_in_text_and_json(tmp_path, capsys):
    (tmp_path / "coe.yaml").write_text("models: {small: small.onnx}\ndata: rows.csv\n")
    project = coe.open(tmp_path)
    answered(project, case.plan(), "monday")
    answered(project, case.plan().model_copy(update={"name": "later"}), "tuesday")

    assert run(["report", str(tmp_path), "--all", "--json"]) == 0
    bills = [Report.model_validate(bill) for bill in json.loads(capsys.readouterr().out)]
    assert run(["report", str(tmp_path), "--all"]) == 0
    *_, answers, total = capsys.readouterr().out.split()

    assert [bill.served.answered for bill in bills] == [11, 11]
    assert answers == "22"
    assert float(total.strip("$")) == pytest.approx(sum(bill.cost("allocation").usd for bill in bills))

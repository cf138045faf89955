"""A month as a page and as JSON."""

import json
import re
from html import unescape

import pytest

from coe.cli.main import run
from coe.ledger.report.views.statement import render_statement
from coe.types.billing import Charge, Statement
from tests.project.month_case import fleet_rows, november, serve, usd, write_export
from tests.project.statement_case import gateway_project

TEAM = "<script>alert(1)</script>"


def page_of(folder, *options):
    assert run(["report", str(folder), *options, "--html", str(folder / "month.html")]) == 0
    return (folder / "month.html").read_text(encoding="utf-8")


def table_by_day(page):
    section = page.partition('<section id="days">')[2].partition("</section>")[0]
    rows = [re.findall(r"<td[^>]*>(.*?)</td>", row) for row in section.split("<tr")]
    return {cells[0]: float(unescape(cells[-1]).strip("$<")) for cells in rows if cells}


def test_the_page_and_the_json_have_each_day_and_the_total(tmp_path, capsys):
    serve(tmp_path, range(24), traffic=lambda _: {TEAM: (1, 0.1), "ads": (1, 0.1)})
    serve(tmp_path, range(48, 60))
    export = write_export(tmp_path / "cur.csv", fleet_rows(range(20), price_share=0.5))
    result = november(tmp_path, export)
    options = ["--month", "2026-11", "--cloud-export", str(export)]

    page = page_of(tmp_path, *options)
    assert run(["report", str(tmp_path), *options, "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)

    days = {day["date"]: day["usd"] for day in printed["days"]}
    assert list(days) == ["2026-11-01", "2026-11-02", "2026-11-03"]
    assert days["2026-11-02"] == 0
    assert printed["total"]["usd"] == pytest.approx(usd(result)) == pytest.approx(sum(days.values()))
    assert printed["total"]["usd"] == pytest.approx(sum(charge["usd"] for charge in printed["charges"]))
    assert printed["total"]["estimated_usd"] == pytest.approx(usd(result, source="estimate"))
    assert [row["in_both"] for row in printed["reconciliation"]] == [20, 20, 20]
    assert table_by_day(page) == pytest.approx({**days, "= total": usd(result)}, abs=0.005)

    boxes = re.findall(r'height="([\d.]+)" fill="[^"]+"><title>([\d-]+),', page)
    first_px, last_px = (sum(float(height) for height, date in boxes if date == day) for day in list(days)[::2])
    assert first_px / last_px == pytest.approx(days["2026-11-01"] / days["2026-11-03"], rel=0.01)

    assert "<script" not in page
    assert TEAM in unescape(page)


def test_a_gateways_page_has_its_fees_by_day(tmp_path, capsys):
    gateway_project(tmp_path)
    assert run(["report", str(tmp_path), "--focus"]) == 0
    month = re.search(r"USD,(\d{4}-\d\d)", capsys.readouterr().out)[1]

    *days, total = table_by_day(page_of(tmp_path, "--month", month)).items()

    assert all(date.startswith(month) for date, _ in days)
    assert sum(usd for _, usd in days) == pytest.approx(total[1], rel=0.02)
    assert total[1] > 0


def test_a_rounding_error_is_not_called_a_loss():
    rent = Charge(start_s=0, end_s=1, kind="machines", description="", usd=579.0)
    saving = Charge(start_s=0, end_s=1, kind="savings", description="", usd=0.0, saved_usd=-1e-12)

    assert "A single model would have cost the same" in render_statement(Statement((rent, saving)))

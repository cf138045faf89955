"""The dashboard, the HTML report and `coe report --json` show the same figures, here of an outage at a low load."""

from __future__ import annotations

import json
import re

import pytest

from coe.cost import formatting
from coe.serving.live_totals import LiveTotals
from coe.types import LoadPoint
from coe.types.records import Answer, BatchRun, NodeSpan
from coe.types.sums import ACCURACY
from tests.ledger.report.records_case import end_s
from tests.ledger.report.test_views_agree import coe_report
from tests.serving.live_case import served
from tests.support import report_case as case
from tests.support.browser import browser
from tests.support.ledger_case import write

pytestmark = pytest.mark.system

SECONDS = 400
TABLES = """Object.fromEntries([...document.querySelectorAll("section[id]:not(#details), details")].map(part => [
  part.id || part.dataset.key,
  [...part.querySelectorAll("tbody tr")].map(row =>
    Object.fromEntries([...row.cells].map(cell => [cell.dataset.of, cell.textContent])))]))"""
CARDS = """Object.fromEntries([...document.querySelectorAll(".card, .figures > div")].map(card =>
  [card.firstChild.textContent, [...card.children].slice(1).map(part => part.textContent).join(" ")]))"""


def records_of_an_outage():
    """Return 200 queries, of which 50 escalate. Then `large` is down: nine of those fall back, and one fails."""
    start_s = case.EPOCH_S
    records = [NodeSpan(name, 1, usd, start_s, start_s + SECONDS) for name, usd in case.PRICES.items()]
    for number in range(200):
        at_s = start_s + 1 + 1.9 * number
        records += [BatchRun(0, member, "t4-node", 0.5, 1, at_s, 0.1) for member in ("small", "other")]
        if number % 4:
            records.append(Answer("q", at_s, at_s + 0.1, 0, 0, 2.0, False))
        elif number < 160:
            records.append(BatchRun(1, "large", "a100-node", 1.0, 1, at_s, 0.2))
            votes = ("1:90,0:80>1|0:99", "0:90,2:80>1|0:99", "1:90,?>1|0:99", "1:90,0:80>1|0:99")[number // 4 % 4]
            records.append(Answer("q", at_s, at_s + 0.3, 1, 0, 1.0, False, votes=votes))
        elif number < 196:
            records.append(Answer("q", at_s, at_s + 0.4, 0, 0, 1.0, True, "fallback", cause="model_hung:large"))
        else:
            records.append(Answer("q", at_s, at_s + 0.4, -1, -1, 0.0, True, "failed", cause="model_hung:large"))
    return sorted(records, key=end_s)


def assert_shows(value, *texts):
    """Check that each text is a value, to its last printed digit."""
    for text in texts:
        digits = re.search(r"\d[\d,]*(?:\.\d+)?", text)[0].replace(",", "")
        unit = 0.01 if "%" in text else 1.0
        last_digit = 10.0 ** -len(digits.partition(".")[2])
        assert unit * float(digits) == pytest.approx(value, abs=0.51 * unit * last_digit), text


def test_every_figure_of_both_pages_is_that_of_the_json_report(tmp_path):
    loads = (LoadPoint(rate_per_s=0.4, single_usd_per_hour=6.0, is_single_exact=True),)
    plan = case.plan().model_copy(update={"loads": loads})
    records = records_of_an_outage()

    (tmp_path / "coe.yaml").write_text("name: tiny\nmodels: {a: a.onnx}\n")
    write(tmp_path / ".coe/ledger", records, name="run", cluster="one", plan=plan)
    report = json.loads(coe_report(tmp_path, "--json"))
    coe_report(tmp_path, "--html", str(tmp_path / "report.html"))

    now_s = [case.EPOCH_S]
    totals = LiveTotals(plan, lambda: now_s[0], "r1")
    for record in records:
        now_s[0] = end_s(record)
        totals.record(record)

    with browser() as look, served(totals) as (url, _):
        with look.tab(f"{url}/?range=all") as tab:
            dashboard = tab.seen("view !== null").found
            live_cards, live = tab.run(CARDS), tab.run(TABLES)
            tones = tab.run("[...document.querySelectorAll('h1, .promises li')].map(each => each.className)")
        with look.tab(f"file://{tmp_path}/report.html", width=390) as tab:
            tab.wait()
            headline, cards, tables = (
                tab.run("document.querySelector('h1').textContent"),
                tab.run(CARDS),
                tab.run(TABLES),
            )
            first_label = tab.run("getComputedStyle(document.querySelector('#tiers td'), '::before').display")

    # The outage is not hidden.
    summary = report["summary"]
    assert summary["escalated"]["value"] == 50 / 200
    assert summary["guarantee"].endswith("This does not cover 9 degraded answers of 199.")
    assert summary["guarantee"] in dashboard["head"]
    assert tones[:4] == ["plain", "", "bad", "warn"]
    assert "Tier 2 did not answer 10 queries: 1 failed, and 9 fell back on tier 1." in dashboard["pictures"]
    assert first_label != "none"

    # The summary.
    assert headline == report["verdict"][0]
    assert dashboard["head"].startswith(headline)
    for key in ("cost", "baseline", "escalated", "utilization", "accuracy"):
        figure = summary[key]
        words = " ".join(figure[part] for part in ("text", "detail", "kind", "basis")).split()
        assert live_cards[figure["name"]].split() == cards[figure["name"]].split() == words

    busiest = summary["utilization"]["detail"].rpartition(" ")[2]
    assert_shows(
        summary["utilization"]["value"], re.search(rf"{busiest} \S+ (\d+%) utilized", dashboard["pictures"])[1]
    )

    # The latency, which a router knows within the accuracy of its buckets.
    observed_s = report["latency"]["observed_s"]
    assert cards["p99 latency"].startswith(formatting.seconds(observed_s))
    live_ms = float(re.search(r"99% within (\S+) ms", dashboard["head"])[1])
    assert live_ms == pytest.approx(1000 * observed_s, rel=1.2 * ACCURACY)

    # The costs.
    bill_rows = [row for row in tables["bill"] if row["item"].startswith("=")]
    for cost, on_dashboard, on_page in zip(report["costs"], live["money"], bill_rows, strict=True):
        assert_shows(1000 * cost["usd_per_1k"], on_dashboard["per 1M queries"], on_page["per 1M"])
        assert_shows(cost["usd_per_hour"], on_dashboard["per hour"])

    allocation, on_dashboard, on_page = report["costs"][1], live["money"][1], tables["savings"][0]
    assert allocation["usd_per_1k"] == pytest.approx(400 / 199 * allocation["usd_per_1k_planned"])
    assert_shows(1000 * allocation["usd_per_1k"], on_page["actual"])
    planned = on_dashboard["per 1M at the planned load"], on_page["at the planned load"]
    assert_shows(1000 * allocation["usd_per_1k_planned"], *planned)
    assert_shows(1000 * report["baseline"]["usd_per_1k"], on_dashboard["baseline per 1M"], on_page["large alone"])

    # The dissent. Each voter of two dissents alone in 30 escalations, and perhaps in the 10 with a missing vote.
    assert totals.view().decisions.model_dump(mode="json") == report["decisions"]
    assert live["dissent"] == tables["dissent"]
    assert [list(row.values()) for row in live["dissent"]] == [
        ["small", "1", "40", "75% to 100%", "33%"],
        ["other", "1", "40", "75% to 100%", "67%"],
    ]
    assert "Lone dissent" in " ".join(report["notes"])
    assert "Lone dissent" not in (tmp_path / "report.html").read_text()

    # The tiers and the models.
    for tier, *rows in zip(report["tiers"], live["tiers"], tables["tiers"], strict=True):
        names = ("reach", "escalated") if tier["tier"] == 0 else ("reach",)
        for name in names:
            assert_shows(tier[name], *(row[name] for row in rows))
            assert_shows(tier[f"{name}_predicted"], *(row[f"planned {name}"] for row in rows))

    for calls, on_dashboard, on_page in zip(report["calls"], live["models"], tables["members"], strict=True):
        assert_shows(calls["calls"], on_dashboard["calls"], on_page["calls"])
        assert_shows(calls["batch"], on_dashboard["mean batch size"], on_page["batch"])
        assert_shows(calls["late"] + calls["failed"], on_dashboard["late or failed"], on_page["errors"])
        assert_shows(calls["usd"], on_dashboard["usage cost"])

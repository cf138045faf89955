"""The dashboard, the HTML report and `coe report --json` show the same figures, in good times and in bad."""

from __future__ import annotations

import json
import re
from typing import Any, NamedTuple

import httpx
import pytest

import coe
from coe.cost import formatting
from coe.deploy.up import simulated_page
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.simulation import Simulator
from coe.serving.live_totals import LiveTotals
from coe.types import LoadPoint
from coe.types.records import Answer, BatchRun, NodeSpan
from coe.types.sums import ACCURACY, RouterFacts
from tests.ledger.report.records_case import end_s
from tests.ledger.report.test_views_agree import coe_report
from tests.project import test_what_if as projects
from tests.serving.live_case import served
from tests.support import report_case as case
from tests.support.browser import browser
from tests.support.ledger_case import write

pytestmark = pytest.mark.system

SECONDS = 400
LOOSE = projects.PROMISE | {"accuracy": "within 15% of large"}
TABLES = """Object.fromEntries([...document.querySelectorAll("section[id]:not(#details), details")].map(part => [
  part.id || part.dataset.key,
  [...part.querySelectorAll("tbody tr")].map(row =>
    Object.fromEntries([...row.cells].map(cell => [cell.dataset.of, cell.textContent])))]))"""
CARDS = """Object.fromEntries([...document.querySelectorAll(".card, .figures > div")].map(card =>
  [card.firstChild.textContent, [...card.children].slice(1).map(part => part.textContent).join(" ")]))"""

BARS = """Object.fromEntries([...document.querySelectorAll("section")].map(part => [part.id,
  Object.fromEntries([...part.querySelectorAll(".bar")].map(bar =>
    [bar.firstChild.textContent, bar.lastChild.textContent]))]))"""


class Page(NamedTuple):
    """The text of each part of a page, and its cards, tables and bars."""

    headline: str
    text: dict[str, str]
    cards: dict[str, str]
    tables: dict[str, list[dict[str, str]]]
    bars: dict[str, dict[str, str]]
    tones: list[str]


class Views(NamedTuple):
    """The three views of one service."""

    report: dict[str, Any]
    dashboard: Page
    page: Page


@pytest.fixture(scope="module")
def look():
    with browser() as found:
        yield found


def read_page(look, url, until="true", width=1280):
    with look.tab(url, width=width) as tab:
        seen = tab.seen(until)
        assert (seen.cut_off, seen.faint, seen.complaints) == ((), (), ())

        text = seen.found | {"header": " ".join(tab.run("document.querySelector('header').innerText").split())}
        tones = tab.run("[...document.querySelectorAll('h1, .promises li')].map(each => each.className)")
        headline = tab.run("document.querySelector('h1').textContent")
        return Page(headline, text, tab.run(CARDS), tab.run(TABLES), tab.run(BARS), tones)


def totals_of(plan, records):
    now_s = [case.EPOCH_S]
    totals = LiveTotals(plan, lambda: now_s[0], "r1")
    for record in records:
        now_s[0] = end_s(record)
        totals.record(record)
    return totals


def views_of(look, folder, plan, records):
    """Give the same records to a ledger and to a router, and check that their views agree."""
    (folder / "coe.yaml").write_text("name: tiny\nmodels: {a: a.onnx}\n")
    write(folder / ".coe/ledger", records, name="run", cluster="one", plan=plan)
    report = json.loads(coe_report(folder, "--json"))
    coe_report(folder, "--html", str(folder / "report.html"))

    totals = totals_of(plan, records)
    decisions = totals.view().decisions
    assert (decisions and decisions.model_dump(mode="json")) == report.get("decisions")

    with served(totals) as (url, _):
        dashboard = read_page(look, f"{url}/?range=all", "view !== null")
    views = Views(report, dashboard, read_page(look, f"file://{folder}/report.html", width=390))

    assert_agree(views)
    return views


def plan_for_one_per_s():
    loads = (LoadPoint(rate_per_s=0.4, single_usd_per_hour=6.0, is_single_exact=True),)
    return case.plan().model_copy(update={"loads": loads})


def records_with_rejections(queries, is_rejected):
    """Return queries at a steady rate, of which a sixth of the admitted ones escalate."""
    start_s = case.EPOCH_S
    records = [NodeSpan(name, 1, usd, start_s, start_s + SECONDS) for name, usd in case.PRICES.items()]
    for number in range(queries):
        after_s = (SECONDS - 1) * number / queries
        at_s = start_s + after_s
        if is_rejected(number, after_s):
            records.append(Answer("q", at_s, at_s, -1, -1, 0.0, True, "refused", cause="queue_full:1"))
            continue

        records += [BatchRun(0, member, "t4-node", 0.5, 1, at_s, 0.1) for member in ("small", "other")]
        tier = int(number % 6 == 0)
        records += [BatchRun(1, "large", "a100-node", 1.0, 1, at_s, 0.2)] * tier
        records.append(Answer("q", at_s, at_s + 0.1 + 0.2 * tier, tier, 0, 2.0, False))
    return sorted(records, key=end_s)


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


def assert_agree(views):
    assert_summaries_agree(*views)
    assert_costs_agree(*views)
    assert_flows_agree(*views)


def assert_summaries_agree(report, dashboard, page):
    assert page.headline == dashboard.headline == [*report.get("shortfall", ()), *report["verdict"]][0]
    assert report["verdict"][0] in dashboard.text["head"]

    summary = report["summary"]
    assert summary["guarantee"] in dashboard.text["head"]
    for key in ("cost", "baseline", "failed", "escalated", "utilization", "accuracy"):
        if (figure := summary.get(key)) is not None:
            words = " ".join(figure[part] for part in ("text", "detail", "kind", "basis")).split()
            assert dashboard.cards[figure["name"]].split() == page.cards[figure["name"]].split() == words

    (load,) = re.findall(r"since startup: (\S+) queries/s", dashboard.text["head"])
    assert_shows(report["served"]["rate_per_s"], load)

    # A router knows the latency within the accuracy of its buckets.
    if (observed_s := report["latency"]["observed_s"]) is not None:
        assert page.cards["p99 latency"].startswith(formatting.seconds(observed_s))
        live_ms = float(re.search(r"99% within (\S+) ms", dashboard.text["head"])[1])
        assert live_ms == pytest.approx(1000 * observed_s, rel=1.2 * ACCURACY)


def assert_costs_agree(report, dashboard, page):
    bill_rows = [row for row in page.tables["bill"] if row["item"].startswith("=")]
    for cost, on_dashboard, on_page in zip(report["costs"], dashboard.tables["money"], bill_rows, strict=True):
        assert_shows(1000 * cost["usd_per_1k"], on_dashboard["per 1M queries"], on_page["per 1M"])
        assert_shows(cost["usd_per_hour"], on_dashboard["per hour"])

    allocation, on_dashboard = report["costs"][1], dashboard.tables["money"][1]
    _, *in_table = page.tables["savings"][0].values()
    in_plot = list(page.bars["savings"].values())
    in_cards = [page.cards[name].partition("a month")[2] for name in ("cost", "baseline")]

    assert_shows(1000 * allocation["usd_per_1k"], in_cards[0], in_plot[0], in_table[0])
    assert_shows(1000 * allocation["usd_per_1k_planned"], on_dashboard["per 1M at the planned load"], in_table[1])
    baseline = (on_dashboard["baseline per 1M"], in_cards[1], in_plot[1], in_table[2])
    assert_shows(1000 * report["baseline"]["usd_per_1k"], *baseline)


def assert_flows_agree(report, dashboard, page):
    for tier, *rows in zip(report["tiers"], dashboard.tables["tiers"], page.tables["tiers"], strict=True):
        names = ("reach", "escalated") if tier["tier"] == 0 else ("reach",)
        for name in names:
            assert_shows(tier[name], *(row[name] for row in rows))
            assert_shows(tier[f"{name}_predicted"], *(row[f"planned {name}"] for row in rows))

    for calls, on_dashboard, on_page in zip(
        report["calls"], dashboard.tables["models"], page.tables["members"], strict=True
    ):
        assert_shows(calls["calls"], on_dashboard["calls"], on_page["calls"])
        assert_shows(calls["batch"], on_dashboard["mean batch size"], on_page["batch"])
        assert_shows(calls["late"] + calls["failed"], on_dashboard["late or failed"], on_page["errors"])
        assert_shows(calls["usd"], on_dashboard["usage cost"])

    # The bars cover all queries.
    bars = page.bars["tiers"]
    assert sum(float(share.rstrip("%")) for share in bars.values()) == pytest.approx(100, abs=0.2)
    if failed := report["served"]["failed"]:
        in_flow = re.search(r"(\S+%) failed", dashboard.text["pictures"])[1]
        assert_shows(failed / report["served"]["requests"], bars["failed"], in_flow, page.cards["failed"])


def test_an_outage_at_a_low_load(look, tmp_path):
    report, dashboard, page = views_of(look, tmp_path, plan_for_one_per_s(), records_of_an_outage())

    summary = report["summary"]
    assert summary["escalated"]["value"] == 50 / 200
    assert summary["guarantee"].endswith("This does not cover 9 degraded answers of 199.")
    assert dashboard.tones[:4] == ["plain", "", "bad", "warn"]
    assert "Tier 2 did not answer 10 queries: 1 failed, and 9 fell back on tier 1." in dashboard.text["pictures"]
    assert page.bars["tiers"]["fell back on an earlier tier"] == "4.5%"

    busiest = summary["utilization"]["detail"].rpartition(" ")[2]
    utilized = re.search(rf"{busiest} \S+ (\d+%) utilized", dashboard.text["pictures"])[1]
    assert_shows(summary["utilization"]["value"], utilized)

    allocation = report["costs"][1]
    assert allocation["usd_per_1k"] == pytest.approx(400 / 199 * allocation["usd_per_1k_planned"])

    # Each voter of two dissents alone in 30 escalations, and perhaps in the 10 with a missing vote.
    assert dashboard.tables["dissent"] == page.tables["dissent"]
    assert [list(row.values()) for row in page.tables["dissent"]] == [
        ["small", "1", "40", "75% to 100%", "33%"],
        ["other", "1", "40", "75% to 100%", "67%"],
    ]
    assert "Lone dissent" in " ".join(report["notes"])
    assert "Lone dissent" not in (tmp_path / "report.html").read_text()

    # One note on the baseline is shown, and the others are behind a link.
    assert report["verdict"][1] in dashboard.text["head"]
    assert "More on the baseline" in dashboard.text["head"]
    assert "is rounded down" in " ".join(report["verdict"])
    assert "is rounded down" not in dashboard.text["head"]


def test_an_overload(look, tmp_path):
    records = records_with_rejections(600, lambda number, _: number % 5 >= 2)

    report, dashboard, page = views_of(look, tmp_path, plan_for_one_per_s(), records)

    (warning,) = (sentence for sentence in report["shortfall"] if "do not rely" in sentence)
    assert warning in dashboard.text["head"]
    assert "Answered since startup" in dashboard.text["head"]
    assert list(page.bars["tiers"].values()) == ["33.3%", "6.7%", "60.0%"]
    assert re.findall(r"(\d+)%(?! utilized)", dashboard.text["pictures"]) == ["33", "7", "60"]


def test_two_outages(look, tmp_path):
    records = records_with_rejections(399, lambda _, after_s: 20 <= after_s < 110 or after_s >= 380)

    report, dashboard, _ = views_of(look, tmp_path, plan_for_one_per_s(), records)

    since = formatting.moment(case.EPOCH_S + 360)
    assert f"109 of 399 queries in the last hour failed (27.3%), 19 of them since {since}." in dashboard.text["alarms"]
    assert "Worst of 2 outages: 90 queries failed" in " ".join(report["shortfall"])


def test_a_start_up(look):
    totals = totals_of(plan_for_one_per_s(), records_with_rejections(300, lambda *_: False))
    totals.running.facts = RouterFacts(startup=(case.EPOCH_S, case.EPOCH_S + 40))

    views = served_views(look, totals)

    assert "with the start-up" in views.page.cards["cost"]


def served_views(look, totals):
    """Check that a router's own views agree."""
    with served(totals) as (url, _):
        dashboard = read_page(look, f"{url}/?range=all", "view !== null")
        views = Views(httpx.get(f"{url}/report").json(), dashboard, read_page(look, f"{url}/report?format=html"))

    assert_agree(views)
    return views


def simulator_of(project):
    return Simulator(project.plan(), project.profiles(), project.predictions().split("test"))


def at_epoch(record):
    names = {"start_s", "end_s", "arrival_s", "done_s"}.intersection(record._fields)
    return record._replace(**{name: case.EPOCH_S + getattr(record, name) for name in names})


@pytest.mark.slow
def test_a_replan_after_a_change_of_timings(look, tmp_path):
    folder = projects.write(tmp_path / "project", cascade=projects.gate(0.9), promise=LOOSE)
    before = coe.open(folder).plan()
    simulator = simulator_of(projects.rewrite(folder, {"timings": projects.timings(gpu_factor=2)}))
    plan = simulator.plan
    run = simulator.run(poisson(stream(0, "arrivals"), plan.workload.rate_per_s, 10), with_records=True)

    _, dashboard, _ = views_of(look, tmp_path, plan, sorted(map(at_epoch, run.records), key=end_s))

    chosen = re.search(r"then large: accuracy \S+ (\S+) per 1M queries", dashboard.text["pictures"])[1]
    most_expensive = re.search(r"log scale (\S+) per 1M", dashboard.text["pictures"])[1]
    assert chosen == dashboard.tables["money"][0]["per 1M at the planned load"]
    assert_shows(1000 * plan.baseline.cost.usd_per_1k_usage, most_expensive)
    assert plan.tried[0].usd_per_1k == pytest.approx(2 * before.tried[0].usd_per_1k)


@pytest.mark.slow
def test_a_simulation_of_an_autoscaled_service_at_a_steady_load(look, tmp_path, monkeypatch):
    monkeypatch.setattr(simulated_page, "MAX_HISTORY_CHUNKS", 18)
    monkeypatch.setattr(simulated_page, "now_s", lambda: case.EPOCH_S // 60 * 60 + 0.2)
    promise = LOOSE | {"load": {"mean": "40/s", "peak": "240/s"}}
    folder = projects.write(tmp_path, cascade=projects.gate(0.9), promise=promise, service={"scaling": True})
    simulator = simulator_of(coe.open(folder))

    report, dashboard, page = served_views(look, simulated_page.SimulatedTraffic(simulator, 40).totals)

    minutes = report["timeline"]["minutes"]
    assert [minute["rate_per_s"] for minute in minutes] == pytest.approx([40] * 3, rel=0.1)
    assert sum(minutes[-1]["nodes"].values()) < sum(simulator.plan.node_counts.values())
    assert "alarms" not in dashboard.text
    assert dashboard.text["about"].startswith("simulated")
    assert "This is a simulation." in page.text["header"]
    assert not re.search(r"(?i)measured(?! on held-out rows)|actual", " ".join(page.text.values()))

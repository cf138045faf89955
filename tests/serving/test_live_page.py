"""The operator's pages of a running service over HTTP, and the live page in a browser."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from coe.cost import formatting
from coe.io.storage import files
from coe.io.web.static_page import page
from coe.io.web.tokens import token_entry
from coe.ledger.report.live.types import LiveView
from coe.ledger.report.summarise import summarise
from coe.ledger.report.types import Report
from coe.ledger.report.views.html import render_html
from coe.types import Access, BearerTokens, RouterPlacement, Tried
from coe.types.base import significant
from tests.serving.live_case import AUDITS, UP_S, plan_with_credit, served, watch
from tests.support import report_case as case
from tests.support.browser import Look, Tab, browser
from tests.support.ledger_case import autoscaled_plan

DRIFTING = AUDITS.model_copy(
    update={
        "low": 0.09,
        "rate": 0.12,
        "high": 0.16,
        "verdict": "drift",
        "says": "the last tier answers 12.0% of all queries differently, at least 9.0% with confidence",
    }
)


def test_live_json_is_the_view() -> None:
    seen = watch()
    with served(seen) as (url, _):
        response = httpx.get(f"{url}/live.json")
    view = LiveView.model_validate(response.json())
    assert view == seen.view()
    assert response.headers["cache-control"] == "no-store"
    minute = view.window("minute")
    assert minute.rate_per_s == pytest.approx(1.0, abs=0.05)
    assert view.window("all").requests == UP_S
    assert minute.costs[1].usd_per_hour == pytest.approx(sum(case.PRICES.values()))
    assert view.waiting == (3, 1)
    assert not view.alarms


def test_metrics_over_http() -> None:
    with served(watch(audits=AUDITS)) as (url, _):
        response = httpx.get(f"{url}/metrics")
    assert response.headers["content-type"].startswith("text/plain; version=")
    families = {f.name: f for f in text_string_to_metric_families(response.text)}
    assert sum(s.value for s in families["coe_requests"].samples) == UP_S
    assert all(s.labels["router"] == "replica-1" for f in families.values() for s in f.samples)


@pytest.mark.parametrize(
    ("query", "accept", "is_html"),
    [
        ("", "*/*", False),
        ("", "text/html,application/xhtml+xml,*/*;q=0.8", True),
        ("?format=html", "*/*", True),
        ("?format=json", "text/html", False),
    ],
    ids=["json by default", "html for a browser", "html when asked for", "json when asked for"],
)
def test_the_report_so_far(query: str, accept: str, is_html: bool) -> None:
    seen = watch()
    with served(seen) as (url, _):
        response = httpx.get(f"{url}/report{query}", headers={"accept": accept})
    assert response.status_code == 200
    if is_html:
        assert response.headers["content-type"].startswith("text/html")
        assert "a month saved" in response.text
    else:
        report = Report.model_validate(response.json())
        assert report == seen.report()
        assert report.served.requests == UP_S


def test_reports_that_cannot_be_made_say_why() -> None:
    two = case.plan().model_copy(update={"router": RouterPlacement(node_type="cpu-node", replicas=2)})
    for seen, why in ((watch(up_s=0), "there are none yet"), (watch(two, up_s=9), "all 2 routers")):
        with served(seen) as (url, _):
            response = httpx.get(f"{url}/report")
        assert response.status_code == 409
        assert why in response.text
    with served(watch(up_s=9)) as (url, _):
        mistaken = httpx.get(f"{url}/report?format=pdf")
    assert mistaken.status_code == 422
    assert mistaken.json()["errors"][0]["field"] == "format"


def test_figures_want_the_token_and_the_page_does_not(tmp_path: Path) -> None:
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("anna", "secret"),)))
    with served(watch(up_s=9), Access(tokens=str(tmp_path / "tokens.yaml"))) as (url, _):
        assert httpx.get(url).status_code == 200
        for path in ("live.json", "metrics", "report"):
            assert httpx.get(f"{url}/{path}").status_code == 401
            known = httpx.get(f"{url}/{path}", headers={"Authorization": "Bearer secret"})
            assert known.status_code == 200
        document = httpx.get(f"{url}/openapi.json", headers={"Authorization": "Bearer secret"}).json()
    assert document["paths"]["/"]["get"]["security"] == []


def test_the_page_loads_nothing_from_elsewhere() -> None:
    html, policy = page("coe.serving.http")
    assert "default-src 'none'" in policy
    assert not re.findall(r"(?:src|href)=\"(?:https?:)?//", html)
    assert not re.search(r"\b(?:onclick|onload|style)=\"", html), "the policy would refuse it"
    assert re.search(r"@import|url\(", html) is None


# --- In a browser -----------------------------------------------------------------------------------------------------

READY = "view !== null"


@pytest.fixture(scope="module")
def look() -> Iterator[Look]:
    """A headless browser."""
    with browser() as found:
        yield found


@pytest.mark.system
@pytest.mark.slow
def test_a_browser_shows_who_answers_and_what_is_saved(look: Look) -> None:
    models = (("small", 0.88, 0.1), ("large", 0.95, 2.0))
    tried = [Tried(name=name, accuracy=right, usd_per_1k=usd, is_single=True) for name, right, usd in models]
    tried.insert(1, Tried(name="small + other, then large", accuracy=0.94, usd_per_1k=0.5, is_chosen=True))
    seen = watch(case.plan().model_copy(update={"tried": tuple(tried)}), audits=AUDITS)
    with served(seen) as (url, asked):
        shown = look(f"{url}/?open=tiers", until=READY)
        audits = look(f"{url}/?open=audits&range=minute", until=READY).found["details"]
    assert (shown.cut_off, shown.faint, shown.complaints) == ((), (), ())
    text, hour = shown.found, seen.view().window("hour")
    assert shown.title == text["plan"] == "tiny"
    assert text["state"] == "live"
    assert text["about"] == "up 10 min"
    assert not {"alarms", "ask"} & set(text)
    assert "".join(hour.headline) in text["head"]
    assert "99% within" in text["head"]
    assert "no failed queries" in text["head"]
    assert hour.summary.guarantee in text["head"]
    for figure in hour.summary.figures:
        words = filter(None, [figure.name, figure.text, figure.detail, figure.evidence])
        assert " ".join(words) in " ".join(text["head"].split())
    assert f"{100 * (hour.tiers[0].agreement or 0):.0f}% answered here" in text["pictures"]
    assert f"large a100-node, {hour.summary.utilization.text} utilized" in text["pictures"]
    assert "Candidates" in text["pictures"]
    assert "chosen" in text["pictures"]
    assert "planned 1" in text["lines"]
    assert "if all agree" in text["details"]
    assert "30 queries compared, 3 answered differently" in audits
    assert "2 audits failed; 1 skipped for lack of budget or time" in audits
    assert set(asked.paths) <= {"/", "/live.json", "/favicon.ico"}


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("width", [1200, 390])
def test_one_load_whole_labels_and_a_reason_against_cheaper_points(look: Look, width: int) -> None:
    points = (("small", 0.949, 0.1), ("both", 0.95, 0.5), ("large", 0.95, 2.0))
    tried = tuple(
        Tried(name=name, accuracy=right, usd_per_1k=usd, is_chosen=name == "both") for name, right, usd in points
    )
    seen = watch(case.plan().model_copy(update={"tried": tried}), failing=True)
    with served(seen) as (url, _):
        text = look(url, width=width, until=f"{READY} && (view.tried[0].is_certified = false, show(), true)").found
    hour = seen.view().window("hour")
    load = significant(hour.rate_per_s)
    assert load != significant(hour.requests / hour.seconds), "some queries got no answer"
    assert f"Answered in the last 10 min: {load} queries/s" in text["head"]
    assert "by tier all queries" in text["pictures"]
    assert "last hour (only 10 min)" in text["ranges"]
    assert "…" not in text["pictures"]
    assert f"large a100-node, {hour.summary.utilization.text} utilized" in text["pictures"]
    assert "1 cheaper point in the band is not certified" in text["pictures"]


@pytest.mark.system
def test_charts_have_scales_references_and_values_and_open_sections_stay_open(look: Look) -> None:
    seen = watch(failing=True)
    hour = seen.view().window("hour")
    first, *_, last = hour.course
    with served(seen) as (url, _), look.tab(url) as tab:
        charts = tab.seen(READY).found["lines"]
        assert f"0% 20% 40% {tab.run(f'clock({first.at_s})')}" in charts
        for reference in (
            "planned 1",
            "SLO 500 ms",
            f"baseline ${1000 * hour.baseline.usd_per_1k:,.0f}",
            "planned 25%",
        ):
            assert f"per minute · dashed: {reference}" in charts
        assert tab.run("document.querySelectorAll('.chart .reference').length") == 4
        assert f"{last.failed} failed" in charts

        tab.run("$('lines').scrollIntoView()")
        box = tab.run("$('lines').querySelector('svg').getBoundingClientRect().toJSON()")
        x, y = box["x"] + 2, box["y"] + 9
        tab.ask("Input.dispatchTouchEvent", type="touchStart", touchPoints=[{"x": x, "y": y}])
        tab.ask("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])
        tapped = tab.seen("document.querySelector('.pointed') !== null").found["lines"]
        assert f"{tab.run(f'clock({first.at_s})')}: {100 * first.escalated:.1f}%" in tapped

        tab.run(
            "$('ranges').firstChild.click(), document.querySelectorAll('details').forEach(each => each.open = true)"
        )
        tab.wait("location.search.includes('certificate')")
        tab.reload(READY)
        assert tab.run("[...document.querySelectorAll('details')].every(each => each.open)")
        assert "per 5 seconds" in tab.seen().found["lines"]
        assert "`" not in tab.run("document.body.innerText")


def press(tab: Tab, key: str, code: int) -> None:
    for kind in ("keyDown", "keyUp"):
        tab.ask("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code)


@pytest.mark.system
def test_the_keyboard_reaches_the_values_of_every_chart_in_utc(look: Look) -> None:
    tried = tuple(Tried(name=name, accuracy=0.9, usd_per_1k=usd) for name, usd in (("small", 0.1), ("large", 2.0)))
    seen = watch(autoscaled_plan(((1.0, 7.56),), case.plan()).model_copy(update={"tried": tried}))
    second = seen.view().window("hour").course[1]

    with served(seen) as (url, _), look.tab(url) as tab:
        tab.ask("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
        tab.reload(READY)

        readings = {}
        for _ in range(12):
            press(tab, "Tab", 9)
            if tab.run("document.activeElement.role") == "slider":
                press(tab, "Home", 36)
                press(tab, "ArrowRight", 39)
                label, reading = tab.run("[document.activeElement.ariaLabel, document.activeElement.ariaValueText]")
                readings[re.split("[:,]", label)[0]] = reading
                assert reading in " ".join(tab.seen().found.values())

    assert len(readings) == 6
    assert readings["Candidates"] == "large: accuracy 90.0%, $2,000 per 1M queries"
    assert readings["Queries/s"] == f"{formatting.moment(second.at_s)[11:16]} UTC: {significant(second.rate_per_s)}"
    assert "3 nodes, 1 queries/s" in readings["Nodes and load by the minute"]


@pytest.mark.system
@pytest.mark.parametrize("audited", [0, 30])
def test_the_audit_bar_needs_audits_and_hides_neither_line(look: Look, audited: int) -> None:
    audits = AUDITS.model_copy(update={"window_observed": audited, "promised": AUDITS.alarm_above})
    with served(watch(up_s=9, audits=audits)) as (url, _), look.tab(f"{url}/?open=audits") as tab:
        text = tab.seen(READY).found["details"]
        parts = tab.run(
            "[...document.querySelectorAll('.span > *')].map(each => each.getBoundingClientRect().toJSON())"
        )

    *bounds, green, red = parts
    assert len(bounds) == bool(audited)
    assert green["bottom"] <= red["top"]
    assert "0% 33% of the queries differ" in text


@pytest.mark.system
def test_the_use_of_the_credit_is_shown(look: Look) -> None:
    with served(watch(plan_with_credit(), up_s=90)) as (url, _):
        text = look(url, until=READY).found
    assert "Peaks: 0 of 0 borderline queries were answered early" in text["head"]
    assert "planned off-peak 45%" in text["lines"]


@pytest.mark.system
def test_before_any_traffic_the_flow_is_the_planned_one(look: Look) -> None:
    with served(watch(up_s=0)) as (url, _):
        text = look(url, until=READY).found
    assert text["pictures"].startswith("Planned query flow (no queries in this period) all queries 75% planned")


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """The address of each page -> JavaScript that is true once it is ready."""
    report = summarise(case.plan(), case.records(), bench=case.bench(), table=case.table())
    path = tmp_path_factory.mktemp("pages") / "report.html"
    files.write_text(path, render_html(report))
    with served(watch(failing=True, audits=DRIFTING)) as (url, _), served(watch(up_s=0)) as (new, _):
        every_table = f"{READY} && (document.querySelectorAll('details').forEach(each => each.open = true), true)"
        yield {url: every_table, new: READY, f"{url}/report?format=html": "true", f"file://{path}": "true"}


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize(("width", "dark"), [(1440, False), (768, True), (390, False)])
def test_nothing_is_cut_off_or_faint(look: Look, pages: dict[str, str], width: int, dark: bool) -> None:
    for url, until in pages.items():
        shown = look(url, width=width, dark=dark, until=until)
        assert (shown.cut_off, shown.faint, shown.complaints) == ((), (), ()), url


@pytest.mark.system
def test_a_browser_shows_what_is_wrong(look: Look) -> None:
    with served(watch(failing=True, audits=DRIFTING)) as (url, _):
        shown = look(url, until=READY)
    assert shown.complaints == ()
    assert re.fullmatch(r"\(\d\) tiny", shown.title)
    assert "Drift: the last tier answers 12.0%" in shown.found["alarms"]
    assert "6 of 600 queries in the last hour failed (1.0%), since 2026-" in shown.found["alarms"]
    assert (
        "Likely cause: 100% of the calls to large on a100-node failed or were late. Next: coe doctor"
        in shown.found["alarms"]
    )

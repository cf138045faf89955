"""`coe check`, `coe plan`, `coe report` and the dashboard state one summary, for randomly drawn projects.

Each project is served at its planned load by the real router, in virtual time.
"""

import html
import json
import random
import re
import time
from types import SimpleNamespace

import numpy as np
import pytest

from coe.deploy.services.on_cluster import remember
from tests.journeys.commands import run
from tests.support.classifiers.virtual_service import LOAD_PER_S, VirtualService, write_project

pytestmark = pytest.mark.slow

SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 16))]
FIGURES = ("cost", "baseline", "escalated", "utilization", "accuracy")
SETTINGS = (
    "",
    "monitoring: audits\n",
    "monitoring: shadow\n",
    "service: {scaling: true}\n",
)
QUERIES = 4000
SECONDS_PER_MONTH = 730 * 3600


def draw_scores(rng, count, spread):
    small = spread * rng.normal(size=count)
    return np.stack([small, small + 0.5 * rng.normal(size=count)], axis=1)


@pytest.fixture(scope="module", params=SEEDS)
def outputs(request, tmp_path_factory):
    """Everything that the commands print for a project, before and after it has served."""
    seed = request.param
    draw = random.Random(seed)
    rng = np.random.default_rng(seed)
    spread = draw.uniform(1.0, 2.0)
    limit = draw.choice([2, 3, 5])
    guarantee = draw.choice([f"differs: at most {limit}% from large", f"accuracy: within {limit}% of large"])
    settings = SETTINGS[seed % len(SETTINGS)] + draw.choice(["", "placement: {large: {share: 1}}\n"])

    folder = tmp_path_factory.mktemp("summary")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(folder))
        patch.setenv("RAY_TMPDIR", str(folder))
        patch.delenv("RAY_ADDRESS", raising=False)

        project = write_project(folder, draw_scores(rng, 2000, spread), guarantee, settings)
        printed = {line: run(folder, *line.split()).stdout for line in ("check", "plan", "plan --details")}
        check = run(folder, "check", "--json").json()

        # An autoscaled baseline is sized by the minute, so the traffic must not cross into the next one.
        project.plan()
        service = VirtualService(project, age_s=3600 + time.time() % 60)
        remember(project.cache, service.router.plan)
        served = service.send(draw_scores(rng, QUERIES, spread))
        live = json.loads(service.router.totals.view().model_dump_json())
        service.stop()

        printed |= {line: run(folder, *line.split()).stdout for line in ("report", "report --details")}
        run(folder, "report", "--html", "report.html")
        yield SimpleNamespace(
            printed=printed,
            check=check,
            plan=service.router.plan,
            served=served,
            report=run(folder, "report", "--json").json(),
            page=(folder / "report.html").read_text(),
            dashboard=next(window for window in live["windows"] if window["name"] == "all"),
        )


def known_figures(summary):
    return [summary[key] for key in FIGURES if summary[key] is not None]


def words(text):
    return " ".join(text.split())


def values(summary):
    return {figure["name"]: figure["value"] for figure in known_figures(summary)}


@pytest.mark.parametrize("command", ["check", "plan", "plan --details", "report", "report --details"])
def test_each_command_prints_the_summary_of_its_json(outputs, command):
    summary = (outputs.report if "report" in command else outputs.check)["summary"]
    text = words(outputs.printed[command])

    for figure in known_figures(summary):
        line = words("{name} {text} {detail} {kind} {basis}".format(**figure))
        assert text.count(line) == 1
    for tier in summary["tiers"]:
        assert f"{tier['reach']:.0%} {', '.join(tier['models'])} {tier['answers']} c7i.large" in text

    headline = outputs.printed[command].split("\n\n")[0]
    assert summary["cost"]["text"] in headline
    assert summary["baseline"]["text"] in headline
    assert words(summary["guarantee"]) in text


def test_the_html_report_has_the_same_figures(outputs):
    text = words(html.unescape(re.sub(r"<[^<>]+>", " ", outputs.page)))

    for figure in known_figures(outputs.report["summary"]):
        assert words("{name} {text} {detail} {kind} {basis}".format(**figure)) in text


def test_the_dashboard_has_the_figures_of_the_report(outputs):
    on_dashboard = outputs.dashboard["summary"]
    in_report = outputs.report["summary"]

    assert values(on_dashboard) == pytest.approx(values(in_report), rel=0.03)
    assert on_dashboard["tiers"] == in_report["tiers"]
    assert on_dashboard["accuracy"] == in_report["accuracy"]
    assert on_dashboard["guarantee"] == in_report["guarantee"] == outputs.check["summary"]["guarantee"]


def test_the_planned_figures_are_those_of_the_plan(outputs):
    check = outputs.check
    summary = check["summary"]

    assert summary["cost"]["value"] == check["usd_per_month"]
    assert summary["usd_per_million"] == pytest.approx(1e6 * check["usd_per_month"] / (LOAD_PER_S * SECONDS_PER_MONTH))
    assert summary["saved_usd_per_month"] == pytest.approx(check["baseline_usd_per_month"] - check["usd_per_month"])
    assert summary["utilization"]["value"] == max(placement.utilisation for placement in outputs.plan.placements)
    assert summary["cost"]["kind"] == summary["baseline"]["kind"] == summary["utilization"]["kind"] == "estimated"
    if outputs.plan.cascade.shadow_of is None:
        assert summary["accuracy"]["value"] == pytest.approx(check.get("differs", check["accuracy"]))

    # The details have no second value for the busiest deployment, nor for the cost per query.
    details = outputs.printed["plan --details"]
    assert max(map(int, re.findall(r"utilization:? (?:at most )?(\d+)%", details))) == round(
        100 * summary["utilization"]["value"]
    )
    assert "per million" not in details
    assert len(details.splitlines()) <= 75


def test_the_served_figures_are_those_of_the_traffic(outputs):
    planned = outputs.check["summary"]
    summary = outputs.report["summary"]
    bill = outputs.report["costs"][1]

    assert summary["cost"]["kind"] == "measured"
    assert summary["cost"]["value"] == pytest.approx(730 * bill["usd_per_hour"])
    assert summary["usd_per_million"] == pytest.approx(1000 * bill["usd_per_1k"])
    assert summary["utilization"]["value"] == pytest.approx(planned["utilization"]["value"], rel=0.3)
    assert summary["accuracy"] == planned["accuracy"] or "audit" in summary["accuracy"]["basis"]
    if outputs.plan.cascade.shadow_of is None:
        escalated = np.mean([served.answer.tier == 1 for served in outputs.served])
        assert summary["escalated"]["value"] == pytest.approx(escalated)


def test_the_parts_of_the_cost_are_rent_and_add_up(outputs):
    for summary in (outputs.check["summary"], outputs.report["summary"]):
        (rent,) = summary["costs"]
        assert rent["name"].endswith(" x c7i.large")
        assert rent["usd_per_month"] == pytest.approx(summary["cost"]["value"])


@pytest.mark.parametrize("command", ["plan", "report"])
def test_the_default_fits_one_screen_and_has_two_dollar_units(outputs, command):
    text = outputs.printed[command]

    assert len(text.splitlines()) <= 35
    assert not re.search(r"per (hour|1,000)|/h\b", text)
    assert "--details" in text.splitlines()[-1]

"""`coe check` and `coe plan` for a project whose load varies."""

import json
import re
from xml.etree import ElementTree

import numpy as np
import pytest

import coe
from coe.cost.money import dollars
from coe.placement.diff import diff
from coe.placement.plan_plot import plan_plot
from coe.router.scaling import target_utilization
from tests.support.starter_case import write_quick_starter

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def open_with(tmp_path_factory):
    folder = tmp_path_factory.mktemp("varying")
    write_quick_starter(folder)
    starter = (folder / "coe.yaml").read_text()

    rows = [f"{600 * n},{round(600 * (2500 - 1500 * np.cos(2 * np.pi * n / 144)))}" for n in range(4 * 144)]
    (folder / "traffic.csv").write_text("\n".join(["t_s,requests", *rows]))

    def open_project(load, more=""):
        (folder / "coe.yaml").write_text(starter.replace("load: 2000/s", f"load: {load}", 1) + more)
        return coe.open(folder)

    return open_project


def test_a_constant_load_is_an_assumption_and_the_advice_gives_the_quoted_cost(open_with):
    check = open_with("4000/s").check()
    quoted = check.as_dict()["month_with_daily_cycle"]["autoscaled"]["usd"]

    assert check.plan.month is None
    assert "Load: assumed constant at 4,000/s." in str(check)
    assert f"cost {dollars(quoted)} a month" in check.details()
    assert "`load: {mean: 1330/s, peak: 4000/s}`" in check.details()

    advised = open_with("{mean: 1330/s, peak: 4000/s}", "service: {scaling: true}\n").check()
    assert advised.as_dict()["usd_per_month"] == pytest.approx(quoted)


def test_a_trace_sets_the_peak_the_target_and_every_figure(open_with):
    project = open_with("traffic.csv", "service: {scaling: true}\n")
    check = project.check()
    figures = json.loads(json.dumps(check.as_dict()))
    month = figures["month"]

    assert project.workload().rate_per_s == 4000
    assert target_utilization(check.plan, project.file.service.scaling) == month["headroom"]["utilization"] > 0.6
    assert figures["usd_per_month"] == pytest.approx(month["autoscaled"]["usd"])
    assert figures["single_model_usd_per_month"] == pytest.approx(month["single_autoscaled"]["usd"])
    assert month["autoscaled"]["usd"] < month["fixed"]["usd"]

    saved_usd = figures["baseline_usd_per_month"] - figures["usd_per_month"]
    assert sum(figures["saved_usd_per_month_by_source"].values()) == pytest.approx(saved_usd)
    line = re.search(r"the baseline pays (\d+)% of a fixed fleet's rent, the plan (\d+)%", check.details())
    assert int(line[1]) == round(100 * month["single_autoscaled"]["usd"] / month["single_fixed"]["usd"])
    assert int(line[2]) == round(100 * month["autoscaled"]["usd"] / month["fixed"]["usd"])
    assert "4 days, 576 bins of 10 min, read as counts per bin" in str(check)

    texts = set(ElementTree.fromstring(plan_plot(check.plan)).itertext())
    assert {"Queries per second", "Nodes", "Dollars per hour"} <= texts
    assert coe.open(project.folder).plan() == check.plan

    halved = project.plan(load="2000/s")
    assert halved.month.mean_per_s == pytest.approx(month["mean_per_s"] / 2)
    assert diff(check.plan, halved).dollars[0].before == f"${figures['usd_per_month']:,.2f}"


def test_the_check_ends_with_the_step_that_saves_most_and_leaves_details_to_the_plan(open_with):
    check = open_with("{mean: 1500/s, peak: 6000/s}").check()

    assert "\nTip: Autoscaling" in str(check)
    assert "Add aws/" in check.details()
    assert "Add aws/" not in str(check)
    assert "above capacity" in check.details()
    assert "above capacity" not in str(check)


def test_a_ceiling_that_sheds_load_is_not_passed_off_as_a_saving(open_with):
    lines = str(open_with("traffic.csv", "service: {scaling: {max_replicas: 1}}\n").check()).splitlines()

    assert "of the requests would exceed its capacity" in lines[0]
    assert any(line.startswith("  - `max_replicas` is too low for the peak") for line in lines)

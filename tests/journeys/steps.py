"""The steps of a journey. Each runs commands, and compares their results with each other and with the models' own."""

from __future__ import annotations

import csv
import io
import json
import math
import re
from collections.abc import Iterable
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.cost import formatting
from tests.journeys.commands import Result, attempt, run, run_refused
from tests.journeys.projects import PEAK_PER_S, JourneyProject
from tests.journeys.rows import HELD_OUT, UNSEEN

HOURS_PER_MONTH = 730
MAX_DIFFERING = 0.1


def run_journey(project: JourneyProject) -> None:
    check_costs(project)
    check_predictions(project)
    check_plan(project)
    check_objective(project)
    check_cluster_files(project)
    check_simulation(project)
    check_job_reports(project, [score_with_certified_cascade(project), score_unseen_table(project)])
    check_pasted_plan(project)


def check_costs(project: JourneyProject) -> None:
    """`coe check` gives the same dollars as text, as JSON and in Python."""
    if project.journey.model == "hosted":
        assert run_refused(project.folder, "plan", cause="would send real requests")

    printed = run(project.folder, "check", "--svg", "../front.svg")
    figures = run(project.folder, "check", "--json").json()
    check = project.opened.check()

    # The command's text leaves out the advice that needs further plans.
    in_python = project.opened.estimate(is_brief=True)

    assert figures == json.loads(json.dumps(check.as_dict()))
    assert printed.text == " ".join(str(in_python).split())
    assert printed.text.startswith(" ".join(str(check).partition("\n\n")[0].split()))
    assert figures["certified"]
    assert_mentions_dollars(printed, figures["usd_per_month"])
    if is_placed_baseline(project):
        # A fixed placement is compared with the cheapest fixed one, although the baseline autoscales.
        month = check.plan.month
        is_fixed = month is not None and not month.is_autoscaled
        baseline_usd = month.single_fixed.usd if is_fixed else figures["baseline_usd_per_month"]
        *_, cheapest = re.findall(r"(?:Your placement|Cheapest): \$([\d,.]*\d)", printed.text)
        assert float(cheapest.replace(",", "")) <= math.ceil(baseline_usd)
    elif has_baseline_in_headline(project):
        assert_mentions_dollars(printed, figures["baseline_usd_per_month"])
    ElementTree.parse(project.folder / "../front.svg")

    if sources := figures["saved_usd_per_month_by_source"]:
        assert sum(sources.values()) == pytest.approx(figures["baseline_usd_per_month"] - figures["usd_per_month"])


def has_baseline_in_headline(project: JourneyProject) -> bool:
    """A headline has one cost if the plan is the baseline's model, or if both costs are nearly equal."""
    cost = coe.monthly(project.plan)
    return not cost.is_single and not cost.is_same


def is_placed_baseline(project: JourneyProject) -> bool:
    """Return whether the plan is the baseline's model in a more expensive placement. Its headline has no baseline."""
    cost = coe.monthly(project.plan)
    return project.journey.placement == "placed" and cost.is_single and not cost.is_same


def assert_mentions_dollars(result: Result, *amounts_usd: float | None) -> None:
    """Assert that the first paragraph has these amounts, rounded to whole dollars or to cents."""
    headline = result.stdout.partition("\n\n")[0]
    mentioned = re.findall(r"\$[\d,]*\d(?:\.\d+)?", headline)
    for usd in amounts_usd:
        assert usd is None or f"${usd:,.0f}" in mentioned or f"${usd:,.2f}" in mentioned, headline


def check_predictions(project: JourneyProject) -> None:
    """Every model answers as its own library does, and no group is in two splits."""
    table = project.opened.predictions()
    positions = row_positions(table.items, HELD_OUT)

    assert table.classes == tuple(map(str, project.rows.classes))
    for name, model in project.models.items():
        np.testing.assert_array_equal(table.answers[:, table.members.index(name)], model.answers[positions], name)

    labels = project.models["large"].answers if project.journey.is_label_free else project.rows.y
    np.testing.assert_array_equal(table.labels, labels[positions])

    if project.journey.group == "groups":
        splits = pd.Series(table.splits).groupby(np.array(project.rows.customers)[positions])
        assert splits.nunique().max() == 1


def row_positions(items: Iterable[str], part: slice) -> np.ndarray:
    """Return the positions of a file's items, which are named by their ID, their image file or their row number."""

    def position(item: str) -> int:
        row_id = re.search(r"r(\d{4})", item)
        return int(row_id[1]) if row_id else part.start + int(item) - 1

    return np.array([position(item) for item in items])


def check_plan(project: JourneyProject) -> None:
    """`coe plan` agrees with `coe check` and with Python, follows `coe.yaml`, and costs what its nodes cost."""
    journey = project.journey
    printed = run(project.folder, "plan", "--svg", "../plan.svg")
    plan = project.plan
    cost = coe.monthly(plan)

    assert coe.Plan.model_validate(run(project.folder, "plan", "--json").json()) == plan
    assert_mentions_dollars(printed, cost.usd, cost.single_usd if has_baseline_in_headline(project) else None)
    ElementTree.parse(project.folder / "../plan.svg")
    check_summary(project, printed)
    assert plan.workload.rate_per_s == pytest.approx(PEAK_PER_S)

    rent_usd_per_hour = sum(node.count * node.usd_per_hour for node in plan.nodes)
    if journey.model != "hosted":
        assert plan.cost.usd_per_hour_allocation == pytest.approx(rent_usd_per_hour)
    if journey.model != "hosted" and journey.scaling == "fixed":
        assert cost.usd == pytest.approx(HOURS_PER_MONTH * rent_usd_per_hour + (cost.mistakes_usd or 0))

    can_differ = plan.cascade.members != ("large",)
    assert (plan.cascade.shadow_of == "large") == (can_differ and journey.monitoring == "shadow")
    if journey.monitoring != "default_monitoring" and len(plan.cascade.tiers) > 1:
        assert project.opened.audits().tighten == (journey.monitoring == "tighten")

    settings = project.read_settings()
    if "cascade" in settings:
        assert [set(tier.members) for tier in plan.cascade.tiers] == [set(settings["cascade"][0]["ask"]), {"large"}]
    for name, entry in settings.get("placement", {}).items():
        placements = [placement for placement in plan.placements if placement.member == name]
        if entry == "T4":
            assert all(plan.offer(placement.node_type).accelerator == "T4" for placement in placements)
        elif placements:
            assert sum(placement.replicas for placement in placements) == entry["replicas"]


def check_summary(project: JourneyProject, printed_plan: Result) -> None:
    """`coe plan` begins as `coe check` does, with and without details, and the parts of its cost are the plan's."""
    check = project.opened.check()
    beginning = " ".join(check.summary_text().split())
    for text in (" ".join(str(check).split()), printed_plan.text, run(project.folder, "plan", "--details").text):
        assert text.startswith(beginning)

    parts_usd = {cost.name: cost.usd_per_month for cost in check.summary.costs}
    assert sum(parts_usd.values()) == pytest.approx(coe.monthly(project.plan).usd)
    assert ("fees and servers" in parts_usd) == any(placement.api for placement in project.plan.placements)


def check_objective(project: JourneyProject) -> None:
    """A gain is real, a lower budget is kept, and windows limit the certified length."""
    journey = project.journey
    plan = project.plan
    table = project.opened.predictions()

    if journey.guarantee == "gain":
        reference_accuracy = (table.outputs(["large"]).answers[:, 0] == table.labels).mean()
        assert (coe.route(plan.cascade.unmonitored, table).answer == table.labels).mean() > reference_accuracy + 0.005

    if journey.guarantee.endswith("budget"):
        usd = math.floor(0.9 * coe.monthly(plan).usd)
        result = attempt(project.folder, "plan", "--what-if", f"budget={usd}/month", "--json")
        if result.exit_code == 0:
            assert coe.monthly(coe.Plan.model_validate(result.json()[1]["plan"])).usd <= usd
        else:
            assert int(re.search(r"`budget: (\d+) USD", " ".join(result.stderr.split()))[1]) > usd

    if journey.texts == "windows":
        assert plan.workload.payload.certified_length == 2 * len(project.rows.x["text"][0])


def check_cluster_files(project: JourneyProject) -> None:
    """`coe plan --write` writes valid YAML files, or gives the cause if such files cannot describe the plan."""
    folder = project.folder.with_name("deployment") / "cluster"
    plan = project.plan

    result = attempt(project.folder, "plan", "--write", folder)
    if "must listen on all interfaces" in result.error:
        settings = project.read_settings()
        settings.setdefault("service", {})["access"] = {"anyone": True}
        project.write_settings(settings)
        result = attempt(project.folder, "plan", "--write", folder)
    assert result.exit_code == 0, result

    notes = " ".join(result.stderr.split())
    paths = list(folder.rglob("*.yaml"))
    assert folder / "serve.yaml" in paths
    for path in paths:
        assert list(yaml.safe_load_all(path.read_text(encoding="utf-8")))

    # The files for `ray up` and Kubernetes cannot describe a machine with several GPU types.
    has_mixed_gpus = any(plan.offer(node.node_type).part_of for node in plan.nodes)
    assert ("has several GPU types" in notes) == has_mixed_gpus, notes
    assert not (has_mixed_gpus and (folder / "ray-head.service").exists())


def check_simulation(project: JourneyProject) -> None:
    """The plan meets its SLO in a simulation, whose figures are the same as text and as JSON."""
    options = ["--seconds", "10", *(["--load", "15/s"] if project.journey.scaling == "autoscaled" else [])]
    [figures] = run(project.folder, "simulate", *options, "--json").json()
    printed = run(project.folder, "simulate", *options)

    usd_per_million = float(re.search(r"allocation \$/million (\S+)", printed.text)[1].replace(",", ""))
    assert usd_per_million == pytest.approx(1000 * figures["usd_per_1k_allocation"], rel=1e-3)
    assert figures["goodput"] == 1
    assert "-0.0" not in printed.text


def offline_answers(project: JourneyProject) -> pd.DataFrame:
    """Return the answer and tier of the plan's cascade for the held-out rows, indexed by their position."""
    table = project.opened.stages.predictions.held_out_table()
    routing = coe.route(project.plan.cascade.unmonitored, table)

    columns = {"answer": np.array(table.classes)[routing.answer], "tier": routing.tier + 1}
    return pd.DataFrame(columns, index=row_positions(table.items, HELD_OUT))


def read_scored(path: Path, part: slice) -> pd.DataFrame:
    """Return a job's output, indexed by the rows' positions."""
    scored = pd.read_csv(path, dtype={"answer": str}) if path.suffix == ".csv" else pd.read_parquet(path)
    assert list(scored["row"]) == list(range(part.stop - part.start))
    assert scored["error"].isna().all(), scored["error"].dropna().iloc[0]

    names = scored.iloc[:, 1] if scored.columns[1] != "answer" else scored["row"] + 1
    return scored.astype({"answer": str}).set_index(row_positions(names.astype(str), part))


def score_with_certified_cascade(project: JourneyProject) -> float:
    """`coe score --certified` gives the offline answers. Return the job's cost in USD."""
    output = project.folder.with_name("certified.csv")
    command = ["score", project.data.name, "-o", output, "--yes", "--json"]
    if project.journey.guarantee == "differs_recall":
        result = run_refused(project.folder, *command, cause="each_class: is not certified for a table")
    else:
        result = run(project.folder, *command, *(["--certified"] if project.journey.is_label_free else []))

    offline = offline_answers(project)
    scored = read_scored(output, HELD_OUT).loc[offline.index]
    assert list(scored["answer"]) == list(offline["answer"])
    assert list(scored["tier"]) == list(offline["tier"])
    return result.json()["usd"]


def score_unseen_table(project: JourneyProject) -> float:
    """`coe.score` keeps its guarantee on a table without labels. Return the job's cost in USD."""
    output = project.folder.with_name("unseen.parquet")
    billed_before_usd = project.provider.usd
    bill = coe.score(project.table, output, project.folder, differs=MAX_DIFFERING, confirm=True)

    scored = read_scored(output, UNSEEN)
    reference = np.array(project.rows.classes, dtype=str)[project.models["large"].answers[scored.index]]
    differs = scored["answer"] != reference
    assert not differs[scored["tier"] == len(bill.job.cascade.tiers)].any()
    assert differs.mean() <= 1.5 * MAX_DIFFERING  # one job in 20 may exceed its bound

    fees_usd = sum(line.usd for line in bill.lines if line.node_type == "API")
    assert fees_usd == pytest.approx(project.provider.usd - billed_before_usd)
    return bill.usd


def check_job_reports(project: JourneyProject, jobs_usd: list[float]) -> None:
    """`coe report` gives the jobs' costs as text, as JSON and as FOCUS."""
    bills = run(project.folder, "report", "--json").json()
    assert [bill["usd"] for bill in bills] == pytest.approx(jobs_usd)
    assert f"All 2 jobs: {formatting.usd(sum(jobs_usd))}" in run(project.folder, "report").text

    charges = csv.DictReader(io.StringIO(run(project.folder, "report", "--focus").stdout))
    assert sum(float(charge["EffectiveCost"]) for charge in charges) == pytest.approx(sum(jobs_usd), abs=1e-6)


def check_pasted_plan(project: JourneyProject) -> None:
    """The output of `coe plan --yaml`, appended to `coe.yaml`, gives the same plan."""
    before = project.plan
    pinned = run(project.folder, "plan", "--yaml").stdout

    settings = project.read_settings()
    project.write_settings({key: value for key, value in settings.items() if key not in ("cascade", "placement")})
    with (project.folder / "coe.yaml").open("a", encoding="utf-8") as file:
        file.write(pinned)

    after = coe.Plan.model_validate(run(project.folder, "plan", "--json").json())
    assert replicas_of(after) == replicas_of(before)
    assert after.cascade.tiers == before.cascade.tiers
    assert after.nodes == before.nodes
    assert coe.monthly(after).usd == pytest.approx(coe.monthly(before).usd)


def replicas_of(plan: coe.Plan) -> set[tuple]:
    return {(p.member, p.node_type, p.replicas, p.share, p.batch_size) for p in plan.placements if p.api is None}

"""`coe plan` explains the placement, and `--what-if` tries another."""

from dataclasses import replace

import pytest

import coe
from coe.opening import kind_of
from coe.placement.placement_options import placement_options, with_fleet_prices
from coe.project.check.placement_choice import stored_placement_sections
from coe.project.kind import PlanOptions
from coe.project.what_if.variant import variant_of
from tests.support.planning.timed_starter import write_project

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = write_project(
        tmp_path_factory.mktemp("placement"),
        {"small": 0.3, "large": 0.05},
        rows=1500,
        timings={
            "small": {"core": {1: "200 ms"}, "L4": {1: "1 ms"}},
            "large": {"core": {1: "900 ms"}, "T4": {1: "40 ms", 64: "640 ms"}, "L4": {1: "10 ms"}},
        },
        cascade=[{"ask": ["small"], "answer_if": "confidence >= 0.9"}, "large"],
        machines=[{"aws/g4dn.xlarge": 0.45}, {"aws/g6.xlarge": 0.72}, "aws/c7i.large"],
        promise={"accuracy": "within 2% of large", "p99": "400 ms", "load": "50/s"},
    )
    return coe.open(folder)


def request_of(project):
    return project.stages.plans.request(project.cascades())


def by_cell(options):
    return {(option.model, option.device): option for option in options}


def test_each_cell_has_a_price_or_an_obstacle(project):
    cells = by_cell(placement_options(project.plan(), request_of(project)))

    # The T4's cheaper batch of 64 exceeds the SLO. Each call also occupies its replica for a moment.
    call_s = project.profiles().find("large", "T4").call_s
    assert cells["large", "T4"].usd_per_million == pytest.approx(1e6 * (0.040 + call_s) * 0.45 / 3600, rel=0.05)
    assert cells["large", "CPU"].obstacle.startswith("SLO")
    assert cells["small", "T4"].obstacle == "no timing"
    assert [cell for cell, option in cells.items() if option.is_planned] == [("small", "L4"), ("large", "L4")]


def test_memory_and_quotas_are_obstacles(project):
    with variant_of(project, project.stages, {"quota.c7i.large": 0}) as variant:
        request = variant.stages.plans.request(variant.cascades)
    heavy = tuple(profile.model_copy(update={"memory_gib": 18.0}) for profile in request.profiles.profiles)
    request = replace(request, profiles=request.profiles.model_copy(update={"profiles": heavy}))
    cells = by_cell(placement_options(project.plan(), request))

    assert cells["large", "T4"].obstacle.startswith("memory")
    assert cells["large", "L4"].obstacle == ""
    assert cells["small", "CPU"].obstacle == "no quota"


def test_a_forced_fleet_costs_what_the_what_if_does(project):
    plan, request = project.plan(), request_of(project)
    cells = by_cell(with_fleet_prices(placement_options(plan, request), plan, request))
    forced = project.plan(what_if={"placement.large": "T4"})

    assert {forced.device(p).accelerator for p in forced.placements if p.member == "large"} == {"T4"}
    assert cells["large", "T4"].fleet_usd_per_month == coe.monthly(forced).usd > coe.monthly(plan).usd
    assert cells["large", "L4"].fleet_usd_per_month == coe.monthly(plan).usd


def test_a_report_gets_the_stored_table_of_its_own_plan_only(project):
    (before,) = stored_placement_sections(project.cache, project.plan().fingerprint())
    brief = kind_of(project).plan(PlanOptions(), print).prose
    assert all(cell in brief for row in before.table.rows for cell in row.cells)
    assert "coe plan --details" in before.sentences[-1]

    text = kind_of(project).plan(PlanOptions(has_details=True), print).prose
    (section,) = stored_placement_sections(project.cache, project.plan().fingerprint())

    assert [row.cells[0] for row in section.table.rows] == ["T4", "L4", "CPU"]
    assert section.table != before.table
    assert all(cell in text for row in section.table.rows for cell in row.cells)
    assert stored_placement_sections(project.cache, "another plan") == []


@pytest.mark.parametrize(
    ("key", "value", "message"),
    [
        ("placement.lage", "T4", "did you mean 'large'"),
        ("placement", "T4", "placement: input should be an object"),
        ("placement.large", "[T4", "not valid YAML"),
        ("placement.large", "H100", "what if placement.large=H100: .* must be a GPU type"),
        ("placement.large", "{machine: T4, replica: 2}", "replica"),
        ("placement.small", "T4", "has no timing"),
    ],
)
def test_a_wrong_placement_is_explained(project, key, value, message):
    with pytest.raises(coe.InvalidInput, match=message):
        project.plan(what_if={key: value})

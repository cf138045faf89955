"""A folder whose `coe.yaml` lists projects: its keys, `coe check`, `coe plan`, what-ifs, and its served plan."""

from __future__ import annotations

import json
import shutil

import pytest
import yaml

import coe
from coe.cli import main
from coe.deploy.fleets.folder import FleetFolder
from coe.errors import InvalidInput
from coe.project.file import read_project
from coe.project.progress import Activity
from coe.types.fleets import FleetPlan
from tests.support.tenants_case import MACHINES, write_fleet, write_tenant

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = write_fleet(tmp_path_factory.mktemp("fleets") / "shop")
    FleetFolder(folder).plan()
    return folder


def run(capsys, *words) -> tuple[int, str]:
    code = main.run([str(word) for word in words])
    printed = capsys.readouterr()
    return code, printed.out if code == 0 else printed.err


def test_three_services_cost_no_more_than_packed_by_hand(checked, capsys):
    code, text = run(capsys, "check", checked)
    fleet = coe.read(checked / ".coe" / "fleet-plan.yaml")

    assert code == 0
    assert fleet.usd <= 514 < fleet.separate_usd
    assert f"3 projects cost ${fleet.usd:.0f} a month on one fleet, instead of ${fleet.separate_usd:.0f}" in text
    assert "costs $898 in all" in text
    assert all(part.plan.cascade.certificate and part.plan.baseline for part in fleet.tenants.values())
    assert FleetPlan.model_validate_json(run(capsys, "plan", checked, "--json")[1]) == fleet


def test_a_project_still_works_alone_on_the_machines_of_its_fleet(checked):
    alone = coe.open(checked / "intent").certified_plan(is_brief=True)

    assert coe.monthly(alone).usd == FleetFolder(checked).plan().tenants["intent"].alone_usd


def test_a_what_if_changes_one_project_or_all_and_spends_no_error_budget(checked, capsys):
    looks = {path: path.read_bytes() for path in checked.glob("*/.coe/looks.yaml")}

    what_ifs = ("--what-if", "intent.load=2x", "--what-if", "aws/g4dn.xlarge=0.10")
    code, text = run(capsys, "plan", checked, *what_ifs, "--json")
    now, busier, cheaper = (FleetPlan.model_validate(row["plan"]) for row in json.loads(text))

    assert code == 0
    assert [part.plan.workload.rate_per_s for part in busier.tenants.values()] == [596, 194, 158]
    assert cheaper.usd == pytest.approx(73) != now.usd
    assert len(looks) == 3
    assert all(path.read_bytes() == content for path, content in looks.items())


def test_an_edit_of_one_served_project_leaves_the_plans_of_the_others(checked, tmp_path):
    folder = shutil.copytree(checked, tmp_path / "shop")
    fleet = FleetFolder(folder)
    served = fleet.plan()
    fleet.remember_served(served)

    write_tenant(folder / "intent", promise={"accuracy": "within 4% of large", "p99": "300 ms", "load": "1000/s"})
    fleet = FleetFolder(folder)
    updated = fleet.plan()

    assert updated.tenants["intent"].plan.workload.rate_per_s == 1000
    assert all(updated.tenants[name] == served.tenants[name] for name in ("reviews", "risk"))
    assert fleet.stored_plan() == served

    fleet.forget_served()
    assert fleet.stored_plan() == updated


def test_a_price_list_is_relative_to_the_fleet_and_an_unlisted_folder_inherits_nothing(tmp_path):
    offers = [offer.model_copy(update={"usd_per_hour": 0.25}) for offer in coe.machines(MACHINES).offers]
    folder = write_fleet(tmp_path, fleet={"projects": ["intent", "risk"], "prices": "own.yaml"})
    coe.write(folder / "own.yaml", coe.Prices(offers=tuple(offers)))

    assert {offer.usd_per_hour for offer in coe.open(folder / "risk").prices.offers} == {0.25}
    assert read_project(folder / "reviews").machines == ()


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"fleet": {"projects": ["intent", "risc"]}}, "projects: must name subfolders .* did you mean 'risk'"),
        ({"fleet": {"projects": ["intent", "../risk"]}}, "must name subfolders"),
        ({"fleet": {"projects": ["intent", "risk", "risk"]}}, "must list each project once, got risk"),
        ({"fleet": {"projects": ["risk"]}}, "at least two projects"),
        ({"fleet": {"promise": {"p99": "1 s"}}}, "promise"),
        ({"fleet": {"machines": ["aws/g4dn.xlrage"]}}, r"shop/coe\.yaml: machines.*did you mean aws/g4dn\.xlarge"),
        ({"risk": {"machines": "gcp"}}, r"risk/coe\.yaml: machines: must not differ from the fleet's, got gcp"),
        ({"risk": {"quotas": {"aws/g*": "8 vCPUs"}}}, "quotas: must not differ"),
        ({"risk": {"name": "intent"}}, "name: must differ from that of intent"),
        (
            {"risk": {"service": {"scaling": {"max_cost": "2x"}}}},
            r"service\.scaling\.max_cost: cannot be set in a fleet",
        ),
        ({"risk": {"data": "gone.csv"}}, r"gone\.csv: does not exist"),
        ({"risk": {"models": {"small": "risk_models:small", "large": "gone.onnx"}}}, r"risk: .*models\.large.*gone"),
    ],
)
def test_what_a_fleet_cannot_plan_is_refused_before_any_model_runs(tmp_path, changes, message):
    folder = write_fleet(tmp_path / "shop", **changes)

    with pytest.raises(InvalidInput, match=message):
        FleetFolder(folder).plan()
    assert not list(folder.glob("*/.coe/predictions.npz"))


def test_each_step_of_the_progress_names_its_project(tmp_path):
    steps = []
    fleet = FleetFolder(write_fleet(tmp_path / "shop"), lambda step, *_: steps.append(step))

    for project in fleet.projects.values():
        project.progress(Activity("planning"), 0, 1)

    assert steps == ["intent: planning", "reviews: planning", "risk: planning"]
    assert all(isinstance(step, Activity) for step in steps)


def test_a_project_may_repeat_the_keys_of_its_fleet(tmp_path):
    fleet = FleetFolder(write_fleet(tmp_path, risk={"machines": MACHINES}))

    fleet.validate()

    assert fleet.projects["risk"].file.machines == fleet.projects["intent"].file.machines


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("simulate",), "takes one project; use the folder of a project, such as"),
        (("plan", "--yaml"), "--yaml: applies to one project"),
        (("plan", "--what-if", "risk.machines=gcp"), "applies to the whole fleet; write machines=gcp"),
        (("plan", "--what-if", "risk.service.scaling.max_replicas=9"), "cannot be set in a fleet"),
    ],
)
def test_commands_and_options_for_one_project_are_refused(checked, capsys, words, message):
    code, text = run(capsys, words[0], checked, *words[1:])

    assert code == 2
    assert message in " ".join(text.split())


def test_a_project_without_a_plan_is_named(checked, tmp_path, capsys):
    folder = shutil.copytree(checked, tmp_path / "shop")
    path = folder / "risk" / "coe.yaml"
    keys = yaml.safe_load(path.read_text())
    path.write_text(yaml.safe_dump(keys | {"promise": keys["promise"] | {"p99": "0.1 ms"}}))

    code, text = run(capsys, "plan", folder)

    assert code == 3
    assert "- risk: " in text

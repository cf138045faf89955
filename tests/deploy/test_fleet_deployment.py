"""The commands that deploy a fleet, on a stand-in for its cluster."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

import coe
from coe import serve
from coe.deploy.fleets import deployment
from coe.deploy.fleets.folder import FleetFolder
from coe.deploy.fleets.tenancy import _as_planned
from coe.deploy.image import PROJECT_URI
from coe.deploy.up.target_nodes import with_router_on
from coe.types import Plan
from coe.types.records import Answer, NodeSpan
from tests.journeys.commands import attempt, run
from tests.journeys.measurements import fixed_measurements
from tests.project.stand_in_cluster import ADDRESS, StandInCluster
from tests.project.test_refutation import write_audits
from tests.project.test_rollback import edit
from tests.support import ledger_case
from tests.support.tenants_case import PEAK_PER_S, write_fleet

pytestmark = pytest.mark.slow

UP = ("up", "--address", ADDRESS)


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = write_fleet(tmp_path_factory.mktemp("checked") / "shop", risk={"service": {}})
    with fixed_measurements():
        run(folder, "check")
    return folder


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    cluster = StandInCluster(tmp_path / "cluster", monkeypatch)
    monkeypatch.setattr(deployment, "connected", cluster.connected)
    monkeypatch.setattr(deployment, "missing_nodes", lambda _: cluster.missing_nodes)
    return cluster


@pytest.fixture
def fleet(checked, tmp_path):
    with fixed_measurements():
        yield shutil.copytree(checked, tmp_path / "shop")


def served(cluster):
    """Return each application's plan and code."""

    def code(args):
        return {path.read_text() for package in args["code"].values() for path in Path(package).glob("*_models.py")}

    return {name: (entry["args"]["plan"], code(entry["args"])) for name, entry in cluster.running.items()}


def plan_of(cluster, name):
    return Plan.model_validate(cluster.running[name]["args"]["plan"])


def retrain(fleet, name):
    with (fleet / name / f"{name}_models.py").open("a") as file:
        file.write("# retrained\n")


def test_updates_and_a_rollback_of_one_project_leave_the_others_as_they_are(fleet, cluster):
    run(fleet, *UP)
    first = served(cluster)
    assert {name: entry["route_prefix"] for name, entry in cluster.running.items()} == {n: f"/{n}" for n in PEAK_PER_S}

    def changed():
        return {name for name, state in served(cluster).items() if state != first[name]}

    # The command for one project deploys its part of the fleet, and not its neighbor's edit.
    retrain(fleet, "reviews")
    retrain(fleet, "risk")
    run(fleet, *UP, "reviews")
    assert changed() == {"reviews"}
    assert plan_of(cluster, "reviews").tenancy == plan_of(cluster, "intent").tenancy

    run(fleet, "up", "reviews", "--rollback")
    run(fleet, *UP)
    assert changed() == {"risk"}

    run(fleet, "up", "reviews", "--resume")
    assert changed() == {"reviews", "risk"}
    assert plan_of(cluster, "reviews").tenancy is not None

    run(fleet, "down")
    assert not cluster.running


def test_a_pinned_release_fits_although_its_router_ran_on_a_head_of_another_type(fleet):
    folder = FleetFolder(fleet)
    planned = folder.plan()
    part = planned.tenants["reviews"].plan
    served = with_router_on(part, folder.projects["reviews"].prices.offer("c7i.xlarge"))

    assert folder.plan({"reviews": _as_planned(served, planned)}).node_counts == planned.node_counts


def test_serve_run_deploys_every_project_and_the_bill_counts_the_nodes_once(fleet, cluster):
    cluster.serve_run(SimpleNamespace(folder=fleet))
    assert cluster.running.keys() == PEAK_PER_S.keys()

    start_s = ledger_case.START_S
    for name in PEAK_PER_S:
        plan = plan_of(cluster, name)
        spans = [NodeSpan(n.node_type, n.count, n.usd_per_hour, start_s, start_s + 3600) for n in plan.nodes]
        ledgers = fleet / name / ".coe/ledger"
        ledgers.mkdir(exist_ok=True)
        answer = Answer("q", start_s, start_s + 0.1, 0, 0, 2.0, False)
        ledger_case.write(ledgers, [*spans, answer], name="run", cluster="one", plan=plan)

    bill = run(fleet, "report", "--json").json()
    planned = run(fleet, "plan", "--json").json()["nodes"]
    assert {name: row["node_hours"] for name, row in bill["nodes"].items()} == pytest.approx(
        {nodes["node_type"]: nodes["count"] for nodes in planned}
    )
    assert bill["services"].keys() == PEAK_PER_S.keys()
    assert bill["saved_usd"] is not None, "the baselines have a cost far below the planned load too"


def test_every_entrance_of_a_fleet_passes_the_gate(fleet, cluster):
    tiers = [{"ask": ["small"], "answer_if": "confidence >= 0.99"}, "large"]
    edit(fleet / "risk", cascade=tiers, promise={"differs": "at most 4% from large", "p99": "1 s", "load": "10/s"})
    project = coe.open(fleet / "risk")
    write_audits(project, project.plan())

    for words in (UP, ("plan", "--write", "cluster")):
        assert "Live audits refute" in attempt(fleet, *words).error
    with pytest.raises(coe.CoeError, match="Live audits refute"):
        cluster.serve_run(SimpleNamespace(folder=fleet))

    assert "risk" not in cluster.running
    assert not (fleet / "cluster").exists()


def test_nothing_is_deployed_without_the_nodes_or_with_a_shared_route(fleet, cluster):
    cluster.missing_nodes = {"g4dn.xlarge": 1}
    assert "lacks 1 x g4dn.xlarge" in attempt(fleet, *UP).error

    edit(fleet / "risk", service={"route_prefix": "/intent"})
    assert "must differ from that of intent" in attempt(fleet, *UP).error
    assert not cluster.running


@pytest.mark.usefixtures("cluster")
def test_what_needs_one_application_is_refused_with_a_command_that_works(fleet):
    assert "coe up risk --rollback" in attempt(fleet, "up", "--rollback").error
    assert "coe report risk --query q1" in attempt(fleet, "report", "--query", "q1").error
    assert "serve run coe.serve:app project=." in attempt(fleet, "up", "--local").error

    with pytest.raises(coe.InvalidInput, match="a builder returns one application"):
        serve._build_project(serve.ProjectArgs(project=str(fleet)))


def test_cluster_files_launch_the_fleets_nodes_and_serve_each_project_from_its_own_files(fleet, monkeypatch):
    for name in PEAK_PER_S:
        edit(fleet / name, service={"kubernetes": {"ledger_volume": None}, "access": {"anyone": True}})
    (fleet / "risk/requirements.txt").write_text("left-pad==1.0\n")
    run(fleet, "plan", "--write", "cluster")

    def read(name):
        return yaml.safe_load((fleet / "cluster" / name).read_text())

    planned = run(fleet, "plan", "--json").json()["nodes"]
    groups = read("aws.yaml")["available_node_types"].values()
    assert 1 + sum(group["max_workers"] for group in groups) == sum(nodes["count"] for nodes in planned)
    assert "left-pad==1.0" in (fleet / "cluster/requirements.txt").read_text()

    in_pods = yaml.safe_load(read("rayservice.yaml")["spec"]["serveConfigV2"])["applications"]
    assert [entry["runtime_env"]["working_dir"] for entry in in_pods] == [f"{PROJECT_URI}/{n}" for n in PEAK_PER_S]

    monkeypatch.setattr(serve, "upload_readable", lambda models, _: str(models))
    for entry in read("serve.yaml")["applications"]:
        args = serve._upload_models(serve.PlannedArgs(**entry["args"]), fleet / "cluster")
        (package,) = set(args.code.values())
        assert (fleet / package / f"{entry['name']}_models.py").exists()
        assert entry["route_prefix"] == f"/{entry['name']}"

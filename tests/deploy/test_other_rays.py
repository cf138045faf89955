"""Plans, cluster files and messages on a Ray that is older than the pinned one, or newer than any tested."""

from types import SimpleNamespace

import pytest
import yaml

import coe
from coe.cost.capacity import routers_needed
from coe.deploy import doctor
from coe.deploy.build import serve_config
from coe.deploy.image import PROJECT_URI
from coe.deploy.manifests.kuberay import ray_service
from coe.errors import InvalidInput, Unavailable
from coe.serve import PlannedArgs
from coe.serving import cluster_reader
from coe.serving.cluster import autoscaler, capabilities, private_api, private_controller
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_groups import FOLDER
from coe.serving.cluster.nodes import Node
from coe.serving.cluster.package import publish
from coe.types import Access
from tests.support.fleet_case import SETUP, aws_plan
from tests.support.gpu_project import write_gpu_project

pytestmark = pytest.mark.slow


@pytest.fixture
def install(monkeypatch):
    """Return a function that makes `coe` see other versions."""

    def pretend(ray):
        monkeypatch.setattr(capabilities, "_installed_version", {"ray": ray}.get)
        monkeypatch.setattr(capabilities, "_given_warnings", set())
        for capability in capabilities.CAPABILITIES:
            monkeypatch.setitem(vars(capability), "is_available", ray >= capability.since)

    return pretend


@pytest.mark.parametrize(("ray", "count"), [("2.57.0", 0), ("2.61.9", 0), ("2.99.0", 1), ("3.0.0.dev0", 1)])
def test_an_untested_ray_gets_one_warning(install, ray, count):
    install(ray)
    notes = []

    capabilities.warn_of_public_apis(notes.append)
    capabilities.warn_of_public_apis(notes.append)

    assert [f"ray {ray} is untested" in note for note in notes] == [True] * count


def test_nothing_runs_inside_the_controller_of_an_untested_ray(install, monkeypatch):
    install("2.99.0")
    monkeypatch.setattr(private_api, "serve_controller", pytest.fail)

    with pytest.raises(Unavailable, match="pip install 'ray==2"):
        private_controller.cancel_compaction()


def test_a_missing_private_name_is_an_error_with_a_remedy(monkeypatch):
    monkeypatch.setitem(private_api.PRIVATE_NAMES, "Node", "ray._private.node:Renamed")

    with pytest.raises(Unavailable, match="node.Renamed.*upgrade coe"):
        private_api.skip_node_step("start_api_server")


def test_a_folder_in_the_image_is_refused_with_the_version_that_reads_it(install, tmp_path):
    install("2.58.2")

    with pytest.raises(InvalidInput, match="service.code.*needs Ray 2.60 or later, but 2.58.2"):
        publish(tmp_path, "local:///models")


def test_the_head_pod_of_an_older_ray_uploads_the_models(install):
    install("2.57.0")
    plan = aws_plan()
    config = serve_config(plan, ledger_dir=None, access=Access(anyone=True), package=PROJECT_URI, grpc_port=9000)

    text = ray_service(plan, config, SETUP)["spec"]["serveConfigV2"]

    (application,) = yaml.safe_load(text)["applications"]
    assert (application["import_path"], PlannedArgs(**application["args"]).folder) == ("coe.serve:planned", FOLDER)
    assert "local://" not in text
    assert "enable_reflection" not in text


@pytest.mark.parametrize(("ray", "versions"), [("2.57.1", {"2.58", "2.60"}), ("2.60.0", set())])
def test_the_doctor_names_the_versions_that_bring_more(install, ray, versions):
    install(ray)
    remedies = {finding.remedy for finding in doctor._missing_capabilities(ray)}

    assert remedies == {f"upgrade to Ray {version} or later" for version in versions}


def test_the_slower_path_is_planned_with_more_routers(install, tmp_path):
    folder = write_gpu_project(tmp_path / "shop", machines=["aws/g4dn.xlarge"])

    def routers(ray):
        install(ray)
        workload = coe.open(folder).stages.requirements.workload("4000/s")
        return routers_needed(workload, [(4000, 32)])

    assert 1 == routers("2.60.0") < routers("2.99.0")


def test_public_apis_show_when_a_node_of_an_autoscaler_joins(install, monkeypatch):
    def entry(name):
        labels = {autoscaler.GROUP_LABEL: "gpus"}
        return {"NodeID": name, "Alive": True, "NodeManagerAddress": "", "Labels": labels, "Resources": {}}

    install("2.99.0")
    nodes = [entry("old")]
    monkeypatch.setattr("ray.nodes", lambda: nodes)
    monkeypatch.setattr(cluster_reader, "now_s", lambda: 100.0)
    monkeypatch.setattr(cluster_reader, "application_details", dict)

    reader = cluster_reader.PublicClusterReader("shop")
    reader.read_snapshot()
    nodes.append(entry("new"))
    reader.read_snapshot()
    monkeypatch.setattr(cluster_reader, "now_s", lambda: 200.0)
    snapshot = reader.read_snapshot()

    assert {each.node.id: each.start_s for each in snapshot.nodes} == {"old": 0.0, "new": 100.0}
    assert snapshot.autoscaler is not None


@pytest.mark.parametrize(("environment", "count"), [({}, 1), ({"INVOCATION_ID": "1"}, 0)])
def test_the_doctor_asks_for_a_supervisor_only_behind_a_link(monkeypatch, tmp_path, environment, count):
    plan = aws_plan()
    offers = tuple(
        o.model_copy(update={"site": "cloud" if o.node_type == "g5.xlarge" else "store"}) for o in plan.offers
    )
    workload = plan.workload.model_copy(update={"sites": SimpleNamespace(ingress="store")})
    monkeypatch.setattr(
        doctor.files, "read", lambda *_: plan.model_copy(update={"offers": offers, "workload": workload})
    )

    entries = (Node(o.node_type, "", {NODE_TYPE_LABEL: o.node_type}, {}) for o in offers)
    findings = doctor._unsupervised_sites(tmp_path, tuple(doctor._node(entry, ({}, environment)) for entry in entries))

    assert ["(g5.xlarge)" in finding.text for finding in findings] == [True] * count

"""Projects are planned, matched and priced on nodes that declare only a part of their machines."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import pytest
import yaml

import coe
from coe.deploy.room import Demand, Room
from coe.deploy.services.deployable import deployable
from coe.deploy.up import target_nodes
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import InvalidInput, Unavailable
from coe.io.storage import files
from coe.serving.app import CascadeArgs, _ApplicationBuilder
from coe.serving.cluster import service
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.nodes import is_selected
from coe.types import Plan
from tests.support.public_clusters import A10G, CLUSTERS, L4, Group, logical_nodes, machines_of, write_filling_project

pytestmark = pytest.mark.slow

FORMS = pytest.mark.parametrize("form", ["cluster", "list"])
HEAD = Group("aws/c7i.xlarge", 1, 0)
SMALL_POD = Group("aws/g5.2xlarge", 1, 2, gpu=A10G)
HALVES = [HEAD, Group("gcp/g2-standard-24", 1 / 2, 10, gpu=L4, count=2)]
NEEDS_CPUS = {
    "promise": {"accuracy": "within 2% of large", "p99": "5 s", "load": "100/s"},
    "timings": {"small": {"core": {1: "12 ms", 4: "48 ms"}}, "large": {"core": {1: "9 s"}, "A10G": {1: "1 ms"}}},
}


@pytest.fixture
def project_on(tmp_path, monkeypatch):
    """Return a function that opens a project on a cluster of logical nodes."""

    def open_project(groups, form, *, listed=None, label="", **settings):
        nodes = logical_nodes(groups)
        if label:
            nodes[1:] = [replace(node, labels={**node.labels, NODE_TYPE_LABEL: label}) for node in nodes[1:]]

        monkeypatch.setattr(service, "connected", lambda _: nullcontext())
        monkeypatch.setattr(service.ray, "nodes", lambda: [{"Labels": node.labels} for node in nodes])
        monkeypatch.setattr(service, "read_nodes", lambda: nodes)
        monkeypatch.setattr(service, "routers_may_be_apart", lambda _: False)
        monkeypatch.setattr(target_nodes, "connected_nodes", lambda *_: nodes)

        names = listed or machines_of(groups)
        machines = {"cluster": names} if form == "cluster" else names
        return coe.open(write_filling_project(tmp_path / "shop", groups, machines=machines, **settings))

    return open_project


def fit(source):
    """Return the deployed plan and the notes, after placing every replica as Ray would."""
    notes = []
    target = target_nodes.choose_target(source, is_local=False, needs_nodes=True, notify=notes.append)
    builder = _ApplicationBuilder(CascadeArgs(plan=target.plan), target.places, None, "", False, "")

    room = Room.of(target.places.all_nodes)
    for placement in target.plan.placements:
        demand = Demand.of(placement.deployment, builder._model_resources(placement))
        room = room.with_new(placement.deployment, demand, placement.replicas)
        assert room is not None, placement

        selected = [node for node in target.places.all_nodes if is_selected(node.labels, demand.selector)]
        assert {node.reported_gpu for node in selected} <= {"", target.plan.offer(placement.node_type).accelerator}
    return target.plan, "\n".join(notes)


@FORMS
@pytest.mark.parametrize("name", CLUSTERS)
def test_a_public_cluster_costs_its_shares_of_the_list_prices(project_on, name, form):
    groups = CLUSTERS[name]
    project = project_on(groups, form)

    project.check()
    plan, notes = fit(deployable(project))

    assert plan.cost.usd_per_hour_allocation == pytest.approx(sum(group.usd_per_hour for group in groups)), notes
    assert "warning" not in notes
    if form == "cluster":  # the check leaves out a head that it does not need
        with_gpus = sum(group.usd_per_hour for group in groups if group.gpu)
        assert project.plan().cost.usd_per_hour_allocation == pytest.approx(with_gpus)


@FORMS
@pytest.mark.parametrize("label", ["", "g2-standard-24"])
def test_two_pods_cost_one_machine_with_one_disk(project_on, form, label):
    (machine,) = coe.machines(["gcp/g2-standard-24"]).offers

    plan, _ = fit(deployable(project_on(HALVES, form, listed=["gcp/g2-standard-24"], label=label)))

    assert plan.node_counts == {"g2-standard-24-1gpu": 2}
    assert round(730 * plan.cost.usd_per_hour_allocation) == 1461
    assert plan.charges_usd(plan.node_counts) == pytest.approx(machine.charges_usd_per_hour)
    assert plan.baseline.cost.usd_per_hour_allocation == pytest.approx(machine.usd_per_hour / 2)
    assert plan.saving_steps


@FORMS
@pytest.mark.parametrize("cpus", [0, 2])
def test_a_model_moves_to_the_node_that_has_the_cpus(project_on, form, cpus):
    groups = [HEAD, replace(SMALL_POD, cpus=cpus), Group("aws/c7i.xlarge", 1, 4)]

    source = deployable(project_on(groups, form, **NEEDS_CPUS))
    plan, _ = fit(source)
    rolled_back, _ = fit(replace(source, record=source.record.with_plan(plan), results=None))

    assert rolled_back == plan
    assert "small@c7i.xlarge" in {placement.deployment for placement in plan.placements}


def test_too_few_cpus_are_named_as_the_obstacle(project_on):
    project = project_on([HEAD, replace(SMALL_POD, cpus=1)], "list", **NEEDS_CPUS)

    with pytest.raises(Unavailable, match=r"CPU for small on g5.2xlarge, but its only node declares 1 A10G and 1 CPU"):
        fit(deployable(project))


def test_without_the_data_a_plan_runs_on_pods_if_its_replicas_fit(project_on):
    source = replace(deployable(project_on(HALVES, "list", listed=["gcp/g2-standard-24"])), results=None)

    plan, notes = fit(source)

    assert plan == source.plan
    assert "billed as whole nodes of g2-standard-24" in notes


def test_a_list_that_fits_no_node_is_not_asked_for_again(project_on):
    with pytest.raises(InvalidInput, match="a node with 1 L4 and 10 CPUs fits none of the listed"):
        project_on(HALVES, "cluster", listed=["aws/g5.xlarge"]).check()


@pytest.mark.parametrize(("form", "version"), [("cluster", 2), ("list", 1)])
def test_only_a_plan_with_pods_has_a_new_version_and_a_note_on_its_launcher_file(project_on, tmp_path, form, version):
    project = project_on(HALVES, form, listed=["gcp/g2-standard-24"])

    files.write(tmp_path / "plan.yaml", project.plan())
    notes = write_cluster_files(project, tmp_path / "cluster")

    assert yaml.safe_load((tmp_path / "plan.yaml").read_text())["version"] == version
    assert files.read(tmp_path / "plan.yaml", Plan) == project.plan()
    assert "machineType: g2-standard-24\n" in (tmp_path / "cluster/gcp.yaml").read_text()
    assert ("at 2 times the planned price" in " ".join(notes)) == (version == 2)


def test_a_cluster_from_the_files_of_a_plan_with_pods_is_recognized(project_on):
    project = project_on(HALVES, "cluster", listed=["gcp/g2-standard-24"], label="g2-standard-24-1gpu")

    plan, _ = fit(deployable(project))

    assert plan.node_counts == {"g2-standard-24-1gpu": 2}

"""A cheaper fleet with a second router must not stop a project without tokens from deploying."""

import pytest

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.project.check.fleet_notes import solver_notes
from tests.journeys.commands import run
from tests.support.planning.timed_starter import write_project

pytestmark = pytest.mark.slow


def open_project(folder, **settings):
    timings = {"large": {"T4": {1: "18 ms", 4: "69 ms", 16: "274 ms"}, "core": {1: "1 s"}}}
    promise = {"accuracy": "within 2% of large", "p99": "46 ms", "load": "2640/s"}
    keys = {"timings": timings, "machines": ["aws/g4dn.xlarge"], "promise": promise}
    return coe.open(write_project(folder, {"large": 0.05}, **keys, **settings))


def test_a_second_router_is_only_advice_until_the_service_has_tokens(tmp_path):
    project = open_project(tmp_path / "project")
    single = project.plan()
    write_cluster_files(project, tmp_path / "single")

    run(project.folder, "token", "new", "--name", "anna", "--add", "tokens.yaml")
    project = open_project(tmp_path / "project", service={"access": {"tokens": "tokens.yaml"}})
    several = project.plan()
    write_cluster_files(project, tmp_path / "several")

    assert (single.router.replicas, several.router.replicas) == (1, 2)
    assert not list(solver_notes(several))

    saving = 1 - several.node_counts["g4dn.xlarge"] / single.node_counts["g4dn.xlarge"]
    (note,) = solver_notes(single)
    assert saving > 0
    assert f"{saving:.1%} less" in note
    assert "`service: {access: {tokens: tokens.yaml}}`" in note

"""Plans for GPU servers: the GPUs that they leave free, and the highest load."""

from __future__ import annotations

import pytest

import coe
from coe.errors import Infeasible
from coe.placement.solver.packing import pack_nodes, planned_gpus
from tests.support.gpu_project import write_gpu_project

pytestmark = pytest.mark.slow

TIMINGS = {"small": {"T4": {1: "0.5 ms"}}, "large": {"T4": {1: "10 ms"}, "L4": {1: "2 ms"}}}
"""At the target utilization, one T4 carries 60 queries/s of the large model."""
SERVER = {"vcpus": 32, "memory_gib": 128, "usd_per_hour": 2.0, "quota": 1}
EIGHT_T4 = {**SERVER, "accelerator": "T4", "accelerators_per_node": 8}


def open_project(tmp_path, load, server=EIGHT_T4, **settings):
    timings = {model: {**times, "core": {1: "5 s"}} for model, times in TIMINGS.items()}
    promise = {"accuracy": "within 2% of large", "p99": "1 s", "load": load}
    machines = [{"server": server}]
    return coe.open(
        write_gpu_project(tmp_path / "shop", machines=machines, timings=timings, promise=promise, **settings)
    )


@pytest.mark.parametrize(
    ("load", "scaling"), [("100/s", False), ("100/s", True), ({"mean": "50/s", "peak": "100/s"}, True)]
)
def test_cascade_that_fits_one_gpu_leaves_the_others_free(tmp_path, load, scaling):
    plan = open_project(tmp_path, load, service={"scaling": scaling}).plan()

    (node,) = pack_nodes(plan)
    assert {device for _, device in node.replicas} == {0}


def test_one_fast_gpu_replaces_several_slow_ones_of_the_same_server(tmp_path):
    server = {**SERVER, "accelerators": {"T4": 4, "L4": 2}}

    assert planned_gpus(open_project(tmp_path, "200/s", server, cascade=["large"]).plan()) == {"server-L4": 1}


def test_check_compares_free_gpus_and_the_highest_load_with_the_reference(tmp_path):
    project = open_project(tmp_path, "140/s", EIGHT_T4 | {"quota": 2})
    check = project.check()
    fleet = check.as_dict()["owned_fleet"]

    assert "Free GPUs: 15 of 16 T4 (large alone: 13 of 16 T4)." in str(check)
    assert "Unused GPUs: 15 x T4 of server" in str(check)
    assert "cascade: [large]" not in str(check)
    assert 16 * 60 / 1.1 < fleet["reference"]["max_load_per_s"] <= 16 * 60

    highest_per_s = fleet["plan"]["max_load_per_s"]
    assert project.plan(load=highest_per_s).nodes[0].count == 2
    with pytest.raises(Infeasible):
        project.plan(load=1.1 * highest_per_s)


def test_check_says_if_only_the_cascade_fits(tmp_path):
    check = open_project(tmp_path, "100/s", EIGHT_T4 | {"accelerators_per_node": 1}).check()

    assert "Free GPUs: 0 of 1 T4 (large alone: no plan at this load)." in str(check)
    assert 60 / 1.1 < check.owned_fleet.reference.max_load_per_s <= 60

"""Projects whose CPU models run on the vCPUs of GPU nodes, and autoscaling that never costs more than a fixed fleet."""

import numpy as np
import pytest
import yaml

import coe
from coe.errors import InvalidInput
from coe.project.keys.placement_key import plan_as_yaml
from coe.router.scaling import replica_bounds
from tests.support.starter_case import write_quick_starter

pytestmark = pytest.mark.slow


def open_project(folder, load="1500/s", **changes):
    if not (folder / "coe.yaml").exists():
        write_quick_starter(folder)

    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings.pop("escalate_on", None)
    settings["machines"] = ["aws/g6.xlarge"]
    settings["cascade"] = [{"ask": ["first", "second", "third"], "answer_if": "all agree"}, "large"]
    settings["timings"]["large"] = {"core": {1: "400 ms"}, "L4": {1: "6 ms", 32: "60 ms"}}
    settings["promise"]["load"] = load
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings | changes, sort_keys=False))
    return coe.open(folder)


def test_one_gpu_node_serves_the_cascade_and_its_placement_can_be_written(tmp_path):
    plan = open_project(tmp_path).plan()
    assert [(node.node_type, node.count) for node in plan.nodes] == [("g6.xlarge", 1)]
    assert [placement.on_vcpus for placement in plan.placements] == [True, True, True, False]

    written = yaml.safe_load(plan_as_yaml(plan))["placement"]
    assert open_project(tmp_path, placement=written).plan().placements == plan.placements

    short = {"first": "CPU", "second": "aws/g6.xlarge", "third": {"share": 0.5}, "large": "aws/g6.xlarge"}
    assert open_project(tmp_path, placement=short).plan().nodes == plan.nodes

    with pytest.raises(InvalidInput, match="write `first: CPU`"):
        open_project(tmp_path, placement={"first": "L4"}).plan()


def test_cpu_in_a_placement_still_means_a_listed_cpu_node(tmp_path):
    plan = open_project(tmp_path, machines=["aws/g6.xlarge", "aws/c7i.large"], placement={"first": "CPU"}).plan()

    assert {p.node_type for p in plan.placements if p.member == "first"} == {"c7i.large"}


def test_floor_absorbs_the_burst_after_a_dip_unless_the_user_set_one(tmp_path):
    open_project(tmp_path)
    rate_per_s = np.tile([*[3000] * 30, *[1200] * 5, 4200], 8)
    rows = "".join(f"{600 * n},{600 * rate}\n" for n, rate in enumerate(rate_per_s))
    (tmp_path / "load.csv").write_text("t_s,requests\n" + rows)

    plan = open_project(tmp_path, "load.csv", service={"scaling": True}).plan()
    month = plan.month
    assert month.autoscaled.usd <= month.fixed.usd + 0.01
    assert month.single_autoscaled.usd <= month.single_fixed.usd + 0.01
    assert max(month.headroom.late, month.single_headroom.late) <= 0.01
    assert replica_bounds(plan, plan.placements[-1], month.scaling).minimum > 1

    # A plain `min_replicas: 1` repeats the default, and so counts as unset.
    plan = open_project(tmp_path, "load.csv", service={"scaling": {"min_replicas": {"large": 1}}}).plan()
    assert {placement.min_replicas for placement in plan.placements} == {1}

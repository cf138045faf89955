"""The planner picks instance types from a cloud, and `coe check` advises on an explicit list."""

from __future__ import annotations

import re

import numpy as np
import pytest
import yaml
from onnx import TensorProto, helper, numpy_helper, save
from onnxruntime.quantization import quantize_dynamic

import coe
from coe.cli.main import run
from coe.cost import machines
from coe.cost.catalog import bundled_catalog
from coe.deploy.services.regions import split_by_region
from coe.members.devices import local_hardware
from tests.support.gpu_project import write_gpu_project

pytestmark = pytest.mark.slow

PROMISE = {"accuracy": "within 2% of large", "p99": "1 s", "load": "5000/s"}


@pytest.fixture
def open_with(tmp_path):
    """Return a function that changes keys of one project, and opens it."""
    path = write_gpu_project(tmp_path / "shop", promise=PROMISE) / "coe.yaml"

    def change(**keys):
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | keys))
        return coe.open(path.parent)

    return change


@pytest.fixture
def reload_prices(tmp_path, monkeypatch):
    """Give the test its own user price list, and return a function that reads it again."""

    def reload():
        machines.price_list.cache_clear()
        bundled_catalog.cache_clear()

    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    yield reload
    reload()


def usd(project):
    return coe.monthly(project.plan()).usd


def test_the_named_type_saves_what_was_estimated_and_the_cloud_costs_no_more(open_with):
    listed = ["aws/g6.xlarge", "aws/c7i.large"]
    check = open_with(machines=listed).check()
    assert "\nTip: Add aws/g4dn.xlarge to `machines`" in str(check)

    extended = open_with(machines=[*listed, "aws/g4dn.xlarge"])
    estimated_usd = check.as_dict()["cheaper_types"]["usd_per_month"]
    assert usd(extended) == pytest.approx(estimated_usd)
    assert extended.check().cheaper_types is None

    cloud = open_with(machines="aws")
    assert usd(cloud) <= estimated_usd
    assert "Unused GPU" not in str(cloud.check())


def test_an_autoscaled_project_is_advised_of_a_type_that_can_shrink_with_the_load(open_with):
    """One e2-standard-8 has the lowest invoice at the peak, but costs more over a day than the listed type."""
    project = open_with(
        machines=[{"gcp/e2-standard-2": 0.09}],
        timings={"small": {"core": {1: "0.03 ms"}}, "large": {"core": {1: "20 ms"}}},
        promise=PROMISE | {"load": {"mean": "300/s", "peak": "600/s"}},
        service={"scaling": True},
    )
    check = project.check()

    assert check.cheaper_types.usd_per_month < 0.9 * coe.monthly(check.plan).usd


@pytest.mark.parametrize("instance_type", ["aws/g6.xlarge", "gcp/g2-standard-4"])
def test_spot_without_a_price_gives_an_entry_that_lowers_the_rent(open_with, instance_type):
    before = open_with(machines=[instance_type], promise=PROMISE | {"spot": 0.7}).check()
    entry = re.search(r"`spot` has no effect.*?`([^`]*-spot[^`]*)`", str(before))[1]

    after = open_with(machines=[instance_type, yaml.safe_load(entry)])
    assert usd(after) < coe.monthly(before.plan).usd


def test_imported_spot_prices_reach_a_project(open_with, reload_prices, tmp_path):
    catalog = tmp_path / "vms.csv"
    catalog.write_text(
        "InstanceType,AcceleratorName,AcceleratorCount,vCPUs,MemoryGiB,GpuInfo,Price,SpotPrice,Region,"
        "AvailabilityZone\n"
        "g4dn.xlarge,T4,1.0,4.0,16.0,,0.526,0.21,us-east-1,use1-az2\n"
        "g4dn.xlarge,T4,1.0,4.0,16.0,,0.526,0.19,us-east-1,use1-az4\n"
        "g4dn.xlarge,T4,1.0,4.0,16.0,,0.579,0.3,ap-south-1,aps1-az2\n"
    )
    options = ["--provider", "aws", "--date", "2026-01-01", "--apply"]
    assert run(["import", "prices", "skypilot", str(catalog), *options]) == 0
    reload_prices()

    plan = open_with(machines="aws", promise=PROMISE | {"spot": 0.7}).plan()
    assert {node.market for node in plan.nodes} == {"on_demand", "spot"}
    assert plan.offer("g4dn.xlarge-spot").usd_per_hour == 0.21


def test_a_retired_type_is_planned_if_named_and_gets_a_warning(open_with):
    timings = {model: {"V100-16GB": {1: "1 ms", 16: "2 ms"}} for model in ("small", "large")}

    assert "aws/p3.2xlarge is retired" in str(open_with(machines=["aws/p3.2xlarge"], timings=timings).check())


def test_a_type_that_is_not_launched_on_demand_gets_a_warning(open_with):
    timings = {model: {"H100-80GB": {1: "1 ms", 16: "2 ms"}} for model in ("small", "large")}

    notes = open_with(machines=["gcp/a3-highgpu-1g"], timings=timings).check().notes

    assert "add `gcp/a3-highgpu-1g-spot`" in next(str(n) for n in notes if n.code == "spot_only_instance_type")


@pytest.mark.parametrize("cloud", ["aws", "gcp"])
def test_cluster_files_have_only_the_chosen_types(open_with, tmp_path, cloud):
    project = open_with(machines=cloud)
    assert run(["plan", str(project.folder), "--write", str(tmp_path / "cluster")]) == 0

    text = (tmp_path / f"cluster/{cloud}.yaml").read_text() + (tmp_path / "cluster/serve.yaml").read_text()
    named = {offer.node_type for offer in project.prices.offers if re.search(rf"{offer.node_type}\b", text)}
    assert {node.node_type for node in project.plan().nodes} <= named
    assert len(named) < 10


def test_placement_keeps_the_quota_of_a_pattern(open_with):
    project = open_with(machines=["aws", {"aws/g6.*": {"quota": 3}}], placement={"large": "aws/g6.xlarge"})

    assert project.prices.offer("g6.xlarge").quota == 3


def test_each_region_gets_the_types_of_its_cloud(open_with):
    parts = split_by_region(open_with(machines=["aws", "gcp"]), "us-east-1=50%,us-central1=50%")

    assert [{offer.provider for offer in part.plan().offers} for part in parts] == [{"aws"}, {"gcp"}]


def test_a_quantized_file_gets_a_warning_on_a_cpu_without_vnni(open_with, tmp_path, monkeypatch):
    nodes = [helper.make_node("MatMul", ["x", "w"], ["z"]), helper.make_node("Softmax", ["z"], ["p"])]
    inputs = [helper.make_tensor_value_info("x", TensorProto.FLOAT, [None, 3])]
    outputs = [helper.make_tensor_value_info("p", TensorProto.FLOAT, [None, 2])]
    weights = [numpy_helper.from_array(np.array([[4, -4]] * 3, dtype=np.float32), "w")]
    graph = helper.make_graph(nodes, "linear", inputs, outputs, weights)
    save(helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)]), tmp_path / "shop/a.onnx")
    quantize_dynamic(tmp_path / "shop/a.onnx", tmp_path / "shop/b.onnx")
    monkeypatch.setattr(local_hardware, "has_fast_int8", lambda: True)

    def warns(file, instance_type):
        keys = {"cascade": ["large"], "timings": {}, "promise": PROMISE | {"load": "1/s"}}
        return "VNNI" in str(open_with(models={"large": file}, machines=[instance_type], **keys).check())

    assert warns("b.onnx", "aws/c6a.xlarge")
    assert warns("b.onnx", "aws/c7i.xlarge") is False
    assert warns("a.onnx", "aws/c6a.xlarge") is False

"""A plan over two regions has each one's prices and quotas."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import yaml

import coe
from coe.cli.main import run
from coe.deploy.services import regions
from coe.errors import Infeasible, InvalidInput

EAST, WEST = "us-east-1", "eu-central-1"


def test_instance_type_has_a_separate_price_in_each_region() -> None:
    found = coe.machines(
        [
            "aws/g6.xlarge",
            *({name: {"usd_per_hour": 1.0, "region": WEST}} for name in ("aws/g6.xlarge", "aws/c6a.large")),
        ]
    )
    assert {(o.instance_type or o.node_type, o.region) for o in found.offers} == {
        ("g6.xlarge", EAST),
        ("g6.xlarge", WEST),
        ("c6a.large", WEST),
    }
    with pytest.raises(InvalidInput, match="has a list price only for us-east-1"):
        coe.machines([{"aws/c7i.large": {"region": WEST}}])


@pytest.mark.slow
def test_cheaper_region_serves_as_much_as_its_quota_allows(
    starter: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = Path(shutil.copytree(starter, tmp_path / starter.name))
    file = yaml.safe_load((folder / "coe.yaml").read_text())
    # stated times, so that half the load needs fewer machines on every processor
    file["timings"] = {name: {"core": {1: "0.1 ms", 64: "0.5 ms"}} for name in file["models"]}
    file["timings"]["large"] = {"core": {1: "4 ms", 64: "250 ms"}}

    def with_quota(quota: int | None) -> coe.Project:
        there = {"usd_per_hour": 0.5, "region": WEST}
        file["machines"] = [{"aws/c7i.large": {"usd_per_hour": 0.05, "quota": quota}}, {"aws/c7i.large": there}]
        (folder / "coe.yaml").write_text(yaml.safe_dump(file, sort_keys=False))
        return coe.open(folder)

    file["promise"]["load"], file["service"] = (
        "8000/s",
        {"access": {"anyone": True}, "billing": {"tags": {"Team": "a"}}},
    )
    (half,) = regions.RegionalProject(with_quota(None), EAST, 0.5).plan().nodes
    project = with_quota(half.count)
    monkeypatch.setattr(regions, "LOAD_STEPS", 2)
    east, west = regions.split_by_region(project, f"{EAST},{WEST}")
    assert (east.share, west.share) == (0.5, 0.5)
    assert west.plan().cost.usd_per_hour_allocation == pytest.approx(10 * east.plan().cost.usd_per_hour_allocation)
    with pytest.raises(Infeasible, match="100% of the load in us-east-1"):
        regions.split_by_region(project, EAST)
    for wrong in (f"{EAST}=50%,{WEST}=40%", f"{EAST}=50%,{WEST}", f"{EAST},{EAST}", "mars", ""):
        with pytest.raises(InvalidInput, match="--regions"):
            regions.split_by_region(project, wrong)
    assert run(["plan", str(folder), "--regions", f"{EAST}=50%,{WEST}=50%", "--write", str(folder / "cluster")]) == 0
    launcher = yaml.safe_load((folder / "cluster" / WEST / "aws.yaml").read_text())
    node = launcher["available_node_types"][launcher["head_node_type"]]["node_config"]
    assert (launcher["provider"]["region"], node["InstanceType"]) == (WEST, "c7i.large")
    assert all({"Key": "Team", "Value": "a"} in each["Tags"] for each in node["TagSpecifications"])

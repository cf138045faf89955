"""Cluster files for routers that follow the load, behind a load balancer."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.deploy.build import serve_config, write_folder
from coe.types import Access, Plan, Scaling
from tests.support.fleet_case import SETUP, aws_plan, gcp_plan, shared_router_plan, snapshot


def config(plan: Plan, scaling: Scaling | None, host: str = "0.0.0.0") -> dict[str, Any]:
    return serve_config(plan, ledger_dir=None, scaling=scaling, access=Access(anyone=True), host=host)


@pytest.mark.slow
@pytest.mark.parametrize(("cloud", "plan"), [("aws", aws_plan()), ("gcp", gcp_plan())])
def test_machines_are_rented_for_routers_alone_and_the_balancer_finds_all(
    cloud: str, plan: Plan, tmp_path: Path
) -> None:
    notes = write_folder(plan, config(plan, Scaling(min_replicas={"large": 2}, max_routers=4)), tmp_path, SETUP)
    assert any(f"up to 3 more {plan.router.node_type}" in note for note in notes)
    launcher, service, balancer = (
        yaml.safe_load((tmp_path / f"{name}.yaml").read_text()) for name in (cloud, "rayservice", "load-balancer")
    )
    types, cluster = launcher["available_node_types"].values(), service["spec"]["rayClusterConfig"]
    assert launcher["max_workers"] == sum(t["max_workers"] for t in types) == sum(t["min_workers"] for t in types) + 3
    assert cluster["enableInTreeAutoscaling"]
    for group in cluster["workerGroupSpecs"]:
        assert group["maxReplicas"] - group["minReplicas"] == 3 * (plan.router.node_type in group["labels"].values())
        assert (
            balancer["spec"]["selector"].items()
            <= (group["template"]["metadata"]["labels"] | {"ray.io/serve": "true"}).items()
        )
    assert "internal" in map(str.lower, balancer["metadata"]["annotations"].values())
    write_folder(plan, config(plan, Scaling(min_replicas={"large": 2})), tmp_path, SETUP)
    assert not (tmp_path / "load-balancer.yaml").exists()
    assert "Autoscaling" not in (tmp_path / "rayservice.yaml").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2])
def test_no_gpu_node_is_rented_for_a_router_that_shares_its_node(count: int, tmp_path: Path) -> None:
    plan = shared_router_plan(snapshot("g4dn.xlarge"), count)

    notes = write_folder(plan, config(plan, Scaling(max_routers=4)), tmp_path, SETUP)

    assert any(f"routers are limited to the plan's {count} x g4dn.xlarge" in note for note in notes)
    assert yaml.safe_load((tmp_path / "aws.yaml").read_text())["max_workers"] == count - 1
    cluster = yaml.safe_load((tmp_path / "rayservice.yaml").read_text())["spec"]["rayClusterConfig"]
    assert sum(group["maxReplicas"] for group in cluster["workerGroupSpecs"]) == count - 1
    assert (tmp_path / "load-balancer.yaml").exists() == (count > 1)


def test_cpu_nodes_are_rented_for_a_router_that_shares_its_node(tmp_path: Path) -> None:
    plan = shared_router_plan(snapshot("m7i.large"))

    notes = write_folder(plan, config(plan, Scaling(max_routers=4)), tmp_path, SETUP)

    assert any("up to 3 more m7i.large are rented" in note for note in notes)
    assert yaml.safe_load((tmp_path / "aws.yaml").read_text())["max_workers"] == 3


def test_routers_scale_by_themselves_only_where_other_machines_can_reach_them() -> None:
    found = [config(aws_plan(), Scaling(max_replicas=7), host) for host in ("0.0.0.0", "127.0.0.1")]
    assert [each["applications"][0]["args"].get("max_routers") for each in found] == [7, None]

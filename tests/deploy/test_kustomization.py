"""What platform teams expect of manifests: an image by its content, tokens in a Secret, a budget, and room for their patches."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.deploy.build import serve_config
from coe.deploy.image import PROJECT_URI
from coe.deploy.manifests.budgets import BUDGET
from coe.deploy.manifests.cluster_files import cluster_files
from coe.deploy.manifests.kuberay import check_ray_service, ray_service
from coe.deploy.manifests.kustomization import KUSTOMIZATION
from coe.serving.cluster.node_groups import TOKENS_THERE
from coe.types import Access, Plan
from tests.support.fleet_case import ROOT, SETUP, aws_plan, gcp_plan


def serve(plan: Plan, **options: Any) -> dict[str, Any]:
    return serve_config(plan, ledger_dir=None, access=Access(tokens=TOKENS_THERE), **options)


def templates(service: dict[str, Any]) -> list[dict[str, Any]]:
    cluster = service["spec"]["rayClusterConfig"]
    return [group["template"] for group in (cluster["headGroupSpec"], *cluster["workerGroupSpecs"])]


@pytest.mark.parametrize("plan", [aws_plan(), gcp_plan()], ids=["aws", "gcp"])
def test_secret_and_budget_are_those_of_the_pods(plan: Plan) -> None:
    found = cluster_files(plan, serve(plan), SETUP)
    everything, budget = (yaml.safe_load(found.texts[name]) for name in (KUSTOMIZATION, BUDGET))
    assert set(everything["resources"]) <= found.texts.keys()
    (secret,) = everything["secretGenerator"]
    assert found.service is not None
    for template in templates(found.service):
        assert template["spec"]["volumes"][0]["secret"]["secretName"] == secret["name"]
        assert budget["spec"]["selector"]["matchLabels"].items() <= template["metadata"]["labels"].items()
    assert budget["spec"]["minAvailable"] == sum(node.count for node in plan.nodes) - 1


@pytest.mark.slow
def test_the_image_has_a_new_tag_for_new_content_alone(tmp_path: Path) -> None:
    """A new tag must be built and pushed, so another price or load must not bring one."""
    plan, setup = aws_plan(), replace(SETUP, content="")
    (tmp_path / "nets.py").write_text("SCALE = 1")

    def image(plan: Plan) -> str:
        texts = cluster_files(plan, serve(plan, package=PROJECT_URI), setup, tmp_path).texts
        (name,) = {t["spec"]["containers"][0]["image"] for t in templates(yaml.safe_load(texts["rayservice.yaml"]))}
        assert f"docker build --platform linux/amd64 -t {name} ." in texts["Dockerfile"]
        return str(name)

    before = image(plan)
    busier = plan.model_copy(update={"workload": plan.workload.model_copy(update={"rate_per_s": 99.0})})
    assert busier.fingerprint() != plan.fingerprint()
    assert image(busier) == before
    (tmp_path / "nets.py").write_text("SCALE = 2")
    assert image(plan) != before


def test_a_head_with_a_redis_goes_on_where_it_was() -> None:
    plan = aws_plan()
    assert "gcsFaultToleranceOptions" not in ray_service(plan, serve(plan), SETUP)["spec"]["rayClusterConfig"]
    data = ray_service(plan, serve(plan), replace(SETUP, redis="redis.internal:6379"))
    check_ray_service(data)
    options = data["spec"]["rayClusterConfig"]["gcsFaultToleranceOptions"]
    assert options["redisAddress"] == "redis.internal:6379"
    assert options["redisPassword"]["valueFrom"]["secretKeyRef"] == {
        "name": "example-redis",
        "key": "password",
        "optional": True,
    }


def test_the_guides_overlay_names_fields_of_our_files() -> None:
    guide = (ROOT / "docs/operation/cluster-files.md").read_text()
    overlay = yaml.safe_load(guide.partition("```yaml\nresources: ")[2].partition("```")[0].join(["resources: ", ""]))
    data = yaml.safe_load((ROOT / "tests/golden/cluster_configs/aws/rayservice.yaml").read_text())
    name = templates(data)[0]["spec"]["containers"][0]["image"].partition(":")[0]
    assert [image["name"] for image in overlay["images"]] == [name]
    for path in overlay["replacements"][0]["targets"][0]["fieldPaths"]:
        *parts, _ = path.split(".")
        found: Any = data
        for part in parts:
            found = found[0] if part == "*" else found[part]
        assert "containers" in found

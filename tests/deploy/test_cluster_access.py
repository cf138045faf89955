"""Who may do what on a cluster that the generated files start."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from ray.autoscaler._private.util import prepare_config, validate_config

from coe.deploy.manifests.cloud_access import AWS_ACCESS, AWS_IMAGE, GCP_ACCESS
from coe.deploy.manifests.cluster_files import cluster_files
from coe.serving.cluster.node_groups import ClusterSetup
from coe.types import Plan
from tests.deploy.manifests_case import SERVE
from tests.support.fleet_case import SETUP, aws_plan, gcp_plan

pytestmark = pytest.mark.slow

PLANS = {"aws": aws_plan(), "gcp": gcp_plan()}
TOKEN = "~/.ray/auth_token"


@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
@pytest.mark.parametrize(("version", "ships_it"), [("2.60.0", False), ("2.61.0", True), ("2.100.0", True)])
def test_nobody_runs_code_without_rays_token(plan: Plan, version: str, ships_it: bool) -> None:
    """Ray 2.60 needs the token's file named; later `ray up` makes one and brings it to every node."""
    found = cluster_files(plan, SERVE, ClusterSetup(version, "py311"))
    assert found.launcher is not None
    assert found.service is not None
    assert "--env RAY_AUTH_MODE=token" in found.launcher["docker"]["run_options"]
    assert (found.launcher["file_mounts"].get(TOKEN) == TOKEN) is not ships_it
    text = found.texts[f"{found.launcher['provider']['type']}.yaml"]
    assert ("ray get-auth-token --generate" in text) is not ships_it
    assert found.service["spec"]["rayClusterConfig"]["authOptions"] == {"mode": "token"}
    assert "KubeRay 1.5.1 or newer" in found.texts["rayservice.yaml"]


def nodes(data: dict[str, Any]) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The settings of the head, and those of the workers."""
    kinds = dict(data["available_node_types"])
    return kinds.pop(data["head_node_type"])["node_config"], [kind["node_config"] for kind in kinds.values()]


def allowed(template: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """Action -> the statement that allows it to the head."""
    (policy,) = template["Resources"]["Role"]["Properties"]["Policies"]
    found = {}
    for statement in policy["PolicyDocument"]["Statement"]:
        actions = statement["Action"]
        found |= dict.fromkeys([actions] if isinstance(actions, str) else actions, statement)
    return found


def test_on_aws_only_you_reach_the_head_and_it_changes_only_its_own_machines() -> None:
    found = cluster_files(aws_plan(), SERVE, SETUP)
    assert found.launcher is not None
    template = yaml.safe_load(found.texts[AWS_ACCESS])
    assert "0.0.0.0/0" not in found.texts[AWS_ACCESS]
    rights = allowed(template)
    assert rights.keys() == {"ec2:DescribeInstances", "ec2:RunInstances", "ec2:CreateTags", "ec2:TerminateInstances"}
    assert rights["ec2:TerminateInstances"]["Condition"] == {
        "StringEquals": {"aws:ResourceTag/ray-cluster-name": "example"}
    }
    named = {r["Properties"].get("LaunchTemplateName"): r["Properties"] for r in template["Resources"].values()}
    head, workers = nodes(found.launcher)
    data = named[head["LaunchTemplate"]["LaunchTemplateName"]]["LaunchTemplateData"]
    assert data.keys() == {"ImageId", "SecurityGroupIds", "IamInstanceProfile"}
    for worker in workers:
        data = named[worker["LaunchTemplate"]["LaunchTemplateName"]]["LaunchTemplateData"]
        assert data == {"ImageId": {"Ref": "Image"}, "SecurityGroupIds": [{"Fn::GetAtt": ["Inside", "GroupId"]}]}


def test_rays_launcher_starts_machines_with_these_rights_and_makes_none_itself(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ray's own code, against a simulated AWS."""
    import boto3
    import moto

    for name, value in {"HOME": str(tmp_path), "AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    found = cluster_files(aws_plan(), SERVE, SETUP)
    assert found.launcher is not None
    with moto.mock_aws():
        from ray.autoscaler._private.aws.config import bootstrap_aws
        from ray.autoscaler._private.aws.node_provider import AWSNodeProvider

        region = found.launcher["provider"]["region"]
        here = [{"ParameterKey": "From", "ParameterValue": "203.0.113.7/32"}]
        image = boto3.client("ec2", region).describe_images()["Images"][0]["ImageId"]
        boto3.client("ssm", region).put_parameter(
            Name="/image", Value=image, Type="String"
        )  # AWS's own are not simulated
        boto3.client("cloudformation", region).create_stack(
            StackName="example",
            TemplateBody=found.texts[AWS_ACCESS].replace(AWS_IMAGE, "/image"),
            Parameters=here,
            Capabilities=["CAPABILITY_IAM"],
        )
        config = prepare_config(found.launcher)
        validate_config(config)
        config = bootstrap_aws(config)
        provider = AWSNodeProvider(config["provider"], config["cluster_name"])
        for name, kind in config["available_node_types"].items():
            provider.create_node(kind["node_config"], {"ray-user-node-type": name}, 1)
        ec2, iam = boto3.client("ec2", region), boto3.client("iam", region)
        groups = {g["GroupId"]: g["IpPermissions"] for g in ec2.describe_security_groups()["SecurityGroups"]}
        started = [i for r in ec2.describe_instances()["Reservations"] for i in r["Instances"]]
        assert len(iam.list_roles()["Roles"]) == 1
    assert [machine["ImageId"] for machine in started] == [image] * 3
    for machine in started:
        is_head = machine["InstanceType"] == "m7i.xlarge"
        open_to = [r["CidrIp"] for g in machine["SecurityGroups"] for p in groups[g["GroupId"]] for r in p["IpRanges"]]
        assert open_to == (["203.0.113.7/32"] if is_head else [])
        assert ("IamInstanceProfile" in machine) is is_head


GCLOUD = """#!/bin/sh
echo "$*" >> calls
case "$*" in *describe*) exit 1 ;; esac
"""


def test_on_google_cloud_only_the_head_has_rights_and_you_alone_reach_it(tmp_path: Path) -> None:
    found = cluster_files(gcp_plan(), SERVE, SETUP)
    assert found.launcher is not None
    head, workers = nodes(found.launcher)
    assert [a["scopes"] for a in head["serviceAccounts"]] == [["https://www.googleapis.com/auth/compute"]]
    assert not any("serviceAccounts" in worker or "tags" in worker for worker in workers)
    for name in ("gcp.yaml", GCP_ACCESS):
        (tmp_path / name).write_text(found.texts[name])
    (tmp_path / "gcloud").write_text(GCLOUD)
    (tmp_path / "gcloud").chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    subprocess.run(["sh", GCP_ACCESS, "my-project", "203.0.113.7/32"], cwd=tmp_path, env=environment, check=True)
    calls = (tmp_path / "calls").read_text().splitlines()
    (ssh,) = (call for call in calls if "tcp:22" in call)
    assert "--source-ranges=203.0.113.7/32" in ssh
    assert f"--target-tags={head['tags']['items'][0]}" in ssh
    assert not any("0.0.0.0/0" in call for call in calls)
    data = yaml.safe_load((tmp_path / "gcp.yaml").read_text())
    assert data["provider"]["project_id"] == "my-project"
    (account,) = nodes(data)[0]["serviceAccounts"]
    assert any(f"serviceAccount:{account['email']} --role=roles/compute.instanceAdmin.v1" in call for call in calls)
    validate_config(prepare_config(data))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["calls", "gcloud", GCP_ACCESS, "gcp.yaml"]


def test_machines_that_cannot_read_the_code_are_announced() -> None:
    application = {"name": "coe", "args": {"access": {"anyone": True}}}
    for place, told in (("s3://models/coe", True), ("local:///home/ray/deploy/project", False)):
        serve = {**SERVE, "applications": [{**application, "runtime_env": {"working_dir": f"{place}/coe-1.zip"}}]}
        notes = cluster_files(aws_plan(), serve, SETUP).notes
        assert any("aws.yaml: the nodes have no bucket access" in note and place in note for note in notes) is told

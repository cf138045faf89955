"""The network and the rights of the machines that `ray up` starts: `aws-access.yaml` and `gcp-access.sh`.

Left alone, Ray opens SSH to the whole internet, and lets the head change all machines and all storage of the account. Here the
head may start and end the machines of its own cluster; workers may do nothing in the cloud, and only the cluster reaches them.
"""

from __future__ import annotations

from typing import Any

from coe.serving.cluster.node_groups import cluster_name
from coe.types.servers import AnyPlan

AWS_ACCESS = "aws-access.yaml"
GCP_ACCESS = "gcp-access.sh"
AWS_IMAGE = "/aws/service/deeplearning/ami/x86_64/base-oss-nvidia-driver-gpu-ubuntu-22.04/latest/ami-id"
"""The parameter in which AWS names its current image with Docker and NVIDIA's driver. Ray's own default is of 2022."""
RAY_TAG = "ray-cluster-name"
"""The tag that Ray gives to every machine of a cluster."""
PROJECT = "PROJECT"
"""Stands for a project of Google Cloud that is still to be filled in."""
_SUBNET = "10.0.0.0/20"


def launch_template(plan: AnyPlan, *, is_head: bool) -> str:
    """The name of the EC2 launch template with the security groups of the head, or of the workers."""
    return f"{cluster_name(plan)}-{'head' if is_head else 'worker'}"


def aws_access(plan: AnyPlan) -> dict[str, Any]:
    """The template for CloudFormation. It asks for the addresses that may reach the head by SSH."""
    name = cluster_name(plan)
    inside, ssh = {"Fn::GetAtt": ["Inside", "GroupId"]}, {"Fn::GetAtt": ["Ssh", "GroupId"]}
    resources: dict[str, Any] = {
        "Inside": _resource("EC2::SecurityGroup", GroupDescription=f"{name}: its machines reach each other"),
        "InsideRule": _resource(
            "EC2::SecurityGroupIngress", GroupId=inside, IpProtocol="-1", SourceSecurityGroupId=inside
        ),
        "Ssh": _resource(
            "EC2::SecurityGroup",
            GroupDescription=f"{name}: SSH to the head",
            SecurityGroupIngress=[{"IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "CidrIp": {"Ref": "From"}}],
        ),
        "Role": _resource(
            "IAM::Role",
            AssumeRolePolicyDocument=_policy(
                {"Effect": "Allow", "Principal": {"Service": "ec2.amazonaws.com"}, "Action": "sts:AssumeRole"}
            ),
            Policies=[{"PolicyName": "workers", "PolicyDocument": _policy(*_rights(plan))}],
        ),
        "Profile": _resource("IAM::InstanceProfile", Roles=[{"Ref": "Role"}]),
        "Head": _resource(
            "EC2::LaunchTemplate",
            LaunchTemplateName=launch_template(plan, is_head=True),
            LaunchTemplateData={
                "ImageId": {"Ref": "Image"},
                "SecurityGroupIds": [inside, ssh],
                "IamInstanceProfile": {"Arn": {"Fn::GetAtt": ["Profile", "Arn"]}},
            },
        ),
        "Worker": _resource(
            "EC2::LaunchTemplate",
            LaunchTemplateName=launch_template(plan, is_head=False),
            LaunchTemplateData={"ImageId": {"Ref": "Image"}, "SecurityGroupIds": [inside]},
        ),
    }
    described = {
        "Type": "String",
        "AllowedPattern": "[0-9.]+/[0-9]+",
        "Description": "CIDR allowed to use SSH, such as 203.0.113.7/32",
    }
    image = {"Type": "AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>", "Default": AWS_IMAGE}
    return {"Parameters": {"From": described, "Image": image}, "Resources": resources}


def _resource(kind: str, **properties: Any) -> dict[str, Any]:
    return {"Type": f"AWS::{kind}", "Properties": properties}


def _policy(*statements: dict[str, Any]) -> dict[str, Any]:
    return {"Version": "2012-10-17", "Statement": list(statements)}


def _rights(plan: AnyPlan) -> list[dict[str, Any]]:
    """The head node's IAM permissions. It cannot give roles to the nodes that it starts, since that needs iam:PassRole."""
    own = {"StringEquals": {f"aws:ResourceTag/{RAY_TAG}": cluster_name(plan)}}
    here = {"Fn::Sub": "arn:${AWS::Partition}:ec2:${AWS::Region}:*:*"}
    started = {"StringEquals": {"ec2:CreateAction": "RunInstances"}}
    found: list[dict[str, Any]] = [
        {"Effect": "Allow", "Action": "ec2:DescribeInstances", "Resource": "*"},
        {"Effect": "Allow", "Action": "ec2:RunInstances", "Resource": here},
        {"Effect": "Allow", "Action": "ec2:CreateTags", "Resource": here, "Condition": started},
        {"Effect": "Allow", "Action": ["ec2:CreateTags", "ec2:TerminateInstances"], "Resource": here, "Condition": own},
    ]
    if any(offer.market == "spot" for offer in plan.offers):
        role = {"Fn::Sub": "arn:${AWS::Partition}:iam::*:role/aws-service-role/spot.amazonaws.com/*"}
        found.append({"Effect": "Allow", "Action": "iam:CreateServiceLinkedRole", "Resource": role})
    return found


def google_account(plan: AnyPlan, project: str = PROJECT) -> str:
    """The service account of the head; such a name has at most 30 characters before the @."""
    return f"{cluster_name(plan)[:25].rstrip('-')}-head@{project}.iam.gserviceaccount.com"


def google_access(plan: AnyPlan, region: str) -> str:
    """The commands that make network, firewall and service account, and fill in the project."""
    name, account = cluster_name(plan), google_account(plan, "$project")
    rules = "compute firewall-rules"
    inside = f"--network={name} --allow=all --source-ranges={_SUBNET}"
    grant = f"--member=serviceAccount:{account} --role=roles/compute.instanceAdmin.v1 --condition=None"
    return f"""set -eu
project=$1 from=$2
run() {{ gcloud --quiet --project="$project" "$@"; }}
is_there() {{ run "$@" > /dev/null 2>&1; }}
is_there compute networks describe {name} || run compute networks create {name} --subnet-mode=custom
is_there compute networks subnets describe {name} --region={region} ||
  run compute networks subnets create {name} --network={name} --region={region} --range={_SUBNET}
is_there {rules} describe {name}-inside || run {rules} create {name}-inside {inside}
if is_there {rules} describe {name}-ssh; then run {rules} update {name}-ssh --source-ranges="$from"
else run {rules} create {name}-ssh --network={name} --allow=tcp:22 --source-ranges="$from" --target-tags={name}-head; fi
is_there iam service-accounts describe "{account}" || run iam service-accounts create "{account.partition("@")[0]}"
run projects add-iam-policy-binding "$project" {grant} > /dev/null
sed -i.before -e "s/project_id: null/project_id: $project/" -e "s/@{PROJECT}[.]/@$project./" gcp.yaml && rm gcp.yaml.before
"""

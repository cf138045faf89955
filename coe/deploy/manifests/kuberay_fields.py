"""The fields that we write of KubeRay's ``ray.io/v1`` RayService and of Kubernetes' pods, under their names there."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field

from coe.deploy.node_groups import CamelCaseModel
from coe.types import Count

Quantity = Annotated[str, Field(pattern=r"^[0-9]+(m|Mi)?$")]
"""The forms of Kubernetes quantities that we write."""
DnsLabel = Annotated[str, Field(pattern=r"^[a-z]([-a-z0-9]*[a-z0-9])?$", max_length=63)]
LabelValue = Annotated[str, Field(pattern=r"^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$", max_length=63)]
LabelKey = Annotated[str, Field(pattern=r"^([a-z0-9.-]{1,253}/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$")]
Labels = dict[LabelKey, LabelValue]


class EnvVar(CamelCaseModel):
    """core/v1 EnvVar."""

    name: str
    value: str


class SecretKey(CamelCaseModel):
    """core/v1 SecretKeySelector."""

    name: DnsLabel
    key: str
    optional: Literal[True] = True


class KeySource(CamelCaseModel):
    """core/v1 EnvVarSource, of a Secret."""

    secret_key_ref: SecretKey


class ContainerPort(CamelCaseModel):
    """core/v1 ContainerPort."""

    container_port: Annotated[int, Field(ge=1, le=65535)]
    name: Annotated[str, Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,13}[a-z0-9])?$")]


class Resources(CamelCaseModel):
    """core/v1 ResourceRequirements."""

    requests: dict[str, Quantity]
    limits: dict[str, Quantity] | None = None


class VolumeMount(CamelCaseModel):
    """core/v1 VolumeMount."""

    name: DnsLabel
    mount_path: str
    read_only: Literal[True] = True


class Container(CamelCaseModel):
    """core/v1 Container."""

    name: DnsLabel
    image: str
    env: tuple[EnvVar, ...]
    ports: tuple[ContainerPort, ...]
    resources: Resources
    volume_mounts: tuple[VolumeMount, ...] | None = None


class Toleration(CamelCaseModel):
    """core/v1 Toleration."""

    key: LabelKey
    operator: Literal["Exists", "Equal"]
    value: LabelValue | None = None
    effect: Literal["NoSchedule"] = "NoSchedule"


class MatchExpression(CamelCaseModel):
    """core/v1 NodeSelectorRequirement; NotIn also takes nodes without the label."""

    key: LabelKey
    operator: Literal["In", "NotIn"]
    values: tuple[LabelValue, ...]


class NodeSelectorTerm(CamelCaseModel):
    """core/v1 NodeSelectorTerm."""

    match_expressions: tuple[MatchExpression, ...]


class NodeSelector(CamelCaseModel):
    """core/v1 NodeSelector."""

    node_selector_terms: tuple[NodeSelectorTerm, ...]


class NodeAffinity(CamelCaseModel):
    """core/v1 NodeAffinity."""

    required_during_scheduling_ignored_during_execution: NodeSelector


class Affinity(CamelCaseModel):
    """core/v1 Affinity."""

    node_affinity: NodeAffinity


class SecretSource(CamelCaseModel):
    """core/v1 SecretVolumeSource."""

    secret_name: DnsLabel


class Volume(CamelCaseModel):
    """core/v1 Volume."""

    name: DnsLabel
    secret: SecretSource


class PodSpec(CamelCaseModel):
    """core/v1 PodSpec."""

    containers: Annotated[tuple[Container, ...], Field(min_length=1)]
    volumes: tuple[Volume, ...] | None = None
    node_selector: Labels
    affinity: Affinity | None = None
    tolerations: tuple[Toleration, ...] | None = None


class PodLabels(CamelCaseModel):
    """The part of meta/v1 ObjectMeta that a pod's template has."""

    labels: Labels


class PodTemplate(CamelCaseModel):
    """core/v1 PodTemplateSpec."""

    metadata: PodLabels
    spec: PodSpec


class HeadGroup(CamelCaseModel):
    """HeadGroupSpec."""

    labels: Labels
    ray_start_params: dict[str, str]
    template: PodTemplate


class WorkerGroup(CamelCaseModel):
    """WorkerGroupSpec."""

    group_name: DnsLabel
    replicas: Count
    min_replicas: Count
    max_replicas: Count
    labels: Labels
    ray_start_params: dict[str, str]
    template: PodTemplate


class AuthOptions(CamelCaseModel):
    """AuthOptions: KubeRay makes a token for each cluster, and gives it to all its pods."""

    mode: Literal["token"] = "token"


class Credential(CamelCaseModel):
    """RedisCredential."""

    value_from: KeySource


class FaultTolerance(CamelCaseModel):
    """GcsFaultToleranceOptions: what the head knows is kept in a Redis, and a new head goes on with it."""

    redis_address: str
    redis_password: Credential


class RayClusterConfig(CamelCaseModel):
    """RayClusterSpec."""

    ray_version: str
    auth_options: AuthOptions = AuthOptions()
    gcs_fault_tolerance_options: FaultTolerance | None = None
    enable_in_tree_autoscaling: bool | None = None
    head_group_spec: HeadGroup
    worker_group_specs: tuple[WorkerGroup, ...]


class RayServiceSpec(CamelCaseModel):
    """RayServiceSpec."""

    serve_config_v2: str = Field(alias="serveConfigV2")
    ray_cluster_config: RayClusterConfig


class Metadata(CamelCaseModel):
    """meta/v1 ObjectMeta; KubeRay adds to the name and allows 47 characters."""

    name: Annotated[DnsLabel, Field(max_length=47)]
    labels: Labels | None = None


class RayService(CamelCaseModel):
    """The custom resource."""

    api_version: Literal["ray.io/v1"] = "ray.io/v1"
    kind: Literal["RayService"] = "RayService"
    metadata: Metadata
    spec: RayServiceSpec

    def data(self) -> dict[str, Any]:
        """The resource as it is written: with Kubernetes' names, without unset fields."""
        dumped: dict[str, Any] = self.model_dump(mode="json", by_alias=True, exclude_none=True)
        return dumped

"""`kustomization.yaml`, and the description of a RayService's fields that lets overlays rename and label it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from coe.deploy.manifests import Fields
from coe.deploy.manifests.budgets import CONTROLLER_LABEL
from coe.deploy.manifests.kuberay import tokens_secret
from coe.deploy.manifests.pod_settings import OWNER_LABEL
from coe.serving.cluster.node_groups import TOKENS
from coe.types.servers import AnyPlan

KUSTOMIZATION = "kustomization.yaml"
KUSTOMIZE_CONFIG = "kustomize-config.yaml"

_CLUSTER = "spec/rayClusterConfig"
_TEMPLATES = (f"{_CLUSTER}/headGroupSpec/template", f"{_CLUSTER}/workerGroupSpecs[]/template")
_REDIS_CREDENTIALS = ("redisUsername", "redisPassword")


def kustomization(plan: AnyPlan, serve: dict[str, Any], resources: Iterable[str]) -> Fields:
    """Return the entry point. The Secret keeps its name when tokens change, so that running pods see the change."""
    secret = tokens_secret(plan, serve)
    tokens = {"name": secret, "files": [TOKENS], "options": {"disableNameSuffixHash": True}}
    return {
        "apiVersion": "kustomize.config.k8s.io/v1beta1",
        "kind": "Kustomization",
        "resources": list(resources),
        "configurations": [KUSTOMIZE_CONFIG],
        **({} if secret is None else {"secretGenerator": [tokens]}),
    }


def kustomize_config() -> Fields:
    """Return the places of names, labels and annotations, including those that only an overlay may add."""
    secrets = [
        *_in_pods("volumes/secret/secretName", "volumes/projected/sources/secret/name", "imagePullSecrets/name"),
        *_in_containers("env/valueFrom/secretKeyRef/name", "envFrom/secretRef/name"),
        *(f"{_CLUSTER}/gcsFaultToleranceOptions/{key}/valueFrom/secretKeyRef/name" for key in _REDIS_CREDENTIALS),
        f"{_CLUSTER}/authOptions/secretName",
    ]
    config_maps = [
        *_in_pods("volumes/configMap/name", "volumes/projected/sources/configMap/name"),
        *_in_containers("env/valueFrom/configMapKeyRef/name", "envFrom/configMapRef/name"),
    ]
    references = {
        "Secret": _field_specs("RayService", secrets),
        "ConfigMap": _field_specs("RayService", config_maps),
        "ServiceAccount": _field_specs("RayService", _in_pods("serviceAccountName")),
        "PersistentVolumeClaim": _field_specs("RayService", _in_pods("volumes/persistentVolumeClaim/claimName")),
        "PriorityClass": _field_specs("RayService", _in_pods("priorityClassName")),
        "RayService": _references_to_service(),
        "PodDisruptionBudget": _field_specs("Role", ["rules/resourceNames"])
        + _field_specs("Deployment", ["spec/template/spec/containers/args"]),
    }

    labels = _field_specs("RayService", (f"{template}/metadata/labels" for template in _TEMPLATES), create=True)
    annotations = (f"{template}/metadata/annotations" for template in _TEMPLATES)
    return {
        "nameReference": [{"kind": kind, "fieldSpecs": specs} for kind, specs in references.items()],
        "commonLabels": labels,
        "templateLabels": labels,
        "commonAnnotations": _field_specs("RayService", annotations, create=True),
    }


def _references_to_service() -> list[Fields]:
    """Return the fields that hold the RayService's name."""
    owner = OWNER_LABEL.replace("/", r"\/")
    controller = CONTROLLER_LABEL.replace("/", r"\/")
    affinity = "affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels"
    in_controller = [
        f"spec/selector/matchLabels/{controller}",
        f"spec/template/metadata/labels/{controller}",
        f"spec/template/spec/{affinity}/{owner}",
    ]
    return [
        *_field_specs("RayService", (f"{template}/metadata/labels/{owner}" for template in _TEMPLATES)),
        *_field_specs("PodDisruptionBudget", [f"spec/selector/matchLabels/{owner}"]),
        *_field_specs("Service", [f"spec/selector/{owner}"]),
        *_field_specs("Deployment", in_controller),
    ]


def _in_pods(*paths: str) -> list[str]:
    return [f"{template}/spec/{path}" for template in _TEMPLATES for path in paths]


def _in_containers(*paths: str) -> list[str]:
    in_pods = _in_pods(*(f"{kind}/{path}" for kind in ("containers", "initContainers") for path in paths))
    return [*in_pods, *(f"{_CLUSTER}/autoscalerOptions/{path}" for path in paths)]


def _field_specs(kind: str, paths: Iterable[str], **options: bool) -> list[Fields]:
    return [{"kind": kind, "path": path, **options} for path in paths]

"""Instructions for the Kubernetes files: the header of `rayservice.yaml`, and the notes of `coe plan --write`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from coe.cost.accelerators import is_slice
from coe.cost.mig import mig_profile
from coe.cost.network import zone_advice
from coe.deploy.image import own_image
from coe.deploy.manifests import provider_names
from coe.deploy.manifests.kuberay import (
    GRPC,
    by_own_label,
    ledger_archive,
    redis_secret,
    service_ports,
    tokens_secret,
)
from coe.deploy.manifests.pod_settings import ROLE_LABEL, SERVICE_LABEL, api_keys_secret, hub_secret
from coe.errors import InvalidInput, Problem
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_groups import FOLDER, ClusterSetup, api_keys, cluster_groups, cluster_name
from coe.types import Plan
from coe.types.billing import DISK_GB
from coe.types.servers import AnyPlan

_LOCAL_PLACES = ("/", "~", "file:")


def usage_lines(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup) -> Iterator[str]:
    """Yield the instructions in the header of `rayservice.yaml`."""
    secret = tokens_secret(plan, serve)
    also = f"the Secret {secret} and " if secret else ""
    yield f"Deploy it with this command, which also creates {also}a disruption budget:"
    yield "  kubectl apply -k ."

    if setup.redis:
        yield f"If Redis at {setup.redis} requires a password, first run:"
        yield f"  kubectl create secret generic {redis_secret(plan)} --from-literal=password=..."
    if setup.uses_hub:
        yield "If pods must download a private or gated model from the Hugging Face Hub, first run:"
        yield f'  kubectl create secret generic {hub_secret(plan)} --from-literal=token="$HF_TOKEN"'
    if keys := api_keys(plan):
        literals = " ".join(f'--from-literal={key}="${key}"' for key in keys)
        yield "The pods read their API keys from a Secret, so first run:"
        yield f"  kubectl create secret generic {api_keys_secret(plan)} {literals}"

    yield "Running code on the cluster requires the token that KubeRay stores in a Secret named after the Ray cluster."
    yield "Your node pools must provide the nodes above. Each pod fills one node."
    yield f"Give each node a {DISK_GB} GB disk: an image with CUDA may not fit on the 20 GiB that EKS gives by default."

    if setup.report_settings:
        head_pod = f"kubectl get pods -o name -l {SERVICE_LABEL}={cluster_name(plan)},{ROLE_LABEL}=head | head -n 1"
        yield "To see the cost so far:"
        yield f"  kubectl exec $({head_pod}) -c ray-head -- coe report {FOLDER}"

    yield "Applying a changed plan starts a second cluster, so the pools need room for both until traffic has switched."
    if setup.scaling:
        yield "A new cluster takes traffic only at the planned size, and then scales down to the load."
    if setup.kubernetes.protect_head:
        yield "The head blocks drains of its node. To move it without downtime, cordon the node and start an upgrade:"
        yield f"  {replace_head_command(plan)}"


def replace_head_command(plan: AnyPlan) -> str:
    """Return the command that makes KubeRay replace the cluster, by changing an annotation of the head pod."""
    annotations = '{"coe.dev/restarted-at":"\'"$(date +%s)"\'"}'
    patch = '{"spec":{"rayClusterConfig":{"headGroupSpec":{"template":{"metadata":{"annotations":' + annotations
    return f"kubectl patch rayservice {cluster_name(plan)} --type merge -p '{patch}{'}' * 6}'"


def kubernetes_notes(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup) -> Iterator[str]:
    """Yield what is left for the user to do."""
    notes = (*_node_notes(plan, serve, setup), *_image_notes(plan, setup))
    return (f"rayservice.yaml: {note}" for note in notes)


def _node_notes(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup) -> Iterator[str]:
    groups = cluster_groups(plan, setup)
    if any(group.more for group in groups):
        yield (
            "Ray adds and removes pods; to save rent, their node pools must autoscale too "
            "(Karpenter or the Cluster Autoscaler)"
        )
    if isinstance(plan, Plan) and (advice := zone_advice(plan)):
        if setup.kubernetes.prefer_one_zone:
            yield f"pods prefer one zone, but only node pools in one zone ensure it. {advice}"
        else:
            yield f"pods may spread over zones without `service: {{kubernetes: {{prefer_one_zone: true}}}}`. {advice}"
    if GRPC in service_ports(serve):
        yield f"KubeRay releases before March 2026 do not expose {GRPC}; with those, add a Service for that port"

    if labeled := by_own_label(plan):
        wanted = ", ".join(f"{NODE_TYPE_LABEL}={name}" for name in labeled)
        yield f"the cloud instance types are unknown, so label the nodes in Kubernetes: {wanted}"

    if any(mig_profile(group.offer.accelerator) and not provider_names.is_on_gke(group.offer) for group in groups):
        yield "pods request MIG slices by their profile, so NVIDIA's device plugin needs the MIG strategy `mixed`"
    if any(is_slice(group.offer.accelerator) for group in groups):
        yield "virtual GPUs need NVIDIA's GRID driver, and under Karpenter a NodeOverlay with `nvidia.com/gpu: 1`"

    providers = {provider_names.provider(group.offer) for group in groups if provider_names.instance(group.offer)}
    if provider_names.AWS in providers and "eks_auto_mode" not in setup.kubernetes.model_fields_set:
        yield "on EKS Auto Mode, pods get nodes only with `service: {kubernetes: {eks_auto_mode: true}}`"


def _image_notes(plan: AnyPlan, setup: ClusterSetup) -> Iterator[str]:
    yield f"build the image from the Dockerfile in the same folder, and push it: {own_image(plan, setup)}"

    if setup.built_image == own_image(plan, setup):
        yield "the image contains the models, so change the tag in service.image whenever they change"

    if plan.python_path:
        yield f"the image must contain these files at the same paths: {plan.python_path}"


def check_lasting_state(plan: AnyPlan, serve: dict[str, Any], setup: ClusterSetup) -> None:
    """Raise `InvalidInput` if each upgrade would delete the ledger or a gateway's proofs without consent."""
    if not setup.needs_lasting_state:
        return

    archive = ledger_archive(serve)
    has_bucket = bool(archive) and not archive.startswith(_LOCAL_PLACES)
    bucket = "`service: {ledger: {parquet: s3://BUCKET/ledger}}`"
    opt_out = "To accept the loss, write `service: {kubernetes: {ledger_volume: null}}`"

    if isinstance(plan, Plan) and not has_bucket:
        volume = "`service: {kubernetes: {ledger_volume: {storage_class: CLASS}}}`"
        rule = "needs a place outside the pods, or each upgrade and restart of the head deletes the bill"
        raise InvalidInput(Problem("service.ledger", rule, remedy=f"write {volume} or {bucket}. {opt_out}"))

    if not isinstance(plan, Plan) and not (has_bucket and setup.redis):
        rule = "and the routes' proofs need a place outside the pods, or each upgrade and restart deletes them"
        remedy = f"write {bucket} and `service: {{redis: HOST:PORT}}`. {opt_out}"
        raise InvalidInput(Problem("service.ledger", rule, remedy=remedy))

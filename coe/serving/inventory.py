"""The connected cluster's nodes, with the GPUs that each one's driver reports.

Ray's label shortens the name: both sizes of A100 are ``A100``. Nor does Ray know that time-sliced pods have the
same GPU. A GPU node is therefore asked once, unless it is the only one and has our label. Its answer is stored in Ray,
for later commands and for the routers.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import NamedTuple

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.members.devices.local_hardware import visible_gpus
from coe.serving.cluster import private_api
from coe.serving.cluster.autoscaler import TIMEOUT_S
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.labels import simulated_device
from coe.serving.cluster.nodes import Node, living, with_shared_gpus_marked

log = logging.getLogger("coe")

ANSWER_S = 30.0
_NAMESPACE = b"coe-gpu-reports"

_KEEP_VISIBLE_DEVICES = {"RAY_EXPERIMENTAL_NOSET_CUDA_VISIBLE_DEVICES": "1"}
"""Without this, Ray may hide the node's GPUs from a task that reserves none."""


class _Report(NamedTuple):
    model: str = ""
    uuids: Sequence[str] = ()


_answers: dict[str, _Report] = {}
"""The GPUs of each node that has been asked, by node ID."""


def read_nodes() -> tuple[Node, ...]:
    """Return the live nodes, after asking those whose GPU model is not known yet."""
    nodes = living(ray.nodes())
    if not ray.is_initialized():
        return nodes

    _load_answers(_unasked(nodes))
    _ask(_unasked(nodes))
    return with_known_gpus(nodes)


def with_known_gpus(nodes: Sequence[Node]) -> tuple[Node, ...]:
    """Add the GPU models that nodes have reported earlier. This runs nothing on them."""
    _load_answers(_unasked(nodes))
    reports = {node.id: _answers.get(node.id, _Report()) for node in nodes}

    named = [node if node.node_type else replace(node, reported_gpu=reports[node.id].model) for node in nodes]
    return with_shared_gpus_marked(named, {node_id: report.uuids for node_id, report in reports.items()})


def own_gpu_model() -> str:
    """Return the model of the GPUs that this process sees; empty if they are logical, or of several models."""
    models = {gpu.accelerator for gpu in visible_gpus()} if simulated_device() is None else set()
    return models.pop() if len(models) == 1 else ""


def _unasked(nodes: Sequence[Node]) -> list[Node]:
    with_gpus = [node for node in nodes if node.gpus]
    return [node for node in with_gpus if node.id not in _answers and (len(with_gpus) > 1 or not node.node_type)]


def _report_own_gpus() -> _Report:
    gpus = visible_gpus() if simulated_device() is None else []
    return _Report(own_gpu_model(), [gpu.uuid for gpu in gpus if gpu.uuid])


def _load_answers(nodes: Collection[Node]) -> None:
    if nodes and uses_private_apis():
        keys = [node.id.encode() for node in nodes]
        stored = private_api.internal_kv_get_gcs_client().internal_kv_multi_get(keys, _NAMESPACE, timeout=TIMEOUT_S)
        _answers.update({key.decode(): _Report(*json.loads(report)) for key, report in stored.items()})


def _ask(nodes: Collection[Node]) -> None:
    """Ask nodes in parallel. One that does not answer keeps its label, and is asked again by the next command."""
    if not nodes:
        return

    task = ray.remote(num_cpus=0, max_retries=0, runtime_env={"env_vars": _KEEP_VISIBLE_DEVICES})(_report_own_gpus)
    strategies = (NodeAffinitySchedulingStrategy(node.id, soft=False) for node in nodes)
    replies = [task.options(scheduling_strategy=strategy).remote() for strategy in strategies]
    ray.wait(replies, num_returns=len(replies), timeout=ANSWER_S)

    for node, reply in zip(nodes, replies, strict=True):
        try:
            _store_answer(node, ray.get(reply, timeout=0))
        except ray.exceptions.RayError as error:
            ray.cancel(reply)
            _answers[node.id] = _Report()
            reason = str(error).strip().rpartition("\n")[2]
            log.warning("the node at %s did not report its GPU, so Ray's label is used: %s", node.address, reason)


def _store_answer(node: Node, report: _Report) -> None:
    _answers[node.id] = report
    if uses_private_apis():
        client = private_api.internal_kv_get_gcs_client()
        client.internal_kv_put(node.id.encode(), json.dumps(report).encode(), True, _NAMESPACE, timeout=TIMEOUT_S)

"""Has Ray's autoscaler rent one node for as long as this process needs it.

The demand for the node is an actor that this process owns. Ray ends it with its owner, even after SIGKILL, and then
releases the idle node. A call of `request_resources` would outlive the process.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import ray

from coe.errors import Command, Unavailable
from coe.serving.cluster import private_api
from coe.serving.cluster.autoscaler import AutoscalerState, read_autoscaler
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.connection import connected
from coe.serving.cluster.labels import replica_options
from coe.serving.cluster.nodes import NODE_ID_LABEL, is_selected
from coe.serving.cluster.profile import READY_TIMEOUT_S
from coe.types import Offer

START_TIMEOUT_S = 1800.0
POLL_S = 5.0
FIRST_REPORT_S = 15.0
"""The time within which an autoscaler that has just started reports its state."""
HELD_CPUS = 0.01
"""Any reservation keeps a node from counting as idle."""
LACKS_V2 = "Ray's autoscaler v2 has not reported: v1 ignores labels, and may rent another type"


class _Tenant:
    def node_id(self) -> str:
        return str(ray.get_runtime_context().get_node_id())


@contextmanager
def rented_node(address: str, offer: Offer) -> Iterator[None]:
    """Connect to a cluster, and keep a node of an instance type with a free GPU in it.

    Raises:
        Unavailable: The cluster cannot add such a node or might add another type, or the cloud does not launch it.
    """
    with connected(address):
        # The first actor asks for a whole GPU, so that a busy node of this type does not satisfy it.
        options = replica_options(offer, 1.0)
        before = _state_before_request(offer, options["label_selector"])
        with _tenant(options) as first:
            node_id = _wait_for_node(first, offer, options["label_selector"], before)
            with _tenant({"num_cpus": HELD_CPUS, "label_selector": {NODE_ID_LABEL: node_id}}) as second:
                _wait_for_node(second, offer, options["label_selector"], before)
                ray.kill(first)
                yield


@contextmanager
def _tenant(options: dict[str, Any]) -> Iterator[Any]:
    actor: Any = ray.remote(_Tenant).options(**options).remote()
    try:
        yield actor
    finally:
        ray.kill(actor)


def _state_before_request(offer: Offer, selector: dict[str, str]) -> AutoscalerState:
    """Return the autoscaler's state, or raise `Unavailable` if a request for a node could rent another type."""
    risk = f"the cluster has no free {offer.node_type}, and {LACKS_V2}"
    deadline_s = time.monotonic() + FIRST_REPORT_S

    while (autoscaler := read_autoscaler()) is None and not _has_free_node(offer, selector):
        if time.monotonic() > deadline_s:
            raise Unavailable(f"{risk}. Nothing was rented. {_apply_files(offer)}")
        time.sleep(POLL_S)
    return autoscaler or AutoscalerState()


def _has_free_node(offer: Offer, selector: dict[str, str]) -> bool:
    """Return whether a node of this type has a free device. Public APIs show only whether the node exists."""
    node_ids = [node["NodeID"] for node in ray.nodes() if node["Alive"] and is_selected(node["Labels"], selector)]
    if not uses_private_apis():
        return bool(node_ids)

    free = private_api.available_resources_per_node()
    device = "GPU" if offer.accelerators_per_node else "CPU"
    return any(free.get(node_id, {}).get(device, 0.0) >= 1 for node_id in node_ids)


def failed_group(node_type: str, selector: dict[str, str], before: AutoscalerState, now: AutoscalerState) -> str | None:
    """Return the group that has failed to launch the requested node, unless another launch may still succeed.

    Ray does not say which request a launch is for. A group that has never had a node has no known labels, so it counts
    if it is named after the type, or if its failures began with the request.
    """
    earlier_s = {group.name: group.failed_s for group in before.groups}
    were_failing = dict(before.failures)

    candidates = [
        group
        for group in now.groups
        if group.is_named_after(node_type)
        or (is_selected(group.labels, selector) if group.labels else group.name not in were_failing)
    ]
    is_trying_another = not set(now.starting) <= {group.name for group in now.groups}
    if is_trying_another or any(group.booting for group in candidates):
        return None
    return next((group.name for group in candidates if group.failed_s > earlier_s.get(group.name, -math.inf)), None)


def _apply_files(offer: Offer) -> str:
    return f"Apply the files of: {Command('plan', '--write', 'cluster', '--trial', offer.node_type)}"


def _wait_for_node(tenant: Any, offer: Offer, selector: dict[str, str], before: AutoscalerState) -> str:
    """Return the ID of an actor's node once it runs."""
    reply = tenant.node_id.remote()
    start_s = time.monotonic()

    while (waited_s := time.monotonic() - start_s) < START_TIMEOUT_S:
        try:
            return str(ray.get(reply, timeout=POLL_S))
        except ray.exceptions.GetTimeoutError:
            autoscaler = read_autoscaler()
        except ray.exceptions.RayError as error:
            raise Unavailable(f"the trial on {offer.node_type} could not start: {error}") from error

        if autoscaler is not None and (group := failed_group(offer.node_type, selector, before, autoscaler)):
            reason = dict(autoscaler.failures).get(group) or "it may be sold out, or beyond your quota"
            raise Unavailable(
                f"the cloud did not launch a {offer.node_type} for the node group {group}: {reason}. Try again later, "
                "or try another type"
            )

        if autoscaler is None and waited_s > READY_TIMEOUT_S:
            raise Unavailable(f"no {offer.node_type} joined the cluster, and {LACKS_V2}. {_apply_files(offer)}")

        if autoscaler is not None and autoscaler.cannot_add(selector):
            raise Unavailable(f"the cluster has no node group that can add a {offer.node_type}. {_apply_files(offer)}")

    minutes = START_TIMEOUT_S / 60
    raise Unavailable(f"no {offer.node_type} joined the cluster within {minutes:g} minutes; `ray status` says why")

"""Has Ray's autoscaler rent one node for as long as this process needs it.

The demand for the node is an actor that this process owns. Ray ends it with its owner, even after SIGKILL, and then
releases the idle node. A call of `request_resources` would outlive the process.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import ray

from coe.cluster.autoscaler import read_autoscaler
from coe.cluster.labels import replica_options
from coe.cluster.nodes import NODE_ID_LABEL
from coe.deploy.connection import connected
from coe.deploy.profile import READY_TIMEOUT_S
from coe.errors import Command, Unavailable
from coe.types import Offer

START_TIMEOUT_S = 1800.0
POLL_S = 5.0
HELD_CPUS = 0.01
"""Any reservation keeps a node from counting as idle."""


class _Tenant:
    def node_id(self) -> str:
        return str(ray.get_runtime_context().get_node_id())


@contextmanager
def rented_node(address: str, offer: Offer) -> Iterator[None]:
    """Connect to a cluster, and keep a node of an instance type with a free GPU in it.

    Raises:
        Unavailable: The cluster cannot add such a node.
    """
    with connected(address):
        # The first actor asks for a whole GPU, so that a busy node of this type does not satisfy it.
        options = replica_options(offer, 1.0)
        with _tenant(options) as first:
            node_id = _wait_for_node(first, offer, options["label_selector"])
            with _tenant({"num_cpus": HELD_CPUS, "label_selector": {NODE_ID_LABEL: node_id}}) as second:
                _wait_for_node(second, offer, options["label_selector"])
                ray.kill(first)
                yield


@contextmanager
def _tenant(options: dict[str, Any]) -> Iterator[Any]:
    actor: Any = ray.remote(_Tenant).options(**options).remote()
    try:
        yield actor
    finally:
        ray.kill(actor)


def _wait_for_node(tenant: Any, offer: Offer, selector: dict[str, str]) -> str:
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

        is_hopeless = waited_s > READY_TIMEOUT_S if autoscaler is None else autoscaler.cannot_add(selector)
        if is_hopeless:
            write = Command("plan", "--write", "cluster", "--trial", offer.node_type)
            raise Unavailable(
                f"the cluster has no node group that can add a {offer.node_type}. Apply the files of: {write}"
            )

    minutes = START_TIMEOUT_S / 60
    raise Unavailable(f"no {offer.node_type} joined the cluster within {minutes:g} minutes; `ray status` says why")

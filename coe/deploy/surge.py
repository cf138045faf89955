"""Waits for the additional nodes on which an update starts new replicas before it stops the old ones.

Ray does not publish the limits of its node groups. An update therefore asks for a node, and learns from the autoscaler
whether it can have one.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

from coe.cluster.autoscaler import AutoscalerState, read_autoscaler
from coe.cluster.pending import deployment_states
from coe.deploy.applications import serve_details
from coe.deploy.pending_replicas import PendingReplicas

POLL_S = 2.0
CONFIRM_S = 12.0
"""How long the autoscaler must keep refusing a node. It looks at the cluster every five seconds."""
TIMEOUT_S = 1200.0
"""How long a replica may wait for a node that the autoscaler keeps trying to launch."""


def wait_for_nodes(application: str, deployments: Collection[str], notify: Callable[[str], None]) -> set[str]:
    """Wait until the new replicas of some deployments run or have failed, or else return those that get no node.

    The application's status is no guide: Ray Serve reports RUNNING as soon as autoscaling resizes a deployment, even
    in the middle of its update.
    """
    reporter = PendingReplicas(application, notify)
    previous = None
    changed_s = time.monotonic()

    while True:
        time.sleep(POLL_S)
        reporter.check()

        details = serve_details()["applications"].get(application)
        if details is None or details["status"] == "DEPLOY_FAILED":
            return set()

        watched = {name: entry for name, entry in details["deployments"].items() if name in deployments}
        replicas = {r["replica_id"]: r["state"] for entry in watched.values() for r in entry["replicas"]}
        refused = _refused_deployments(watched, read_autoscaler())

        if (replicas, refused) != previous:
            previous = replicas, refused
            changed_s = time.monotonic()
            continue

        unchanged_s = time.monotonic() - changed_s
        if set(replicas.values()) <= {"RUNNING"}:
            return set()
        if refused and unchanged_s >= CONFIRM_S:
            return refused
        if unchanged_s >= TIMEOUT_S:
            return {name for name, state in deployment_states({"deployments": watched}).items() if state.pending}


def _refused_deployments(entries: Mapping[str, Any], autoscaler: AutoscalerState | None) -> set[str]:
    """Return the deployments whose pending replicas can get neither a new node nor the place of an old replica."""
    states = deployment_states({"deployments": entries})

    refused = set()
    for name, state in states.items():
        # Any replica that does start on these nodes will release the place of an old one.
        neighbors = [entries[other] for other in states if states[other].selector == state.selector]
        in_transition = sum(replica["state"] != "RUNNING" for entry in neighbors for replica in entry["replicas"])

        if state.pending and autoscaler is not None and autoscaler.count_infeasible(state.selector) >= in_transition:
            refused.add(name)
    return refused

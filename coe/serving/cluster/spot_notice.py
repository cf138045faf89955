"""Drains this Ray node when the cloud announces that it will reclaim the spot instance.

    python -m coe.serving.cluster.spot_notice aws METADATA_URL RAY_ADDRESS

The files for `ray up` start this on every worker of a plan with spot nodes. While a node drains, the autoscaler
replaces it, and Ray Serve moves its replicas. On Kubernetes, the pod's SIGTERM has the same effect.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from datetime import datetime
from http import HTTPStatus

from coe.serving.cluster import private_api

log = logging.getLogger("coe.spot")

POLL_S = 2.0
TIMEOUT_S = 2.0

AWS_NOTICE_S = 120.0
GOOGLE_NOTICE_S = 10.0
"""Google starts the shutdown together with the notice, and Docker kills its containers ten seconds later."""

INSTANCE_ENV = "RAY_CLOUD_INSTANCE_ID"
"""The variable in which Ray's autoscaler gives a node the ID of its instance."""


def read_aws_notice(metadata_url: str) -> float | None:
    """Return the Unix time at which EC2 interrupts this instance, or None if there is no notice. Uses IMDSv2."""
    token = _request(f"{metadata_url}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"}, "PUT")
    try:
        notice = _request(f"{metadata_url}/latest/meta-data/spot/instance-action", {"X-aws-ec2-metadata-token": token})
    except urllib.error.HTTPError as error:
        with error:
            if error.code == HTTPStatus.NOT_FOUND:
                return None
        raise

    # A hibernation notice has the current time.
    announced_s = datetime.fromisoformat(json.loads(notice)["time"]).timestamp()
    return min(announced_s, time.time() + AWS_NOTICE_S)


def read_google_notice(metadata_url: str) -> float | None:
    """Return the Unix time by which Compute Engine stops this instance, or None if it has not been preempted."""
    preempted = _request(f"{metadata_url}/computeMetadata/v1/instance/preempted", {"Metadata-Flavor": "Google"})
    return time.time() + GOOGLE_NOTICE_S - POLL_S if preempted.strip() == "TRUE" else None


READERS: dict[str, Callable[[str], float | None]] = {"aws": read_aws_notice, "gcp": read_google_notice}


def wait_for_notice(provider: str, metadata_url: str, poll_s: float = POLL_S) -> float:
    """Poll the metadata service until it has a notice, and return the Unix time at which the instance ends."""
    last_error = ""
    while True:
        try:
            if (deadline_s := READERS[provider](metadata_url)) is not None:
                return deadline_s
        except (OSError, ValueError, KeyError) as error:
            if str(error) != last_error:
                log.warning("cannot read the spot notice from %s: %s", metadata_url, error)
            last_error = str(error)
        time.sleep(poll_s)


def drain_this_node(ray_address: str, deadline_s: float) -> None:
    """Tell Ray that this instance's node ends at the Unix time `deadline_s`.

    Raises:
        LookupError: The cluster has no live node on this instance.
    """
    client = private_api.GcsClient(address=ray_address)
    alive = private_api.GcsNodeInfo.GcsNodeState.ALIVE
    nodes = client.get_all_node_info(timeout=10.0, state_filter=alive).values()

    if instance := os.environ.get(INSTANCE_ENV):
        node_ids = [node.node_id.hex() for node in nodes if node.instance_id == instance]
    else:
        node_ids = [node.node_id.hex() for node in nodes if node.node_id.hex() in private_api.find_node_ids()]
    if not node_ids:
        raise LookupError(f"the Ray cluster at {ray_address} has no live node on this instance")

    reason = private_api.DRAIN_NODE_REASON_PREEMPTION
    for node_id in node_ids:
        client.drain_node(node_id, reason, "spot interruption notice", int(1000 * deadline_s), timeout=10.0)


def _request(url: str, headers: Mapping[str, str], method: str = "GET") -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # a proxy would reach its own metadata
    with opener.open(urllib.request.Request(url, headers=dict(headers), method=method), timeout=TIMEOUT_S) as response:
        return str(response.read().decode())


def main() -> None:
    """Wait for a notice, then drain the node."""
    parser = argparse.ArgumentParser(description="Drain this Ray node on a spot interruption notice.")
    parser.add_argument("provider", choices=READERS)
    parser.add_argument("metadata_url", help="base URL of the instance metadata service")
    parser.add_argument("ray_address", help="host:port of the head node")
    arguments = parser.parse_args()

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    _ = private_api.GcsClient  # importing Ray takes seconds, so do it before the notice

    deadline_s = wait_for_notice(arguments.provider, arguments.metadata_url.rstrip("/"))
    log.info("this instance ends in %.0f s; draining its node", deadline_s - time.time())
    drain_this_node(arguments.ray_address, deadline_s)


if __name__ == "__main__":
    main()

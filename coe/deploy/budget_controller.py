"""Keeps a PodDisruptionBudget at one pod less than it covers, so that drains take one pod at a time.

    python -m coe.deploy.budget_controller BUDGET

This is the effect of `maxUnavailable: 1`, which Kubernetes does not support for the pods of a RayCluster. Starting and
terminating pods count, so the next eviction waits until the previous pod has gone and its replacement is ready.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import ssl
import time
from pathlib import Path
from typing import Any
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
INTERVAL_S = 2.0
TIMEOUT_S = 10.0

log = logging.getLogger("coe.budget")


def update_budget(name: str, account: Path) -> None:
    """Set a budget's `minAvailable` from the number of its pods. Raises `OSError` if the API server refuses."""
    budget = _call_api(name, account)
    current = budget["spec"].get("minAvailable")

    # Kubernetes counts the pods only once the budget has a number. This one allows no eviction meanwhile.
    if current is None:
        wanted = 2**31 - 1
    elif budget["status"].get("observedGeneration") != budget["metadata"]["generation"]:
        return
    else:
        wanted = max(0, budget["status"]["expectedPods"] - 1)

    if wanted != current:
        _call_api(name, account, {"spec": {"minAvailable": wanted}})
        log.info("%s: minAvailable is now %d", name, wanted)


def _call_api(name: str, account: Path, patch: dict[str, Any] | None = None) -> Any:
    host = os.environ["KUBERNETES_SERVICE_HOST"]
    server = f"[{host}]" if ":" in host else host
    namespace = (account / "namespace").read_text().strip()
    path = f"apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/{name}"

    # Kubernetes rotates the token, so it is read for every call.
    token = (account / "token").read_text().strip()
    request = Request(
        f"https://{server}:{os.environ['KUBERNETES_SERVICE_PORT']}/{path}",
        data=None if patch is None else json.dumps(patch).encode(),
        headers={"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"},
        method="GET" if patch is None else "PATCH",
    )

    context = ssl.create_default_context(cafile=account / "ca.crt")
    with build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(request, timeout=TIMEOUT_S) as response:
        return json.load(response)


def main() -> None:
    """Follow the budget until the process is stopped."""
    parser = argparse.ArgumentParser(description="Let drains take one pod of a disruption budget at a time.")
    parser.add_argument("budget", help="the name of the PodDisruptionBudget")
    parser.add_argument("--account", type=Path, default=SERVICE_ACCOUNT, help="the folder of the service account")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")

    while True:
        try:
            update_budget(arguments.budget, arguments.account)
        except OSError as error:
            log.warning("%s cannot be updated: %s", arguments.budget, error)
        time.sleep(INTERVAL_S)


if __name__ == "__main__":
    main()

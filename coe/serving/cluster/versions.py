"""Versions of deployments: what must start anew when it changes."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from ray.serve import Deployment

from coe.serving.cluster.private_api import with_version
from coe.utils.release import release_id

RELEASE_ENV = "COE_RELEASE"
"""Tells a service which release of `coe` has deployed it."""


def versioned(deployment: Deployment, *facts: Any) -> Deployment:
    """The deployment with a version by which Ray Serve knows whether its replicas must start anew: where one of the facts, which
    replicas read only when they start, or the code of `coe` is another.

    Serve has versions of its own for applications in a file: there every change restarts all replicas.
    """
    text = json.dumps([release_id(), *facts], sort_keys=True)
    return with_version(deployment, hashlib.sha256(text.encode()).hexdigest())

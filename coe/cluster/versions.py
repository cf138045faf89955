"""Versions of deployments: what must start anew when it changes."""

from __future__ import annotations

import hashlib
import json
from typing import Any

from ray.serve import Deployment

from coe import __version__


def versioned(deployment: Deployment, *facts: Any) -> Deployment:
    """The deployment with a version by which Ray Serve knows whether its replicas must start anew: where one of the facts, which
    replicas read only when they start, or the release of `coe` is another.

    Serve has versions of its own for applications in a file: there every change restarts all replicas.
    """
    text = json.dumps([__version__, *facts], sort_keys=True)
    return deployment.options(version=hashlib.sha256(text.encode()).hexdigest(), _internal=True)

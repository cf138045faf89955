"""The deployment that keeps a project's code packages in Ray while replicas restart."""

from __future__ import annotations

from collections.abc import Iterable

from ray.serve import Application

from coe.serving.cluster.nodes import HEAD
from coe.serving.cluster.serve_options import deployment_of, with_surge
from coe.serving.cluster.versions import RELEASE_ENV, versioned
from coe.utils.release import release_id

KEEPER = "packages"
"""Name of the deployment that keeps code in Ray."""
BESIDE = 100
"""Per cent of a deployment's replicas that may start before older ones end, where there is room: otherwise Serve would wait for
ever."""


class Keeper:
    """A process that only uses packages: Ray deletes those that none uses, also where the one that did is about to start anew."""


def keeper_of(uris: Iterable[str], *, on_head: bool = False, prefix: str = "") -> dict[str, Application]:
    """A deployment that keeps the packages that are in Ray itself; none where they are elsewhere.

    With `on_head` it runs on the head node, since it would keep an otherwise empty worker from being released.
    """
    packages = sorted({uri for uri in uris if uri.startswith("gcs://")})
    if not packages:
        return {}
    options = {"num_cpus": 0, "runtime_env": {"py_modules": packages, "env_vars": {RELEASE_ENV: release_id()}}}
    if on_head:
        options["resources"] = {HEAD: 0.001}
    deployment = deployment_of(Keeper).options(name=prefix + KEEPER, ray_actor_options=options)
    return {KEEPER: versioned(with_surge(deployment, BESIDE)).bind()}

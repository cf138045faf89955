"""What the installed Ray can do. No other module compares its versions.

Features are detected. Versions decide only what cannot be: whether its private APIs have been tested, and how it
treats tokens. Nothing here imports Ray until a feature is asked for.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, cached_property
from importlib import import_module
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.utils.release import installed_version

TESTED_VERSIONS = ("2.57", "2.61")
"""The oldest and the newest minor version whose private APIs `coe` uses."""

PRIVATE_APIS_ENV = "COE_PRIVATE_APIS"
"""`0` forbids all private APIs, and `1` uses them on untested versions too."""

PUBLIC_API_LOSS = "an update restarts all models at once, node shortages go undetected, and routers need more CPU time"

_installed_version = cache(installed_version)
_given_warnings: set[str] = set()


# --- Versions ---


def is_tested(ray_version: str) -> bool:
    """Return whether a version of Ray is within `TESTED_VERSIONS`."""
    oldest, newest = TESTED_VERSIONS
    return _minor(oldest) <= _minor(ray_version) <= _minor(newest)


def forbids_private_apis() -> bool:
    """Return whether the user has ruled out private APIs, even those without a public alternative."""
    return os.environ.get(PRIVATE_APIS_ENV) == "0"


def uses_private_apis() -> bool:
    """Return whether to prefer Ray's private APIs to their public alternatives."""
    if (setting := os.environ.get(PRIVATE_APIS_ENV)) in ("0", "1"):
        return setting == "1"

    version = _installed_version("ray")
    return version is None or is_tested(version)


def private_api_remedy() -> str:
    """Return the advice that brings Ray's private APIs back."""
    if forbids_private_apis():
        return f"unset {PRIVATE_APIS_ENV}"
    return f"upgrade coe, or run: pip install 'ray=={TESTED_VERSIONS[1]}.*'"


def warn_of_public_apis(notify: Callable[[str], None]) -> None:
    """Say what is lost without private APIs, once per process."""
    cause = f"{PRIVATE_APIS_ENV} is 0" if forbids_private_apis() else f"ray {_installed_version('ray')} is untested"
    if not uses_private_apis() and cause not in _given_warnings:
        _given_warnings.add(cause)
        notify(f"warning: {cause}, so coe uses public APIs: {PUBLIC_API_LOSS}; {private_api_remedy()}")


def has_tokens_by_default(ray_version: str) -> bool:
    """Return whether every cluster of this version requires a token, which `ray up` creates and distributes."""
    return _minor(ray_version) >= (2, 61)


def _minor(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


# --- Features ---


@dataclass(frozen=True)
class Capability:
    """A feature that some supported versions of Ray lack.

    Attributes:
        since: The first version that has it, for messages.
        detect: Returns whether the installed Ray has it.
        loss: What users notice without it; empty if `coe` has a full substitute.
    """

    since: str
    detect: Callable[[], bool]
    loss: str = ""

    @cached_property
    def is_available(self) -> bool:
        """Whether the installed Ray has the feature."""
        return self.detect()

    def require(self, key: str, value: str, alternative: str) -> None:
        """Raise `InvalidInput` for a setting that needs the feature, unless it is available."""
        if not self.is_available:
            rule = f"needs Ray {self.since} or later, but {_installed_version('ray')} is installed"
            raise InvalidInput(Problem(key, rule, value, f"upgrade Ray on every node, or {alternative}"))


def _serve() -> Any:
    return import_module("ray.serve")


def _has_deployment_option(name: str) -> bool:
    return name in inspect.signature(_serve().deployment).parameters


def _accepts_node_folders() -> bool:
    try:
        _serve().schema.ServeApplicationSchema(import_path="module:app", runtime_env={"working_dir": "local:///app"})
    except ValueError:
        return False
    return True


def _compacts_nodes() -> bool:
    if not uses_private_apis():
        return False
    return hasattr(import_module("ray.serve._private.deployment_scheduler"), "CompactingNodeInfo")


RETRY_AFTER = Capability(
    "2.58",
    lambda: _has_deployment_option("backpressure_config"),
    "the 503 during a router's restart has no Retry-After",
)
SURGE = Capability(
    "2.60",
    lambda: _has_deployment_option("max_surge_percent"),
    "an update stops a replica before its successor starts",
)
NODE_FOLDERS = Capability(
    "2.60",
    _accepts_node_folders,
    "`service.code` cannot be a `local://` folder, and models over 500 MiB need a bucket or a shared folder",
)
REPLICA_MOVES = Capability("2.60", _compacts_nodes, "routers do not move replicas to free a fragmented GPU")
GRPC_REFLECTION = Capability("2.60", lambda: "enable_reflection" in _serve().config.gRPCOptions.model_fields)

CAPABILITIES = (RETRY_AFTER, SURGE, NODE_FOLDERS, REPLICA_MOVES, GRPC_REFLECTION)


def missing_capabilities() -> list[Capability]:
    """Return the features whose absence users notice, and that a later version of Ray would bring."""
    installed = _minor(_installed_version("ray") or "")
    return [each for each in CAPABILITIES if each.loss and installed < _minor(each.since) and not each.is_available]

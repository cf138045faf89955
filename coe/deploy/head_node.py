"""The head node of the connected cluster: what identifies it, and small files on it."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

import ray
from ray.exceptions import RayError, RayTaskError

from coe.deploy.head_folder import CALL_TIMEOUT_S
from coe.serving.cluster.nodes import living
from coe.serving.cluster.service import ON_HEAD

_GENERATED_NAME = re.compile(r"(.+?)(-raycluster)?-[bcdfghjklmnpqrstvwxz2456789]{5}")
"""KubeRay names a RayService's clusters after it, with a suffix from the alphabet of Kubernetes' `rand.String`."""
_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")


def address() -> str:
    """Return its IP address and port, whichever name this process has connected to."""
    port = ray.get_runtime_context().gcs_address.rpartition(":")[2]
    return next(f"{node.address}:{port}" for node in living(ray.nodes()) if node.is_head)


def ray_service() -> str:
    """Return the namespace and name of the RayService whose pod this is, or an empty string."""
    match = _GENERATED_NAME.fullmatch(os.environ.get("RAY_CLUSTER_NAME", ""))
    if match is None:
        return ""

    namespace = os.environ.get("RAY_CLUSTER_NAMESPACE", "")  # older operators do not set it
    if not namespace and os.access(_NAMESPACE_FILE, os.R_OK):
        namespace = _NAMESPACE_FILE.read_text(encoding="utf-8").strip()
    return f"{namespace}/{match[1]}"


def read_file(name: str) -> bytes:
    """Return a file's content, which is empty if it is missing. Raises `OSError`."""

    def read() -> bytes:
        path = Path(name).expanduser()
        return path.read_bytes() if path.exists() else b""

    return _call(read)


def swap_file(name: str, expected: bytes, content: bytes) -> bool:
    """Replace a private file if it still has the expected content, and return whether it had. Raises `OSError`."""

    def swap() -> bool:
        from filelock import FileLock

        path = Path(name).expanduser()
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir(0o700, exist_ok=True)

        with FileLock(path.with_name(f".{path.name}.lock"), mode=0o600):
            if (path.read_bytes() if path.exists() else b"") != expected:
                return False

            partial = path.with_name(f".{path.name}.partial")
            partial.touch(0o600)
            with partial.open("wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            partial.replace(path)
        return True

    return _call(swap)


def _call[T](function: Callable[[], T]) -> T:
    """Call a local function there. Ray sends it along, so the head may have any release of `coe`."""
    try:
        result: T = ray.get(ray.remote(function).options(**ON_HEAD).remote(), timeout=CALL_TIMEOUT_S)
    except RayError as error:
        raise OSError(str(error.cause if isinstance(error, RayTaskError) else error)) from None
    return result

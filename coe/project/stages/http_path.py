"""The way in which requests will reach a router. It decides the CPU time that a plan gives the routers."""

from __future__ import annotations

from typing import Literal

from coe.serving.cluster import capabilities
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.protocol_probe import has_fast_path
from coe.utils.release import installed_version


def http_path() -> Literal["direct", "asgi"]:
    """Return the path under the installed Ray and uvicorn, as in `Workload.http_path`."""
    return "direct" if has_fast_path(DirectProtocol) else "asgi"


def slower_path_cause() -> str:
    """Return why the path is not the direct one, with a remedy."""
    ray_version = installed_version("ray")
    if not capabilities.uses_private_apis():
        return f"the private APIs of Ray {ray_version} are not used; {capabilities.private_api_remedy()}"
    return f"it does not work with uvicorn {installed_version('uvicorn')}; upgrade coe, or install an earlier uvicorn"

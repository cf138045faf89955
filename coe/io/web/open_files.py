"""The limit of open files, and the connections that it leaves to Ray Serve's proxy. Every connection is an open file."""

from __future__ import annotations

import os
import resource
from contextlib import suppress

PROXY_ENV = "RAY_SERVE_HAPROXY_MAXCONN"
"""Serve's variable for the most connections of its proxy. Further clients wait there without an answer."""
PROXY_DEFAULT = 4096
MAX_PROXIED = 22_000
"""The most connections that it is given: more than a gateway's process takes."""
ON_NODES = 18_000
"""The open files that cluster files count on. They ask for 65,536, which a container may be denied."""
_MACOS = 10_240
"""The most that macOS surely grants, whose hard limit says that there is none."""


def allow_open_files() -> int:
    """Let this process and its children open as many files as the system allows, and return that number."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):
        wanted = max(soft, _MACOS) if hard == resource.RLIM_INFINITY else hard
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return soft


def proxy_setting(open_files: int) -> dict[str, str]:
    """The variable that gives Serve's proxy as many connections as so many files allow; it would not start with more.

    HAProxy counts two sockets for each, and two files of a pipe for every fourth.
    """
    return {PROXY_ENV: str(min(open_files // 3, MAX_PROXIED))}


def proxy_connections() -> int:
    """The most connections of Serve's proxy on this node."""
    return int(os.environ.get(PROXY_ENV, PROXY_DEFAULT))

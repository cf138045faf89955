"""A quick test of whether a Ray head node answers, for commands that can do without it. It does not import Ray."""

from __future__ import annotations

import os
import socket
import threading

from coe.errors import Unavailable
from coe.serving.cluster.local_cluster import default_address

ANSWER_TIMEOUT_S = 1.0
_HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME_TYPE_OFFSET = 3
_SETTINGS_FRAME = b"\x04"


def require_answer(address: str) -> None:
    """Raise `Unavailable` unless a gRPC server answers at ``host:port`` within `ANSWER_TIMEOUT_S`."""
    problems = [f"no answer within {ANSWER_TIMEOUT_S:g} s"]

    def probe() -> None:
        try:
            problems.append("" if _speaks_grpc(address) else "the port is open, but is not that of Ray")
        except TimeoutError:
            pass
        except (OSError, ValueError, OverflowError) as error:
            problems.append(str(error))

    # A socket's timeout does not cover the lookup of its host name.
    thread = threading.Thread(target=probe, name="coe-probe", daemon=True)
    thread.start()
    thread.join(ANSWER_TIMEOUT_S)

    if problem := problems[-1]:
        raise Unavailable(f"cannot connect to a Ray cluster at {address} ({problem})")


def is_reachable(address: str) -> bool:
    """Return whether `require_answer` accepts an address."""
    try:
        require_answer(address)
    except Unavailable:
        return False
    return True


def _speaks_grpc(address: str) -> bool:
    """Return whether the server's first frame has its settings, as HTTP/2 requires (RFC 9113, section 3.4).

    An open port is not enough, since a frozen process or a broken tunnel still accepts connections.
    """
    resolved = default_address() if address == "auto" else address
    host, _, port = (resolved or "").rpartition(":")
    if not host or not port.isdigit() or "://" in host:
        raise ValueError("it is not the host and port of a head node")

    with socket.create_connection((host.strip("[]"), int(port)), ANSWER_TIMEOUT_S) as connection:
        if os.environ.get("RAY_USE_TLS", "").lower() in ("1", "true"):
            return True

        connection.sendall(_HTTP2_PREFACE)
        with connection.makefile("rb") as reply:
            return reply.read(_FRAME_TYPE_OFFSET + 1)[_FRAME_TYPE_OFFSET:] == _SETTINGS_FRAME

"""The ports on which replicas listen, in clusters that must list every port."""

from __future__ import annotations

import os
import re

from coe.errors import InvalidInput, Problem

REPLICA_PORTS_ENV = "COE_REPLICA_PORTS"


def listed_ports() -> range | None:
    """Return the ports that this node's replicas may use, or None if any will do.

    Raises:
        InvalidInput: The environment variable is not a range of ports.
    """
    text = os.environ.get(REPLICA_PORTS_ENV, "").strip()
    if not text:
        return None

    match = re.fullmatch(r"([0-9]+)-([0-9]+)", text)
    if match is None or not 0 < int(match[1]) <= int(match[2]) < 2**16:
        raise InvalidInput(Problem(REPLICA_PORTS_ENV, "must be a range of ports, such as 31001-31020", text))
    return range(int(match[1]), int(match[2]) + 1)

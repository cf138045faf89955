"""The address of a Redis server, as `service.redis` takes it."""

from __future__ import annotations

import re
from typing import Annotated

from pydantic import AfterValidator

_HOST = r"([^\s:/@?#\[\]]+|\[[0-9a-fA-F:]+\])"
_ADDRESS = re.compile(rf"{_HOST}:(?P<port>\d+)|rediss?://([^\s:/@?#\[\]]+@)?{_HOST}(:(?P<url_port>\d+))?(/\d*)?")


def _checked(address: str) -> str:
    """The address. The message does not repeat a wrong one, which may contain a password."""
    parts = _ADDRESS.fullmatch(address)
    if parts is None or int(parts["port"] or parts["url_port"] or 0) > 65535:
        raise ValueError(
            "must be host:port, or a URL such as rediss://user@host:6380/0; "
            "the password belongs in the environment variable REDIS_PASSWORD"
        )
    return address


RedisAddress = Annotated[str, AfterValidator(_checked)]
"""``host:port``, or ``redis://[user@]host[:port][/database]``; ``rediss://`` for TLS."""

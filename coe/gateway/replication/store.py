"""The places where gateways keep the states that they share: a folder for those of one machine, a Redis for those of several.

text = store.read("routes/gpt-5.5.json")            # None where there is none yet
store.replace("routes/gpt-5.5.json", text, new)     # False where another gateway has replaced it in the meantime
"""

from __future__ import annotations

import fcntl
import hashlib
import os
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from coe.errors import Unavailable
from coe.storage import files
from coe.storage.permissions import private_folder, private_mode

LOCK = "states.lock"
TIMEOUT_S = 2.0
"""The longest wait for an answer of a Redis. Requests never wait for it."""
PREFIX = "coe:"
_REPLACE = (
    b"local now = redis.call('GET', KEYS[1]) "
    b"if redis.sha1hex(now or '') ~= ARGV[1] then return 0 end "
    b"redis.call('SET', KEYS[1], ARGV[2]) return 1"
)


class Store(Protocol):
    """Named texts, each of which is replaced as a whole. `read` and `replace` raise `Unavailable`."""

    def read(self, name: str) -> str | None:
        """The text; None where there is none."""

    def replace(self, name: str, before: str | None, text: str) -> bool:
        """Store a new text, if there is still the one of `before`; False where there is another."""

    def copy(self, name: str) -> str | None:
        """The latest text that this machine has seen, for the time in which the store is away."""


class FolderStore:
    """Files in a folder, which the gateways of one machine may share."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def read(self, name: str) -> str | None:
        """The text; None where there is none."""
        try:
            return (self._folder / name).read_text(encoding="utf-8")
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:
            raise Unavailable(f"{self._folder / name} cannot be read: {error}") from None

    def replace(self, name: str, before: str | None, text: str) -> bool:
        """Store a new text, if there is still the one of `before`."""
        path = self._folder / name
        try:
            private_folder(path.parent)
            lock = os.open(self._folder / LOCK, os.O_RDWR | os.O_CREAT, private_mode(self._folder))
            try:
                fcntl.flock(lock, fcntl.LOCK_EX)
                if self.read(name) != before:
                    return False
                files.write_text(path, text, is_secret=True)
            finally:
                os.close(lock)
        except OSError as error:
            raise Unavailable(f"{path} cannot be written: {error}") from None
        return True

    def copy(self, _name: str) -> None:
        """None: the texts are on this machine, or nowhere."""


class RedisStore:
    """A Redis, with a copy of every text in a folder: for `coe report`, and for a start while the Redis is unavailable."""

    def __init__(self, address: str, copies: FolderStore) -> None:
        """address: a `RedisAddress`. The password, if it needs one, is in the variable REDIS_PASSWORD."""
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        self.address, self._copies = address, copies
        self._password = os.environ.get("REDIS_PASSWORD") or None
        self._errors = (redis.RedisError, OSError, ValueError)
        self._client = redis.Redis.from_url(
            address if "://" in address else f"redis://{address}",
            password=self._password,
            socket_timeout=TIMEOUT_S,
            socket_connect_timeout=TIMEOUT_S,
            retry=Retry(NoBackoff(), 0),  # the next exchange is the retry
            protocol=2,  # servers before Redis 6, and some proxies, have no other
            **({"ssl_check_hostname": True} if address.startswith("rediss:") else {}),  # off before redis-py 6
        )

    def read(self, name: str) -> str | None:
        """The text; None where there is none."""
        stored = self._execute("GET", PREFIX + name)
        text = stored.decode() if isinstance(stored, bytes) else None
        self._copy(name, text)
        return text

    def replace(self, name: str, before: str | None, text: str) -> bool:
        """Store a new text, if there is still the one of `before`."""
        expected = hashlib.sha1((before or "").encode(), usedforsecurity=False).hexdigest()
        is_done = self._execute("EVAL", _REPLACE, 1, PREFIX + name, expected, text) == 1
        if is_done:
            self._copy(name, text)
        return is_done

    def copy(self, name: str) -> str | None:
        """The latest text that this machine has seen."""
        try:
            return self._copies.read(name)
        except Unavailable:
            return None

    def _copy(self, name: str, text: str | None) -> None:
        with suppress(Unavailable):  # it is a copy
            if text is not None and (there := self._copies.read(name)) != text:
                self._copies.replace(name, there, text)

    def _execute(self, *command: str | bytes | int) -> object:
        """The reply to a command."""
        try:
            return self._client.execute_command(*command)  # type: ignore[no-untyped-call,unused-ignore]
        except self._errors as error:  # a server that does not know AUTH repeats its arguments
            reason = str(error).replace(self._password, "***") if self._password else error
            raise Unavailable(f"Redis at {self.address} is not responding: {reason}") from None


def store_of(folder: Path, redis: str | None) -> Store:
    """The store of a gateway. redis: a `RedisAddress`; None for the folder itself."""
    files_here = FolderStore(folder)
    return files_here if redis is None else RedisStore(redis, files_here)

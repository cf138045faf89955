"""The places where gateways keep the states that they share: a folder for those of one machine, a Redis for those of several.

text = store.read("routes/gpt-5.5.json")            # None where there is none yet
store.replace("routes/gpt-5.5.json", text, new)     # False where another gateway has replaced it in the meantime
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Protocol

from filelock import FileLock

from coe.errors import Unavailable
from coe.io.storage import files
from coe.io.storage.permissions import private_folder, private_mode

LOCK = "states.lock"
TIMEOUT_S = 2.0
"""The longest wait for an answer of a Redis. Requests never wait for it."""
PREFIX = "coe:"
FIRST_PROJECT = "projects/"
"""The name of the project whose keys have no prefix of their own. Other keys below it map a name to a prefix."""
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
            with FileLock(self._folder / LOCK, mode=private_mode(self._folder)):
                if self.read(name) != before:
                    return False
                files.write_text(path, text, is_secret=True)
        except OSError as error:
            raise Unavailable(f"{path} cannot be written: {error}") from None
        return True

    def copy(self, _name: str) -> None:
        """None: the texts are on this machine, or nowhere."""


class RedisStore:
    """A Redis, with a copy of every text in a folder: for `coe report`, and for a start while the Redis is unavailable."""

    def __init__(self, address: str, copies: FolderStore, project_names: Sequence[str] = ()) -> None:
        """address: a `RedisAddress`. The password, if it needs one, is in the variable REDIS_PASSWORD.

        Gateways that have one of their `project_names` in common share their texts.
        """
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        self.address, self._copies = address, copies
        self._project_names = project_names
        self._password = os.environ.get("REDIS_PASSWORD", "").strip() or None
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
        text = self._get(self._prefix + name)
        self._copy(name, text)
        return text

    def replace(self, name: str, before: str | None, text: str) -> bool:
        """Store a new text, if there is still the one of `before`."""
        is_done = self._swap(self._prefix + name, before, text)
        if is_done:
            self._copy(name, text)
        return is_done

    def copy(self, name: str) -> str | None:
        """The latest text that this machine has seen."""
        try:
            return self._copies.read(name)
        except Unavailable:
            return None

    @cached_property
    def _prefix(self) -> str:
        """The start of this project's keys. The first project keeps the plain keys, with all that they hold."""
        if not self._project_names:
            return PREFIX

        name = self._project_names[0]
        keys = [PREFIX + FIRST_PROJECT + each for each in self._project_names]
        prefix = next(filter(None, map(self._get, keys)), None)
        if prefix is None:
            is_first = self._set_once(PREFIX + FIRST_PROJECT, self._project_names[-1]) == self._project_names[-1]
            prefix = PREFIX if is_first else f"{PREFIX}{name}:"

        # The last name is the one that gateways which start together have in common.
        for key in reversed(keys):
            prefix = self._set_once(key, prefix)
        return prefix

    def _get(self, key: str) -> str | None:
        stored = self._execute("GET", key)
        return stored.decode() if isinstance(stored, bytes) else None

    def _swap(self, key: str, before: str | None, text: str) -> bool:
        expected = hashlib.sha1((before or "").encode(), usedforsecurity=False).hexdigest()
        return self._execute("EVAL", _REPLACE, 1, key, expected, text) == 1

    def _set_once(self, key: str, text: str) -> str:
        """Give a key a text unless it has one, and return what it has then."""
        self._swap(key, None, text)
        return self._get(key) or text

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


def store_of(folder: Path, redis: str | None, project_names: Sequence[str] = ()) -> Store:
    """The store of a gateway. redis: a `RedisAddress`; None for the folder itself."""
    files_here = FolderStore(folder)
    return files_here if redis is None else RedisStore(redis, files_here, project_names)

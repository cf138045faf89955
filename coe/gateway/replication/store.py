"""The places where gateways keep the states that they share: a folder for those of one machine, a Redis for those of several.

text = store.read("routes/gpt-5.5.json")            # None where there is none yet
store.replace("routes/gpt-5.5.json", text, new)     # False where another gateway has replaced it in the meantime
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import socket
import threading
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Protocol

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
    """A Redis, with a copy of every text in a folder: for `coe report`, and for a start while the Redis is away."""

    def __init__(self, address: str, copies: FolderStore) -> None:
        """address: ``host:port``. The password is in the variable REDIS_PASSWORD, if it needs one."""
        host, _, port = address.rpartition(":")
        self.address, self._copies = address, copies
        self._lock = threading.Lock()
        self._at = host.strip("[]"), int(port)
        self._connection: tuple[socket.socket, BinaryIO] | None = None

    def read(self, name: str) -> str | None:
        """The text; None where there is none."""
        found = self._ask(b"GET", _key(name))
        text = found.decode() if isinstance(found, bytes) else None
        self._copy(name, text)
        return text

    def replace(self, name: str, before: str | None, text: str) -> bool:
        """Store a new text, if there is still the one of `before`."""
        expected = hashlib.sha1((before or "").encode(), usedforsecurity=False).hexdigest().encode()
        is_done = self._ask(b"EVAL", _REPLACE, b"1", _key(name), expected, text.encode()) == 1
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

    def _ask(self, *words: bytes) -> bytes | int | None:
        """The reply to a command."""
        try:
            with self._lock:
                if self._connection is None:
                    self._connection = self._connected()
                return _reply_to(self._connection, *words)
        except (OSError, ValueError) as error:
            self.close()
            raise Unavailable(f"the Redis at {self.address} does not answer: {error}") from None

    def _connected(self) -> tuple[socket.socket, BinaryIO]:
        connection = socket.create_connection(self._at, TIMEOUT_S)
        pair = connection, connection.makefile("rb")
        if password := os.environ.get("REDIS_PASSWORD"):
            _reply_to(pair, b"AUTH", password.encode())
        return pair

    def close(self) -> None:
        """Close the connection. The next command opens another one."""
        if self._connection is not None:
            for each in reversed(self._connection):
                each.close()
            self._connection = None


def store_of(folder: Path, redis: str | None) -> Store:
    """The store of a gateway. redis: ``host:port``; None for the folder itself."""
    files_here = FolderStore(folder)
    return files_here if redis is None else RedisStore(redis, files_here)


def _key(name: str) -> bytes:
    return f"{PREFIX}{name}".encode()


def _reply_to(connection: tuple[socket.socket, BinaryIO], *words: bytes) -> bytes | int | None:
    """The reply to a command, in Redis' protocol. ValueError for an error."""
    sending, receiving = connection
    sending.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    line = receiving.readline()
    kind, rest = line[:1], line[1:].strip()
    if kind == b"$":
        size = int(rest)
        return None if size < 0 else receiving.read(size + 2)[:size]
    if kind == b":":
        return int(rest)
    if kind == b"+":
        return rest
    raise ValueError(rest.decode(errors="replace") if line else "it closed the connection")

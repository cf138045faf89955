"""The bytes between a router and a replica: handshake and messages.

A message has two sizes, a head of JSON, and an array as it lies in memory. A batch of files has their lengths and then
their contents instead. No incoming data is ever executed: there are no pickles, and any other array of objects is refused. A
connection begins with a proof that both sides know the replica's key, which is never sent:

1. The router sends a random nonce.
2. The replica sends a nonce of its own, and the HMAC of both nonces.
3. The router checks it, and sends another HMAC of both, which the replica checks.

A recorded handshake is useless, since the nonces are new each time. Later messages are neither signed nor encrypted: where Ray
encrypts its connections, replicas open no port at all. This module is independent of Ray.

A replica sends the first byte of its reply when it starts a batch. So a router can tell an input that hangs the model
from a replica that has stopped or is busy with another call.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import Any, Literal

import numpy as np
import orjson

from coe.router.queries import NodeLost, ReplicaLost, holds_files
from coe.serving.cluster.labels import MAX_MESSAGE_BYTES

SILENT_S = 5
"""Seconds after which a silent connection is probed; it is closed after three times as many again."""


class ReplicaClosing(Exception):
    """The replica accepts no more calls, and did not run this one."""


def _notice_silence(connection: socket.socket) -> None:
    """Have the system close connections to machines that are gone, where it can."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (("TCP_KEEPIDLE", SILENT_S), ("TCP_KEEPINTVL", SILENT_S), ("TCP_KEEPCNT", 3)):
        with suppress(AttributeError, OSError):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)


# --- Messages ---------------------------------------------------------------------------------------------------------

SIZES = struct.Struct("<IQ")
"""Bytes of the head, and of the array."""
SMALL_BYTES = 2**16
"""The largest message that is sent in one piece: copying it costs less than a list of pieces."""
MAX_HEAD_BYTES = 64 * 2**10
PLAIN = frozenset("biufUS")
"""Kinds of numpy's types that are numbers, texts or records."""
FILE_LENGTH = np.dtype("<u4")


REPLY_KEYS = frozenset({"busy_s", "node", "ahead"})
"""The head of a reply with probabilities: seconds for the batch, node, and batches that wait at the replica."""
WITHDRAWN = "withdrawn"
"""The key in the head of a router's message that withdraws its batch, and of the reply if the batch was dropped."""
START_NOTICE = b"\0"
"""The first byte of every message with a padded head."""
_PADDING_BYTES = 256
Message = tuple[dict[str, Any], np.ndarray | None]
"""The head, and the array where there is one."""


class Malformed(ConnectionError):
    """A message that cannot be read; its connection is closed."""


def is_plain(value: object) -> bool:
    """True for an array that can be sent."""
    return isinstance(value, np.ndarray) and value.dtype.kind in PLAIN


def message(
    head: dict[str, Any], array: np.ndarray | None = None, *, is_padded: bool = False
) -> list[bytes | memoryview]:
    """The pieces of a message; `array` must be plain, or a batch of files. A padded one starts with `START_NOTICE`."""
    if array is None:
        text = _head_text(head, is_padded)
        return [SIZES.pack(len(text), 0) + text]
    if holds_files(array):
        return _files_message(head, array[:, 0].tolist())

    text = _head_text({**head, "dtype": array.dtype.str, "shape": array.shape}, is_padded)
    body = np.ascontiguousarray(array).reshape(-1).view(np.uint8)
    sizes = SIZES.pack(len(text), len(body))
    if len(body) <= SMALL_BYTES:
        return [b"".join((sizes, text, body.data))]
    return [sizes + text, body.data]


def _head_text(head: dict[str, Any], is_padded: bool) -> bytes:
    text = orjson.dumps(head)
    return text + b" " * (-len(text) % _PADDING_BYTES) if is_padded else text


def _files_message(head: dict[str, Any], files: list[bytes]) -> list[bytes | memoryview]:
    text = orjson.dumps({**head, "files": len(files)})
    lengths = np.array([len(file) for file in files], FILE_LENGTH)
    sizes = SIZES.pack(len(text), lengths.nbytes + int(lengths.sum()))
    return [sizes + text + lengths.tobytes(), *files]


def _split_files(body: memoryview, count: int) -> np.ndarray:
    """Return the batch of shape (count, 1) in the body of a message of files."""
    lengths = np.frombuffer(body, FILE_LENGTH, count)
    offsets = list(accumulate(lengths.tolist(), initial=lengths.nbytes))
    if count < 1 or offsets[-1] != len(body):
        raise ValueError(f"the lengths of {count} files do not add up to {len(body)} bytes")

    return np.array([[bytes(body[start:end])] for start, end in pairwise(offsets)], dtype=object)


def lacking(data: bytearray) -> int:
    """Bytes that the first message in the data still lacks, as far as that is known. Raises `Malformed`."""
    if len(data) < SIZES.size:
        return SIZES.size - len(data)
    head_bytes, body_bytes = SIZES.unpack_from(data)
    if head_bytes > MAX_HEAD_BYTES or body_bytes > MAX_MESSAGE_BYTES:
        raise Malformed(f"a message of {head_bytes} and {body_bytes} bytes is too large")
    return max(0, int(SIZES.size + head_bytes + body_bytes) - len(data))


def taken(data: bytearray) -> Message | None:
    """Remove the first message from the data: its head, and its array where it has one. None where it is not complete yet.

    Raises `Malformed`.
    """
    if lacking(data):
        return None
    head_bytes, body_bytes = SIZES.unpack_from(data)
    body_at = SIZES.size + head_bytes
    text, body = data[SIZES.size : body_at], data[body_at : body_at + body_bytes]  # writable, which some models need
    del data[: body_at + body_bytes]
    return _decoded(text, body)


class LongMessage:
    """A message whose array is received where it will stay, without copies."""

    def __init__(self, begun: bytearray) -> None:
        """begun: sizes and head, and a part of the array."""
        head_bytes, body_bytes = SIZES.unpack_from(begun)
        self._text, part = begun[SIZES.size : SIZES.size + head_bytes], begun[SIZES.size + head_bytes :]
        self._body = np.empty(body_bytes, np.uint8).data
        self._body[: len(part)] = part
        self.room = self._body[len(part) :]
        """The place for the rest."""

    @classmethod
    def begun_in(cls, data: bytearray) -> LongMessage | None:
        """The message of which the data has the head, if much of it is still to come."""
        return cls(data) if SMALL_BYTES < lacking(data) <= SIZES.unpack_from(data)[1] else None

    def received(self, count: int) -> Message | None:
        """Note that so many bytes were written to `room`; the message once it is complete. Raises `Malformed`."""
        self.room = self.room[count:]
        return None if len(self.room) else _decoded(self._text, self._body)


def _decoded(text: bytearray, body: bytearray | memoryview) -> Message:
    try:
        head = orjson.loads(text)
        if "files" in head:
            return head, _split_files(memoryview(body), head["files"])
        if "dtype" not in head:
            return head, None
        dtype = np.dtype(head["dtype"])
        if dtype.kind not in PLAIN:
            raise ValueError(f"arrays of {dtype} are not supported")
        return head, np.frombuffer(body, dtype).reshape(head["shape"])
    except (KeyError, OverflowError, TypeError, ValueError) as error:
        raise Malformed(f"invalid message: {error}") from None


# --- The two ends of a connection -------------------------------------------------------------------------------------

HANDSHAKE_S = 2.0
"""Seconds that a peer has for its proof."""
KEY_BYTES = 32
NONCE_BYTES = 32
PROOF_BYTES = 32


class HandshakeFailed(ConnectionError):
    """The peer does not know the key."""


class End(asyncio.Protocol, ABC):
    """One end of a connection: first the handshake, then messages. Streams and tasks would take more processor time."""

    transport: asyncio.Transport

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._arrived = bytearray()
        self._nonces = b""
        self._is_proved = False

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # of TCP, which is one
        """asyncio: the connection is there."""
        self.transport = transport
        self._deadline = asyncio.get_running_loop().call_later(HANDSHAKE_S, transport.abort)

    def data_received(self, data: bytes) -> None:
        """asyncio: the next part of the peer's data."""
        self._arrived += data
        try:
            if not self._is_proved:
                self._is_proved = self._shake_hands()
                if not self._is_proved:
                    return
                self._deadline.cancel()
            self.on_data()
        except ConnectionError:
            self.transport.close()

    def connection_lost(self, error: Exception | None) -> None:
        """asyncio: the connection has ended."""
        del error
        self._deadline.cancel()

    @abstractmethod
    def _shake_hands(self) -> bool:
        """Handle the peer's part of the handshake so far; True once it has proved itself. Raises `HandshakeFailed`."""

    def _take(self, count: int) -> bytes:
        part = bytes(self._arrived[:count])
        del self._arrived[:count]
        return part

    @abstractmethod
    def on_data(self) -> None:
        """Called after the handshake, and again whenever data has arrived."""


class RouterEnd(End):
    """The router's end."""

    def __init__(self, key: bytes) -> None:
        super().__init__(key)
        self.proved: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done once both sides have proved themselves."""
        self._then: Callable[[Message | Exception], None] | None = None

    def ask(self, batch: np.ndarray, then: Callable[[Message | Exception], None]) -> None:
        """Send a batch. `then` gets the reply; `ReplicaClosing` where it cannot be sent, `ConnectionError` where no reply will
        come."""
        if self.transport.is_closing():
            then(ReplicaClosing())
            return
        self._then = then
        self.transport.writelines(message({}, batch))

    @property
    def has_started(self) -> bool:
        """Whether the replica has begun its reply."""
        return bool(self._arrived)

    def withdraw(self) -> None:
        """Ask the replica to drop the batch unless it has started. A reply comes in either case."""
        if self._then is not None and not self.transport.is_closing():
            self.transport.writelines(message({WITHDRAWN: True}))

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """asyncio: the connection is there."""
        super().connection_made(transport)
        _notice_silence(transport.get_extra_info("socket"))
        self._nonces = secrets.token_bytes(NONCE_BYTES)
        self.transport.write(self._nonces)

    def connection_lost(self, error: Exception | None) -> None:
        """asyncio: the connection has ended."""
        super().connection_lost(error)
        if not self.proved.done():
            self.proved.set_exception(HandshakeFailed("the peer failed to authenticate as the replica"))
        elif isinstance(error, TimeoutError):
            self._finish(NodeLost("the replica has stopped"))
        elif self.has_started:
            self._finish(ReplicaLost("the replica has stopped"))
        else:
            self._finish(ConnectionResetError("the replica has stopped"))

    def _shake_hands(self) -> bool:
        if len(self._arrived) < NONCE_BYTES + PROOF_BYTES:
            return False
        self._nonces += self._take(NONCE_BYTES)
        check_proof(self._take(PROOF_BYTES), proof(self._key, "replica", self._nonces))
        self.transport.write(proof(self._key, "router", self._nonces))
        return True

    def on_data(self) -> None:
        """The peer is the replica; what it sends is the reply to the batch."""
        if not self.proved.done():
            self.proved.set_result(None)
        while (reply := taken(self._arrived)) is not None:
            self._finish(reply)

    def _finish(self, found: Message | Exception) -> None:
        """Pass on the reply, if one is expected."""
        then, self._then = self._then, None
        if then is not None:
            then(found)


def check_proof(found: bytes, expected: bytes) -> None:
    """Raise `HandshakeFailed` unless the two are equal."""
    if not hmac.compare_digest(found, expected):
        raise HandshakeFailed("the peer does not have the key")


def proof(key: bytes, side: Literal["router", "replica"], nonces: bytes) -> bytes:
    """The proof of one side. It includes the side, so that a side's own proof cannot be sent back to it."""
    return hmac.digest(key, side.encode() + nonces, "sha256")

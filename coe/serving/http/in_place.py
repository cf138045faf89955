"""Long bodies, which the system writes where they will be parsed. Received in parts and joined, they are copied twice more."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

LONG_BYTES = 2**17
"""Bytes of a body from which that is faster; shorter ones often arrive in one part."""
HEAD_BYTES = 4096
"""Bytes that are read at once between two bodies."""
MAX_BODIES = 64
"""Bodies at once that get their memory before they have arrived; a client may announce one and never send it."""

Body = bytes | bytearray
"""The body of a request. A bytearray is only lent: its reader copies what it keeps."""

_spare = [bytearray() for _ in range(MAX_BODIES)]
"""Memory for bodies, the latest at the end: it need not be cleared, and may still be in the processor's caches."""


class InPlaceReader(asyncio.BufferedProtocol):
    """A reader in front of a connection's protocol. It collects the bodies that it is told to, and passes on all else."""

    def __init__(self, transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
        self._transport, self._protocol = transport, protocol
        self._head: bytearray | None = None
        """The place for other data; None while the protocol reads by itself."""
        self._body: tuple[bytearray, Callable[[Body], None]] | None = None
        self.arrived_bytes = 0
        """Of the body that is being collected."""

    def collect(self, size: int, begun: memoryview, then: Callable[[Body], None]) -> bool:
        """Receive the rest of a body, and give all of it to `then`. False where the protocol has to read it by itself."""
        if size < LONG_BYTES or len(begun) >= size or not _spare:
            self.step_aside()
            return False
        memory = _sized(_spare.pop(), size)
        memory[: len(begun)] = begun
        self._body, self.arrived_bytes = (memory, then), len(begun)
        if self._head is None:
            self._head = bytearray(HEAD_BYTES)
            self._read_with(self)
        return True

    def step_aside(self) -> None:
        """Let the protocol read by itself again. Long bodies tend to follow each other, so that does not happen after each."""
        if self._head is not None:
            self._head = None
            self._read_with(self._protocol)

    def _read_with(self, protocol: asyncio.BaseProtocol) -> None:
        was_reading = self._transport.is_reading()
        self._transport.pause_reading()  # uvloop looks at the kind of a protocol when it begins to read
        self._transport.set_protocol(protocol)
        if was_reading:
            self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        """asyncio: the place for the client's next data."""
        del sizehint
        assert self._head is not None
        return memoryview(self._head) if self._body is None else memoryview(self._body[0])[self.arrived_bytes :]

    def buffer_updated(self, nbytes: int) -> None:
        """asyncio: so many bytes were written there."""
        if self._body is None:
            assert self._head is not None
            self._protocol.data_received(bytes(self._head[:nbytes]))
            return
        memory, then = self._body
        self.arrived_bytes += nbytes
        if self.arrived_bytes == len(memory):
            self._give_back()  # nobody can take it before `then` returns
            then(memory)

    def _give_back(self) -> None:
        if self._body is not None:
            _spare.append(self._body[0])
        self._body, self.arrived_bytes = None, 0

    def pause_writing(self) -> None:
        """asyncio: the client does not read its responses."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """asyncio: it reads them again."""
        self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """asyncio: the connection has ended."""
        self._give_back()
        self._protocol.connection_lost(exc)


def _sized(memory: bytearray, size: int) -> bytearray:
    """The memory with this size; new memory where an array still looks at it, which forbids a change of its size."""
    try:
        memory += bytes(max(1, size - len(memory)))
    except BufferError:
        return bytearray(size)
    del memory[size:]
    return memory

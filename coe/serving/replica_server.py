"""The replica's side of direct calls: the port for routers, and the thread that runs the model.

The event loop accepts and authenticates connections, then hands them to the model's thread. That thread reads a batch,
runs it and writes the reply without waking another thread, which would cost more than a small model's prediction.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import selectors
import socket
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from typing import Any

import numpy as np

from coe.members.servers.ports import listed_ports
from coe.router.queries import DeviceLost, InvalidReply, MemberReply, Withdrawn
from coe.serving.transport import Address
from coe.serving.wire import (
    KEY_BYTES,
    NONCE_BYTES,
    PROOF_BYTES,
    START_NOTICE,
    WITHDRAWN,
    End,
    LongMessage,
    Malformed,
    Message,
    check_proof,
    is_plain,
    message,
    proof,
    taken,
)

log = logging.getLogger("coe.member")

LOOPBACK = "127.0.0.1"
READ_BYTES = 2**16
MAX_ERROR_CHARS = 2000

CLOSE_GRACE_S = 3.0
"""The time that routers have to disconnect from a closing server. They look for stopped replicas once a second."""

CLOSE_POLL_S = 0.01

SEND_TIMEOUT_S = 2.0
"""The time that a router has to receive a reply that exceeds the socket's buffers."""

MAX_HANDSHAKES = 64
"""The limit on concurrent handshakes. A new one evicts the oldest, so that silent peers cannot lock routers out."""

_HOLD_BACK = getattr(socket, "MSG_MORE", 0)

PredictBatch = Callable[[np.ndarray], MemberReply | Future[MemberReply]]
"""Runs a loaded model on a batch, or queues the batch in a `coe.serving.pipeline.Pipeline`."""

Outcome = MemberReply | BaseException

OutcomeCallback = Callable[[Outcome, int], None]
"""Receives the outcome of a batch, and the number of batches queued behind it."""


@dataclass(slots=True)
class _Job:
    """A batch that a replica has received."""

    batch: np.ndarray
    on_outcome: OutcomeCallback
    on_start: Callable[[], None] = lambda: None
    is_withdrawn: bool = False
    in_pipeline: Future[MemberReply] | None = None

    def withdraw(self) -> None:
        """Keep the batch from starting, because nobody waits for it anymore."""
        self.is_withdrawn = True
        if self.in_pipeline is not None:
            self.in_pipeline.cancel()


class ReplicaServer:
    """A TCP server that runs routers' batches on a model.

    It starts listening when its address is first requested, and only on the interfaces that routers need: loopback
    for those on the same node, and the node's address for the others.

    Args:
        replica: The replica's ID in Serve.
        host: The address of the replica's node.
        load: Loads the model, in the thread that will run it. The constructor raises its errors.
    """

    def __init__(self, replica: str, host: str, load: Callable[[], PredictBatch]) -> None:
        self._replica = replica
        self._host = host
        self._model = ModelThread(load)

        self._key = secrets.token_bytes(KEY_BYTES)
        self._listeners: dict[str, asyncio.Server] = {}
        self._listeners_lock = asyncio.Lock()
        self._in_handshake: dict[ReplicaEnd, None] = {}  # oldest first

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Run a batch that arrived through Serve. The model's errors propagate."""
        return await asyncio.wrap_future(self._model.submit(batch))

    def check_health(self) -> None:
        """Raise `RuntimeError` if a batch has left the model's device unusable."""
        if self._model.device_error is not None:
            raise RuntimeError(self._model.device_error)

    async def _listen(self, host: str) -> asyncio.Server:
        """Listen on the first free port of those that the cluster lists, or else on any."""
        listen = partial(asyncio.get_running_loop().create_server, lambda: ReplicaEnd(self._key, self), host)
        *others, last = listed_ports() or [0]
        for port in others:
            with suppress(OSError):
                return await listen(port)
        return await listen(last)

    async def address(self, router_host: str) -> Address:
        """Return the address for a router on `router_host`, and start listening there if necessary."""
        host = LOOPBACK if router_host == self._host else self._host
        async with self._listeners_lock:
            if host not in self._listeners:
                self._listeners[host] = await self._listen(host)

        port = self._listeners[host].sockets[0].getsockname()[1]
        return Address(self._replica, host, port, self._key)

    async def close(self) -> None:
        """Reject new batches, finish the queued ones, and shut down once the routers have disconnected.

        A router sends a rejected batch to another replica. It could not tell a closed socket from a crash.
        """
        self._model.is_closing = True

        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + CLOSE_GRACE_S
        while self._model.is_busy or (self._has_connections and loop.time() < deadline_s):
            await asyncio.sleep(CLOSE_POLL_S)

        for listener in self._listeners.values():
            listener.close()
        for connection in tuple(self._in_handshake):
            connection.transport.close()
        self._model.stop()

    @property
    def _has_connections(self) -> bool:
        return bool(self._in_handshake) or self._model.has_routers

    def add_handshake(self, connection: ReplicaEnd) -> None:
        """Track a new connection whose peer has not authenticated yet."""
        if len(self._in_handshake) >= MAX_HANDSHAKES:
            oldest = next(iter(self._in_handshake))
            del self._in_handshake[oldest]
            oldest.transport.abort()

        self._in_handshake[connection] = None

    def remove_handshake(self, connection: ReplicaEnd) -> None:
        """Stop tracking a connection that was closed or handed to the model's thread."""
        self._in_handshake.pop(connection, None)

    def add_router(self, connection: socket.socket, buffer: bytearray) -> None:
        """Hand an authenticated connection to the model's thread, with the data that followed the handshake."""
        self._model.add_router(connection, buffer)


class ReplicaEnd(End):
    """The replica's end of a connection during the handshake."""

    def __init__(self, key: bytes, server: ReplicaServer) -> None:
        super().__init__(key)
        self._server = server

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._server.add_handshake(self)

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._server.remove_handshake(self)

    def _shake_hands(self) -> bool:
        # First the router sends its nonce, and we respond with ours and our proof.
        if not self._nonces:
            if len(self._arrived) < NONCE_BYTES:
                return False
            replica_nonce = secrets.token_bytes(NONCE_BYTES)
            self._nonces = self._take(NONCE_BYTES) + replica_nonce
            self.transport.write(replica_nonce + proof(self._key, "replica", self._nonces))

        # Then the router sends its proof.
        if len(self._arrived) < PROOF_BYTES:
            return False
        check_proof(self._take(PROOF_BYTES), proof(self._key, "router", self._nonces))
        return True

    def on_data(self) -> None:
        """Give the model's thread a duplicate of the authenticated socket, and close the event loop's."""
        self.transport.pause_reading()
        duplicate = socket.socket(fileno=os.dup(self.transport.get_extra_info("socket").fileno()))
        self._server.add_router(duplicate, self._arrived)
        self.transport.abort()


class ModelThread:
    """The thread that loads a model and runs batches on it, one at a time and in order of arrival.

    One thread does both, because libraries keep settings such as the number of OpenMP threads per thread. The
    constructor waits for `load` and raises its errors.

    Attributes:
        is_closing: Whether new batches from routers are rejected.
        device_error: The reason why the model's device is unusable, or None while it works.
    """

    def __init__(self, load: Callable[[], PredictBatch]) -> None:
        self.is_closing = False
        self.device_error: str | None = None

        self._batches: deque[_Job] = deque()
        self._batches_in_pipeline = 0
        self._is_predicting = False
        self._is_stopped = False

        # Other threads queue a callback, then write to the wakeup socket to interrupt the selector.
        self._callbacks: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._selector = selectors.DefaultSelector()
        self._wakeup_writer, wakeup_reader = socket.socketpair()
        self._selector.register(wakeup_reader, selectors.EVENT_READ, partial(self._run_callbacks, wakeup_reader))

        loaded: Future[None] = Future()
        threading.Thread(target=self._run, args=(load, loaded), name="model", daemon=True).start()
        loaded.result()

    @property
    def is_busy(self) -> bool:
        """Whether a batch is queued or running."""
        has_batches = bool(self._batches) or self._batches_in_pipeline > 0
        return self._is_predicting or has_batches or not self._callbacks.empty()

    @property
    def has_routers(self) -> bool:
        """Whether a router is connected."""
        return not self._is_stopped and len(self._selector.get_map()) > 1  # one is the wakeup socket

    def submit(self, batch: np.ndarray) -> Future[MemberReply]:
        """Queue a batch from any thread, and return a future for the model's reply or error."""
        reply: Future[MemberReply] = Future()
        self._call_in_thread(partial(self._batches.append, _Job(batch, partial(_complete_future, reply))))
        return reply

    def add_router(self, connection: socket.socket, buffer: bytearray) -> None:
        """Serve a router's connection, starting with the data in `buffer`."""
        self._call_in_thread(partial(self._register_router, connection, buffer))

    def stop(self) -> None:
        """Stop the thread, which then closes its connections."""
        self._is_stopped = True
        self._wakeup_writer.close()  # this also wakes the thread

    def _call_in_thread(self, callback: Callable[[], None]) -> None:
        self._callbacks.put(callback)
        self._wakeup_writer.send(b"\0")

    def _run_callbacks(self, wakeup_reader: socket.socket) -> None:
        wakeup_reader.recv(READ_BYTES)
        while not self._callbacks.empty():
            callback = self._callbacks.get()
            callback()

    def _register_router(self, connection: socket.socket, buffer: bytearray) -> None:
        router = RouterSocket(connection, buffer, self._on_router_batch, self._selector.unregister)
        self._selector.register(connection, selectors.EVENT_READ, router.read)
        router.dispatch_batches()

    def _on_router_batch(self, batch: np.ndarray | None, router: RouterSocket) -> None:
        if batch is None or self.is_closing:
            router.send_message({"closing": True})
        else:
            router.job = _Job(batch, router.send_outcome, router.send_start_notice)
            self._batches.append(router.job)

    def _run(self, load: Callable[[], PredictBatch], loaded: Future[None]) -> None:
        """Load the model, then run batches until the thread is stopped."""
        try:
            predict = load()
        except BaseException as error:
            loaded.set_exception(error)
            return
        loaded.set_result(None)

        while not self._is_stopped:
            self._poll(None)

            self._is_predicting = True
            while self._batches:
                job = self._batches.popleft()
                outcome = Withdrawn() if job.is_withdrawn else self._run_batch(predict, job)
                if isinstance(outcome, Future):
                    job.in_pipeline = outcome
                    self._finish_later(outcome, job.on_outcome)
                else:
                    self._check_device(outcome)
                    self._poll(0)  # the reply reports the current length of the queue
                    job.on_outcome(outcome, len(self._batches))
            self._is_predicting = False

        for key in tuple(self._selector.get_map().values()):
            key.fileobj.close()  # type: ignore[union-attr]  # all are sockets
        self._selector.close()

    def _run_batch(self, predict: PredictBatch, job: _Job) -> Outcome | Future[MemberReply]:
        """Run a batch, and return the reply or the error. After the device is lost, all batches fail."""
        if self.device_error is not None:
            return RuntimeError(self.device_error)

        job.on_start()
        try:
            return predict(job.batch)
        except BaseException as error:  # a model that calls sys.exit() must not end the thread
            return error

    def _finish_later(self, reply: Future[MemberReply], on_outcome: OutcomeCallback) -> None:
        """Pass on a pipeline's outcome when it is ready. Until then, this thread receives the next batches."""

        def finish() -> None:
            outcome = Withdrawn() if reply.cancelled() else reply.exception() or reply.result()
            self._check_device(outcome)
            on_outcome(outcome, self._batches_in_pipeline - 1)
            self._batches_in_pipeline -= 1

        self._batches_in_pipeline += 1
        reply.add_done_callback(lambda _: self._call_in_thread(finish))

    def _check_device(self, outcome: Outcome) -> None:
        """Stop accepting batches if this one has left the device unusable."""
        if isinstance(outcome, DeviceLost):
            self.device_error = f"the replica is being replaced: {outcome}"
            self.is_closing = True

    def _poll(self, timeout_s: float | None) -> None:
        """Read from all sockets that have data, waiting up to `timeout_s` for the first."""
        for key, _ in self._selector.select(timeout_s):
            key.data()


def _complete_future(reply: Future[MemberReply], outcome: Outcome, _queue_length: int) -> None:
    """Pass an outcome to a caller in this process."""
    if not reply.set_running_or_notify_cancel():
        return  # the caller has stopped waiting

    if isinstance(outcome, MemberReply):
        reply.set_result(outcome)
    elif isinstance(outcome, Exception) and not isinstance(outcome, StopIteration):
        reply.set_exception(outcome)
    else:  # raised as it is, this would end the caller's loop or process
        reply.set_exception(RuntimeError(repr(outcome)))


class RouterSocket:
    """A router's connection, used only by the model's thread.

    Args:
        connection: The authenticated socket.
        buffer: The data that has already been read from it.
        on_batch: Receives each batch.
        on_close: Called just before the socket is closed.

    Attributes:
        job: The batch that has not been answered yet. A connection carries one at a time.
    """

    def __init__(
        self,
        connection: socket.socket,
        buffer: bytearray,
        on_batch: Callable[[np.ndarray | None, RouterSocket], None],
        on_close: Callable[[socket.socket], object],
    ) -> None:
        self._connection = connection
        self._buffer = buffer
        self._on_batch = on_batch
        self._on_close = on_close
        self.job: _Job | None = None

        self._long_message: LongMessage | None = None  # received in place, bypassing the buffer
        self._has_sent_notice = False
        self._is_closed = False
        connection.setblocking(False)

    def read(self) -> None:
        """Read the available data, and dispatch the batches that it completes."""
        try:
            if self._long_message is None:
                data = self._connection.recv(READ_BYTES)
                bytes_read = len(data)
                self._buffer += data
                self.dispatch_batches()
            else:
                bytes_read = self._connection.recv_into(self._long_message.room)
                if request := self._long_message.received(bytes_read):
                    self._long_message = None
                    self._dispatch(request)
                    self.read()  # a withdrawal may follow
        except BlockingIOError:
            return
        except OSError:
            bytes_read = 0

        if not bytes_read:
            self._close()

    def dispatch_batches(self) -> None:
        """Pass the complete batches in the buffer to `on_batch`."""
        try:
            while (request := taken(self._buffer)) is not None:
                self._dispatch(request)

            if long_message := LongMessage.begun_in(self._buffer):
                self._long_message = long_message
                self._buffer = bytearray()
        except Malformed:
            self._close()

    def _dispatch(self, request: Message) -> None:
        head, batch = request
        if WITHDRAWN not in head:
            self._on_batch(batch, self)
        elif self.job is not None:
            self.job.withdraw()

    def send_start_notice(self) -> None:
        """Send the first byte of the reply. The kernel holds it for 0.2 s, so a quick reply still takes one packet."""
        with suppress(OSError):  # the reply will notice a lost router
            self._has_sent_notice = self._connection.send(START_NOTICE, _HOLD_BACK) > 0

    def send_outcome(self, outcome: Outcome, queue_length: int) -> None:
        """Send the model's reply, or its error, which the router counts as a missing vote."""
        self.job = None
        if isinstance(outcome, Withdrawn):
            self.send_message({WITHDRAWN: True})
            return

        if isinstance(outcome, MemberReply) and not is_plain(outcome.probs):
            outcome = InvalidReply.from_output(outcome.probs)

        head: dict[str, Any]
        if isinstance(outcome, MemberReply):
            head = {"busy_s": outcome.busy_s, "node": outcome.node, "ahead": queue_length}
            if outcome.answers is not None:
                head["answers"] = list(map(int, outcome.answers))
            if outcome.truncated:
                head["truncated"] = outcome.truncated
            if outcome.overflowed:
                head["overflowed"] = outcome.overflowed
            if outcome.is_simulated:
                head["simulated"] = True
            if outcome.full_batch is not None:
                head["full_batch"] = list(outcome.full_batch)
            if outcome.model_shares is not None:
                head |= {"model_shares": outcome.model_shares, "model_errors": outcome.model_errors}
            self.send_message(head, outcome.probs)
            return

        log.warning("a batch failed", exc_info=outcome)
        head = {"failed": f"{type(outcome).__name__}: {outcome}"[:MAX_ERROR_CHARS]}
        if isinstance(outcome, DeviceLost):
            head["lost"] = True
        self.send_message(head)

    def send_message(self, head: dict[str, Any], array: np.ndarray | None = None) -> None:
        """Send a message, unless the router has disconnected."""
        if self._is_closed:
            return

        chunks = message(head, array, is_padded=self._has_sent_notice)
        if self._has_sent_notice:
            chunks[0] = chunks[0][len(START_NOTICE) :]
            self._has_sent_notice = False

        try:
            for chunk in chunks:
                self._write(chunk)
        except OSError:
            self._close()

    def _write(self, chunk: bytes | memoryview) -> None:
        try:
            bytes_sent = self._connection.send(chunk)
        except BlockingIOError:
            bytes_sent = 0

        # The socket's buffer is full, so block until the router has read the rest.
        if bytes_sent < len(chunk):
            self._connection.settimeout(SEND_TIMEOUT_S)
            self._connection.sendall(memoryview(chunk)[bytes_sent:])
            self._connection.setblocking(False)

    def _close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._on_close(self._connection)
            self._connection.close()

"""Calls from a router straight to replicas: the bytes, a port, and which replica is asked; over real sockets, without Ray."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from select import select
from socket import AF_INET, SHUT_RDWR, socket
from threading import Event
from typing import Any

import numpy as np
import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp

from coe.router.queries import MemberReply, Withdrawn
from coe.router.trials import START_NOTICE_S
from coe.serving import wire
from coe.serving.replica_server import MAX_HANDSHAKES, PredictBatch, ReplicaServer, RouterSocket
from coe.serving.transport import (
    Address,
    ConnectionPool,
    MemberError,
    NoReplica,
    ReplicaConnection,
)
from coe.serving.wire import NONCE_BYTES, PROOF_BYTES, HandshakeFailed, ReplicaClosing
from coe.types import Placement
from coe.types.sizes import SizeCurve
from tests.support.core_case import placement
from tests.support.skips import needs_linux

HERE = "127.0.0.1"
TIMEOUT_S = 60.0
"""Ends a test that hangs."""
BATCH = np.arange(6, dtype=np.float32).reshape(3, 2)


@pytest.fixture(scope="module", params=[None, uvloop.new_event_loop], ids=["asyncio", "uvloop"], autouse=True)
def _loop(request: pytest.FixtureRequest) -> Iterator[None]:
    """Replicas run on uvloop where it is installed."""

    def run(coroutine):
        with asyncio.Runner(loop_factory=request.param) as runner:
            return runner.run(coroutine)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "run", run)
        yield


@pytest.fixture(autouse=True)
def _timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.serving.replica_server.CLOSE_GRACE_S", 0.2)
    monkeypatch.setattr("coe.serving.replica_server.SEND_TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr("coe.serving.transport.CONNECT_TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr("coe.serving.wire.HANDSHAKE_S", 10 * TIMEOUT_S)


async def wait_until(is_true: Callable[[], object]) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not is_true():
            await asyncio.sleep(0.002)


def doubled(batch: np.ndarray) -> MemberReply:
    return MemberReply(2 * batch, 0.25, "node-1")


# --- The bytes ---


def sent(head: dict[str, Any], array: np.ndarray | None = None) -> bytes:
    return b"".join(wire.message(head, array))


def received(data: bytes) -> tuple[dict[str, Any], np.ndarray | None]:
    arrived = bytearray(data)
    message = wire.taken(arrived)
    assert message is not None
    assert not arrived
    return message


@given(
    hnp.arrays(
        st.sampled_from(["<f4", ">f8", "<i8", "|u1", "|b1", "<U5"]),
        hnp.array_shapes(min_dims=0, min_side=0, max_side=4),
    )
)
def test_messages_round_trip_as_writable_arrays(array: np.ndarray) -> None:
    head, arrived = received(sent({"busy_s": 0.5}, array))
    assert head["busy_s"] == 0.5
    assert arrived is not None
    assert (arrived.dtype, arrived.shape) == (array.dtype, array.shape)
    np.testing.assert_array_equal(arrived, array)
    assert arrived.flags.writeable


def test_arrays_round_trip_in_any_memory_layout() -> None:
    _, arrived = received(sent({}, np.asfortranarray(BATCH)[:, ::-1]))
    np.testing.assert_array_equal(arrived, BATCH[:, ::-1])


@pytest.mark.parametrize(
    "told",
    [
        b'{"dtype": "|O", "shape": [1]}',
        b'{"dtype": "<f4", "shape": [3]}',
        b'{"dtype": "<f4"}',
        b'{"dtype": "<f4"',
        b"7",
        b'{"dtype": 7, "shape": [2]}',
    ],
)
def test_malformed_messages_are_rejected(told: bytes) -> None:
    with pytest.raises(wire.Malformed):
        received(wire.SIZES.pack(len(told), 8) + told + bytes(8))


@given(st.integers(0, 60))
def test_partial_message_stays_buffered_until_complete(length: int) -> None:
    whole = sent({"a": 1}, BATCH)
    part = bytearray(whole[: min(length, len(whole) - 1)])
    before = bytes(part)
    assert wire.taken(part) is None
    assert part == before


# --- A replica's port ---


def with_a_port(
    answer: PredictBatch,
    then: Callable[[ReplicaServer, ReplicaConnection], Awaitable[None]],
) -> None:
    """Run `then` with a port and a line to it."""

    async def running() -> None:
        port = ReplicaServer("r1", HERE, lambda: answer)
        line = ReplicaConnection(await port.address(HERE))
        try:
            await then(port, line)
        finally:
            line.close()
            await port.close()

    asyncio.run(running())


def test_batch_gets_its_reply() -> None:
    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        reply = await line.predict(BATCH)
        np.testing.assert_array_equal(reply.probs, 2 * BATCH)
        assert (reply.busy_s, reply.node) == (0.25, "node-1")

    with_a_port(doubled, asked)


@pytest.mark.parametrize("has_pipeline", [False, True])
@pytest.mark.parametrize("rows", [1, 100_000], ids=["short", "long"])
def test_a_withdrawn_batch_does_not_run_unless_it_has_started(rows: int, has_pipeline: bool) -> None:
    started: list[int] = []
    may_finish = threading.Event()

    def answer(batch: np.ndarray) -> MemberReply:
        started.append(int(batch[0, 0]))
        assert may_finish.wait(10)
        return doubled(batch[:1])

    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        await line.open()
        await line.open()
        running = line.predict(np.full((1, 2), 1.0))
        await wait_until(lambda: started)
        queued = line.predict(np.full((rows, 2), 2.0))
        line.withdraw(running)
        line.withdraw(queued)
        if has_pipeline:
            await asyncio.wait([queued], timeout=10)
        may_finish.set()

        await running
        with pytest.raises(Withdrawn):
            await queued
        await asyncio.gather(*(line.predict(np.full((1, 2), 3.0)) for _ in range(2)))
        assert started == [1, 3, 3]

    with ThreadPoolExecutor(1) as pipeline:
        with_a_port(partial(pipeline.submit, answer) if has_pipeline else answer, asked)


def test_a_router_learns_which_of_two_open_calls_has_started() -> None:
    may_finish = threading.Event()

    def answer(batch: np.ndarray) -> MemberReply:
        assert may_finish.wait(10)
        return doubled(batch)

    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        await line.open()
        await line.open()
        running = line.predict(BATCH)
        await wait_until(lambda: line.has_started(running))
        queued = line.predict(BATCH)
        await asyncio.sleep(START_NOTICE_S)
        assert not line.has_started(queued)

        may_finish.set()
        for reply in await asyncio.gather(running, queued):
            np.testing.assert_array_equal(reply.probs, 2 * BATCH)

    with_a_port(answer, asked)


def test_concurrent_large_batches_get_matching_replies() -> None:
    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        batches = [np.full((64, 31_000), n, dtype=np.float32) for n in range(4)]
        replies = await asyncio.gather(*(line.predict(batch) for batch in batches))
        assert [reply.probs[0, 0] for reply in replies] == [0, 2, 4, 6]

    with_a_port(doubled, asked)


def test_connection_reports_and_survives_model_errors() -> None:
    replies: list[Any] = [ValueError("no such class"), [[1.0]], np.array([object()]), BATCH]

    def answer(_batch: np.ndarray) -> MemberReply:
        said = replies.pop(0)
        if isinstance(said, Exception):
            raise said
        return MemberReply(said, 0.0)

    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        for told in (
            "ValueError: no such class",
            "InvalidReply: replied with list",
            "InvalidReply: replied with object",
        ):
            with pytest.raises(MemberError, match=told):
                await line.predict(BATCH)
        assert (await line.predict(BATCH)).probs.shape == BATCH.shape

    with_a_port(answer, asked)


def test_incomplete_reply_raises_instead_of_hanging(monkeypatch: pytest.MonkeyPatch) -> None:
    """As that of a replica with another version of coe may."""

    async def asked(_port: ReplicaServer, line: ReplicaConnection) -> None:
        with pytest.raises(wire.Malformed, match="without ahead"):
            await asyncio.wait_for(line.predict(BATCH), TIMEOUT_S)

    def send_message(router: RouterSocket, head: dict[str, Any], array: np.ndarray | None = None) -> None:
        send_whole(router, {key: value for key, value in head.items() if key != "ahead"}, array)

    send_whole = RouterSocket.send_message
    monkeypatch.setattr(RouterSocket, "send_message", send_message)
    with_a_port(doubled, asked)


def test_peer_without_the_key_is_rejected() -> None:
    asked_for = []

    def answer(batch: np.ndarray) -> MemberReply:
        asked_for.append(len(batch))
        return doubled(batch)

    async def asked(port: ReplicaServer, _line: ReplicaConnection) -> None:
        there = await port.address(HERE)
        stranger = ReplicaConnection(replace(there, key=bytes(len(there.key))))
        with pytest.raises(ReplicaClosing):
            await stranger.predict(BATCH)
        reader, writer = await asyncio.open_connection(there.host, there.port)
        writer.write(bytes(NONCE_BYTES))
        await reader.readexactly(NONCE_BYTES + PROOF_BYTES)
        writer.write(bytes(PROOF_BYTES) + sent({}, BATCH))
        assert await reader.read() == b""
        writer.close()

    with_a_port(answer, asked)
    assert not asked_for


def test_handshake_hides_the_key_and_cannot_be_replayed() -> None:
    async def asked(port: ReplicaServer, _line: ReplicaConnection) -> None:
        there = await port.address(HERE)
        recorded: dict[str, bytes] = {"router": b"", "replica": b""}
        is_recorded = asyncio.Event()

        async def tap(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            onward = await asyncio.open_connection(there.host, there.port)

            async def copy(side: str, source: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
                while data := await source.read(2**16):
                    recorded[side] += data
                    to.write(data)
                to.close()

            await asyncio.gather(copy("router", reader, onward[1]), copy("replica", onward[0], writer))
            is_recorded.set()

        between = await asyncio.start_server(tap, HERE, 0)
        line = ReplicaConnection(replace(there, port=between.sockets[0].getsockname()[1]))
        await line.predict(BATCH)
        line.close()
        await wait_until(is_recorded.is_set)
        between.close()
        assert there.key not in recorded["router"] + recorded["replica"]

        reader, writer = await asyncio.open_connection(there.host, there.port)
        writer.write(recorded["router"])
        assert len(await reader.read()) == NONCE_BYTES + PROOF_BYTES  # and no reply to the batch
        writer.close()

    with_a_port(doubled, asked)


def test_other_process_on_a_stopped_replicas_port_is_rejected() -> None:
    async def forged(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(NONCE_BYTES)
        writer.write(bytes(NONCE_BYTES + PROOF_BYTES) + sent({"busy_s": 0.0, "node": "", "ahead": 0}, BATCH))
        await reader.read()
        writer.close()

    async def asked(port: ReplicaServer, _line: ReplicaConnection) -> None:
        stranger = await asyncio.start_server(forged, HERE, 0)
        line = ReplicaConnection(replace(await port.address(HERE), port=stranger.sockets[0].getsockname()[1]))
        with pytest.raises(ReplicaClosing):
            await line.predict(BATCH)
        with pytest.raises(HandshakeFailed):
            await line.open()
        stranger.close()

    with_a_port(doubled, asked)


def test_silent_peers_do_not_block_routers() -> None:
    async def asked(port: ReplicaServer, line: ReplicaConnection) -> None:
        there = await port.address(HERE)
        silent = [await asyncio.open_connection(there.host, there.port) for _ in range(MAX_HANDSHAKES + 40)]
        assert (await asyncio.wait_for(line.predict(BATCH), TIMEOUT_S)).busy_s == 0.25
        assert len(port._in_handshake) <= MAX_HANDSHAKES
        for _, writer in silent:
            writer.close()

    with_a_port(doubled, asked)


def test_silent_peer_is_dropped_at_the_handshakes_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(server: ReplicaServer, _connection: ReplicaConnection) -> None:
        address = await server.address(HERE)
        reader, writer = await asyncio.open_connection(address.host, address.port)
        await wait_until(lambda: reader.at_eof() or reader.exception())
        writer.close()

    monkeypatch.setattr("coe.serving.wire.HANDSHAKE_S", 0.02)
    with_a_port(doubled, scenario)


def test_oversized_message_is_rejected_by_its_header() -> None:
    for sizes in ((wire.MAX_HEAD_BYTES + 1, 0), (2, wire.MAX_MESSAGE_BYTES + 1)):
        with pytest.raises(wire.Malformed, match="too large"):
            received(wire.SIZES.pack(*sizes) + b"{}")


@needs_linux("a second loopback address")
def test_server_listens_only_on_loopback_while_all_routers_are_local() -> None:
    async def asking() -> None:
        port = ReplicaServer("r1", "127.0.0.2", lambda: doubled)  # as if it was the address of the node
        near = await port.address("127.0.0.2")
        assert near.host == "127.0.0.1"
        assert {s.getsockname()[0] for server in port._listeners.values() for s in server.sockets} == {"127.0.0.1"}
        far = await port.address("127.0.0.3")
        assert far.host == "127.0.0.2"
        for address in (near, far):
            line = ReplicaConnection(address)
            assert (await line.predict(BATCH)).node == "node-1"
            line.close()
        await port.close()

    asyncio.run(asking())


def test_closing_server_waits_for_a_router_that_has_not_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(server: ReplicaServer, connection: ReplicaConnection) -> None:
        await connection.predict(BATCH)
        closing = asyncio.ensure_future(server.close())
        await asyncio.wait([closing], timeout=0.3)
        assert not closing.done()

        with pytest.raises(ReplicaClosing):
            await connection.predict(BATCH)
        connection.close()
        await asyncio.wait_for(closing, 30)

    monkeypatch.setattr("coe.serving.replica_server.CLOSE_GRACE_S", 600)
    with_a_port(doubled, scenario)


class HeldModel:
    """A model that, after `hold`, finishes no batch until `release`."""

    def __init__(self) -> None:
        self._has_started = Event()
        self._may_finish = Event()
        self._may_finish.set()

    def __call__(self, batch: np.ndarray) -> MemberReply:
        self._has_started.set()
        self._may_finish.wait(TIMEOUT_S)
        return MemberReply(2 * batch, 1000.0)

    async def hold(self, connection: ReplicaConnection) -> asyncio.Future[MemberReply]:
        """Send a batch, and return its future once the model is running it."""
        self._has_started.clear()
        self._may_finish.clear()
        reply = connection.predict(BATCH)
        await wait_until(self._has_started.is_set)
        return reply

    def release(self) -> None:
        self._may_finish.set()


def router_sockets(server: ReplicaServer) -> list[socket]:
    """Return the replica's ends of its connections to routers. The model must be running a batch."""
    sockets = [key.fileobj for key in server._model._selector.get_map().values()]
    return [end for end in sockets if end.family == AF_INET]


async def wait_for_unread_batches(server: ReplicaServer, count: int) -> None:
    """Wait until batches have reached a replica whose model is held. uvloop does not send them at once."""
    await wait_until(lambda: len(select(router_sockets(server), [], [], 0)[0]) == count)


async def wait_for_closed_sockets(connection: ReplicaConnection) -> None:
    """Wait until the router has noticed that a replica has stopped."""
    await wait_until(lambda: all(end.transport.is_closing() for end in connection._idle_sockets))


async def open_two_sockets(connection: ReplicaConnection) -> None:
    """After this, two calls are sent at once, without waiting for a handshake."""
    await asyncio.gather(connection.predict(BATCH), connection.predict(BATCH))


def test_closing_server_finishes_queued_batches_and_rejects_new_ones() -> None:
    model = HeldModel()

    async def scenario(server: ReplicaServer, connection: ReplicaConnection) -> None:
        await open_two_sockets(connection)
        before = await model.hold(connection)
        closing = asyncio.ensure_future(server.close())
        await wait_until(lambda: server._model.is_closing)

        after = connection.predict(BATCH)
        await wait_for_unread_batches(server, 1)
        model.release()
        with pytest.raises(ReplicaClosing):
            await after
        assert (await before).busy_s == 1000.0

        await closing
        await wait_for_closed_sockets(connection)
        with pytest.raises(ReplicaClosing):
            await connection.predict(BATCH)

    with_a_port(model, scenario)


def test_reply_to_a_canceled_call_does_not_reach_the_next_call() -> None:
    model = HeldModel()

    async def scenario(_server: ReplicaServer, connection: ReplicaConnection) -> None:
        canceled = await model.hold(connection)
        canceled.cancel()

        following = connection.predict(np.full((1, 1), 3.0))
        model.release()
        assert (await following).probs.tolist() == [[6.0]]

    with_a_port(model, scenario)


def test_connection_counts_other_routers_batches_until_they_should_be_done() -> None:
    model = HeldModel()

    async def scenario(server: ReplicaServer, connection: ReplicaConnection) -> None:
        other = ReplicaConnection(await server.address(HERE))
        await open_two_sockets(other)

        ours = await model.hold(connection)
        theirs = [other.predict(BATCH) for _ in range(2)]
        await wait_for_unread_batches(server, 2)
        model.release()
        await ours

        now_s = asyncio.get_running_loop().time()
        assert [connection.ahead(now_s + seconds) for seconds in (0, 1900, 2100)] == [2, 2, 0]
        await asyncio.gather(*theirs)
        other.close()

    with_a_port(model, scenario)


# --- Which replica is asked ---

MEMBER = placement("m")
NAME = MEMBER.deployment


class World:
    """Replicas of one deployment, as Serve has them, and what each was asked."""

    def __init__(self, *replicas: str) -> None:
        self.ports = {name: self._port(name) for name in replicas}
        self.asked: list[str] = []
        self.has_controller = True
        self.polls = 0
        self.out_of_reach: set[str] = set()
        self.silent: set[str] = set()
        self.told: list[str] = []
        """Replicas that were asked for their address."""
        self.slow = Event()
        """Replicas answer when it is set."""
        self.slow.set()
        self.lines = ConnectionPool(
            [NAME], self._running, self._addresses, self._by_serve, every_s=0.005, item_length=lambda item: int(item[0])
        )

    def start(self, name: str) -> None:
        """One more replica."""
        self.ports[name] = self._port(name)

    async def ask(self, calls: int = 1) -> list[str]:
        """The replicas that get the calls, one after the other."""
        self.asked.clear()
        for _ in range(calls):
            await self.lines.call(MEMBER, BATCH)
        return list(self.asked)

    def cut_off(self, name: str) -> None:
        """End a replica's connections, as the system does where its process is killed."""
        for end in router_sockets(self.ports.pop(name)):
            end.shutdown(SHUT_RDWR)

    async def stop(self, name: str) -> None:
        """Stop a replica in good order, and wait until the router has no open socket to it."""
        connection = self.lines._connections[NAME][name]
        await self.ports.pop(name).close()
        await wait_for_closed_sockets(connection)

    async def settled(self) -> None:
        """Wait until the router has polled the replicas and updated its connections."""
        target = self.polls + 2  # The second poll begins after the router has acted on the first.
        await wait_until(lambda: self.polls >= target)

    def _port(self, name: str) -> ReplicaServer:
        def answer(batch: np.ndarray) -> MemberReply:
            self.asked.append(name)
            self.slow.wait(TIMEOUT_S)
            return MemberReply(batch, 0.0, name)

        return ReplicaServer(name, HERE, lambda: answer)

    def _running(self) -> Mapping[str, Collection[str]]:
        self.polls += 1
        if not self.has_controller:
            raise ConnectionError("the controller restarts")
        return {NAME: [*self.ports, *self.silent], "another": ["x"]}

    async def _addresses(self, _deployment: str) -> list[Address | None]:
        self.told += (missing := sorted(self.lines.missing_replicas(NAME)))
        there = [await self.ports[name].address(HERE) for name in missing if name in self.ports]
        return [replace(a, port=1) if a.replica in self.out_of_reach else a for a in there]

    async def _by_serve(self, _placement: Placement, batch: np.ndarray) -> MemberReply:
        self.asked.append("serve")
        return MemberReply(batch, 0.0)


def in_a_world(then: Callable[[World], Awaitable[None]], *replicas: str) -> None:
    """Run `then` while lines follow these replicas."""

    async def running() -> None:
        world = World(*replicas)
        following = asyncio.ensure_future(world.lines.maintain_connections())
        try:
            await then(world)
            assert not following.done()
        finally:
            following.cancel()
            world.slow.set()
            world.lines.close()
            await asyncio.gather(*(port.close() for port in world.ports.values()))

    asyncio.run(running())


def test_calls_use_serve_until_connected_then_rotate_over_replicas() -> None:
    async def seen(world: World) -> None:
        assert await world.ask() == ["serve"]
        await world.settled()
        assert sorted(await world.ask(6)) == ["a", "a", "b", "b", "c", "c"]
        assert world.lines.calls == {"direct": 6, "serve": 1}

    in_a_world(seen, "a", "b", "c")


def test_short_texts_do_not_queue_behind_a_document() -> None:
    by_length = SizeCurve(sizes=(0, 1), work=(1, 10 * MEMBER.batch_size))
    placement = MEMBER.model_copy(update={"work_by_length": by_length})
    document, short = np.ones((1, 1), dtype=np.float32), np.zeros((1, 1), dtype=np.float32)

    async def seen(world: World) -> None:
        await world.settled()
        world.slow.clear()
        calls = [world.lines.call(placement, batch) for batch in (document, short, short, short)]
        world.slow.set()
        with_document, *others = (reply.node for reply in await asyncio.gather(*calls))

        assert with_document not in others
        assert sorted(await world.ask(4)) == ["a", "a", "b", "b"]

    in_a_world(seen, "a", "b")


def test_replica_with_the_shorter_queue_is_preferred() -> None:
    async def seen(world: World) -> None:
        await world.settled()
        world.slow.clear()
        calls = [asyncio.ensure_future(world.lines.call(MEMBER, BATCH)) for _ in range(4)]
        await wait_until(lambda: len(world.asked) == 2)
        world.slow.set()
        await asyncio.gather(*calls)
        assert sorted(world.asked) == ["a", "a", "b", "b"]

    in_a_world(seen, "a", "b")


def test_only_overflow_calls_use_serve_if_a_replica_is_unreachable(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def seen(world: World) -> None:
        world.out_of_reach.add("b")
        await world.settled()
        assert await world.ask(2) == ["a", "a"]
        await asyncio.gather(*[world.lines.call(MEMBER, BATCH) for _ in range(4)])
        assert world.lines.calls == {"direct": 4, "serve": 2}

    in_a_world(seen, "a", "b")
    assert "127.0.0.1:1 cannot be reached" in caplog.text


def test_overflow_calls_use_serve_until_a_reconnection_has_succeeded(monkeypatch: pytest.MonkeyPatch) -> None:
    attempts = []
    may_connect = asyncio.Event()
    open_connection = ReplicaConnection.open

    async def open_behind_a_firewall(connection: ReplicaConnection) -> None:
        attempts.append(connection.address.replica)
        if connection.address.replica == "b":
            if attempts.count("b") == 1:
                raise TimeoutError
            await may_connect.wait()
        await open_connection(connection)

    async def scenario(world: World) -> None:
        await wait_until(lambda: attempts.count("b") == 2)
        await asyncio.gather(*[world.lines.call(MEMBER, BATCH) for _ in range(4)])
        assert world.lines.calls == {"direct": 2, "serve": 2}

        may_connect.set()
        await world.settled()
        await asyncio.gather(*[world.lines.call(MEMBER, BATCH) for _ in range(8)])
        assert world.lines.calls == {"direct": 10, "serve": 2}

    monkeypatch.setattr(ReplicaConnection, "open", open_behind_a_firewall)
    in_a_world(scenario, "a", "b")


def test_silent_replica_is_isolated_and_only_new_addresses_are_fetched() -> None:
    async def seen(world: World) -> None:
        world.silent.add("lost")
        for name in "ab":
            world.start(name)
            await world.settled()
        await asyncio.gather(*[world.lines.call(MEMBER, BATCH) for _ in range(8)])
        assert world.lines.calls == {"direct": 8, "serve": 0}
        assert [name for name in world.told if name != "lost"] == ["a", "b"]

    in_a_world(seen)


def test_replica_failure_fails_only_its_in_flight_calls() -> None:
    async def seen(world: World) -> None:
        await world.settled()
        world.slow.clear()
        calls = [asyncio.ensure_future(world.lines.call(MEMBER, BATCH)) for _ in range(2)]
        await wait_until(lambda: len(world.asked) == 2)
        world.cut_off("a")
        world.slow.set()
        said = await asyncio.gather(*calls, return_exceptions=True)
        assert sorted(isinstance(s, ConnectionError | asyncio.IncompleteReadError) for s in said) == [False, True]
        assert await world.ask(3) == ["b"] * 3

    in_a_world(seen, "a", "b")


def test_pool_tracks_replicas_and_survives_a_controller_outage() -> None:
    async def seen(world: World) -> None:
        await world.settled()
        world.start("b")
        await world.settled()
        assert sorted(await world.ask(2)) == ["a", "b"]
        world.has_controller = False
        await world.settled()
        assert sorted(await world.ask(2)) == ["a", "b"]
        world.has_controller = True
        await world.stop("a")
        assert await world.ask(2) == ["b", "b"]
        world.has_controller = False
        await world.settled()
        await world.stop("b")
        assert await world.ask(2) == ["serve", "serve"]

    in_a_world(seen, "a")


def test_calls_fail_fast_while_no_replica_is_running() -> None:
    async def seen(world: World) -> None:
        await world.ports.pop("a").close()
        await world.settled()
        with pytest.raises(NoReplica, match=f"no replica of {NAME} is running"):
            await world.ask()
        assert world.asked == []
        world.start("b")
        await world.settled()
        assert await world.ask(2) == ["b", "b"]

    in_a_world(seen, "a")

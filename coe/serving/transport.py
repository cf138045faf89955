"""The router's side of direct calls to replicas, which take a tenth of the CPU time of Ray Serve's handles.

`coe.serving.wire` defines the messages, and `coe.router.balancing` chooses the replica. This module does not use Ray.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial

import numpy as np

from coe.cost.capacity import IN_FLIGHT_PER_REPLICA
from coe.router.balancing import ROUTER, Balancer, ReplicaSubset, replica_subset
from coe.router.queries import Call, DeviceLost, MemberReply, NoReplica, Withdrawn
from coe.serving.wire import REPLY_KEYS, WITHDRAWN, Malformed, Message, ReplicaClosing, RouterEnd
from coe.types import Placement
from coe.types.batch_times import TimedBatch
from coe.utils.backoff import Backoff

log = logging.getLogger("coe.router")

POLL_INTERVAL_S = 1.0
CONNECT_TIMEOUT_S = 1.0
OVERDUE_BATCHES = 100
"""The balancer counts an overdue call as so many batches."""

FailureHandler = Callable[["asyncio.Future[MemberReply]", Exception], None]
"""Receives the future of a call that failed, and the error."""


class MemberError(Exception):
    """The model raised an error, which is quoted in the message."""


@dataclass(frozen=True)
class Address:
    """The endpoint of a replica.

    Attributes:
        replica: The replica's ID in Serve.
        key: The secret with which both sides authenticate. Anyone with access to Serve can get it.
    """

    replica: str
    host: str
    port: int
    key: bytes = field(repr=False)


class ConnectionPool:
    """A router's connections to its replicas. An unreachable replica does not affect the others.

    Args:
        deployments: The deployments to call directly.
        running: Returns the IDs of the running replicas by deployment, including the routers. May block.
        addresses: Returns the addresses of a deployment's `missing_replicas`, with None for one that has no port.
        call_by_serve: Makes a call if no replica is connected.
        every_s: The interval at which `running` is polled.
        router: The ID of this router.
        item_length: Measures an item for `Placement.work_by_length`.

    Attributes:
        calls: The number of calls so far, by transport.
    """

    def __init__(
        self,
        deployments: Collection[str],
        running: Callable[[], Mapping[str, Collection[str]]],
        addresses: Callable[[str], Awaitable[Collection[Address | None]]],
        call_by_serve: Call,
        every_s: float = POLL_INTERVAL_S,
        router: str = "",
        item_length: Callable[[np.ndarray], int] | None = None,
    ) -> None:
        self._item_length = item_length
        self._list_replicas = running
        self._fetch_addresses = addresses
        self._call_by_serve = call_by_serve
        self._poll_interval_s = every_s
        self._router_id = router

        self._subsets: dict[str, ReplicaSubset] = {}
        self._connections: dict[str, dict[str, ReplicaConnection]] = {}
        # A deployment's balancer is empty while Serve handles its calls.
        self._balancers: dict[str, Balancer[ReplicaConnection]] = {}

        # Replicas that respond through Serve but not on their own ports, perhaps because of a firewall.
        self._unreachable: dict[str, set[str]] = {}
        self._reconnect_schedules: dict[str, _ReconnectSchedule] = {}

        self._replica_counts: dict[str, int] = {}
        self._count_listeners: list[Callable[[str, int], None]] = []

        self._retries: dict[asyncio.Future[MemberReply], None] = {}  # keeps them from being garbage-collected
        self.calls = {"direct": 0, "serve": 0}

        self.add_deployments(deployments)

    def add_deployments(self, deployments: Collection[str]) -> None:
        """Call these deployments directly too, once the next poll has connected to them."""
        for deployment in deployments:
            if deployment not in self._connections:
                self._connections[deployment] = {}
                self._unreachable[deployment] = set()
                self._reconnect_schedules[deployment] = _ReconnectSchedule()
                self._set_subset(deployment, ReplicaSubset(frozenset(), frozenset()))

    def call(self, placement: Placement, batch: np.ndarray) -> Awaitable[MemberReply]:
        """Send a batch to one of the placement's replicas.

        If no replica is running, the call fails at once with `NoReplica`. Serve would queue it until one has started.
        """
        deployment = placement.deployment
        if not self.has_replica(deployment):
            reply: asyncio.Future[MemberReply] = asyncio.get_running_loop().create_future()
            reply.set_exception(NoReplica(f"no replica of {deployment} is running"))
            return reply

        now_s = asyncio.get_running_loop().time()
        balancer = self._balancers.get(deployment)
        connection = balancer.choose(now_s) if balancer else None

        # If the chosen replica is full, Serve can still use those that we cannot reach.
        if connection is None or (self._unreachable[deployment] and connection.ahead(now_s) >= IN_FLIGHT_PER_REPLICA):
            self.calls["serve"] += 1
            return self._call_by_serve(placement, batch)

        self.calls["direct"] += 1
        connection.last_call = self.calls["direct"]
        reply = connection.predict(batch, partial(self._on_call_failure, placement, batch, connection))
        if extra_batches := self._extra_batches(placement, batch):
            connection.count_as_more(reply, extra_batches)
        return reply

    def _extra_batches(self, placement: Placement, batch: np.ndarray) -> int:
        """Return the full batches beyond one that a call is worth. Only an item that goes alone can have more work."""
        if len(batch) > 1 or placement.work_by_length is None or self._item_length is None:
            return 0

        work = placement.work_by_length.at(self._item_length(batch[0]))
        return max(0, round(work / placement.batch_size) - 1)

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Ask the replica of a direct call to drop it, unless it has started."""
        for connections in self._connections.values():
            for connection in connections.values():
                connection.withdraw(reply)

    def on_overdue(self, reply: asyncio.Future[MemberReply]) -> bool:
        """Steer new calls away from a call's replica until it ends. Return False if the replica has not started it."""
        for connections in self._connections.values():
            for connection in connections.values():
                if connection.carries(reply):
                    connection.count_as_more(reply, OVERDUE_BATCHES)
                    return connection.has_started(reply)
        return True

    def _on_call_failure(
        self,
        placement: Placement,
        batch: np.ndarray,
        connection: ReplicaConnection,
        reply: asyncio.Future[MemberReply],
        error: Exception,
    ) -> None:
        """Retry on another replica if this one did not run the call, and otherwise pass the error to the caller."""
        if isinstance(error, OSError | ReplicaClosing):
            self._disconnect(placement.deployment, connection)

        if isinstance(error, ReplicaClosing):
            retry = asyncio.ensure_future(self.call(placement, batch))
            self._retries[retry] = None
            retry.add_done_callback(partial(self._on_retry_done, reply))
        else:
            set_error(reply, error)

    def _on_retry_done(self, reply: asyncio.Future[MemberReply], retry: asyncio.Future[MemberReply]) -> None:
        del self._retries[retry]

        if retry.cancelled():
            reply.cancel()
        elif (error := retry.exception()) is not None:
            set_error(reply, error)
        elif not reply.done():
            reply.set_result(retry.result())

    async def maintain_connections(self) -> None:
        """Stay connected to the running replicas, until canceled."""
        while True:
            try:
                running = await asyncio.to_thread(self._list_replicas)
            except Exception as error:  # a restarting controller does not respond for a while; keep the connections
                log.warning("cannot get the list of replicas from Ray Serve: %s", error)
            else:
                self.set_running(running)
                await asyncio.gather(*map(self._connect_missing, self._connections.keys() & running.keys()))

            await asyncio.sleep(self._poll_interval_s)

    def set_running(self, running: Mapping[str, Collection[str]]) -> None:
        """Adopt a list of replicas, and disconnect from those that have stopped or belong to other routers."""
        previous_counts = self._replica_counts
        self._replica_counts = {deployment: len(replicas) for deployment, replicas in running.items()}

        for deployment in self._connections.keys() & running.keys():
            subset = replica_subset(running[deployment], running.get(ROUTER, ()), self._router_id)
            if subset != self._subsets[deployment]:
                self._set_subset(deployment, subset)

        for deployment, count in self._replica_counts.items():
            if count != previous_counts.get(deployment):
                for on_count in self._count_listeners:
                    on_count(deployment, count)

    async def watch_replica_counts(self, on_count: Callable[[str, int], None]) -> None:
        """Report each deployment's number of replicas, now and whenever it changes, until canceled.

        A change is reported before the next call. A router that polled on its own would, for up to a second, choose
        deployments whose calls this pool rejects.
        """
        for deployment, count in self._replica_counts.items():
            on_count(deployment, count)

        self._count_listeners.append(on_count)
        try:
            await asyncio.Future()
        finally:
            self._count_listeners.remove(on_count)

    def has_replica(self, deployment: str) -> bool:
        """Return whether a deployment has a running replica. Until Serve has listed them, it is assumed to have one."""
        return self._replica_counts.get(deployment) != 0

    def running_replicas(self, deployment: str) -> int | None:
        """Return the number of a deployment's running replicas, or None until Serve has listed them."""
        return self._replica_counts.get(deployment)

    def missing_replicas(self, deployment: str) -> frozenset[str]:
        """Return the IDs of the replicas that this router should be connected to but is not."""
        return self._subsets[deployment].connected.difference(self._connections[deployment])

    def close(self) -> None:
        """Close all connections. Serve handles any later calls."""
        for deployment, connections in self._connections.items():
            while connections:
                _, connection = connections.popitem()
                connection.close()
            self._rebuild_balancer(deployment)

    async def _connect_missing(self, deployment: str) -> None:
        missing = self.missing_replicas(deployment)
        is_due = self._reconnect_schedules[deployment].claim_attempt(missing, asyncio.get_running_loop().time())
        if not is_due or not missing:
            return

        try:
            addresses = await self._fetch_addresses(deployment)
        except Exception as error:
            log.warning("%s: %d replicas did not report their address (%s)", deployment, len(missing), error)
            addresses = ()

        new_addresses = [address for address in addresses if address is not None and address.replica in missing]

        # A replica stays unreachable during another attempt, which behind a firewall lasts until its timeout.
        self._unreachable[deployment] &= {address.replica for address in new_addresses}
        await asyncio.gather(*(self._connect(deployment, address) for address in new_addresses))
        self._rebuild_balancer(deployment)

    def _set_subset(self, deployment: str, subset: ReplicaSubset) -> None:
        """Adopt a new subset of replicas, and close the connections to all others."""
        self._subsets[deployment] = subset
        self._unreachable[deployment] &= subset.connected

        connections = self._connections[deployment]
        for replica in connections.keys() - subset.connected:
            connections.pop(replica).close()
        self._rebuild_balancer(deployment)

    async def _connect(self, deployment: str, address: Address) -> None:
        connection = ReplicaConnection(address, lambda idle: self._balancers[deployment].mark_idle(idle))
        try:
            await connection.open()
        except OSError as error:
            reason = f"{address.host}:{address.port} cannot be reached ({str(error) or 'no response'})"
            log.warning(
                "%s: %s; calls that other replicas cannot take go through Ray Serve, which is slower",
                deployment,
                reason,
            )
            self._unreachable[deployment].add(address.replica)
        else:
            self._unreachable[deployment].discard(address.replica)
            self._connections[deployment][address.replica] = connection

    def _disconnect(self, deployment: str, connection: ReplicaConnection) -> None:
        """Drop the connection to a replica that seems to have stopped. If it has not, the next poll reconnects."""
        connection.close()

        replica = connection.address.replica
        if self._connections[deployment].get(replica) is connection:
            del self._connections[deployment][replica]
            self._rebuild_balancer(deployment)

    def _rebuild_balancer(self, deployment: str) -> None:
        connections = list(self._connections[deployment].values())
        assigned_ids = self._subsets[deployment].assigned
        assigned = [connection for connection in connections if connection.address.replica in assigned_ids]
        self._balancers[deployment] = Balancer(connections, assigned, random.random)


class _ReconnectSchedule:
    """Backoff between attempts to reach missing replicas. It restarts when the set of missing replicas changes."""

    def __init__(self) -> None:
        self._missing: Collection[str] = frozenset()
        self._backoff = Backoff()
        self._next_attempt_s = 0.0

    def claim_attempt(self, missing: Collection[str], now_s: float) -> bool:
        """Return whether an attempt is due, and if so, schedule the next one."""
        if missing != self._missing:
            self._missing = missing
            self._next_attempt_s = 0.0
            self._backoff.succeeded()

        if now_s < self._next_attempt_s:
            return False

        self._next_attempt_s = now_s + self._backoff.failed()
        return True


def set_error(reply: asyncio.Future[MemberReply], error: BaseException) -> None:
    """Pass the error to the caller, unless it has stopped waiting."""
    if not reply.done():
        reply.set_exception(error)


class ReplicaConnection:
    """A client of one replica. It keeps its sockets open, and each socket carries one batch at a time.

    Args:
        address: The replica's endpoint.
        on_idle: Called after a reply if no other batch is in flight.

    Attributes:
        last_call: The sequence number of this replica's latest call among the router's direct calls.
    """

    def __init__(self, address: Address, on_idle: Callable[[ReplicaConnection], None] = lambda _: None) -> None:
        self.address = address
        self.last_call = 0
        self._on_idle = on_idle

        self._idle_sockets: list[RouterEnd] = []
        self._busy_sockets: dict[asyncio.Future[MemberReply], RouterEnd] = {}
        self._connect_tasks: dict[asyncio.Task[RouterEnd], None] = {}  # keeps them from being garbage-collected
        self._is_closed = False

        self._in_flight = 0
        self._extra_batches = 0
        # Other routers' batches at the replica as of the last reply, and when it should have finished them.
        self._foreign_batches = 0
        self._foreign_batches_until_s = 0.0

    async def open(self) -> None:
        """Open the first socket.

        Raises:
            OSError: The port is unreachable, or no longer belongs to the replica.
        """
        self._idle_sockets.append(await self._open_socket())

    def ahead(self, now_s: float) -> int:
        """Return the number of batches that a new one would wait for: ours, and an estimate of other routers'."""
        foreign_batches = self._foreign_batches if now_s < self._foreign_batches_until_s else 0
        return self._in_flight + self._extra_batches + foreign_batches

    def count_as_more(self, reply: asyncio.Future[MemberReply], extra_batches: int) -> None:
        """Count a call as several batches until it ends, so that short texts do not queue behind a document."""
        self._extra_batches += extra_batches

        def release(_reply: object) -> None:
            self._extra_batches -= extra_batches

        reply.add_done_callback(release)

    def predict(self, batch: np.ndarray, on_failure: FailureHandler = set_error) -> asyncio.Future[MemberReply]:
        """Send a batch, and return a future for the reply.

        This runs for every batch and model, so it uses callbacks rather than coroutines.

        Args:
            batch: The model's inputs.
            on_failure: Called instead of completing the future. The error is `ReplicaClosing` if the call was not
                run, `MemberError` if the model raised, and `ConnectionError` if the replica stopped during the call.
        """
        reply: asyncio.Future[MemberReply] = asyncio.get_running_loop().create_future()
        self._in_flight += 1

        if self._idle_sockets:
            self._send(self._idle_sockets.pop(), batch, reply, on_failure)
        else:
            task = asyncio.ensure_future(self._open_socket())
            self._connect_tasks[task] = None
            task.add_done_callback(partial(self._on_connect_done, batch, reply, on_failure))

        return reply

    def withdraw(self, reply: asyncio.Future[MemberReply]) -> None:
        """Withdraw a call, if it is one of this connection's. It fails with `Withdrawn` unless it has started."""
        if (socket := self._busy_sockets.get(reply)) is not None:
            socket.withdraw()

    def carries(self, reply: asyncio.Future[MemberReply]) -> bool:
        """Return whether a call has been sent on this connection, and is still open."""
        return reply in self._busy_sockets

    def has_started(self, reply: asyncio.Future[MemberReply]) -> bool:
        """Return whether the replica has given notice that it runs one of this connection's calls."""
        return self._busy_sockets[reply].has_started

    def _on_connect_done(
        self,
        batch: np.ndarray,
        reply: asyncio.Future[MemberReply],
        on_failure: FailureHandler,
        task: asyncio.Task[RouterEnd],
    ) -> None:
        """Send a batch on the new socket, unless the port was closed or now belongs to another process."""
        del self._connect_tasks[task]

        if task.cancelled() or task.exception() is not None:
            self._in_flight -= 1
            on_failure(reply, ReplicaClosing())
        else:
            self._send(task.result(), batch, reply, on_failure)

    def _send(
        self, socket: RouterEnd, batch: np.ndarray, reply: asyncio.Future[MemberReply], on_failure: FailureHandler
    ) -> None:
        self._busy_sockets[reply] = socket
        socket.ask(batch, partial(self._on_response, socket, reply, on_failure))

    def _on_response(
        self,
        socket: RouterEnd,
        reply: asyncio.Future[MemberReply],
        on_failure: FailureHandler,
        response: Message | Exception,
    ) -> None:
        """Free the socket and complete the future. This also runs if the caller has stopped waiting."""
        self._in_flight -= 1
        del self._busy_sockets[reply]
        if isinstance(response, Exception):
            on_failure(reply, response)
            return

        if self._is_closed:
            socket.transport.close()
        else:
            self._idle_sockets.append(socket)
        if not self._in_flight:
            self._on_idle(self)

        head, probs = response
        if "failed" in head:
            error_type = DeviceLost if head.get("lost") else MemberError
            on_failure(reply, error_type(head["failed"]))
            return
        if WITHDRAWN in head:
            on_failure(reply, Withdrawn())
            return
        if probs is None:
            on_failure(reply, ReplicaClosing())
            return
        if not head.keys() >= REPLY_KEYS:
            on_failure(reply, Malformed(f"a reply without {', '.join(sorted(REPLY_KEYS - head.keys()))}"))
            return

        self._foreign_batches = max(0, head["ahead"] - self._in_flight)
        if self._foreign_batches:
            self._foreign_batches_until_s = asyncio.get_running_loop().time() + self._foreign_batches * head["busy_s"]

        if not reply.done():
            member_reply = MemberReply(
                probs,
                head["busy_s"],
                head["node"],
                answers=head.get("answers"),
                model_shares=head.get("model_shares"),
                model_errors=head.get("model_errors"),
                truncated=head.get("truncated", ()),
                is_simulated=head.get("simulated", False),
                full_batch=TimedBatch(*head["full_batch"]) if "full_batch" in head else None,
                overflowed=head.get("overflowed"),
            )
            reply.set_result(member_reply)

    def close(self) -> None:
        """Close the idle sockets now, and the others when their calls finish."""
        self._is_closed = True
        for socket in self._idle_sockets:
            socket.transport.close()
        self._idle_sockets.clear()

    async def _open_socket(self) -> RouterEnd:
        """Connect to the replica and complete the handshake."""
        loop = asyncio.get_running_loop()
        connecting = loop.create_connection(lambda: RouterEnd(self.address.key), self.address.host, self.address.port)
        transport, socket = await asyncio.wait_for(connecting, CONNECT_TIMEOUT_S)  # TimeoutError is an OSError

        try:
            await socket.proved
        except BaseException:
            transport.close()
            raise
        return socket

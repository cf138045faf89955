"""A cluster that cannot be reached: the message says what is so, soon, and what to do."""

from __future__ import annotations

import socket
from types import SimpleNamespace as Record

import pytest
from ray.core.generated.gcs_pb2 import GcsNodeInfo

from coe.errors import Unavailable
from coe.serving.cluster import connection
from coe.serving.cluster.connection import connect, token_settings
from coe.serving.cluster.local_cluster import free_port


def test_each_reason_is_told() -> None:
    port = free_port()
    told = {
        f"127.0.0.1:{port}": f"connection refused: 127.0.0.1 is reachable, but nothing is listening on port {port}",
        "no-such-machine.invalid:6379": "cannot resolve the host name no-such-machine.invalid",
        "ray://10.0.0.1:10001": "must be the host and port of a Ray head node, such as 10.0.0.1:6379",
        "http://127.0.0.1:8265": "must be the host and port of a Ray head node",
    }
    for address, reason in told.items():
        with pytest.raises(Unavailable) as raised:
            connect(address)
        assert reason in str(raised.value)


@pytest.mark.slow
def test_a_silent_machine_and_a_silent_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "LISTEN_S", 0.2)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as program:
        address = f"127.0.0.1:{program.getsockname()[1]}"
        with pytest.raises(Unavailable, match="did not respond as Ray within 0.5 s"):
            token_settings(address, 0.5)
        waiting = [socket.socket() for _ in range(8)]  # until the machine accepts no more
        for one in waiting:
            one.setblocking(False)
            one.connect_ex(program.getsockname())
        with pytest.raises(Unavailable, match="timed out: 127.0.0.1 is down or behind a firewall"):
            token_settings(address, 0.5)
        for one in waiting:
            one.close()


def test_a_machine_that_is_no_part_of_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    alive, dead = (
        Record(state=getattr(GcsNodeInfo.GcsNodeState, state), node_manager_address=f"10.0.0.{number}")
        for number, state in ((1, "ALIVE"), (2, "DEAD"))
    )
    nodes = {_Id("a"): alive, _Id("b"): dead}
    for here, is_refused in (({"b"}, True), (set(), True), ({"a"}, False)):
        monkeypatch.setattr("ray._private.services.find_node_ids", lambda here=here: here)
        if is_refused:
            with pytest.raises(
                Unavailable, match=r"not part of the Ray cluster at x:1.* run coe on one of them \(10.0.0.1\)"
            ):
                connection._check_part_of(nodes, "x:1")
        else:
            connection._check_part_of(nodes, "x:1")


class _Id(str):
    """A node's id."""

    def hex(self) -> str:
        return str(self)

"""One small local cluster for all tests that need Ray: a router node and two accelerator node types.

The processes end with the session, whatever happens to the tests: `down` runs in a finaliser, and Ray ends what the
cluster's processes started.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from coe.deploy.build import APPLICATION, grpc_options
from coe.serving.cluster import local_cluster
from coe.serving.cluster.applications import start_serve
from coe.serving.cluster.connection import connect, connected
from coe.serving.cluster.local_cluster import ClusterState, free_port
from coe.serving.cluster.private_api import stop_long_polls
from coe.serving.cluster.service import wait_until_ready
from coe.types import Fleet, FleetNode, Offer

DAY = "2026-08-01"


def fleet() -> Fleet:
    """A head for the router, one slow T4 and one fast A100, at made-up prices."""
    router = Offer(
        node_type="router",
        accelerator="CPU-router",
        accelerators_per_node=0,
        vcpus=2,
        memory_gib=8,
        usd_per_hour=0.1,
        source="made up for tests",
        date=DAY,
    )
    accelerated = {"accelerator_memory_gib": 16, "vcpus": 2, "memory_gib": 16}
    t4 = router.model_copy(
        update={"node_type": "t4", "accelerator": "T4", "accelerators_per_node": 1, "usd_per_hour": 0.5, **accelerated}
    )
    a100 = t4.model_copy(update={"node_type": "a100", "accelerator": "A100", "usd_per_hour": 4.0})
    return Fleet(
        name="tests",
        nodes=(
            FleetNode(offer=router, count=1, cpu_share=1.0),
            FleetNode(offer=t4, count=1, cpu_share=0.2),
            FleetNode(offer=a100, count=1, cpu_share=0.8),
        ),
    )


@pytest.fixture(scope="session")
def test_fleet() -> Fleet:
    """The fleet that `fleet_cluster` runs."""
    return fleet()


@pytest.fixture(scope="session")
def fleet_cluster(test_fleet: Fleet, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterState]:
    """The cluster; `fleet_cluster.address` is what `RAY_ADDRESS` must say."""
    state_dir: Path = tmp_path_factory.mktemp("cluster")
    try:
        yield local_cluster.up(
            test_fleet,
            state_dir,
            elsewhere=lambda place, command: ["env", f"PLACE={place}", *command],
        )
    finally:
        local_cluster.down(state_dir)


@pytest.fixture(scope="session")
def ray_session(fleet_cluster: ClusterState) -> Iterator[str]:
    """A driver connected to the cluster; gives its address."""
    import ray

    connect(fleet_cluster.address)
    try:
        yield fleet_cluster.address
    finally:
        ray.shutdown()


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Disconnect from the shared cluster after its last test, and stop it.

    Later tests change the token that Ray's threads send, and an idle cluster takes an eighth of a core.
    """
    is_last = nextitem is not None and "fleet_cluster" not in getattr(nextitem, "fixturenames", ())
    if is_last and "fleet_cluster" in getattr(item, "fixturenames", ()):
        import ray

        stop_long_polls()
        ray.shutdown()
        if cluster := item.funcargs.get("fleet_cluster"):
            local_cluster.down(Path(cluster.folder))


@dataclass(frozen=True)
class ServePorts:
    """Serve's ports on the cluster with this address, for one application after the other."""

    address: str
    http: int
    grpc: int


@pytest.fixture(scope="session")
def ports(ray_session: str) -> ServePorts:
    """Ray Serve, started once for all applications: it keeps its ports, and starting it takes ten seconds."""
    found = ServePorts(ray_session, free_port(), free_port())
    start_serve(
        {
            "proxy_location": "HeadOnly",
            "http_options": {"host": "127.0.0.1", "port": found.http, "request_timeout_s": 60},
            "grpc_options": grpc_options(found.grpc, 60),
            "applications": [],
        }
    )
    return found


Deployed = Callable[[Mapping[str, Any]], AbstractContextManager[None]]


@pytest.fixture(scope="session")
def deployed(ports: ServePorts) -> Deployed:
    """`with deployed(config):` the application of a `serve.yaml` runs, and its replicas are gone afterwards."""
    from ray import serve
    from ray.serve.context import _get_global_client
    from ray.serve.schema import ServeDeploySchema

    @contextmanager
    def running(config: Mapping[str, Any]) -> Iterator[None]:
        checked = ServeDeploySchema.model_validate(config)
        _get_global_client().deploy_apps(checked)
        try:
            with connected(ports.address):
                wait_until_ready(APPLICATION, "")
            yield
        finally:
            serve.delete(APPLICATION)

    return running

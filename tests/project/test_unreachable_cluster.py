"""`coe check` neither fails nor waits if the cluster or the store that has its ledger is out of reach."""

import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import numpy as np
import pytest

import coe
from coe.deploy.retraining import observing
from coe.deploy.services import on_cluster
from coe.errors import Unavailable
from coe.io.storage import files
from coe.project.running import RunningService
from coe.project.store_entries import STATE
from coe.serving.cluster import reachability
from tests.support.classifiers.virtual_service import write_project

pytestmark = pytest.mark.slow


@pytest.fixture
def frozen_address():
    """The address of a port that accepts connections and never answers, like that of a stopped process."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


@pytest.fixture
def grpc_address():
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    server.stop(0).wait()


def open_project(folder: Path, settings: str = "") -> coe.Project:
    scores = np.random.default_rng(0).normal(size=(1000, 1)) * [1, 1]
    return write_project(folder, scores, "differs: at most 5% from large", settings)


def deploy_to(project: coe.Project, address: str) -> None:
    on_cluster.remember(project.cache, project.plan())
    files.write(project.cache.path(STATE), RunningService(url="", address=address, where="cluster", owns_cluster=False))


def test_only_a_grpc_server_passes_the_probe(grpc_address, frozen_address):
    reachability.require_answer(grpc_address)

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        refusing = f"127.0.0.1:{closed.getsockname()[1]}"
        for address, reason in ((frozen_address, "no answer"), (refusing, "refused"), ("ray://x:1", "not the host")):
            with pytest.raises(Unavailable, match=reason):
                reachability.require_answer(address)


def test_a_check_does_not_join_a_cluster_that_is_frozen_and_survives_one_that_breaks(
    tmp_path, monkeypatch, frozen_address, grpc_address
):
    joined = []

    def break_down(_project, address, *_):
        joined.append(address)
        raise RuntimeError("the node has died")

    monkeypatch.setattr(on_cluster, "_from_cluster", break_down)
    project = open_project(tmp_path)
    planned = project.plan().fingerprint()

    for address, reason in ((frozen_address, "no answer within 1 s"), (grpc_address, "the node has died")):
        deploy_to(project, address)
        check = coe.open(tmp_path).check()
        assert check.plan.fingerprint() == planned
        assert reason in " ".join(check.notes)

    assert joined == [grpc_address]


def test_a_check_gives_up_on_a_store_that_does_not_answer(tmp_path, monkeypatch, frozen_address):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setattr(observing, "STORE_TIMEOUT_S", 2.0)
    place = f"s3://bucket/ledger?region=us-east-1&scheme=http&endpoint_override={frozen_address}"

    project = open_project(tmp_path, f'service: {{ledger: {{parquet: "{place}"}}}}\n')

    assert "it took over 2 s" in " ".join(project.check().notes)

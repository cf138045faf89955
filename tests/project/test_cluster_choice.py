"""The cluster that a command without an address means, given only the index in `.coe`."""

import itertools
import os

import pytest

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.project.cluster_choice import check_cluster_choice, recall_service
from coe.project.folder import ProjectFolder
from coe.project.running import RunningService
from coe.project.services import Service, add_to_index, naming_application
from coe.project.store_entries import STATE
from coe.serving.cluster import local_cluster, reachability

EAST, WEST = "east:6379", "west:6379"
SETTINGS = "name: shop\nmodels: {large: 'models:large'}\n"


class Checkout:
    """A project folder, and the entries that its deployments leave in `.coe`."""

    def __init__(self, folder):
        (folder / "coe.yaml").write_text(SETTINGS)
        self.project = ProjectFolder(folder)
        self.project.cache.make_folder()
        self.subfolders = {EAST: "", WEST: "services/shop"}
        self.times_s = itertools.count(1)

    def serve_run(self, cluster):
        place = {"cluster": cluster, "subfolder": self.subfolders[cluster], "deployed_s": next(self.times_s)}
        self.project.cache.service = Service(id=cluster, project="shop", application="shop", **place)
        add_to_index(self.project.cache.folder, self.project.cache.service)

    def up(self, cluster):
        self.serve_run(cluster)
        self.project.cache.make_folder()

        state = RunningService(url="", address=cluster, where="cluster", owns_cluster=False, application="shop")
        files.write(self.project.cache.path(STATE), state)

    def choose(self, address=None):
        recall_service(self.project, address)
        check_cluster_choice(self.project, address, "down")
        return self.project.cache.service.cluster


@pytest.fixture(autouse=True)
def reachable(monkeypatch):
    addresses = {EAST, WEST}
    monkeypatch.setattr(reachability, "_speaks_grpc", addresses.__contains__)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    work_on(monkeypatch, None)
    return addresses


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def work_on(monkeypatch, cluster):
    """Make this machine a node of a cluster, or of none."""
    monkeypatch.setattr(local_cluster, "default_address", lambda: os.environ.get("RAY_ADDRESS", cluster))


@pytest.mark.parametrize("node_of", [None, EAST, WEST])
def test_a_change_refuses_to_choose_between_up_and_a_later_serve_run(checkout, monkeypatch, node_of):
    work_on(monkeypatch, node_of)
    checkout.up(EAST)
    checkout.serve_run(WEST)

    with pytest.raises(InvalidInput, match=f"coe down --address {EAST}\n +coe down --address {WEST}"):
        checkout.choose()
    assert checkout.choose(EAST) == EAST


@pytest.mark.parametrize(("earlier", "latest"), [("up", "up"), ("serve_run", "up"), ("serve_run", "serve_run")])
def test_a_change_otherwise_takes_the_latest_deployment(checkout, earlier, latest):
    getattr(checkout, earlier)(EAST)
    getattr(checkout, latest)(WEST)

    assert checkout.choose() == WEST


def test_ray_address_decides_despite_a_later_up(checkout, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", EAST)
    checkout.up(EAST)
    checkout.up(WEST)

    assert checkout.choose() == EAST


def test_a_cluster_that_is_gone_is_no_choice(checkout, reachable, caplog):
    checkout.up(EAST)
    checkout.serve_run(WEST)
    reachable.remove(EAST)

    assert (checkout.choose(), caplog.text) == (WEST, "")


def test_a_name_on_two_clusters_needs_an_address(checkout):
    checkout.up(EAST)
    checkout.up(WEST)

    with naming_application("shop"), pytest.raises(InvalidInput, match="--address"):
        checkout.choose()


def test_a_shared_entry_says_nothing_about_one_folders_commands():
    shared = Service(id="1", project="shop", application="shop", cluster=EAST, deployed_s=5.0)
    local = {"typed_address": "localhost:6379", "deployed_from": "/home/ann/shop"}

    assert shared.model_copy(update=local).without_local_fields() == shared

"""The cluster that a command without an address means, given only the index in `.coe`."""

import itertools
import os
from types import SimpleNamespace
from unittest import mock

import pytest

from coe.deploy import local_cluster, reachability
from coe.errors import InvalidInput
from coe.project import cluster_choice
from coe.project.classifiers import bills
from coe.project.cluster_choice import check_cluster_choice, mark_as_last_up, recall_service
from coe.project.folder import ProjectFolder
from coe.project.layout import LEDGER, STATE
from coe.project.on_cluster import Found
from coe.project.running import RunningService
from coe.project.services import Service, add_to_index, naming_application
from coe.storage import files

EAST, WEST = "east:6379", "west:6379"
SETTINGS = "name: shop\nmodels: {large: 'models:large'}\nservice: {strict_target: STRICT}\n"


class Checkout:
    """A project folder, and the entries that its deployments leave in `.coe`."""

    def __init__(self, folder, is_strict):
        (folder / "coe.yaml").write_text(SETTINGS.replace("STRICT", str(is_strict)))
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
        mark_as_last_up(self.project)

    def down(self):
        self.choose()
        self.fetch_ledger()
        self.project.cache.path(STATE).unlink()

    def fetch_ledger(self):
        self.project.cache.path(LEDGER).mkdir(parents=True)
        (self.project.cache.path(LEDGER) / "plan.jsonl").touch()

    def report(self, found_url=""):
        recall_service(self.project)
        with mock.patch.object(bills, "collect", return_value=Found(found_url)):
            bills._collect(self.project)
        return self.project.cache.service.cluster

    def choose(self, address=None):
        recall_service(self.project, address)
        check_cluster_choice(self.project, address, "down")
        return self.project.cache.service.cluster


@pytest.fixture(autouse=True)
def reachable(monkeypatch):
    addresses = {EAST, WEST}
    seconds = itertools.count(1)
    monkeypatch.setattr(reachability, "_speaks_grpc", addresses.__contains__)
    monkeypatch.setattr(cluster_choice, "time", SimpleNamespace(time=seconds.__next__))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    work_on(monkeypatch, None)
    return addresses


@pytest.fixture
def plain(tmp_path):
    return Checkout(tmp_path, is_strict=False)


@pytest.fixture
def strict(tmp_path):
    return Checkout(tmp_path, is_strict=True)


def work_on(monkeypatch, cluster):
    """Make this machine a node of a cluster, or of none."""
    monkeypatch.setattr(local_cluster, "default_address", lambda: os.environ.get("RAY_ADDRESS", cluster))


@pytest.mark.parametrize("node_of", [None, EAST, WEST])
@pytest.mark.parametrize(("cluster", "other"), [(EAST, WEST), (WEST, EAST)])
def test_the_last_up_decides_despite_a_later_serve_run(plain, monkeypatch, caplog, node_of, cluster, other):
    work_on(monkeypatch, node_of)
    plain.up(cluster)
    plain.serve_run(other)

    assert plain.choose() == cluster
    assert f"coe down --address {other}" in caplog.text
    assert plain.choose(other) == other


def test_a_stopped_service_hides_that_of_an_earlier_up(plain, monkeypatch):
    work_on(monkeypatch, EAST)
    plain.up(EAST)
    plain.up(WEST)

    plain.down()

    assert plain.choose() == WEST


def test_a_stopped_service_has_the_report_until_that_of_serve_run_has_a_ledger(plain):
    plain.up(EAST)
    plain.serve_run(WEST)
    plain.down()
    assert plain.report() == EAST

    assert plain.choose() == WEST
    plain.fetch_ledger()
    assert plain.report() == WEST


def test_a_report_on_a_chosen_service_does_not_turn_to_a_stopped_one(tmp_path, plain, monkeypatch):
    plain.up(EAST)
    plain.serve_run(WEST)
    plain.down()

    with naming_application("shop"):
        assert plain.report() == WEST
    with monkeypatch.context() as context:
        context.setenv("RAY_ADDRESS", WEST)
        assert plain.report() == WEST
    assert Checkout(tmp_path, is_strict=True).report() == WEST


def test_a_report_that_reaches_its_service_does_not_turn_to_a_stopped_one(plain):
    plain.up(EAST)
    plain.serve_run(WEST)
    plain.down()

    assert plain.report(found_url="http://west:8000") == WEST


def test_a_report_does_not_turn_to_a_service_that_still_runs(plain):
    plain.up(EAST)
    plain.fetch_ledger()
    plain.up(WEST)

    assert plain.report() == WEST


@pytest.mark.parametrize(
    ("is_strict", "variable_at_up", "expected"), [(False, EAST, WEST), (False, WEST, EAST), (True, EAST, EAST)]
)
def test_ray_address_decides_unless_a_plain_up_has_overridden_it(
    tmp_path, monkeypatch, is_strict, variable_at_up, expected
):
    checkout = Checkout(tmp_path, is_strict)
    checkout.up(EAST)
    monkeypatch.setenv("RAY_ADDRESS", variable_at_up)
    checkout.up(WEST)
    monkeypatch.setenv("RAY_ADDRESS", EAST)

    assert checkout.choose() == expected


@pytest.mark.parametrize("node_of", [None, EAST, WEST])
def test_strict_target_refuses_to_choose_between_up_and_a_later_serve_run(strict, monkeypatch, node_of):
    work_on(monkeypatch, node_of)
    strict.up(EAST)
    strict.serve_run(WEST)

    with pytest.raises(InvalidInput, match=f"coe down --address {EAST}\n +coe down --address {WEST}"):
        strict.choose()
    assert strict.choose(EAST) == EAST


@pytest.mark.parametrize(("earlier", "latest"), [("up", "up"), ("serve_run", "up"), ("serve_run", "serve_run")])
def test_strict_target_otherwise_takes_the_latest_deployment(strict, earlier, latest):
    getattr(strict, earlier)(EAST)
    getattr(strict, latest)(WEST)

    assert strict.choose() == WEST


def test_a_cluster_that_is_gone_is_no_choice(strict, reachable, caplog):
    strict.up(EAST)
    strict.serve_run(WEST)
    reachable.remove(EAST)

    assert (strict.choose(), caplog.text) == (WEST, "")


def test_a_name_on_two_clusters_needs_an_address(plain):
    plain.up(EAST)
    plain.up(WEST)

    with naming_application("shop"), pytest.raises(InvalidInput, match="--address"):
        plain.choose()


def test_a_shared_entry_says_nothing_about_one_folders_commands():
    shared = Service(id="1", project="shop", application="shop", cluster=EAST, deployed_s=5.0)
    local = {"typed_address": "localhost:6379", "deployed_from": "/home/ann/shop", "up_s": 5.0, "up_ray_address": WEST}

    assert shared.model_copy(update=local).without_local_fields() == shared

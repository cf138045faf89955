"""The copies of a service's record on the head node, in the store and in `.coe`, without any model or deployment."""

import contextlib
import hashlib
import json
import shutil
import threading
from types import SimpleNamespace

import pytest
import yaml

from coe.deploy import head_folder
from coe.deploy.services import resolution, service_record
from coe.deploy.services.identity import Identity
from coe.deploy.services.service_record import is_record_open, locked_record, shared_record
from coe.deploy.services.shared_results import share_observations
from coe.errors import Unavailable
from coe.io.storage import files
from coe.project.folder import ProjectFolder
from coe.project.history import SAMPLES, History, Release, pin_notice, read_history, write_history
from coe.project.release_files import store_text, stored_path
from coe.project.running import RunningService
from coe.project.served_plan import SERVED
from coe.project.services import Service, add_to_index, naming_application, read_index
from coe.project.stages.observations import store_observations, stored_observations
from coe.project.store_entries import STATE
from coe.serving.cluster import connection, served_plans
from coe.types.observations import Observations
from tests.project.stand_in_cluster import use_head_folder

SHOP = Service(id="1", project="shop", application="shop", cluster="a:6379", created_s=1, deployed_s=2)
STAGING = SHOP.model_copy(
    update={"id": "2", "application": "staging", "is_additional": True, "subfolder": "services/staging"}
)


class Clone:
    """A project's folder, whose commands only change the history."""

    def __init__(self, folder, warnings, **service):
        settings = {"name": "shop", "models": {"large": "large:predict"}, "machines": ["here"], "service": service}
        folder.mkdir()
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

        self.project = ProjectFolder(folder)
        self.warnings = warnings

    def command(self, service=SHOP, **options):
        """Enter a command, which reaches the service's cluster unless that is None."""

        def resolve():
            self.project.cache.service = service
            add_to_index(self.project.cache.folder, service)
            return Identity(service)

        return locked_record(self.project, "coe up", self.warnings.append, service and resolve, **options)

    @property
    def history(self):
        return read_history(self.project.cache, is_local=False)

    def pull(self, service=SHOP):
        with self.command(service):
            return [release.content for release in self.history.releases]

    def deploy(self, content, service=SHOP, **texts):
        with self.command(service) as record:
            stored = {name: store_text(self.project.cache, text) for name, text in texts.items()}
            release = Release(number=0, deployed_s=ord(content), summary="", content=content, files=stored)
            record.share_release(release)
            write_history(self.project.cache, self.history.with_release(release, served=content))
        return release

    def roll_back(self):
        with self.command():
            write_history(self.project.cache, self.history.rolled_back_to(self.history.releases[-2]))


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(service_record, "is_reachable", lambda _: True)
    monkeypatch.setattr(head_folder, "LOCK_POLL_S", 0.001)
    use_head_folder(monkeypatch, tmp_path)

    warnings = []
    store = tmp_path / "store"

    def clone(*, has_store=False):
        ledger = {"ledger": {"parquet": str(store)}} if has_store else {}
        return Clone(tmp_path / f"clone-{len(list(tmp_path.glob('clone-*')))}", warnings, **ledger)

    return SimpleNamespace(clone=clone, warnings=warnings, head=tmp_path / "head/shop/record", store=store / "record")


def contents(path):
    return [release["content"] for release in json.loads(path.read_text())["history"]["releases"]]


def sha256(text):
    return hashlib.sha256(text.encode()).hexdigest()


# --- Releases and the pin ---------------------------------------------------------------------------------------------


def test_clones_continue_each_others_history_and_restore_it_to_a_new_head(world):
    laptop, in_ci = world.clone(), world.clone()
    laptop.deploy("a")
    in_ci.deploy("b")

    assert laptop.pull() == contents(world.head / "record.json") == ["a", "b"]

    shutil.rmtree(world.head)
    laptop.pull()
    assert world.clone().pull() == ["a", "b"]
    assert not world.warnings


def test_the_head_is_trusted_even_if_it_shares_no_release_with_the_clone(world):
    laptop = world.clone()
    laptop.deploy("a")
    shutil.rmtree(world.head)
    world.clone().deploy("b")

    assert laptop.pull() == ["a", "b"]


def test_a_pin_binds_every_clone(world):
    laptop, other, fresh = world.clone(), world.clone(), world.clone()
    laptop.deploy("a")
    laptop.deploy("b")
    other.pull()

    laptop.roll_back()

    for clone in (laptop, other, fresh):
        assert clone.pull() == ["a"]
        assert "is pinned to release 1" in pin_notice(clone.project.cache)
    assert not world.warnings


def test_the_head_restores_the_pin_of_a_clone_whose_releases_were_deleted(world):
    laptop = world.clone()
    for content in "abc":
        laptop.deploy(content)
    laptop.roll_back()

    shutil.rmtree(laptop.project.cache.path("releases"))
    laptop.pull()

    assert laptop.history.pinned.content == "b"
    assert not world.warnings


@pytest.mark.parametrize("text", ["{", "[]", '{"version": 99}', '{"version": 2, "history": 3}'])
@pytest.mark.parametrize("place", ["head", "store"])
def test_an_unreadable_copy_is_reported_and_kept(world, place, text):
    laptop = world.clone(has_store=True)
    laptop.deploy("a")
    paths = {"head": world.head / "record.json", "store": world.store / "shop.json"}
    damaged = paths.pop(place)
    damaged.write_text(text)

    laptop.deploy("b")

    assert damaged.read_text() == text
    assert [contents(path) for path in paths.values()] == [["a", "b"]]
    assert len(world.warnings) == 1
    assert ("upgrade coe" if "99" in text else "is damaged") in world.warnings[0]


def test_without_any_copy_nothing_is_published(world):
    world.clone().deploy("a", service=None)

    assert not world.head.exists()
    assert not world.warnings


@pytest.fixture
def writes(monkeypatch):
    """The names of the files that are written on the head node and in the store."""
    names = []
    upload, write = head_folder.HeadFolder.upload, service_record.write_to_store

    def upload_to_head(head, name, file):
        names.append(name)
        upload(head, name, file)

    def write_to_store(place, name, content):
        names.append(name)
        write(place, name, content)

    monkeypatch.setattr(head_folder.HeadFolder, "upload", upload_to_head)
    monkeypatch.setattr(service_record, "write_to_store", write_to_store)
    return names


def test_a_command_writes_only_what_has_changed(world, writes):
    laptop = world.clone(has_store=True)
    laptop.deploy("a", weights="w")

    writes.clear()
    laptop.pull()
    assert writes == []

    laptop.deploy("b", weights="w")
    assert writes == ["record.json", "record/shop.json"]


def test_a_new_record_is_that_of_a_cluster_in_the_current_format(world):
    world.clone().deploy("a")

    stored = json.loads((world.head / "record.json").read_text())

    assert (stored["version"], stored["history"]["is_local"]) == (2, False)


def test_nothing_is_published_unless_the_merge_has_succeeded(world):
    laptop = world.clone()
    laptop.deploy("a")
    laptop.project.cache.path("releases/cluster.json").write_text("{")

    with laptop.command():
        write_history(laptop.project.cache, History(is_local=False))

    assert contents(world.head / "record.json") == ["a"]
    assert ["cannot be merged into .coe" in warning for warning in world.warnings] == [True]


@pytest.mark.parametrize("error", [OSError("no route"), ValueError("no route"), Unavailable("no route")], ids=repr)
def test_a_store_that_cannot_be_written_leaves_the_head_its_copy(world, monkeypatch, error):
    def fail(*_):
        raise error

    monkeypatch.setattr(service_record, "write_to_store", fail)
    world.clone(has_store=True).deploy("a")

    assert contents(world.head / "record.json") == ["a"]
    assert ["no route" in warning for warning in world.warnings] == [True]


def test_new_measurements_are_reported_once_even_if_two_copies_have_them(world):
    laptop, other = world.clone(has_store=True), world.clone(has_store=True)
    measured = Observations(observed_rows="rows", burst_per_s=7.0)
    with laptop.command():
        store_observations(laptop.project.cache, measured)
        share_observations(laptop.project.cache)

    with other.command() as first:
        assert first.has_new_measurements
    with other.command() as second:
        assert not second.has_new_measurements

    assert stored_observations(other.project.cache) == measured


# --- Files ------------------------------------------------------------------------------------------------------------


def test_the_head_keeps_the_files_of_releases_but_no_rows_and_nothing_unused(world):
    laptop = world.clone()
    weights = "w" * 2**21
    laptop.pull()
    (world.head / "unused").touch()

    release = laptop.deploy("a", weights=weights, **{SAMPLES: "rows"})

    assert {path.name for path in world.head.glob("[!.]*")} == {"record.json", sha256(weights)}
    in_ci = world.clone()
    with in_ci.command() as record:
        assert record.fetch_release(release) == [SAMPLES]
    assert stored_path(in_ci.project.cache, sha256(weights)).read_text() == weights
    assert not stored_path(in_ci.project.cache, sha256("rows")).exists()
    assert not world.warnings


@pytest.mark.parametrize(("limit", "missing"), [(6, ["large"]), (7, [])])
def test_the_limit_counts_the_bytes_of_all_files(world, monkeypatch, limit, missing):
    monkeypatch.setattr(service_record, "MAX_SHARED_BYTES", limit)
    release = world.clone().deploy("a", large="4444", small="333")

    with world.clone().command() as record:
        assert record.fetch_release(release) == missing


def test_the_largest_files_stay_at_home_and_can_come_from_the_project(world, monkeypatch):
    monkeypatch.setattr(service_record, "MAX_SHARED_BYTES", 7)
    release = world.clone().deploy("a", largest="666666", large="55555", small="333", middle="4444")

    in_ci = world.clone()
    (in_ci.project.folder / "large").write_text("55555")
    (in_ci.project.folder / "largest").write_text("edited")
    with in_ci.command() as record:
        assert record.fetch_release(release) == ["largest"]

    (in_ci.project.folder / "large").unlink()
    with in_ci.command(service=None) as record:
        assert record.fetch_release(release) == ["largest"]
    assert len(list(stored_path(in_ci.project.cache, "any").parent.iterdir())) == 3


def test_the_rows_are_the_only_hidden_file_that_stays_at_home(world):
    release = world.clone().deploy("a", **{".cache": "before", SAMPLES: "rows", ".env": "after"})
    reloaded = Release.model_validate_json(release.model_dump_json())

    with world.clone().command() as record:
        assert record.fetch_release(reloaded) == [SAMPLES]


def test_files_stay_at_home_while_the_heads_record_is_unreadable(world):
    laptop = world.clone()
    laptop.deploy("a")
    (world.head / "record.json").write_text("{")

    laptop.deploy("b", weights="w")

    assert not (world.head / sha256("w")).exists()


@pytest.mark.parametrize(("deployed", "edited"), [("one", "two"), ("two", "one")])
def test_a_file_that_was_edited_in_the_project_comes_from_the_head(world, deployed, edited):
    release = world.clone().deploy("a", weights=deployed)
    in_ci = world.clone()
    (in_ci.project.folder / "weights").write_text(edited)

    with in_ci.command() as record:
        assert record.fetch_release(release) == []

    assert stored_path(in_ci.project.cache, sha256(deployed)).read_text() == deployed


def test_a_damaged_file_on_the_head_is_not_kept(world):
    release = world.clone().deploy("a", weights="w")
    (world.head / sha256("w")).write_text("damaged")
    in_ci = world.clone()

    with in_ci.command() as record:
        assert record.fetch_release(release) == ["weights"]

    assert not stored_path(in_ci.project.cache, sha256("w")).exists()


# --- The store --------------------------------------------------------------------------------------------------------


def test_services_that_share_a_store_keep_their_records_apart(world):
    laptop = world.clone(has_store=True)
    laptop.deploy("s", STAGING)
    laptop.deploy("a")

    assert contents(world.store / "shop.json") == ["a"]
    assert contents(world.store / "shop/services/staging.json") == ["s"]
    assert [entry.id for entry in read_index(world.store / "shop").services] == ["2", "1"]

    shutil.rmtree(world.head.parent)
    assert world.clone(has_store=True).pull(STAGING) == ["s"]
    assert not world.warnings


def test_a_fresh_clone_without_a_cluster_remembers_whose_record_it_has_read(world):
    world.clone(has_store=True).deploy("a")
    fresh, earlier = world.clone(has_store=True), world.clone(has_store=True)
    earlier.project.cache.make_folder()
    earlier.project.cache.path(SERVED).mkdir()

    assert fresh.pull(service=None) == earlier.pull(service=None) == ["a"]
    assert [entry.id for entry in read_index(fresh.project.cache.folder).services] == ["1"]
    assert not read_index(earlier.project.cache.folder).services


def test_a_service_that_was_never_deployed_takes_no_place_in_the_store(world):
    world.clone(has_store=True).pull(SHOP.model_copy(update={"deployed_s": 0}))

    assert not read_index(world.store / "shop").services


def test_a_registered_service_gets_its_record_without_a_common_release(world):
    laptop = world.clone(has_store=True)
    laptop.deploy("a")
    shutil.rmtree(world.head)
    shutil.rmtree(world.store)
    world.clone(has_store=True).deploy("b")
    shutil.rmtree(world.head)

    assert laptop.pull() == ["a", "b"]


def test_a_record_from_before_the_index_needs_a_common_release(world):
    original, copy, stranger = (world.clone(has_store=True) for _ in range(3))
    original.deploy("a")
    copy.pull()
    original.deploy("b")
    shutil.rmtree(world.head)
    shutil.rmtree(world.store / "shop")

    assert copy.pull(service=None) == ["a", "b"]

    release = Release(number=0, deployed_s=7, summary="", content="x", files={})
    write_history(stranger.project.cache, History(is_local=False).with_release(release, served="x"))
    assert stranger.pull() == ["x"]


def test_an_unidentified_service_neither_takes_nor_overwrites_a_registered_record(world):
    world.clone(has_store=True).deploy("a")
    stranger = world.clone()
    stranger.deploy("x", service=None)
    stranger.project.cache.path(SERVED).mkdir()
    shutil.copy(world.clone(has_store=True).project.folder / "coe.yaml", stranger.project.folder)
    stranger.project = ProjectFolder(stranger.project.folder)

    assert stranger.pull(service=None) == ["x"]
    assert contents(world.store / "shop.json") == ["a"]


def test_a_record_from_before_the_index_is_given_to_a_clone_without_releases(world):
    world.clone(has_store=True).deploy("a")
    shutil.rmtree(world.store / "shop")

    assert world.clone(has_store=True).pull(service=None) == ["a"]


@pytest.mark.parametrize(("unlisted", "listed"), [(SHOP, STAGING), (STAGING, SHOP)])
def test_another_services_entry_does_not_identify_a_record_that_the_index_lacks(world, unlisted, listed):
    world.clone(has_store=True).deploy("a", unlisted)
    shutil.rmtree(world.head.parent)
    (world.store / "shop/services.json").unlink()
    world.clone(has_store=True).deploy("s", listed)

    stranger = world.clone(has_store=True)
    stranger.project.cache.service = unlisted
    release = Release(number=0, deployed_s=7, summary="", content="x", files={})
    write_history(stranger.project.cache, History(is_local=False).with_release(release, served="x"))

    assert stranger.pull(unlisted) == ["x"]


def test_a_clone_that_knows_other_services_does_not_adopt_the_stores(world):
    world.clone(has_store=True).deploy("a")
    laptop = world.clone(has_store=True)
    laptop.project.cache.make_folder()
    add_to_index(laptop.project.cache.folder, STAGING)
    laptop.project.cache.service = None

    laptop.pull(service=None)

    assert [entry.id for entry in read_index(laptop.project.cache.folder).services] == ["2"]


@pytest.mark.parametrize(("others", "releases"), [(frozenset(), ["a"]), (frozenset({"shop"}), [])])
def test_a_service_inherits_the_record_of_an_earlier_one_unless_that_still_runs(world, others, releases):
    world.clone(has_store=True).deploy("a")
    shutil.rmtree(world.head)
    successor = SHOP.model_copy(update={"id": "3", "application": "default", "created_s": 9})
    laptop = world.clone(has_store=True)
    laptop.project.cache.service = successor

    with locked_record(laptop.project, "coe up", world.warnings.append, lambda: Identity(successor, others=others)):
        assert [release.content for release in laptop.history.releases] == releases


def test_a_service_that_is_found_running_takes_its_place_in_the_store(world):
    service = SHOP.model_copy(update={"deployed_s": 0})
    laptop = world.clone(has_store=True)
    laptop.project.cache.service = service

    with locked_record(laptop.project, "coe up", world.warnings.append, lambda: Identity(service, served="running")):
        pass

    assert read_index(world.store / "shop").services == (service,)


def test_a_command_without_a_cluster_publishes_to_the_store(world):
    laptop = world.clone(has_store=True)
    laptop.deploy("a")

    laptop.deploy("b", service=None)

    assert contents(world.store / "shop.json") == ["a", "b"]
    assert not world.warnings


# --- The lock ---------------------------------------------------------------------------------------------------------


def test_a_command_within_another_shares_its_record(world):
    laptop = world.clone()

    with laptop.command() as outer, laptop.command() as inner:
        assert inner is outer
        assert is_record_open(laptop.project)
        assert not inner.has_new_measurements

    assert not is_record_open(laptop.project)


def test_a_command_that_does_not_wait_reads_a_locked_record_and_publishes_nothing(world):
    laptop, reader = world.clone(), world.clone()
    laptop.deploy("a")

    with laptop.command():
        with reader.command(waits=False):
            assert reader.history.served == "a"
            write_history(reader.project.cache, reader.history.changed(served="other"))

        assert json.loads((world.head / "record.json").read_text())["history"]["served"] == "a"


@pytest.mark.parametrize("options", [{}, {"ends_update": True}])
def test_a_command_waits_for_the_holder_and_stops_it_only_on_request(world, monkeypatch, options):
    laptop, other = world.clone(), world.clone()
    is_waiting = threading.Event()
    monkeypatch.setattr(head_folder, "time", SimpleNamespace(sleep=lambda _: is_waiting.set()))

    def wait_for_lock():
        with other.command(**options):
            pass

    with laptop.command() as record:
        thread = threading.Thread(target=wait_for_lock)
        thread.start()
        assert is_waiting.wait(30)
        assert ("coe up" in record.stop_requester()) == bool(options)
    thread.join()


@pytest.mark.parametrize(("expected", "started"), [(SHOP, STAGING), (STAGING, SHOP)])
def test_a_command_follows_the_service_that_the_previous_holder_has_started(world, expected, started):
    world.clone().deploy("s", started)
    services = iter([expected, started, started])
    laptop = world.clone()

    with locked_record(laptop.project, "coe up", world.warnings.append, lambda: Identity(next(services))) as record:
        assert record.identity.service == started
        assert laptop.history.served == "s"


@pytest.mark.parametrize(("waits", "served"), [(False, None), (True, "running")])
def test_a_command_that_has_not_waited_or_has_found_its_service_running_stays_with_it(world, waits, served):
    identities = iter([Identity(SHOP, served=served), Identity(STAGING), Identity(STAGING)])

    with locked_record(world.clone().project, "coe up", print, lambda: next(identities), waits=waits) as record:
        assert record.identity.service == SHOP


# --- The cluster ------------------------------------------------------------------------------------------------------


@pytest.fixture
def connections(monkeypatch):
    """The addresses that commands connect to."""
    addresses = []
    monkeypatch.setattr(service_record, "require_answer", lambda _: None)
    monkeypatch.setattr(service_record, "default_address", lambda: "default:6379")
    monkeypatch.setattr(connection, "connected", lambda address: contextlib.nullcontext(addresses.append(address)))
    monkeypatch.setattr(served_plans, "served_applications", dict)
    monkeypatch.setattr(resolution, "resolve_service", lambda *_: Identity(SHOP))
    return addresses


@pytest.mark.parametrize(
    ("where", "evidence", "expected"),
    [
        (None, None, []),
        (None, "served", ["default:6379"]),
        (None, "environment", ["default:6379"]),
        (None, "home", ["default:6379"]),
        (None, "name", ["default:6379"]),
        ("cluster", None, ["up:6379"]),
        ("cluster", "name", ["up:6379"]),
        ("local", "served", []),
        ("local", "name", ["default:6379"]),
    ],
)
def test_a_command_connects_only_where_the_project_may_run(world, connections, monkeypatch, where, evidence, expected):
    world.clone().deploy("a")
    laptop = world.clone()
    cache = laptop.project.cache
    cache.make_folder()

    if where is not None:
        files.write(cache.path(STATE), RunningService(url="", address="up:6379", where=where, owns_cluster=False))
    if evidence == "served":
        cache.path(SERVED).mkdir()
    if evidence == "environment":
        monkeypatch.setenv("RAY_ADDRESS", "default:6379")
    if evidence == "home":
        (laptop.project.folder.parent / ".coe/shop").mkdir(parents=True)

    with naming_application("shop" if evidence == "name" else None), shared_record(laptop.project, "coe report"):
        assert connections == expected
        assert laptop.history.served == ("a" if expected else "")


def test_a_command_on_the_cluster_waits_for_the_lock_by_default(world, connections, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "default:6379")
    monkeypatch.setattr(head_folder.HeadFolder, "lock", lambda *_, **__: connections.append("waited"))

    with shared_record(world.clone().project, "coe check", world.warnings.append):
        assert connections == ["default:6379", "waited"]


def test_a_head_that_cannot_be_locked_leaves_the_store_its_copy(world, monkeypatch):
    def fail(*_, **__):
        raise OSError("read-only file system")

    monkeypatch.setattr(head_folder.HeadFolder, "lock", fail)
    world.clone(has_store=True).deploy("a")

    assert contents(world.store / "shop.json") == ["a"]
    assert "read-only file system" in world.warnings[0]


def test_a_cluster_that_does_not_answer_leaves_a_command_the_stores_copy(world, connections, monkeypatch):
    def fail(_):
        raise RuntimeError("one of Ray's own errors")

    world.clone(has_store=True).deploy("a")
    monkeypatch.setenv("RAY_ADDRESS", "default:6379")
    monkeypatch.setattr(service_record, "require_answer", fail)
    laptop = world.clone(has_store=True)

    with shared_record(laptop.project, "coe report") as record:
        assert (record.identity, record.stop_requester(), connections) == (None, "", [])
        assert laptop.history.served == "a"


def test_without_a_cluster_a_name_selects_its_service_in_the_store(world, monkeypatch):
    laptop = world.clone(has_store=True)
    laptop.deploy("a")
    world.clone(has_store=True).deploy("s", STAGING)
    monkeypatch.setattr(service_record, "_service_address", lambda _: None)

    with naming_application("staging"):
        laptop.project = ProjectFolder(laptop.project.folder)

        with shared_record(laptop.project, "coe report"):
            assert laptop.history.served == "s"

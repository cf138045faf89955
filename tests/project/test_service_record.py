"""Several clones of a project operate one service, against a stand-in cluster."""

import io
import json
import shutil
import stat
import threading

import pytest
import yaml

import coe
from coe.deploy import head_folder
from coe.deploy.services import service_record
from coe.deploy.services.identity import Intent
from coe.deploy.services.resolution import resolve_service
from coe.project.stages.plans import Plans
from tests.journeys.commands import attempt, run
from tests.project import retraining_case
from tests.project import test_data_stays_home as private
from tests.project.test_replanning import PLANNED_S, serve
from tests.project.test_rollback import (  # noqa: F401
    ADDRESS,
    change_models,
    checked,
    cluster,
    edit,
    numbers,
    release_notes,
    served_notes,
    shop,
    up,
)

# ruff: noqa: F811

pytestmark = pytest.mark.slow


@pytest.fixture
def clone(tmp_path_factory):
    """Return a function that copies a project as Git does."""

    def copy(folder):
        ignored = shutil.ignore_patterns(".coe", "coe-students", "__pycache__")
        return shutil.copytree(folder, tmp_path_factory.mktemp("clone") / folder.name, ignore=ignored)

    return copy


def with_notes(folder, text):
    (folder / "notes.txt").write_text(text)
    return coe.open(folder)


# --- Releases and the pin ---------------------------------------------------------------------------------------------


def test_a_clone_rolls_back_and_every_other_clone_keeps_the_pin(shop, cluster, clone, caplog):
    cluster.serve_run(with_notes(shop, "good"))
    cluster.serve_run(with_notes(shop, "bad"))

    up(clone(shop), "--rollback")
    assert served_notes(cluster) == "good"

    for folder in (shop, clone(shop)):
        caplog.clear()
        up(folder)
        assert (served_notes(cluster), numbers(folder)) == ("good", [1, 2])
        assert "is pinned to release 2" in caplog.text


def test_deleting_a_clones_releases_leaves_the_pin(shop, cluster):
    release_notes(shop, "bad")
    up(shop, "--rollback")

    shutil.rmtree(shop / ".coe/releases")
    up(shop)

    assert served_notes(cluster) is None


def test_serve_run_keeps_a_pinned_release_until_the_pin_ends(shop, cluster, clone, caplog):
    release_notes(shop, "bad")
    up(shop, "--rollback")

    cluster.serve_run(coe.open(clone(shop)))
    assert served_notes(cluster) is None
    assert "pinned to release 1" in caplog.text

    up(shop, "--resume")
    assert served_notes(cluster) == "bad"


def test_a_stale_clone_names_the_undone_release_after_the_pin_has_ended(shop, clone, caplog):
    release_notes(shop, "bad")
    stale = clone(shop)
    up(shop, "--rollback")
    with_notes(shop, "fixed").up(resume=True)
    assert "brings back" not in caplog.text

    up(stale)

    assert "brings back the models of release 2" in caplog.text


def test_a_release_that_ray_serve_deploys_later_is_recorded_only_if_it_runs(shop, cluster, clone):
    cluster.serve_deploy(with_notes(shop, "good"))
    served = (shop / ".coe/served-plan.yaml").read_text()

    change_models(shop)
    cluster.failure = coe.Unavailable("small does not start")
    cluster.serve_deploy(with_notes(shop, "broken"))
    assert attempt(shop, "up", *ADDRESS).exit_code == 1
    assert (shop / ".coe/served-plan.yaml").read_text() == served

    cluster.failure = None
    other = clone(shop)
    up(other, "--rollback", "--name", "shop")  # none of this clone's models has ever run
    assert (served_notes(cluster), numbers(other)) == ("good", [1, 2])


def test_a_failed_first_deployment_leaves_its_serve_config_but_no_release(shop, cluster, clone):
    other = clone(shop)
    cluster.start_over()
    cluster.failure = coe.Unavailable("small does not start")

    assert attempt(other, "up", *ADDRESS).exit_code == 1

    assert "applications:" in (other / ".coe/serve.yaml").read_text()
    assert numbers(other) == []


def test_files_beyond_the_limit_are_named_and_can_come_from_the_project(shop, cluster, clone, monkeypatch):
    monkeypatch.setattr(service_record, "MAX_SHARED_BYTES", 200_000)
    release_notes(shop, "large " * 40_000)
    release_notes(shop, "bad")
    other = clone(shop)

    assert (
        "has no intact copy of notes.txt, which release 2 needs" in attempt(other, "up", *ADDRESS, "--rollback").error
    )

    with_notes(other, "large " * 40_000)
    up(other, "--rollback")
    assert served_notes(cluster).startswith("large")


# --- The copies -------------------------------------------------------------------------------------------------------


def test_the_cache_restores_the_record_to_a_new_cluster(shop, cluster, clone):
    release_notes(shop, "good")
    release_notes(shop, "bad")
    up(shop, "--rollback")

    cluster.start_over()
    up(shop)
    up(clone(shop))

    assert served_notes(cluster) == "good"


def test_the_store_restores_the_pin_to_a_new_cluster_and_gets_no_model(shop, cluster, clone, tmp_path):
    edit(shop, service={"ledger": {"parquet": str(tmp_path / "store")}})
    release_notes(shop, "good")
    release_notes(shop, "bad")
    up(clone(shop), "--rollback")

    cluster.start_over()
    up(shop)

    assert served_notes(cluster) == "good"
    assert {path.name for path in (tmp_path / "store").rglob("*.*")} == {"shop.json", "services.json"}


@pytest.mark.parametrize(("text", "rule"), [("{", "is damaged"), (json.dumps({"version": 3}), "newer release")])
def test_an_unreadable_copy_is_reported_and_kept(shop, cluster, text, rule):
    path = cluster.head / "shop/record/record.json"
    path.write_text(text)

    assert rule in " ".join(release_notes(shop, "second").stderr.split())
    assert (path.read_text(), served_notes(cluster)) == (text, "second")


def test_the_head_gets_no_rows_and_only_private_files(tmp_path, cluster):
    private.write_project(tmp_path / "texts", "texts", ignored="")

    up(tmp_path / "texts")

    assert private.marked_files(cluster.package("large")), "the self-check has rows"
    assert not private.marked_files(cluster.head)
    assert {stat.S_IMODE(path.stat().st_mode) for path in cluster.head.rglob("*")} == {0o600, 0o700}


@pytest.mark.parametrize("size", [0, 7, 8, 9, 24])
def test_a_file_travels_in_parts(monkeypatch, size):
    monkeypatch.setattr(head_folder, "PART_BYTES", 8)
    copy = io.BytesIO()

    with head_folder.head_folder("~/.coe/shop/record") as head:
        head.lock("test", print)
        head.upload("file", io.BytesIO(bytes(range(size))))
        head.download("file", copy)

    assert copy.getvalue() == bytes(range(size))


def test_the_second_of_two_deployments_waits_and_sees_the_first(shop, clone):
    other = coe.open(clone(shop))
    is_waiting = threading.Event()
    seen = []

    def locked_record(project, purpose, notify):
        return service_record.locked_record(project, purpose, notify, lambda: resolve_service(project, Intent()))

    def deploy():
        with locked_record(other, "serve run", lambda note: seen.append(note) or is_waiting.set()):
            seen.append(numbers(other.folder))

    second = threading.Thread(target=deploy)
    with locked_record(coe.open(shop), "coe up", print):
        second.start()
        assert is_waiting.wait(60)
        release_notes(shop, "second")
    second.join(60)

    assert "waiting for `coe up` (process" in seen[0]
    assert seen[1] == [1, 2]


# --- Measurements and plans -------------------------------------------------------------------------------------------


def test_a_fresh_clone_of_the_same_commit_keeps_the_plan(shop, cluster, clone, monkeypatch):
    before = cluster.plan
    monkeypatch.setattr(Plans, "plan", lambda *_, **__: pytest.fail("this machine's timings could change the plan"))

    other = clone(shop)
    for _ in range(2):
        cluster.serve_run(coe.open(other))

    assert (cluster.plan, numbers(other)) == (before, [1])


def test_one_clone_replans_and_another_applies_that_once_the_nodes_are_there(shop, cluster, clone):
    edit(
        shop,
        promise={"differs": "at most 2% from large", "p99": "5 s", "load": "100/s"},
        placement={"large": {"share": 1}},
    )
    up(shop)
    estimated = cluster.plan
    serve(coe.open(shop), 2.5 * PLANNED_S)
    corrected = coe.open(shop).check().plan
    assert corrected.nodes != estimated.nodes

    cluster.missing_nodes = {"c7i.large": 1}
    assert "are not applied yet" in cluster.serve_run(coe.open(clone(shop)))
    assert cluster.plan.nodes == estimated.nodes

    cluster.missing_nodes = {}
    cluster.serve_run(coe.open(clone(shop)))
    assert cluster.plan.nodes == corrected.nodes


def test_a_clone_checks_and_deploys_after_a_round_that_it_has_no_rows_of(tmp_path, cluster, clone):
    folder = tmp_path / "words"
    folder.mkdir()
    retraining_case.write_project(folder)
    retraining_case.serve(folder, retraining_case.texts(3000, seed=1), age_s=3600)
    run(folder, "sample", "--recertify", "--yes")
    assert yaml.safe_load((folder / "coe.yaml").read_text())["data"]["file"].startswith(".coe/recent")

    other = clone(folder)
    summary = json.loads(run(other, "check", "--json").stdout)["summary"]
    cluster.serve_run(coe.open(other))

    expected = coe.open(folder).check()
    assert summary == expected.as_dict()["summary"]
    assert cluster.plan.cascade == expected.plan.cascade
    assert any(name.startswith("coe-students/") for name in cluster.files())

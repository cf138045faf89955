"""`coe up --rollback` against a stand-in cluster, which records the configs and packages that it receives."""

import json
import shutil
import stat
from pathlib import Path

import pytest
import yaml

import coe
from coe.project import code_packages, history, release_files
from coe.project.stages.pipeline import Stages
from coe.project.store_entries import STATE
from tests.journeys.commands import attempt, run
from tests.journeys.measurements import fixed_measurements
from tests.project import test_data_stays_home as private
from tests.project.stand_in_cluster import StandInCluster
from tests.project.test_live_guarantee import DIFFERS, scores
from tests.support.classifiers.virtual_service import VirtualService, write_project

pytestmark = pytest.mark.slow

ADDRESS = ("--address", "head:6379")
MODELS = "score_models.py"


@pytest.fixture(autouse=True)
def cluster(tmp_path, monkeypatch):
    with fixed_measurements():
        yield StandInCluster(tmp_path / "cluster", monkeypatch)


@pytest.fixture(scope="module")
def checked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("checked") / "shop"
    folder.mkdir()
    write_project(folder, scores(4000), DIFFERS, "")
    with (folder / MODELS).open("a") as file:
        file.write('NOTES = "notes.txt"\n')
    edit(folder, promise={"differs": "at most 2% from large", "p99": "5 s", "load": "5/s"})
    with fixed_measurements():
        coe.open(folder).plan()
    return folder


@pytest.fixture
def shop(checked, tmp_path):
    """A project with one release."""
    folder = shutil.copytree(checked, tmp_path / "shop")
    up(folder)
    return folder


def up(folder, *options):
    return run(folder, "up", *ADDRESS, *options)


def edit(folder, **keys):
    path = folder / "coe.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | keys, sort_keys=False))


def change_models(folder):
    """Edit the models' file in place, which a hard link to it would follow."""
    with (folder / MODELS).open("a") as file:
        file.write("# retrained\n")


def release_notes(folder, text):
    """Deploy a release that needs no new certificate."""
    (folder / "notes.txt").write_text(text)
    return up(folder)


def served_notes(cluster):
    path = cluster.package("small") / "notes.txt"
    return path.read_text() if path.exists() else None


def numbers(folder):
    return [release.number for release in history.read_history(coe.open(folder).cache, is_local=False).releases]


# --- Going back -------------------------------------------------------------------------------------------------------


def test_rollback_restores_the_models_plan_and_certificate_without_a_test(shop, cluster, monkeypatch):
    first, first_models = cluster.args, (shop / MODELS).read_text()
    change_models(shop)
    assert "this is release 2; to return to 1: coe up --rollback" in up(shop).stderr
    assert cluster.args["plan"] != first["plan"]

    monkeypatch.setattr(Stages, "for_project", lambda _: pytest.fail("a rollback must compute nothing"))
    said = " ".join(run(shop, "up", "--rollback").stderr.split())

    assert {**cluster.args, "code": None} == {**first, "code": None}  # with the same digests, no model restarts in vain
    assert (cluster.package("small") / MODELS).read_text() == first_models != (shop / MODELS).read_text()
    assert "current: release 2 of" in said
    assert "rolling back to release 1 of" in said
    assert not (shop / ".coe/releases/restored").exists()


def test_a_schedule_keeps_the_restored_release_until_it_is_resumed(shop, cluster, caplog):
    first = cluster.plan
    change_models(shop)
    project = coe.open(shop)
    project.up(address=ADDRESS[1])
    second = cluster.plan

    project.up(rollback=True)
    up(shop, "--yes")
    assert cluster.plan == first
    assert "is pinned to release 1" in caplog.text

    coe.open(shop).up(resume=True)
    assert cluster.plan == second
    assert numbers(shop) == [1, 3]
    assert not history.pin_notice(project.cache)


def test_check_and_report_name_the_pin_instead_of_proposing_an_update(shop):
    service = VirtualService(coe.open(shop), speedup=100)
    service.send(scores(100))
    service.stop()

    change_models(shop)
    up(shop)
    up(shop, "--rollback")
    (shop / ".coe" / STATE).unlink()  # no cluster to fetch the ledger from

    check = run(shop, "check")
    report = run(shop, "report")

    assert "is pinned to release 1" in report.text
    assert "out of date" not in report.text
    assert "is pinned to release 1" in check.text
    assert "coe up --resume" in check.stderr


def test_repeated_rollbacks_go_further_back_and_never_to_an_undone_release(shop, cluster):
    release_notes(shop, "second")
    release_notes(shop, "third")

    up(shop, "--rollback")
    assert served_notes(cluster) == "second"
    up(shop, "--rollback")
    assert served_notes(cluster) is None

    refusal = attempt(shop, "up", "--rollback")
    assert refusal.exit_code == 2
    assert "has no earlier release on a cluster" in refusal.error


def test_an_uploaded_file_that_no_model_mentions_makes_no_release(shop, cluster):
    release_notes(shop, "bad")
    (shop / "report.json").write_text("{}")
    up(shop)
    assert ("report.json" in cluster.files(), numbers(shop)) == (True, [1, 2])

    up(shop, "--rollback")
    assert served_notes(cluster) is None


def test_weights_that_only_a_chain_of_settings_names_are_restored(shop, cluster):
    with (shop / MODELS).open("a") as file:
        file.write('SETTINGS = "config.json"\n')
    (shop / "config.json").write_text('{"include": "model.yaml"}')
    (shop / "model.yaml").write_text("checkpoint: best.bin")
    for weights in ("good", "bad"):
        (shop / "best.bin").write_text(weights)
        up(shop)

    up(shop, "--rollback")

    assert (cluster.package("small") / "best.bin").read_text() == "good"


def test_a_file_that_changes_without_a_release_is_kept_until_it_is_withheld(shop):
    for weights in ("good", "bad", "bad"):
        (shop / "found.bin").write_text(weights)
        up(shop)

    _, copy, target = attempt(shop, "up", *ADDRESS, "--rollback").stderr.partition("former file:")[2].split()[:3]
    assert ((shop / copy).read_text(), target) == ("good", "found.bin")

    (shop / ".coeignore").write_text("found.bin")
    up(shop)
    assert not (shop / copy).exists()


@pytest.mark.parametrize("models", ["", "a digest of fewer files"], ids=["0.9.0", "0.10.0"])
def test_an_upgrade_makes_no_release(shop, cluster, models):
    path = shop / ".coe/releases/cluster.json"
    stored = json.loads(path.read_text())
    stored["releases"][0] |= {"models": models, "content": "a digest of all uploads"}
    path.write_text(json.dumps(stored))
    cluster.start_over()

    up(shop)

    assert numbers(shop) == [1]


def test_after_a_failed_update_the_rollback_goes_to_the_last_good_release(shop, cluster):
    release_notes(shop, "good")
    (shop / "notes.txt").write_text("broken")
    cluster.failure = coe.Unavailable("small does not start")
    assert attempt(shop, "up", *ADDRESS).exit_code == 1

    cluster.failure = None
    up(shop, "--rollback")

    assert served_notes(cluster) == "good"


def test_repeating_a_failed_rollback_goes_to_the_same_release(shop, cluster):
    release_notes(shop, "good")
    release_notes(shop, "bad")
    cluster.failure = coe.Unavailable("a node was lost")
    assert attempt(shop, "up", "--rollback").exit_code == 1

    cluster.failure = None
    up(shop, "--rollback")

    assert served_notes(cluster) == "good"


def test_a_plan_that_another_command_deployed_is_undone_first(shop, cluster):
    release_notes(shop, "second")
    cluster.args["plan"] = {**cluster.args["plan"], "inputs": {}}

    assert "is not among the kept releases" in up(shop, "--rollback").stderr
    assert served_notes(cluster) == "second"


def test_a_cluster_does_not_share_its_history_with_this_machine(shop):
    release_notes(shop, "second")
    assert "has no earlier release on this machine: none is kept" in attempt(shop, "up", "--local", "--rollback").error


# --- Storage ----------------------------------------------------------------------------------------------------------


def test_storage_is_bounded_and_private_and_a_repeated_up_makes_no_release(shop, monkeypatch):
    monkeypatch.setattr(history, "MAX_RELEASES", 2)
    for number in range(2, 5):
        release_notes(shop, f"notes {number}")
    up(shop)

    stored = list((shop / ".coe/releases/files").iterdir())
    texts = [path.read_text() for path in stored]
    assert numbers(shop) == [3, 4]
    assert sorted(text for text in texts if text.startswith("notes")) == ["notes 3", "notes 4"]
    assert texts.count((shop / MODELS).read_text()) == 1
    assert {stat.S_IMODE(path.stat().st_mode) for path in stored} == {0o600}


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("torn")], ids=["deleted", "changed"])
def test_a_release_without_its_files_is_refused_and_nothing_changes(shop, cluster, damage):
    release_notes(shop, "second")
    release_notes(shop, "third")
    damage(next(path for path in (shop / ".coe/releases/files").iterdir() if path.read_text() == "second"))
    damage(next(path for path in (cluster.head / "shop/record").iterdir() if path.read_text() == "second"))

    refusal = attempt(shop, "up", "--rollback")

    assert "has no intact copy of notes.txt, which release 2 needs" in refusal.error
    assert (refusal.exit_code, served_notes(cluster), numbers(shop)) == (2, "third", [1, 2, 3])


def test_a_full_disk_does_not_stop_a_deployment(shop, cluster, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(release_files, "stored_path", full)

    assert "this release is not kept" in release_notes(shop, "second").stderr
    assert served_notes(cluster) == "second"

    up(shop, "--rollback")
    assert served_notes(cluster) is None


@pytest.mark.parametrize(("text", "rule"), [("{", "cannot be read"), (json.dumps({"version": 3}), "newer release")])
def test_an_unreadable_history_is_reported_and_kept(shop, text, rule):
    path = shop / ".coe/releases/cluster.json"
    path.write_text(text)

    assert rule in attempt(shop, "up", *ADDRESS).error
    assert path.read_text() == text


# --- The current settings and rules apply -----------------------------------------------------------------------------


def test_a_revoked_token_stays_revoked(shop, cluster):
    for name in ("anna", "olga"):
        run(shop, "token", "new", "--name", name, "--add", "clients.yaml")
    edit(shop, service={"access": {"tokens": "clients.yaml"}})
    release_notes(shop, "second")
    release_notes(shop, "third")

    run(shop, "token", "revoke", "anna")
    edit(shop, service={"access": {"tokens": "clients.yaml", "max_items": 7}, "scaling": True})
    up(shop, "--rollback")

    tokens = (cluster.package("router") / "clients.yaml").read_text()
    assert ("anna" in tokens, "olga" in tokens) == (False, True)
    assert (cluster.args["access"]["max_items"], "scaling" in cluster.args) == (7, False)
    assert not any("olga" in path.read_text() for path in (shop / ".coe/releases/files").iterdir())


def test_a_file_that_is_now_ignored_is_not_uploaded_again(shop, cluster):
    release_notes(shop, "second")
    release_notes(shop, "third")
    (shop / ".coeignore").write_text("notes.txt")

    up(shop, "--rollback")

    assert "notes.txt" not in cluster.files()


def test_rows_that_are_now_withheld_are_not_deployed_again(tmp_path, cluster):
    folder = tmp_path / "records"
    private.write_project(folder, "records", ignored="")

    def deployed_marks():
        in_packages = (private.marked_files(Path(uri)).values() for uri in cluster.args["code"].values())
        in_config = private.marks_in(json.dumps(cluster.args).encode())
        return set().union(*(marks for found in in_packages for marks in found)), in_config

    up(folder)
    assert deployed_marks() == ({private.STORED, private.CARD, private.BIRTHDAY}, {private.STORED})
    certificate = cluster.plan.cascade.certificate

    private.sample_live_queries(folder, "records")
    (folder / ".coe" / STATE).unlink()  # the sample is on this machine
    run(folder, "sample", "--recertify")
    up(folder)
    up(folder, "--rollback")

    assert deployed_marks() == (set(), set())
    assert "coe-self-check/large.json" in cluster.files()
    assert cluster.plan.cascade.certificate == certificate


def test_files_in_the_users_image_cannot_be_rolled_back(shop):
    edit(shop, service={"code": "local:///app"})
    assert "service.code: names a folder in your own image" in attempt(shop, "up", "--rollback").error


def test_a_gateway_has_no_releases(tmp_path):
    run(tmp_path, "init", "--llm")
    assert "applies to classifiers" in attempt(tmp_path, "up", "--rollback").error


@pytest.mark.parametrize("history_rows", [0, 1000])
def test_a_students_training_record_is_left_out_only_with_retraining(shop, history_rows):
    edit(shop, service={"ledger": {"input_rows": 100, "history_rows": history_rows}})
    (shop / "coe-students/mlp").mkdir(parents=True)
    for name in ("model.skops", "student.json"):
        (shop / "coe-students/mlp" / name).write_text("{}")

    contents = code_packages.travelling(coe.open(shop), ["coe-students/mlp/model.skops", "score_models:large"])

    record = [] if history_rows else ["student.json"]
    assert sorted(path.name for path in contents.travelling) == ["model.skops", MODELS, *record]

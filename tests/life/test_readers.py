"""Whatever only reads a checked project gives the same result if the project cannot be written."""

import errno
import shutil
import subprocess
import sys
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

import coe
from coe.project import lock
from coe.project.store_entries import ENTRIES
from tests.journeys.commands import run
from tests.life.world import edit_settings, texts
from tests.project.test_stores import HOLDER

pytestmark = pytest.mark.slow


def command(words):
    return lambda folder: run(folder, *words.split()).stdout


def first_line(words):
    """A check warns below it that it could not update the service's record."""
    return lambda folder: command(words)(folder).splitlines()[0]


def method(name, *arguments, view=lambda result: result):
    return lambda folder: view(getattr(coe.open(folder), name)(*arguments))


READERS = {
    "coe check": first_line("check"),
    "coe plan": command("plan"),
    "coe plan --details": first_line("plan --details"),
    "coe plan --yaml": command("plan --yaml"),
    "coe plan --what-if": command("plan --what-if p99=4s"),
    "coe simulate": command("simulate --seconds 20 --json"),
    "coe report": command("report --all --json"),
    "coe report --focus": command("report --focus"),
    "coe plan --json": lambda folder: run(folder, "plan", "--json").json()["cost"],
    "predict": method("predict", texts(50, seed=0), view=list),
    "check": method("check", view=lambda check: check.plan.cost),
    "plan": method("plan", view=lambda plan: (plan.cascade, plan.placements)),
    "predictions": method("predictions", view=lambda table: table.fingerprint()),
    "stored_predictions": method("stored_predictions", view=lambda table: table.fingerprint()),
    "true_labels": method("true_labels", view=list),
    **{name: method(name) for name in ("profiles", "front", "cascades", "workload", "audits", "report")},
}


@contextmanager
def small_disk(folder):
    """Cover a folder with a file system that has a copy of it."""
    copy = shutil.copytree(folder, folder.with_name("to-mount"))
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", folder], check=False).returncode:
        pytest.skip("needs the right to mount a file system")

    try:
        yield shutil.copytree(copy, folder, dirs_exist_ok=True)
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)
        shutil.rmtree(copy)


@contextmanager
def read_only(folder):
    with small_disk(folder):
        subprocess.run(["mount", "-o", "remount,ro", folder], check=True)
        yield


@contextmanager
def full_disk(folder):
    with small_disk(folder):
        with pytest.raises(OSError, match=f"Errno {errno.ENOSPC}"):
            (folder / ".filler").write_bytes(bytes(2**23))
        yield


@contextmanager
def held_lock(folder, on_wait=lambda: pytest.fail("it waits for the lock")):
    """Let another process hold the lock until this one waits for it."""

    def wait(_):
        on_wait()
        holder.kill()
        holder.wait()

    arguments = [sys.executable, "-c", HOLDER, folder / ".coe"]
    with (
        subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(lock, "time", SimpleNamespace(sleep=wait))
        holder.stdout.readline()
        yield


@pytest.fixture(scope="module")
def checked(world):
    """A served project with a student and a history, and each reader's result."""
    folder = world.start(has_student=True, is_retrained=True)
    run(folder, "report", "--all")
    run(folder, "check")
    coe.open(folder).front()  # the check of a written cascade does not search
    world.save("checked")
    return folder, {name: read(folder) for name, read in READERS.items()}


def delete_caches(folder):
    for path in (folder / ".coe" / name for entry in ENTRIES if entry.role == "cache" for name in entry.paths):
        if path.name != "readings":  # its note returns only when the models run again
            with suppress(FileNotFoundError):
                shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.mark.parametrize("has_caches", [True, pytest.param(False, marks=pytest.mark.long)])
@pytest.mark.parametrize("obstacle", [read_only, full_disk, held_lock])
def test_every_reader_works(world, checked, obstacle, has_caches):
    folder, expected = checked
    if not has_caches:
        # Until a check has stored the baseline's inputs again, any report takes the plan's baseline, with its note.
        world.restore("checked")
        delete_caches(folder)
        expected = expected | {name: READERS[name](folder) for name in ("coe report", "report")}

    world.restore("checked")
    if not has_caches:
        delete_caches(folder)

    with obstacle(folder):
        for name, read in READERS.items():
            assert read(folder) == expected[name], name
        assert (folder / ".coe/deployment.json").exists()


def test_a_reader_that_has_to_test_waits_and_reads_the_settings_again(world):
    folder = world.start(has_student=False)
    edit_settings(folder, "promise", differs="at most 18% from large")

    with held_lock(folder, on_wait=lambda: edit_settings(folder, "promise", differs="at most 20% from large")):
        plan = coe.open(folder).plan()

    assert plan.workload.max_accuracy_loss == pytest.approx(0.2)
    assert len(coe.read(folder / ".coe/looks.yaml").questions) == 2
    assert coe.read(folder / ".coe/plan.yaml").cascade == plan.cascade

"""Rounds on a failing machine, and in folders whose files are linked or lost."""

import errno
import shutil
from unittest import mock

import pytest
import yaml

import coe
from coe.deploy.retraining.data_key import with_data
from coe.members.students.ngrams import Ngrams
from coe.members.students.recipe import UnsuitableModel
from coe.members.students.sentence_encoder import SentenceEncoder
from tests.life.machine import ROUND
from tests.life.test_readers import full_disk
from tests.life.world import edit_settings, read_settings

pytestmark = pytest.mark.slow

ORIGINAL_DATA = {"file": "rows.csv", "classes": ["bad", "good"]}


def spent_tests(folder):
    path = folder / ".coe/rounds.json"
    return len(coe.read(path).tests) if path.exists() else 0


def test_a_round_can_be_repeated_once_the_disk_has_room(world):
    folder = world.start(has_student=True)

    with full_disk(folder / "coe-students"):
        result = world.run(folder, ROUND)
    assert (result.exit_code, spent_tests(folder)) == (1, 0)
    assert "No space left" in result.error

    assert "The round used" in world.run(folder, ROUND).text
    assert spent_tests(folder) == 1


@pytest.mark.parametrize(
    "error",
    [
        MemoryError(),
        OSError(errno.EDQUOT, "Disk quota exceeded"),
        RuntimeError("DefaultCPUAllocator: can't allocate memory: you tried to allocate 4000000000000 bytes"),
        UnsuitableModel("it cannot be exported to ONNX: std::bad_alloc"),
        coe.Unavailable("the encoder cannot be downloaded (ConnectError)"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_lack_of_resources_spends_nothing(world, monkeypatch, error):
    folder = world.start(has_student=True)
    monkeypatch.setattr(Ngrams, "train", mock.Mock(side_effect=error))

    result = world.run(folder, ROUND)

    assert (result.exit_code, spent_tests(folder)) == (1, 0)
    assert "student-ngrams was not trained" in result.error


def start_with_a_search(world, **more_models):
    """Return a deployed project with a student, whose cascade is not written."""
    folder = world.start(has_student=True)
    settings = read_settings(folder)
    del settings["cascade"]
    settings["models"] |= more_models
    settings["timings"] |= {name: {"core": {1: "2 ms"}} for name in more_models}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    assert world.run(folder, "up").exit_code == 0
    world.send_traffic()
    return folder


@pytest.mark.parametrize("more_models", [{}, {"small": "life_models:small"}], ids=["only a student", "other models"])
def test_a_search_without_its_student_spends_nothing(world, more_models):
    folder = start_with_a_search(world, **more_models)

    with full_disk(folder / "coe-students"):
        result = world.run(folder, ROUND)
    assert (result.exit_code, spent_tests(folder)) == (1, 0)
    assert "No space left" in result.error

    assert "The round used" in world.run(folder, ROUND).text


def test_a_round_writes_through_a_link_to_the_settings(world):
    folder = world.start(has_student=False)
    target = (folder / "coe.yaml").rename(folder / "production.yaml")
    (folder / "coe.yaml").symlink_to(target.name)

    assert "Replacing the running cascade" in world.run(folder, ROUND).text

    assert (folder / "coe.yaml").is_symlink()
    assert ".coe/recent" in target.read_text()


@pytest.mark.parametrize("error", [coe.Unavailable("no network"), MemoryError()], ids=["no network", "no memory"])
def test_a_student_that_could_never_be_trained_does_not_end_a_round(world, monkeypatch, error):
    folder = world.start(has_student=True)
    settings = folder / "coe.yaml"
    settings.write_text(settings.read_text().replace("- ngrams\n", f"- ngrams\n- {SentenceEncoder.name}\n"))
    monkeypatch.setattr(SentenceEncoder, "train", train := mock.Mock(side_effect=error))

    assert "The round used" in world.run(folder, ROUND).text
    assert train.called


@pytest.mark.parametrize("remedy", ["a new round", "the original data"])
def test_the_upgrade_page_recovers_a_project_that_has_lost_its_rows(world, remedy):
    folder = world.start(has_student=False, is_retrained=True)
    shutil.rmtree(folder / ".coe/recent")
    assert world.run(folder, "plan").exit_code == 2

    if remedy == "a new round":
        assert world.run(folder, "check").exit_code == 0
        edit_settings(folder, "promise", differs="at most 18% from large")
        assert "Replacing the running cascade" in world.run(folder, ROUND).text
    else:
        (folder / "coe.yaml").write_text(with_data((folder / "coe.yaml").read_text(), ORIGINAL_DATA))
        assert world.run(folder, "check").exit_code == 0

    assert world.run(folder, "plan").exit_code == 0

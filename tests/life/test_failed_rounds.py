"""A failure of the machine ends a round before its test."""

import errno
from unittest import mock

import pytest

import coe
from coe.students.ngrams import Ngrams
from coe.students.recipe import UnsuitableModel
from tests.life.machine import ROUND
from tests.life.test_readers import full_disk

pytestmark = pytest.mark.slow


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


def test_a_round_writes_through_a_link_to_the_settings(world):
    folder = world.start(has_student=False)
    target = (folder / "coe.yaml").rename(folder / "production.yaml")
    (folder / "coe.yaml").symlink_to(target.name)

    assert "Replacing the running cascade" in world.run(folder, ROUND).text

    assert (folder / "coe.yaml").is_symlink()
    assert ".coe/recent" in target.read_text()

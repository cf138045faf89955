"""A few seeded histories, and some that are written out. `make test-life` runs 1,000."""

from unittest import mock

import pytest

import coe
from coe.deploy.retraining import retraining
from coe.project import lock
from coe.project.retention import PrivateRows
from tests.life.machine import ROUND, Life, explore
from tests.life.world import before_each_write, replace_tree

pytestmark = pytest.mark.slow


@pytest.fixture
def life(world):
    life = Life(world)
    life.start(has_student=False, is_retrained=False, has_history=True, has_clone=False)
    yield life
    life.teardown()


@pytest.fixture
def _every_round_wins(monkeypatch):
    """On so few rows, chance decides whether a new student is cheaper."""
    monkeypatch.setattr(retraining, "reason_to_replace", lambda *_: "cheaper")


def test_random_histories(world, monkeypatch):
    start = world.start  # Students are slow to train, so they are left to the longer runs.
    monkeypatch.setattr(world, "start", lambda **options: start(**options | {"has_student": False}))

    explore(world, histories=2, steps=5, first_seed=0)


def test_an_export_waits_for_a_round_and_a_clone_without_its_rows_runs_the_next(life):
    life.run_two(0, ROUND, 0, "sample", percent=40)
    life.clone(0)
    assert life.clones[1].foreign_data

    assert life.run(0, "sample").exit_code == 0
    assert "no new queries" in life.run(0, ROUND).text

    life.traffic()
    assert "The round used" in life.run(0, ROUND).text
    assert "no new queries" in life.run(1, ROUND).text
    assert len(life.attempts) == 2
    life.everything_holds()


@pytest.mark.parametrize(("name", "reader"), [("commit", "report"), ("stash", "report"), ("reset", "plan")])
def test_a_detour_after_a_round_changes_nothing(life, name, reader):
    assert "Replacing the running cascade" in life.run(0, ROUND).text

    life.take_detour(0, name, 0, reader)
    life.commit(0)
    life.let_days_pass(100)
    life.take_detour(0, name, 1, reader)


def test_clones_without_a_history_share_the_budget_of_a_sample(life):
    life.edit(0, "no history")
    life.run(0, ROUND)
    life.clone(0)
    life.edit(0, "guarantee")
    life.run(0, ROUND)

    assert [(attempt.position, attempt.is_released) for attempt in life.attempts] == [(1, True), (2, True)]


@pytest.mark.long
@pytest.mark.usefixtures("_every_round_wins")
def test_a_clone_without_rows_or_history_retrains_its_student_after_an_edit(life):
    life.start(has_student=True, is_retrained=False, has_history=True, has_clone=False)
    life.run(0, ROUND)
    life.let_days_pass(2)
    life.traffic()
    life.clone(0)
    life.edit(0, "guarantee")

    assert life.run(0, "check").exit_code == 2
    assert "Replacing the running cascade" in life.run(0, ROUND).text
    assert life.run(0, "up").exit_code == 0
    assert life.run(1, "up --rollback").exit_code == 0
    life.everything_holds()


@pytest.mark.parametrize("has_student", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.usefixtures("_every_round_wins")
def test_a_kill_before_any_write_of_a_round_leaves_the_old_state_or_the_new(world, tmp_path, has_student):
    folder = world.start(has_student=has_student)
    patterns = ("coe.yaml", "coe-students/*/*", ".coe/looks.yaml", ".coe/predictions.npz", ".coe/*front.json")
    states = []

    def recover_a_copy():
        copy = coe.open(replace_tree(folder, tmp_path / "killed", "releases", "ledger", "package"))
        paths = [*copy.data_files, *(path for pattern in patterns for path in copy.folder.glob(pattern))]
        states.append(frozenset((path, path.read_bytes()) for path in paths))

    with before_each_write(recover_a_copy):
        assert "Replacing the running cascade" in world.run(folder, ROUND).text

    assert states[0] != states[-1]
    assert len(set(states)) == 2


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "first_seed", "symptom"),
    [
        pytest.param(lock, "FileLock", 236, r"the data is lost|\.coe/(recent|draft)|\.draft", id="lock"),
        pytest.param(PrivateRows, "expire", 101, "outlives", id="expiry"),
    ],
)
def test_histories_fail_without_a_safeguard(world, monkeypatch, owner, name, first_seed, symptom):
    """The first seeds are chosen to find the faults early."""

    def search():
        for part in range(10):
            explore(world, histories=10, steps=12, first_seed=first_seed + part)

    monkeypatch.setattr(owner, name, mock.Mock())
    monkeypatch.setattr(Life, "_assert_caches_do_not_matter", lambda *_: None)  # saves time

    with pytest.raises(AssertionError, match=symptom) as failure:
        search()
    print(failure.value, *failure.value.__notes__, sep="\n")

"""The plugins that limit, record and distribute the tests, tried on small test files."""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.support.tiers import read_deferred

pytestmark = pytest.mark.slow

PLUGINS = ("xdist.plugin", "tests.support.tiers", "tests.support.times", "tests.support.time_limit")

# The machine's speed is fixed, and the limit is 0.1 s, so a test fails at 0.5 s.
CONFTEST = """
from tests.support import tiers, time_limit

tiers.read_deferred = lambda: {{"test_example.py::test_short[1]", "test_example.py::TestLong.test_alone"}}
time_limit.LIMIT_S = 0.1
time_limit._slowdown = lambda: {slowdown}

def pytest_runtest_call(item):
    with open("groups", "a") as file:
        print(item.originalname, item.get_closest_marker("xdist_group").args[0], file=file)
"""

TIMED = """
import time
import pytest
from numba.core.compiler_lock import global_compiler_lock

def work(seconds):
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        pass

@pytest.fixture(scope="module")
def shared():
    work(0.6)

@pytest.fixture
def own():
    work(0.3)

def test_far_above(own):
    work(0.3)

def test_above():
    work(0.2)

def test_one_off_work(shared):
    time.sleep(0.6)
    with global_compiler_lock:
        work(0.6)
"""

LONG = """
import pytest

@pytest.fixture(scope="module", params=[0, 1])
def case():
    pass

@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 1])
class TestLong:
    def test_alone(self, seed):
        pass

    def test_shared(self, case, seed):
        pass

@pytest.mark.parametrize("seed", [0, 1])
def test_short(seed):
    pass
"""


def run_pytest(folder, tests, *options, slowdown=1):
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n long\n deferred\n")
    (folder / "conftest.py").write_text(CONFTEST.format(slowdown=slowdown))
    (folder / "test_example.py").write_text(tests)

    settings = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment = os.environ | settings | {"PYTEST_ADDOPTS": ""}
    command = [sys.executable, "-m", "pytest", *(f"-p{plugin}" for plugin in PLUGINS), "-n1", "--dist=loadgroup"]
    return subprocess.run([*command, *options], cwd=folder, env=environment, capture_output=True, text=True).stdout


def test_only_a_tests_own_work_counts_for_the_limit_and_all_of_it_is_recorded(tmp_path):
    output = run_pytest(tmp_path, TIMED, "-m", "not slow", "--times=times.tsv")

    assert "1 failed, 2 passed" in output
    assert "FAILED test_example.py::test_far_above" in output
    assert "test_above takes" in output
    assert "test_one_off_work" not in output

    rows = [line.split("\t") for line in (tmp_path / "times.tsv").read_text().splitlines()[1:]]
    cpu_s = {name: float(seconds) for seconds, _, name in rows}
    assert cpu_s["test_example.py::test_one_off_work"] > 1.1
    assert cpu_s["total"] == cpu_s["test_example.py"] > 1.9


def test_the_limit_grows_on_a_slow_machine(tmp_path):
    assert "2 passed" in run_pytest(tmp_path, TIMED, "-m", "not slow", "-k", "above", slowdown=10)


def test_long_tests_stay_together_only_if_they_share_a_fixture(tmp_path):
    assert "8 passed" in run_pytest(tmp_path, LONG)

    groups = set((tmp_path / "groups").read_text().splitlines())
    assert Counter(line.split()[0] for line in groups) == {"test_alone": 2, "test_shared": 2, "test_short": 1}


def test_a_listed_case_is_deferred_unless_it_is_long(tmp_path):
    output = run_pytest(tmp_path, LONG, "-m", "deferred", "-v")

    assert "1 passed" in output
    assert "test_short[1]" in output


def test_every_deferred_test_exists():
    for name in read_deferred():
        path, _, function = name.partition("[")[0].partition("::")
        assert f"def {function.rpartition('.')[2]}(" in (Path(__file__).parents[1] / path).read_text(), name

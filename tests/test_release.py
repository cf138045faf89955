"""`make test-release` continues after its tests are killed, and keeps a result until one of its inputs changes."""

import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support import release
from tests.support.release_inputs import TEST_FILES, Inputs

pytestmark = pytest.mark.slow

TESTS = """
import os, pathlib, pytest

@pytest.fixture
def cleanup():
    yield
    assert os.environ["FAULT"] != "teardown"

def test_first():
    with open("build/runs", "a") as file:
        file.write("x")

def test_second(cleanup):
    if os.environ["FAULT"] == "kill":
        os.kill(os.getpid(), 9)
    if os.environ["FAULT"] == "skip":
        pytest.skip("needs root")
"""


def commit():
    subprocess.run(["git", "add", "."], check=True)
    subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "a"], check=True)


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[1]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(release, "TARGETS", ("test-long",))
    monkeypatch.chdir(tmp_path)

    Path("Makefile").write_text(f"test-long:\n\t'{sys.executable}' -m pytest -p tests.support.resume $(WORKERS)\n")
    Path("test_example.py").write_text(TESTS)
    Path(".gitignore").write_text("build\n__pycache__\n")
    subprocess.run(["git", "init", "-q"], check=True)
    commit()

    def run_with(fault=""):
        monkeypatch.setenv("FAULT", fault)
        code = release.main(release.TARGETS)
        return code, " ".join(capsys.readouterr().out.partition("test-long")[2].split())

    return run_with


def test_only_what_has_not_passed_runs_again(run, monkeypatch):
    assert run("kill") == (1, "failed 1 passed")
    assert run("teardown") == (1, "failed 1 failed, 1 passed failed: test_example.py::test_second")
    assert run("skip") == (1, "incomplete 1 passed, 1 skipped skipped: test_example.py::test_second")

    monkeypatch.setenv("WORKERS", "-p xdist.plugin -n 1 --dist=loadgroup")
    assert run() == (0, "passed 2 passed")
    assert Path("build/runs").read_text() == "x"
    assert "needs root" in next(Path("build").rglob("test-long.log")).read_text()


def test_only_the_skips_that_a_target_expects_let_it_pass(run, monkeypatch):
    monkeypatch.setattr(release, "EXPECTED_SKIPS", {"test-long": "needs torch"})
    assert run("skip") == (1, "incomplete 1 passed, 1 skipped skipped: test_example.py::test_second")

    monkeypatch.setattr(release, "EXPECTED_SKIPS", {"test-long": "needs root"})
    assert run("skip") == (0, "passed 1 passed, 1 skipped skipped: test_example.py::test_second")


def test_a_change_must_be_committed_and_tested_again(run):
    assert run() == (0, "passed 2 passed")

    Path("new.py").touch()
    assert run() == (2, "")

    commit()
    assert run() == (0, "passed 2 passed")
    assert Path("build/runs").read_text() == "xx"


def test_a_result_outlives_changes_to_files_that_its_tests_do_not_name(run):
    files = {
        "NEWS.md": "",
        "docs/guide.md": "",
        "tests/test_quick.py": "",
        "tests/conftest.py": "",
        "tests/other/conftest.py": "",
        "tests/scenario.py": "",
        "tests/case.py": "PAGE = 'docs/guide.md'\n",
        "tests/test_scenario.py": "def scenario():\n    from tests import case  # pytest.mark.long\n",
    }
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    commit()
    run()

    def is_tested_again(name):
        runs = Path("build/runs").read_text()
        Path(name).write_text(files[name] + "# changed\n")
        commit()

        code, summary = run()
        assert code == 0
        assert ("with the same inputs" in summary) == (Path("build/runs").read_text() == runs)
        return Path("build/runs").read_text() != runs

    named = {"docs/guide.md", "tests/case.py", "tests/conftest.py", "tests/test_scenario.py"}
    assert set(filter(is_tested_again, files)) == named


def test_a_changed_test_file_repeats_only_its_own_tests_and_changed_code_repeats_all(run):
    Path("tests").mkdir()
    for name in "ab":
        test = f"def test_it():  # pytest.mark.long\n    print('{name}', end='', file=open('build/files', 'a'))\n"
        Path(f"tests/test_{name}.py").write_text(test)

    def files_run_after_change(path):
        with open(path, "a") as file:
            file.write("# changed\n")
        commit()

        Path("build/files").unlink(missing_ok=True)
        assert run() == (0, "passed 4 passed")
        return Path("build/files").read_text()

    assert files_run_after_change("code.txt") == "ab"
    assert files_run_after_change("tests/test_b.py") == "b"
    assert files_run_after_change("code.txt") == "ab"


@pytest.mark.parametrize("target", TEST_FILES)
def test_each_target_depends_on_its_own_files_and_on_the_package(target, monkeypatch):
    monkeypatch.chdir(Path(__file__).parents[1])
    patterns = ("*.md", "coe/*.py", "tests/**/*.py", ".ci/upgrade/*.py")
    tracked = [str(path) for pattern in patterns for path in Path().glob(pattern)]

    files = Inputs(dict.fromkeys(tracked, ""))
    inputs = files.of(files.test_files(target))

    assert any(fnmatch(path, TEST_FILES[target][0]) for path in inputs)
    assert "coe/serve.py" in inputs
    assert target == "test-upgrade" or {"tests/conftest.py", "tests/support/tiers.py"} <= inputs
    assert target != "test-upgrade" or ".ci/upgrade/worker.py" in inputs
    assert target != "test-life" or ".ci/upgrade/worker.py" not in inputs
    assert {path for path in tracked if "/test_" in path} - inputs

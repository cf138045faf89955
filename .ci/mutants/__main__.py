"""Plant random faults in the files that carry the mission, and list those that the fast tests do not notice.

    make test-mutants [SEED=0] [MUTANTS=200]

Each mutant is written to a copy of the checkout, and gets the tests that run its line. Those that survive are either
equivalent to the original or a gap in the tests, which only a reader can tell apart.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest
from coverage import CoverageData
from drawing import Mutant, draw_mutants
from selection import CoveringTests, record_coverage

FILES = [
    Path("coe/serving/app.py"),
    Path("coe/serving/member.py"),
    Path("coe/router/core.py"),
    Path("coe/router/tier.py"),
    Path("coe/cascade/decide.py"),
    Path("coe/cost/model.py"),
    Path("coe/ledger/report/summarise.py"),
    Path("coe/placement/schedule.py"),
    Path("coe/placement/solver/milp.py"),
    Path("coe/cascade/certify.py"),
    Path("coe/ledger/report/pricing/bill.py"),
    Path("coe/deploy/services/service_record.py"),
    Path("coe/project/history.py"),
    Path("coe/cascade/borderline.py"),
    Path("coe/cascade/duplicates.py"),
    Path("coe/cascade/explanation.py"),
    Path("coe/cascade/paired_sequence.py"),
    Path("coe/cost/peaks.py"),
    Path("coe/placement/simulator/memo.py"),
    Path("coe/project/stages/peak_thresholds.py"),
    Path("coe/project/what_if/edits.py"),
    Path("coe/project/what_if/forecast.py"),
    Path("coe/router/credit.py"),
    Path("coe/router/shadow.py"),
    Path("coe/router/trail.py"),
]
"""The four parts of DESIGN.md, and the rules behind certificates, bills, peaks, what-ifs and explanations."""
WORK = Path("build/mutants")
LIBRARIES = ("numba", "scipy.stats", "scipy.optimize", "pydantic", "hypothesis", "httpx", "ray.serve")
"""They are imported once, and each mutant's process inherits them."""
PYTEST_OPTIONS = ("-x", "-m", "not slow", "--tb=line", "-W", "ignore::pytest.PytestAssertRewriteWarning")
CONTROL = [["tests/cascade/test_decide.py"], ["tests/cost/test_accelerators.py"]]
"""These run without a mutant first. If they fail, so would all others."""
MAX_FILE_S = 60
"""A test file that takes longer is hung, which counts as a failure."""


def copy_checkout(folder: Path) -> None:
    """Clone the repository with its uncommitted files, and with the code that Numba has compiled."""
    shutil.rmtree(folder, ignore_errors=True)
    subprocess.run(["git", "clone", "--quiet", "--shared", ".", folder], check=True)

    listing = subprocess.check_output(["git", "ls-files", "--cached", "--others", "--exclude-standard"], text=True)
    for path in filter(Path.is_file, [*map(Path, listing.splitlines()), *Path("coe").rglob("*.nb[ci]")]):
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, folder / path)


def succeeds_in_fork(function: Callable[..., None], *arguments: object) -> bool:
    """Call a function in a new process, which imports `coe` for itself."""
    process = multiprocessing.get_context("fork").Process(target=function, args=arguments)
    process.start()
    process.join()
    return process.exitcode == 0


def is_caught(mutant: Mutant, test_files: Sequence[list[str]], log: Path) -> bool:
    """Return whether a test fails with a mutant."""
    original = mutant.path.read_text(encoding="utf-8")
    _write_source(mutant.path, mutant.apply_to(original))
    try:
        return not succeeds_in_fork(_run_tests, test_files, log)
    finally:
        _write_source(mutant.path, original)


def _write_source(path: Path, source: str) -> None:
    """Replace a file. Python would take its old bytecode for current if the size and the second were the same."""
    path.write_text(source, encoding="utf-8")
    for bytecode in path.parent.glob(f"__pycache__/{path.stem}.*"):
        bytecode.unlink()


def _run_tests(test_files: Sequence[list[str]], log: Path) -> None:
    """Run one file after another in this process, since collecting all of them takes longer than most mutants live."""
    with log.open("w") as output:
        os.dup2(output.fileno(), sys.stdout.fileno())
        os.dup2(output.fileno(), sys.stderr.fileno())

    for arguments in test_files:
        signal.alarm(MAX_FILE_S)
        if pytest.main([*arguments, *PYTEST_OPTIONS]) != pytest.ExitCode.OK:
            sys.exit(1)


def describe(mutant: Mutant) -> str:
    """Return a mutant's place, and its line before and after."""
    original = mutant.path.read_text(encoding="utf-8")
    before, after = (text.splitlines()[mutant.line - 1].strip() for text in (original, mutant.apply_to(original)))
    return f"{mutant.path}:{mutant.line}\n  - {before}\n  + {after}"


def main() -> None:
    """Print the survivors and their number."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--mutants", type=int, default=200)
    parser.add_argument("--coverage", type=Path, metavar="FILE", help="reuse that of an earlier run on the same code")
    args = parser.parse_args()

    work = WORK.resolve()
    data_file = (args.coverage or work / "coverage").resolve()
    copy_checkout(work / "checkout")
    os.chdir(work / "checkout")
    sys.path.insert(0, os.getcwd())

    if args.coverage is None and not succeeds_in_fork(record_coverage, FILES, data_file):
        sys.exit("The tests fail without any mutant.")

    coverage = CoverageData(str(data_file))
    coverage.read()
    tests = {path: CoveringTests(path, coverage) for path in FILES}

    for library in LIBRARIES:
        importlib.import_module(library)
    gc.freeze()
    if not succeeds_in_fork(_run_tests, CONTROL, work / "control.log"):
        sys.exit(f"The tests fail without any mutant; see {WORK}/control.log.")

    mutants = draw_mutants(FILES, args.mutants, args.seed)
    survivors = 0
    for number, mutant in enumerate(mutants):
        log = work / f"{number}-{mutant.path.stem}-{mutant.line}.log"
        if not is_caught(mutant, tests[mutant.path].of(mutant.line), log):
            survivors += 1
            print(describe(mutant), flush=True)

    print(f"{survivors} of {len(mutants)} mutants survived. Their logs are in {WORK}.")


if __name__ == "__main__":
    main()

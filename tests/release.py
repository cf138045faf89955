"""`make test-release`: run the tests that CI leaves out, and print what has passed on this commit.

    python -m tests.release [TARGET ...]

Outcomes are kept in build/release-tests/COMMIT, so a second run repeats only what has not passed.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.resume import read_outcomes, record_outcome

TARGETS = ("test-kubernetes", "test-focus", "test-upgrade", "test-long", "test-faults")
RESULTS = Path("build/release-tests")
TARGETS_FILE = "targets.jsonl"


def main(targets: Sequence[str] = TARGETS) -> int:
    """Run the targets that have not passed. Return 0 only if all of `TARGETS` have, without skips."""
    if changes := _git("status", "--porcelain"):
        print(f"Results are recorded by commit. Commit or stash these changes first:\n{changes}", file=sys.stderr)
        return 2

    folder = RESULTS.resolve() / _git("rev-parse", "HEAD")
    folder.mkdir(parents=True, exist_ok=True)
    with suppress(KeyboardInterrupt):
        for target in targets:
            if _outcome(folder, target) != "passed":
                _run_target(folder, target)

    print(f"\nCommit {folder.name[:8]}")
    for target in TARGETS:
        _print_outcome(folder, target)
    return int(any(_outcome(folder, target) != "passed" for target in TARGETS))


def _run_target(folder: Path, target: str) -> None:
    tests_file = folder / f"{target}.jsonl"
    record_outcome(folder / TARGETS_FILE, target, "interrupted")

    # The user's own options are dropped, because they could select fewer tests.
    environment = os.environ | {"PYTEST_ADDOPTS": shlex.quote(f"--resume={tests_file}")}
    result = subprocess.run(["make", target, "ONLY=", "OLD=", "NEW="], env=environment, check=False)

    has_skips = "skipped" in read_outcomes(tests_file).values()
    outcome = "failed" if result.returncode else "incomplete" if has_skips else "passed"
    record_outcome(folder / TARGETS_FILE, target, outcome)


def _outcome(folder: Path, target: str) -> str:
    return read_outcomes(folder / TARGETS_FILE).get(target, "not run")


def _print_outcome(folder: Path, target: str) -> None:
    tests = read_outcomes(folder / f"{target}.jsonl")
    counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(Counter(tests.values()).items()))
    print(f"  {target:<16} {_outcome(folder, target):<12} {counts}".rstrip())

    for name, outcome in tests.items():
        if outcome != "passed":
            print(f"    {outcome}: {name}")


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).rstrip()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or TARGETS))

"""`make test-release`: run the tests that CI leaves out, and print what has passed on the current content.

    python -m tests.support.release [TARGET ...]

Outcomes are kept in build/release-tests/DIGEST, by the digest of each target's inputs. A second run repeats only what
has not passed. After a commit, it also repeats the test files whose own inputs have changed.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.support.release_inputs import TEST_FILES, Inputs
from tests.support.resume import read_outcomes, record_outcome

TARGETS = tuple(TEST_FILES)
RESULTS = Path("build/release-tests")
TARGETS_FILE = "targets.jsonl"
COMMITS_FILE = "commits.jsonl"
EXPECTED_SKIPS = {"test-newest": "needs torch"}
"""Target -> words in the reason of the skips that its environment causes by design. CI runs those tests."""


def main(targets: Sequence[str] = TARGETS) -> int:
    """Run the targets that have not passed. Return 0 only if all of `TARGETS` have, without unexpected skips."""
    if changes := _git("status", "--porcelain"):
        print(
            f"Only committed files are tested. Commit or stash these changes first:\n{changes}",
            file=sys.stderr,
        )
        return 2

    commit = _git("rev-parse", "HEAD")[:8]
    inputs = Inputs.from_index()
    folders = {target: open_results(target, inputs) for target in {*TARGETS, *targets}}
    with suppress(KeyboardInterrupt):
        for target in targets:
            if _outcome(folders[target], target) != "passed":
                _run_target(folders[target], target, commit)

    print(f"\nCommit {commit}")
    for target in TARGETS:
        _print_outcome(folders[target], target, commit)
    return int(any(_outcome(folders[target], target) != "passed" for target in TARGETS))


def open_results(target: str, inputs: Inputs) -> Path:
    """Return the folder of a target's results, after adding the earlier passes of files with the same inputs."""
    test_files = inputs.test_files(target)
    folder = RESULTS.resolve() / inputs.digest(test_files)
    folder.mkdir(parents=True, exist_ok=True)

    digests = {path: inputs.digest([path]) for path in test_files}
    (folder / f"{target}.json").write_text(json.dumps(digests), encoding="utf-8")

    passed = set()
    for earlier in RESULTS.glob(f"*/{target}.json"):
        unchanged = dict(digests.items() & json.loads(earlier.read_text(encoding="utf-8")).items())
        outcomes = read_outcomes(earlier.with_suffix(".jsonl"))
        passed |= {name for name in outcomes if outcomes[name] == "passed" and name.partition("::")[0] in unchanged}

    tests_file = folder / f"{target}.jsonl"
    for name in sorted(passed - read_outcomes(tests_file).keys()):
        record_outcome(tests_file, name, "passed")
    return folder


def _run_target(folder: Path, target: str, commit: str) -> None:
    tests_file = folder / f"{target}.jsonl"
    record_outcome(folder / TARGETS_FILE, target, "interrupted")
    record_outcome(folder / COMMITS_FILE, target, commit)

    # The user's own options are dropped, because they could select fewer tests.
    environment = os.environ | {"PYTEST_ADDOPTS": shlex.quote(f"--resume={tests_file}")}
    result = subprocess.run(["make", target, "ONLY=", "QUICK="], env=environment, check=False)

    outcome = "failed" if result.returncode else "incomplete" if _unexpected_skips(tests_file, target) else "passed"
    record_outcome(folder / TARGETS_FILE, target, outcome)


def _unexpected_skips(tests_file: Path, target: str) -> set[str]:
    skipped = {name for name, outcome in read_outcomes(tests_file).items() if outcome == "skipped"}
    if not skipped or target not in EXPECTED_SKIPS:
        return skipped

    log = tests_file.with_suffix(".log").read_text(encoding="utf-8")
    reasons = dict(re.findall(r"^=== skipped: (.+)\n((?:.+\n)+)", log, flags=re.MULTILINE))
    return {name for name in skipped if EXPECTED_SKIPS[target] not in reasons.get(name, "")}


def _outcome(folder: Path, target: str) -> str:
    return read_outcomes(folder / TARGETS_FILE).get(target, "not run")


def _print_outcome(folder: Path, target: str, commit: str) -> None:
    tests = read_outcomes(folder / f"{target}.jsonl")
    counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(Counter(tests.values()).items()))
    tested_commit = read_outcomes(folder / COMMITS_FILE).get(target, commit)
    origin = "" if tested_commit == commit else f"(on {tested_commit}, with the same inputs)"
    print(f"  {target:<16} {_outcome(folder, target):<12} {counts} {origin}".rstrip())

    for name, outcome in tests.items():
        if outcome != "passed":
            print(f"    {outcome}: {name}")


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).rstrip()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or TARGETS))

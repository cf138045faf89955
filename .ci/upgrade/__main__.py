"""List what an upgrade changes: exit codes, prices, JSON fields, HTTP statuses, pickles, and the files for a cluster.

The latest release runs its own examples and journeys. The checkout repeats each command in the same folder, on the
files that the release had before it, and loads the release's pickles. The exit code is 1 if there is a difference that
`intended.py` does not explain.
"""

from __future__ import annotations

import argparse
import io
import os
import re
import subprocess
import sys
import tarfile
import tempfile
import time
import traceback
from contextlib import closing
from functools import partial
from pathlib import Path

from comparison import Comparison
from intended import reason_for
from pickles import compare_pickles
from released import Scenario, example_scenarios, journey_scenarios
from service import compare_service
from worker import Worker

CHECKOUT = Path(__file__).resolve().parents[2]
RELEASE = "0.11.0"
RELEASE_COMMIT = "7bc7125de7a27dc98d24da5d0ef68220d5d9d869"


def main() -> int:
    """Compare the releases, print the differences, and return the exit code."""
    arguments = _parse_arguments()

    with tempfile.TemporaryDirectory(prefix="coe-upgrade-") as temporary:
        work = Path(temporary).resolve()
        _unpack_release(work / RELEASE)
        _use_release(work / RELEASE, work / "home")

        with closing(Worker(CHECKOUT)) as worker:
            comparison = Comparison(worker)
            scenarios = [
                *example_scenarios(comparison, work / "home"),
                *journey_scenarios(comparison, work, is_complete=arguments.all),
                ("pickles", partial(compare_pickles, comparison, work / "pickles")),
                ("service", partial(compare_service, comparison, work / "service")),
            ]
            selected = [(name, run) for name, run in scenarios if re.search(arguments.only, name)]
            failures = sum(not _run(scenario) for scenario in selected)

    _print_differences(comparison)
    unintended = sum(reason_for(line, places) is None for line, places in comparison.places.items())
    print(
        f"{RELEASE} -> checkout: {comparison.commands} commands, {len(comparison.places)} differences, "
        f"{unintended} of them unintended, {failures} scenarios did not finish"
    )
    return int(bool(unintended or failures or not selected))


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python .ci/upgrade", description=__doc__)
    parser.add_argument("--only", default="", help="a regular expression for the names of the scenarios to run")
    parser.add_argument("--all", action="store_true", help="run all journeys of the old release's CI")
    return parser.parse_args()


def _unpack_release(tree: Path) -> None:
    """Write the release's source tree, from the repository's history."""
    archive = subprocess.check_output(["git", "archive", RELEASE_COMMIT], cwd=CHECKOUT)
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(tree)


def _use_release(tree: Path, home: Path) -> None:
    """Import `coe`, `docs` and `tests` from a tree, and hide this user's settings, keys and clusters from them."""
    home.mkdir()
    sys.path.insert(1, str(tree))
    sys.stdin = io.StringIO()
    sys.dont_write_bytecode = False
    os.umask(0o022)

    folders = ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_CACHE_HOME", "HF_HOME", "HF_HUB_CACHE")
    os.environ.update(dict.fromkeys(folders, str(home)), PYTHONPATH=str(tree), PYTHONDONTWRITEBYTECODE="")
    os.environ.update(HF_HUB_OFFLINE="1", RAY_ADDRESS="", RAY_TMPDIR=str(home), OPENAI_API_KEY="sk-example")
    os.environ.update(COE_AGREE="1", NO_COLOR="1", OMP_NUM_THREADS="1")


def _run(scenario: Scenario) -> bool:
    """Run a scenario, and return whether it finished."""
    name, run = scenario
    started_s = time.monotonic()
    try:
        run()
    except Exception:
        print(f"{name}: did not finish\n{traceback.format_exc()}", flush=True)
        return False

    print(f"{name}: {time.monotonic() - started_s:.0f} s", flush=True)
    return True


def _print_differences(comparison: Comparison) -> None:
    """Print each difference with its first place and its reason."""
    for line, places in sorted(comparison.places.items()):
        more = f" (and {len(places) - 1} more)" if len(places) > 1 else ""
        print(f"\n{line}\n    in {places[0]}{more}")
        print(f"    {reason_for(line, places) or 'UNINTENDED'}")
    print()


if __name__ == "__main__":
    sys.exit(main())

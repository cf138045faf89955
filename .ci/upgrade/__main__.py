"""List what an upgrade changes: exit codes, prices, JSON fields, HTTP statuses, pickles, and the files for a cluster.

The old release runs its own examples and journeys. The new one repeats each command in the same folder, on the files
that the old one had before it. Both also plan randomly drawn projects, and load the old one's pickles. The exit code is
1 if a difference is not recorded in `releases.toml`.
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
import tomllib
import traceback
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from comparison import Comparison
from drawn import drawn_scenarios
from kept_layout import layout_scenarios
from pickles import compare_pickles
from released import Scenario, example_scenarios, journey_scenarios
from service import compare_service
from worker import Worker

CHECKOUT = Path(__file__).resolve().parents[2]
RELEASES = tomllib.loads(Path(__file__).with_name("releases.toml").read_text(encoding="utf-8"))


def main() -> int:
    """Compare the releases, print the differences, and return the exit code."""
    arguments = _parse_arguments()

    with tempfile.TemporaryDirectory(prefix="coe-upgrade-") as temporary:
        work = Path(temporary).resolve()
        old_tree = _unpack(arguments.old, work)
        new_tree = CHECKOUT if arguments.new is None else _unpack(arguments.new, work)
        _use_release(old_tree, work / "home")

        with closing(Worker(new_tree)) as worker:
            comparison = Comparison(worker)
            scenarios = [
                *example_scenarios(comparison, work / "home"),
                *journey_scenarios(comparison, work, is_complete=arguments.all),
                *layout_scenarios(comparison, work),
                *drawn_scenarios(comparison, work),
                ("pickles", partial(compare_pickles, comparison, work / "pickles")),
                ("service", partial(compare_service, comparison, work / "service")),
            ]
            selected = [(name, run) for name, run in scenarios if re.search(arguments.only, name)]
            failures = sum(not _run(scenario) for scenario in selected)

    unrecorded = _print_differences(comparison, arguments.old)
    print(
        f"{arguments.old} -> {arguments.new or 'checkout'}: {comparison.commands} commands, "
        f"{len(comparison.places)} differences, {unrecorded} not recorded, {failures} scenarios did not finish"
    )
    return int(bool(unrecorded or failures or not selected))


def _parse_arguments() -> argparse.Namespace:
    versions = list(RELEASES["commits"])
    parser = argparse.ArgumentParser(prog="python .ci/upgrade", description=__doc__)
    parser.add_argument("--old", choices=versions, default=versions[-1], help="default: the latest release")
    parser.add_argument("--new", choices=versions, help="default: the checkout")
    parser.add_argument("--only", default="", help="a regular expression for the names of the scenarios to run")
    parser.add_argument("--all", action="store_true", help="run all journeys of the old release's CI")
    return parser.parse_args()


def _unpack(version: str, work: Path) -> Path:
    """Write a release's source tree into `work`, from the repository's history."""
    archive = subprocess.check_output(["git", "archive", RELEASES["commits"][version]], cwd=CHECKOUT)
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(work / version)
    return work / version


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


def _print_differences(comparison: Comparison, old: str) -> int:
    """Print each difference with its first place, and return the number of those that are not recorded."""
    recorded: list[dict[str, Any]] = [entry for entry in RELEASES.get("corrections", ()) if entry["since"] == old]

    unrecorded = 0
    for line, places in sorted(comparison.places.items()):
        reason = next((entry["reason"] for entry in recorded if re.fullmatch(entry["pattern"], line)), None)
        unrecorded += reason is None

        more = f" (and {len(places) - 1} more)" if len(places) > 1 else ""
        print(f"\n{line}\n    in {places[0]}{more}\n    {reason or 'NOT RECORDED'}")

    print()
    return unrecorded


if __name__ == "__main__":
    sys.exit(main())

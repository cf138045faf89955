"""Run many histories, and print each broken promise with its seed."""

import argparse
import logging
import sys
import traceback

from tests.faults.histories.draws import Setting, draw_setting
from tests.faults.histories.promises import broken_promises
from tests.faults.histories.world import run_history


def main() -> int:
    """Return 1 if a history has broken a promise."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("count", type=int)
    parser.add_argument("--first", type=int, default=0, metavar="SEED")
    args = parser.parse_args()
    logging.disable(logging.WARNING)

    failures = 0
    for seed in range(args.first, args.first + args.count):
        setting = draw_setting(seed)
        if broken := _faults_of(setting):
            print(setting, *broken, sep="\n  ", flush=True)
            failures += 1

    print(f"{failures} of {args.count} histories broke a promise")
    return int(failures > 0)


def _faults_of(setting: Setting) -> list[str]:
    try:
        return broken_promises(run_history(setting))
    except Exception:  # One crash must not end a long run.
        return [traceback.format_exc()]


sys.exit(main())

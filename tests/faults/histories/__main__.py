"""Run many histories, and print each broken promise with its seed."""

import argparse
import logging
import sys

from tests.faults.histories.draws import draw_setting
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
        if broken := broken_promises(run_history(setting)):
            print(setting, *broken, sep="\n  ", flush=True)
            failures += 1

    print(f"{failures} of {args.count} histories broke a promise")
    return int(failures > 0)


sys.exit(main())

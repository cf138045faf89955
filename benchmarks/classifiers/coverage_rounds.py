"""How often the certificates of retraining rounds are wrong, on uniform samples and on escalated rows.

    python -m benchmarks.classifiers.coverage_rounds [--histories 200]

Queries are of 400 kinds with Zipf frequencies. The student knows only the kind, and counts the reference model's
answers to it, so the true rate of disagreement of every cascade is a finite sum. The rounds, the search and the test
are those of `coe sample --recertify`.
"""

from __future__ import annotations

import argparse

import numpy as np

from tests.support.classifiers.retraining_rounds import (
    simulate,
    wrong_share,
)


def main() -> None:
    """Print the shares of wrong certificates."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--histories", type=int, default=200)
    seeds = range(parser.parse_args().histories)

    print("| Certified on | Certificates | Wrong | Releases | Wrong | Last release wrong | Its mean true rate |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for name, on_escalated in (("a uniform sample", False), ("the escalated rows", True)):
        histories = [list(simulate(seed, on_escalated=on_escalated)) for seed in seeds]
        tested = [each for history in histories for each in history]
        releases = [[each for each in history if each.is_released] for history in histories]
        released = [each for history in releases for each in history]
        last = [history[-1] for history in releases if history]

        cells = [f"{len(part):,} | {wrong_share(part):.1%}" for part in (tested, released)]
        rate = np.mean([each.true_rate for each in last])
        print(f"| {name} | {' | '.join(cells)} | {wrong_share(last):.1%} | {rate:.1%} |", flush=True)


if __name__ == "__main__":
    main()

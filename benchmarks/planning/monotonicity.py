"""Check the laws of the scheduler's prices, for the plan and for its baseline.

    python -m benchmarks.planning.monotonicity [--projects 42] [--first-seed 40000] [--profiles FILE] [--laws LAW ...]
        [--months] [--traces FILE] [--folders fresh|edited] [--results FILE] [--minutes 5] [--json OUT]

- A faster model, a lower load or price, a looser SLO or one more instance type never raises the invoice by over 3%,
  and never removes the plan.
- Twice the load costs at most twice as much, quotas aside.
- A limit that does not bind, the owner of equal replicas, and names and their order change the invoice by at most 3%.

A pair is the invoice of a seeded project before and after one such edit, so a project gives twelve pairs. Seeds from
30,000 on draw `hard_projects`. Those from 200,000 on draw `mixed_projects`, with six more pairs for the last laws.

With `--months`, the projects autoscale. With `--folders`, they are written as coe.yaml, and `coe` searches and
certifies their cascades too. Each edit then gets a fresh folder, or one in which the project was planned before.
"""

from __future__ import annotations

import argparse
import math
from collections.abc import Sequence
from dataclasses import replace

from benchmarks.figures import publish
from benchmarks.planning.resumable import Row, add_resume_arguments, run_seeds
from coe.cli.console import quiet_solver
from tests.support.planning.hard_projects import add_profiles_argument, draw_project, kind_of
from tests.support.planning.mixed_projects import (
    FIRST_MIXED_SEED,
    mixed_kind,
    mixed_project,
)
from tests.support.planning.month_projects import add_month_arguments, month_project
from tests.support.planning.price_laws import (
    EQUALITIES,
    LAWS,
    TOLERANCE,
    Pair,
    compare,
    compare_in_folders,
)

OTHER_EDITS = ("machines: aws", "higher quota", "one more model")
"""One more model is no law: it changes the cascades that are tested, so a certificate may be lost by chance."""


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=42)
    parser.add_argument("--first-seed", type=int, default=40_000)
    parser.add_argument("--laws", nargs="+", choices=(*LAWS, *EQUALITIES, *OTHER_EDITS))
    parser.add_argument("--folders", choices=("fresh", "edited"))
    parser.add_argument("--json", metavar="OUT")
    add_profiles_argument(parser)
    add_month_arguments(parser)
    add_resume_arguments(parser)
    args = parser.parse_args()
    is_mixed = args.first_seed >= FIRST_MIXED_SEED
    args.laws = args.laws or (LAWS + EQUALITIES if is_mixed else LAWS)
    if is_mixed and (args.months or args.folders):
        parser.error(f"--months and --folders need a --first-seed below {FIRST_MIXED_SEED}")
    if not is_mixed and set(args.laws) & set(EQUALITIES):
        parser.error(f"these laws need a --first-seed of at least {FIRST_MIXED_SEED}")
    if "one more model" in args.laws and not args.folders:
        parser.error("'one more model' needs --folders, because only those search for cascades")
    if args.folders and args.traces:
        parser.error("--folders draws only daily loads; remove --traces")

    by_law: dict[str, list[Pair]] = {}
    for row in run_seeds(lambda seed: _measure(seed, args), args):
        for pair in map(Pair._make, row["pairs"]):
            by_law.setdefault(pair.law, []).append(pair)
            if pair.is_violation:
                costs = f"${pair.before_usd:,.0f}, then ${pair.after_usd:,.0f}"
                print(f"seed {row['seed']} ({row['kind']}), {pair.side}, {pair.law}: {costs}", flush=True)
    publish("monotonicity", [_summary(law, pairs) for law, pairs in by_law.items()], args.json)


def _measure(seed: int, args: argparse.Namespace) -> Row:
    if seed >= FIRST_MIXED_SEED:
        with quiet_solver():
            pairs = list(compare(mixed_project(seed, args.traces), seed, args.laws))
        return {"seed": seed, "kind": mixed_kind(seed), "pairs": pairs}

    project = draw_project(seed, args.profiles)
    if args.months:
        autoscaled = month_project(seed, args.traces, args.profiles)
        project = replace(project, load=autoscaled.load) if args.folders else autoscaled

    with quiet_solver():
        if args.folders:
            pairs = list(compare_in_folders(project, seed, args.laws, is_edited=args.folders == "edited"))
        else:
            pairs = list(compare(project, seed, args.laws))
    return {"seed": seed, "kind": kind_of(seed, args.profiles), "pairs": pairs}


def _summary(law: str, pairs: Sequence[Pair]) -> Row:
    ratios = [pair.ratio for pair in pairs if pair.before_usd < math.inf]
    return {
        "edit": law,
        "pairs": len(pairs),
        "had a plan": len(ratios),
        "fell": sum(ratio < 1 - TOLERANCE for ratio in ratios),
        "violations": sum(pair.is_violation for pair in pairs),
        "largest ratio": max(ratios, default=math.nan),
    }


if __name__ == "__main__":
    main()

"""Runs a benchmark seed by seed, so that it can stop and continue."""

from __future__ import annotations

import argparse
import json
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

Row = dict[str, Any]
"""The result of one seed, which it has under the key `seed`."""


def add_resume_arguments(parser: argparse.ArgumentParser) -> None:
    """Add `--results` and `--minutes`."""
    parser.add_argument("--results", type=Path, help="a file that keeps each result, to resume with the same options")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no further project after this time")


def run_seeds(measure: Callable[[int], Row], args: argparse.Namespace) -> Iterator[Row]:
    """Yield the results of `--projects` seeds from `--first-seed` on. Those in `--results` are reused."""
    lines = args.results.read_text().splitlines() if args.results and args.results.exists() else []
    stored = {row["seed"]: row for row in map(json.loads, lines)}
    deadline_s = time.monotonic() + 60 * args.minutes

    for seed in range(args.first_seed, args.first_seed + args.projects):
        if seed in stored:
            yield stored[seed]
        elif time.monotonic() < deadline_s:
            row = measure(seed)
            if args.results:
                with args.results.open("a") as file:
                    print(json.dumps(row), file=file)
            yield row

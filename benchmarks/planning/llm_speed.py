"""Compare the estimated and the fitted speed of LLM servers with published measurements.

    python -m benchmarks.planning.llm_speed --data DATA [--json OUT]

DATA/llm_speed holds measurements from NVIDIA's AIConfigurator (steady loads) and Argonne's LLM-Inference-Bench (static
batches). The errors are in requests/s at a given concurrency.
"""

from __future__ import annotations

import argparse
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from benchmarks.figures import publish, save
from tests.support.planning.llm_speed import (
    CARDS,
    Row,
    held_out,
    in_range,
    median_error,
    static_rows,
    steady_rows,
)

RELATIVE_PRICES = {"H100-80GB": 1.0, "H200": 1.25, "B200": 1.8}
"""Assumed, for the choice between cards."""


def regrets(rows: Sequence[Row], shortlisted: int) -> list[float]:
    """For each load that was measured on three cards: the extra cost of the best among the estimate's first few."""
    loads: dict[object, list[Row]] = defaultdict(list)
    for row in rows:
        loads[row.size, row.cards, row.run.prompt_tokens, row.run.completion_tokens, round(row.run.concurrency)].append(
            row
        )
    found = []
    for own in loads.values():
        if {row.card for row in own} == RELATIVE_PRICES.keys():
            real = [(row.card, row.run.requests_per_s / RELATIVE_PRICES[row.card]) for row in own]
            worth = {
                row.card: row.run.requests_per_s * row.ratio(row.estimate) / RELATIVE_PRICES[row.card] for row in own
            }
            first = sorted(worth, key=worth.__getitem__)[-shortlisted:]
            found.append(max(value for _, value in real) / max(value for card, value in real if card in first) - 1)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    steady = list(steady_rows(args.data))
    rows = [*steady, *static_rows(args.data)]
    lines = {
        card: [row.ratio(row.estimate) for row in rows if card in (row.card, "all")]
        for card in (*CARDS.values(), "all")
    }
    errors = [
        {"GPU": name, "runs": len(ratios), "median error": median_error(ratios), "in the range": in_range(ratios)}
        for name, ratios in (lines | {"fitted, held out": held_out(steady)}).items()
    ]
    extras = {count: regrets(steady, count) for count in (1, 2)}
    choices = [
        {
            "shortlisted of 3": count,
            "loads": len(extra),
            "with the cheapest": extra.count(0),
            "extra cost": np.mean(extra),
        }
        for count, extra in extras.items()
    ]
    publish("errors", errors, None)
    publish("choices", choices, None)
    if args.json:
        save("llm_speed", [*errors, *choices], args.json)


if __name__ == "__main__":
    main()

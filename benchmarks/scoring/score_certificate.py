"""The cost and the coverage of the certificate of `coe score`, on the recorded outputs of ImageNet models.

python -m benchmarks.scoring.score_certificate --data DATA/vision_imagenet [--runs 400] [--differs 0.02]

Each run draws new pilot and certification samples. Its cost counts every call, those of both samples included.
"""

from __future__ import annotations

import argparse
import json
from functools import cache
from pathlib import Path

import numpy as np

from coe.cascade.table_certificate import (
    TableGuarantee,
    answers_and_scores,
    cheapest_first_tier,
    count_reaching,
    last_passing_threshold,
    pilot_size,
)
from coe.members.recorded import PredictionOptions, import_predictions

REFERENCE = "keras/nasnetlarge"
SPEED = "img_per_s_rtx4090_amp"
RIVAL = "keras/xception"


def measured(folder: Path, names: tuple[str, ...], differs: float, runs: int) -> dict[str, float]:
    """The figures of so many runs with these models; with all of them where `names` is empty."""
    options = PredictionOptions(cost=SPEED, uncosted="drop", members=names)
    recorded = import_predictions("benchmarks.datasets.readers.topk:read", folder, options)
    assert recorded.costs is not None
    table, usd = recorded.table, {name: recorded.costs.per_call[name] for name in recorded.table.members}
    theirs, rows = table.outputs([REFERENCE]).answers[:, 0], len(table)
    scores = cache(lambda members, rule: answers_and_scores(members, rule, table.outputs(members)))
    costs, shares = [], []
    for seed in range(1000, 1000 + runs):  # the sample sizes were chosen with lower seeds
        pilot, rest = np.split(np.random.default_rng(seed).permutation(rows), [pilot_size(rows, len(usd), differs)])
        goal = TableGuarantee.excluding_pilot(rows, len(pilot), differs, 0.95)
        cost, is_cheap, wrong = len(pilot) * sum(usd.values()), np.zeros(len(rest), dtype=bool), 0
        if (tier := cheapest_first_tier(table.rows(pilot), REFERENCE, usd, goal)) is not None:
            answer, score = scores(tier.members, tier.rule)
            score, is_different = score[rest], (answer != theirs)[rest]
            is_drawn = np.arange(len(rest)) < tier.sample_rows
            differing = count_reaching(score[is_drawn & is_different], tier.thresholds)
            if (index := last_passing_threshold(goal, tier.sample_rows, differing)) is not None:
                is_cheap = (score >= tier.thresholds[index]) & ~is_drawn
            cost, wrong = cost + len(rest) * sum(usd[name] for name in tier.members), (is_cheap & is_different).sum()
        costs.append((cost + (~is_cheap).sum() * usd[REFERENCE]) / (rows * usd[REFERENCE]))
        shares.append(wrong / rows)
    low, high = np.quantile(costs, [0.05, 0.95])
    return {
        "models": len(usd),
        "cost": float(np.mean(costs)),
        "cost_p5": float(low),
        "cost_p95": float(high),
        "differing": float(np.mean(shares)),
        "violated": float(np.mean(np.array(shares) > differs)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--data", type=Path, required=True, help="the folder vision_imagenet")
    parser.add_argument("--runs", type=int, default=400)
    parser.add_argument("--differs", type=float, default=0.02)
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()
    results = {}
    for title, names in (("Xception", (RIVAL, REFERENCE)), ("chosen on the pilot sample", ())):
        results[title] = row = measured(args.data, names, args.differs, args.runs)
        print(
            f"first tier {title} ({row['models']} models): cost {row['cost']:.3f} of the reference's "
            f"({row['cost_p5']:.2f} to {row['cost_p95']:.2f} in 90% of runs), {row['differing']:.2%} of rows differ, "
            f"{row['violated']:.1%} of {args.runs} runs violate the guarantee"
        )
    if args.json:
        args.json.write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()

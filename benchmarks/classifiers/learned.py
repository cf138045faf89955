"""Compare a learned policy for escalating to the next network with plain thresholds, on recorded ImageNet predictions.

    python -m benchmarks.classifiers.learned --data DATA [--json OUT] [--quick]

The goal is the accuracy of the chain's largest network with the fewest multiply-adds. Later networks also count the
votes of the smaller ones that ran before. The images are split in three. Policies are trained on the first split. The
cheapest policy and thresholds that lose no accuracy are chosen on the second. All results, with 95% intervals, are from
the third.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.figures import publish
from coe.cascade.rules import rule
from coe.methods.gate_training import TrainingSettings
from coe.methods.learned_selection import policy
from coe.methods.stages import ScoredGates, Stages, cheapest_within, stages_of
from tests.support.classifiers.imagenet_chain import Chain, cascade, largest_alone, recorded, row

CHAINS = (
    Chain(("keras/mobilenetV2", "keras/nasnetmobile", "pytorch/densenet121", "pytorch/resnet152"), (0, 1, 2, 3)),
    Chain(("keras/mobilenetV2", "keras/nasnetmobile", "pytorch/densenet161", "keras/nasnetlarge"), (0, 1, 2, 1)),
)
TRADES = (0.01, 0.02, 0.03, 0.05, 0.07)
"""Prices of a visit to the largest network, in wrong answers."""


def thresholds(stages: Stages, count: int) -> Iterator[tuple[float, ...]]:
    """A grid over the thresholds of all gates, at quantiles of their scores; the ends accept everything and nothing."""
    scored = ScoredGates([rule("score")] * (len(stages.outputs) - 1), stages).scored
    shares = 1 - np.geomspace(0.05, 1, count)  # denser where few are surer
    yield from product(*([*np.quantile(s.score, shares).tolist(), 2.0] for s in scored))


def rows(folder: Path, chain: Chain, quick: bool) -> Iterator[dict[str, Any]]:
    """The best thresholds without and with carried votes, and the policy."""
    table, costs = recorded(folder, chain.members, 3000 if quick else None)
    gated = len(chain.members) - 1
    alone = Chain(chain.members, (0,) * len(chain.members))
    for way, shape in (("thresholds, each network alone", alone), ("thresholds", chain)):
        _, select, report = (stages_of(cascade(shape), table.split(s), costs) for s in ("train", "calibration", "test"))
        judge, tried = ScoredGates([rule("score")] * gated, select), list(thresholds(select, 3 if quick else 12))
        best = cheapest_within([judge.at(bars) for bars in tried], largest_alone(select), 0.0)
        yield row(chain, way, [rule("score")] * gated, None if best is None else tried[best], report)
    train = stages_of(cascade(chain), table.split("train"), costs)
    settings = TrainingSettings(steps=20 if quick else 250)
    learned = [policy.train(train, trade, loss="zero_one", settings=settings).gates for trade in TRADES]
    bars = [(bar,) * gated for bar in np.linspace(0.2, 0.8, 13).tolist()]
    judges = [ScoredGates(gates, select) for gates in learned]
    best = cheapest_within([judge.at(b) for judge in judges for b in bars], largest_alone(select), 0.0)
    gates, at = (learned[0], None) if best is None else (learned[best // len(bars)], bars[best % len(bars)])
    yield row(chain, "learned policy", gates, at, report)


def main() -> None:
    """Train, choose, report."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="holds vision_imagenet")
    parser.add_argument("--json", metavar="OUT")
    parser.add_argument("--quick", action="store_true", help="smoke test with small sizes")
    args = parser.parse_args()
    found = [line for chain in CHAINS for line in rows(args.data / "vision_imagenet", chain, args.quick)]
    publish("learned selection", found, args.json)


if __name__ == "__main__":
    main()

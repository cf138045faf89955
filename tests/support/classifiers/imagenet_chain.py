"""A chain of networks on recorded ImageNet predictions, and the cascades over it."""

from __future__ import annotations

import csv
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from coe.cascade.rules import Rule
from coe.methods.stages import ScoredGates, Stages
from coe.types import Cascade, Tier
from coe.types.tables import PredictionTable


class Chain(NamedTuple):
    """Networks from the cheapest to the largest, and how many earlier ones each of them counts votes of."""

    members: tuple[str, ...]
    carry: tuple[int, ...]


GROUPS = 20
"""Parts of the report, whose spread gives the intervals."""


def recorded(folder: Path, members: Sequence[str], items: int | None) -> tuple[PredictionTable, dict[str, float]]:
    """The top five classes that `members` gave, in three random parts, and their multiply-adds."""
    stored, labels = np.load(folder / "top5.npz"), np.load(folder / "labels.npz")["label"].astype(np.int64)
    columns = [stored["models"].tolist().index(m) for m in members]
    order = np.random.default_rng(0).permutation(len(labels))[:items]
    top = stored["cls"][:, columns][order].astype(np.int32)
    table = PredictionTable(
        members=tuple(members),
        classes=tuple(str(c) for c in range(1000)),
        items=np.array([f"image-{i}" for i in order]),
        labels=labels[order],
        splits=np.array(["train", "calibration", "test"])[np.arange(len(order)) * 3 // len(order)],
        answers=top[:, :, 0].astype(np.int64),
        probs=stored["prob"][:, columns][order].astype(np.float32),
        top=top,
    )
    with (folder / "models.csv").open() as file:
        gmacs = {row["model"]: float(row["gmacs"]) for row in csv.DictReader(file) if row["gmacs"]}
    return table, {m: gmacs[m] for m in members}


def cascade(chain: Chain) -> Cascade:
    """One network per tier."""
    last = len(chain.members) - 1
    tiers = [
        Tier(members=(member,), rule="score", carry=carry, threshold=None if number == last else 0.5)
        for number, (member, carry) in enumerate(zip(chain.members, chain.carry, strict=True))
    ]
    return Cascade(tiers=tuple(tiers))


def largest_alone(stages: Stages) -> float:
    """Accuracy of the last network without anybody's votes."""
    return float((stages.outputs[-1].answers[:, 0] == stages.labels).mean())


def row(chain: Chain, way: str, rules: Sequence[Rule], bars: Sequence[float] | None, report: Stages) -> dict[str, Any]:
    """Accuracy and operations of some gates beside the largest network alone; without `bars`, a row that says none was found."""
    if bars is None:
        none = {"operations, %": "none as accurate", "accuracy change, points": ""}
        return {"largest network": chain.members[-1], "decided by": way, **none}
    found = []
    for group in range(GROUPS):
        part = report.rows(np.arange(len(report)) % GROUPS == group)
        told = ScoredGates(rules, part).at(bars)
        found.append((100 * told.relative_cost, 100 * (told.accuracy - largest_alone(part))))
    mean, error = np.mean(found, axis=0), 1.96 * np.std(found, axis=0, ddof=1) / GROUPS**0.5
    return {
        "largest network": chain.members[-1],
        "decided by": way,
        "operations, %": f"{mean[0]:.1f} ± {error[0]:.1f}",
        "accuracy change, points": f"{mean[1]:+.2f} ± {error[1]:.2f}",
    }

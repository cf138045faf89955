"""Compare the cost of certified cascades with published methods and single models, on recorded predictions of real models.

    python -m benchmarks.classifiers.cascades --data FOLDER [--reference MODEL] [--seed 0 1 2] [--json OUT]

FOLDER holds predictions in one of three formats (see coe/members/recorded): top classes (labels.npz, top5.npz,
models.csv), text answers (questions, answers, completion_tokens, models.csv), or API results (TASK.npz, meta.csv). The
items are split at random: all methods choose on the calibration split (35%), `coe` certifies on the certification split
(40%), and all results are from the test split (25%). Each cell is the cost relative to the reference model, with the
accuracy change in points.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.classifiers.gate_search import learned_front
from benchmarks.classifiers.opponents import (
    Choice,
    Outcome,
    cascade_choice,
    cheapest,
    dearer_at_no_less,
    neural_pairs,
    on_grid,
    oracle,
    scored_lists,
    single,
)
from benchmarks.classifiers.temperature_scaling import fit_temperatures
from benchmarks.figures import publish
from coe.cascade.candidates import most_promising_sequence
from coe.cascade.certify import POOLED_PATH_SHARE
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import route
from coe.cascade.forecast import PlannedTest
from coe.cascade.path import pooled_path
from coe.cascade.search import search
from coe.cascade.space import Space
from coe.cost.calls import CallCosts, call_costs, constant
from coe.members.recorded import PredictionOptions, import_predictions
from coe.methods import agreement_cascades, idk_cascades
from coe.methods.gates import save
from coe.types import Cascade, Front, IntArray, Tier
from coe.types.tables import PredictionTable

LOSSES_PT = (0.0, 0.2, 0.5, 1.0)
MAX_CELLS = 2e10
"""Sixteen models, with every tier, on 50,000 items."""
DELTA = 0.05
NEARLY_NOTHING = 1e-4
"""The loss that is certified where none is allowed."""
MARGIN = 1.645
"""Standard errors by which an uncertified choice must look better than it is asked to be."""
SPLITS = {"calibration": 0.35, "certification": 0.4, "test": 0.25}
SPEED = "img_per_s_rtx4090_amp"
GATES = Path(tempfile.mkdtemp(prefix="coe-gates-"))
MAX_LISTED = 7
"""Models among which FrugalGPT-style lists are built: those on the front of single models, dearest first."""


@dataclass(frozen=True)
class Data:
    """One data set, split."""

    name: str
    table: PredictionTable
    costs: CallCosts
    notes: tuple[str, ...]

    def split(self, *names: str) -> tuple[PredictionTable, CallCosts]:
        """The items of some splits, with their costs."""
        mask = np.isin(self.table.splits, names)
        return self.table.rows(mask), self.costs.rows(mask)

    def with_training(self) -> Data:
        """The data with every fourth item of the selection split in one for training gates, where members give probabilities."""
        if self.table.probs is None:
            return self
        splits = self.table.splits.copy()
        splits[np.flatnonzero(splits == "calibration")[::4]] = "train"
        return replace(self, table=replace(self.table, splits=splits))


def loaded(folder: Path, task: str, members: tuple[str, ...], cost: str, seed: int) -> Data:
    """The data set of a folder, read by the importers of the product."""
    if (folder / "labels.npz").exists():
        kind, cost = "topk", cost or SPEED
    elif (folder / "meta.csv").exists():
        kind, cost = "apis", cost or "usd_per_10k"
    else:
        kind, cost = "texts", cost or "listed-or-size-class"
    notes: tuple[str, ...] = ()
    if kind == "topk" and cost not in (folder / "models.csv").read_text().splitlines()[0].split(","):
        notes = (f"models.csv has no column {cost}, so the cost is the number of calls",)
        cost = ""
    asked = PredictionOptions(
        task=task, members=members, cost=cost, splits=SPLITS, seed=seed, complete=0.9, uncosted="drop"
    )
    found = import_predictions(f"tests.support.readers.{kind}:read", folder, asked)
    calls = constant(dict.fromkeys(found.table.members, 1.0), "calls", "every call counts as 1")
    costs = calls if found.costs is None else call_costs(found.costs, found.table)
    name = f"{folder.name}{'/' + task if task else ''}"
    return Data(name, found.table, costs, (*notes, *found.notes))


def front_path(front: Front, most: int = 400) -> tuple[Cascade, ...]:
    """The cascades of a front, dearest and most accurate first, thinned evenly to at most `most`."""
    points = sorted(front.points, key=lambda p: -p.cost_per_1k)
    at = np.unique(np.linspace(0, len(points) - 1, min(most, len(points))).round().astype(int))
    return tuple(points[i].cascade for i in at)


def tasks_of(folder: Path) -> list[str]:
    """Data sets within a folder."""
    if (folder / "meta.csv").exists():
        return sorted(p.stem for p in folder.glob("*.npz"))
    if (folder / "labels.npz").exists():
        return [name for name in ("top5", "label_only") if (folder / f"{name}.npz").exists()]
    found = sorted({p.name.split("questions.csv")[0].rstrip("_") for p in folder.glob("*questions.csv*")})
    return found or [""]


def told(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def searched(
    data: Data, space: Space, temperatures: dict[str, float] | None = None, extra: tuple[Cascade, ...] = ()
) -> Front:
    """The front of a space on the selection split."""
    started = time.time()
    dearest = max(data.costs.mean().values())
    front = search(
        data.table,
        data.costs,
        data.table.members[0],
        0.01,
        DELTA,
        replace(space, most_cost=dearest),
        temperatures=temperatures,
        extra=extra,
        threads=os.cpu_count() or 1,
        progress=_bar(space),
    )
    told(f"  {front.evaluated:,} configurations, {len(front.points)} on the front, {time.time() - started:.1f} s")
    return front


def _bar(space: Space) -> Any:
    if not sys.stderr.isatty():
        return None
    return lambda done, total: print(f"\r  {space.tiers} tiers: {done}/{total}", end="", file=sys.stderr)


def fronts(data: Data) -> dict[str, Front]:
    """The searches behind our rows and those of the published methods."""
    white_box = data.table.probs is not None
    wanted: dict[str, Space] = {"coe": _ours(data.table)}
    if white_box:
        wanted |= {"idk-probability": idk_cascades.PROBABILITY, "idk-entropy": idk_cascades.ENTROPY}
    if len(data.table.members) > 3:
        wanted["abc-unanimity-3"] = replace(agreement_cascades.SPACE, rules=("vote",))
    result = {}
    for name, space in wanted.items():
        told(f"{data.name}: searching {name}")
        own = data.with_training() if name == "coe" else data
        fitted = fit_temperatures(own.split("calibration")[0]) if name == "coe" and white_box else None
        extra = () if fitted is None else learned(own, fitted)
        result[name] = searched(own, space, fitted, extra)
    return result


def learned(data: Data, temperatures: dict[str, float]) -> tuple[Cascade, ...]:
    """Cascades with learned gates, whose files lie in a folder that lasts as long as the program."""
    started = time.time()
    train, _ = data.split("train")
    sample, costs = data.split("calibration")
    found = learned_front(
        train,
        sample,
        costs,
        sample.members[0],
        lambda name, gate: save(GATES / f"{name}.safetensors", gate),
        temperatures,
    )
    told(f"  {len(found)} cascades with learned gates, {time.time() - started:.1f} s")
    return found


def _ours(table: PredictionTable) -> Space:
    """Three tiers, carried and not. Answers without probabilities are cheap to search, so stages and pairs in the middle too."""
    if table.probs is not None:
        return Space(tiers=3, rules=("score",), most_cells=MAX_CELLS)
    return Space(tiers=3, dispatch=("parallel", "staged"), middle_members=2, most_cells=MAX_CELLS)


@dataclass(frozen=True)
class Row:
    """One line of the result."""

    method: str
    choice: Choice
    certified: bool = False


_shows = cache(PairedCounts.passes)


class Bench:
    """All rows of one data set."""

    def __init__(self, data: Data) -> None:
        self.data = data
        self.selection, self.selection_costs = data.split("calibration")
        self.certification, _ = data.split("certification")
        self.chosen, self.chosen_costs = data.with_training().split("calibration", "certification")
        self.report, self.report_costs = data.split("test")
        self.fronts = fronts(data)
        self.path = front_path(self.fronts["coe"], 250)
        self.walked = [route(c, self.certification).answer for c in self.path]
        self.pooled: dict[str, list[tuple[Cascade, IntArray, float]]] = {}
        self.searched: dict[tuple[Tier, ...], IntArray] = {}
        self.right: list[np.ndarray] = []
        self.both = [self._on_both(c) for c in self.path]
        self.candidates = self._candidates()

    def _on_both(self, cascade: Cascade) -> tuple[float, float, Choice]:
        """Cost and accuracy on all items but those of the report."""
        choice = cascade_choice(cascade)
        right, cost, _ = choice.run(self.chosen, self.chosen_costs)
        self.right.append(right)
        return float(cost.mean()), float(right.mean()), choice

    def _candidates(self) -> dict[str, list[tuple[float, float, Choice]]]:
        """Method -> (cost, accuracy, choice) on the selection split."""
        table, costs = self.selection, self.selection_costs
        found = {
            name: [(p.cost_per_1k / 1000, p.stats.accuracy, cascade_choice(p.cascade)) for p in front.points]
            for name, front in self.fronts.items()
            if name != "coe"
        }
        if "abc-unanimity-3" in found:  # the authors' default: three members, all agree
            points = self.fronts["abc-unanimity-3"].points
            found["abc-unanimity-3"] = [
                e
                for e, p in zip(found["abc-unanimity-3"], points, strict=True)
                if len(p.cascade.tiers) == 1 or (p.cascade.tiers[0].quorum == 3)
            ]
        if "idk-probability" in found:
            found["confidence-pairs"] = found["idk-probability"]
            grid = np.linspace(0.01, 0.99, 50)
            told(f"{self.data.name}: thresholds on grids")
            found["idk-probability"] = on_grid(table, costs, grid.tolist())
            tens = np.linspace(1 / len(table.classes), 0.95, 10)
            found["scikit-fallback-cv"] = on_grid(table, costs, tens.tolist())
            told(f"{self.data.name}: neural gates")
            found["idk-neural"] = neural_pairs(table, costs, self._useful(8), table.members)
        told(f"{self.data.name}: learned scorers over lists")
        found["frugalgpt-style"] = scored_lists(table, costs, self._useful(MAX_LISTED))
        alone = [self._single_on(m) for m in table.members]
        for name in found:  # every method may also fall back on one model
            found[name] = [*found[name], *alone]
        found["best-single"] = alone
        return found

    def _single_on(self, member: str) -> tuple[float, float, Choice]:
        choice = single(member)
        right, cost, _ = choice.run(self.selection, self.selection_costs)
        return float(cost.mean()), float(right.mean()), choice

    def _useful(self, most: int) -> list[str]:
        """Members on the front of single models, and the next most accurate, at most so many."""
        mean = self.selection_costs.mean()
        right = (self.selection.answers == self.selection.labels[:, None]).mean(axis=0)
        by_accuracy = [self.selection.members[i] for i in np.argsort(-right, kind="stable")]
        least, front = np.inf, []
        for member in by_accuracy:
            if mean[member] < least:
                least = mean[member]
                front.append(member)
        extra = [m for m in by_accuracy if m not in front]
        return (front + extra)[:most]

    def rows(self, reference: str, loss_pt: float) -> Iterator[Row]:
        """Every method against one reference at one allowed loss."""
        loss = loss_pt / 100
        target = self._accuracy(self.selection, reference) - loss
        for name, choices in self.candidates.items():
            choice = cheapest(choices, target)
            yield Row(name, choice or single(reference))
        yield self._ours(reference, loss)
        yield Row("oracle", oracle(self._accuracy(self.report, reference) - loss))

    def _ours(self, reference: str, loss: float, *, with_path: bool = True) -> Row:
        """The cheapest that is certified, from both searches; else the cheapest that is safe on everything but the report split.

        Where nothing may be lost, the certificate is for `NEARLY_NOTHING`.
        """
        own_cost, epsilon = self.chosen_costs.mean()[reference], max(loss, NEARLY_NOTHING)
        pooled = self._pooled(reference) if with_path and self._path_pays(reference, epsilon) else []
        part = POOLED_PATH_SHARE if pooled else 0.0
        found = [(own_cost, Row("coe", single(reference)))]
        last = self._last_certified(self.walked, reference, epsilon, (1 - part) * DELTA)
        if last >= 0:
            found.append((self.both[last][0], Row("coe", self.both[last][2], certified=True)))
        last = self._last_certified([answer for _, answer, _ in pooled], reference, epsilon, part * DELTA)
        if last >= 0:
            found.append((pooled[last][2], Row("coe", cascade_choice(pooled[last][0]), certified=True)))
        row = min(found, key=lambda each: each[0])[1]
        return row if row.certified else Row("coe", self._safe(reference, loss) or single(reference))

    def _path_pays(self, reference: str, epsilon: float) -> bool:
        """The search's own decision whether the path is tested, on the selection split."""

        def safety(cascade: Cascade) -> float:
            if cascade.tiers not in self.searched:
                self.searched[cascade.tiers] = route(cascade, self.selection).answer
            return PairedCounts.from_answers(
                self.searched[cascade.tiers], self.selection, reference, "excess"
            ).safety_margin(epsilon)

        path = [(safety(cascade), cost) for cascade, _, cost in self._pooled(reference)]
        front = [(safety(cascade), both[0]) for cascade, both in zip(self.path, self.both, strict=True) if path]

        # The rules of this benchmark's space allow no threshold path.
        test = PlannedTest(epsilon, DELTA, len(self.selection), len(self.selection))
        return most_promising_sequence(front, path, np.inf, self.chosen_costs.mean()[reference], test) == "pooled"

    def _pooled(self, reference: str) -> list[tuple[Cascade, IntArray, float]]:
        """The path of pooled votes against a reference: cascades, their answers on the certification split, and their costs."""
        if reference not in self.pooled:
            cost = self.selection_costs.of(self.selection.members, len(self.selection))
            path = pooled_path(self.selection, cost, reference, max(LOSSES_PT) / 100)
            self.pooled[reference] = [
                (
                    c,
                    route(c, self.certification).answer,
                    float(cascade_choice(c).run(self.chosen, self.chosen_costs)[1].mean()),
                )
                for c in path
            ]
        return self.pooled[reference]

    def _last_certified(self, answers: Sequence[IntArray], reference: str, epsilon: float, level: float) -> int:
        """The number of the last of these, the safest first, up to which all tests pass; -1 for none."""
        for number, answer in enumerate(answers):
            if not _shows(PairedCounts.from_answers(answer, self.certification, reference, "excess"), epsilon, level):
                return number - 1
        return len(answers) - 1

    def _safe(self, reference: str, loss: float) -> Choice | None:
        """The cheapest of our front that is, with 95% confidence by the normal approximation, no worse than what is asked for.

        The best of very many configurations looks better than it is, so the point estimate alone would be too bold.
        """
        yardstick = self.chosen.answers[:, self.chosen.members.index(reference)] == self.chosen.labels
        allowed = []
        for (cost, _, choice), right in zip(self.both, self.right, strict=True):
            gain = right.astype(float) - yardstick
            if gain.mean() + loss >= MARGIN * gain.std() / np.sqrt(len(gain)):
                allowed.append((cost, choice))
        own_cost = self.chosen_costs.mean()[reference]
        cost, choice = min(allowed, key=lambda e: e[0], default=(np.inf, None))
        return choice if cost < own_cost else None

    @staticmethod
    def _accuracy(table: PredictionTable, member: str) -> float:
        return float((table.answers[:, table.members.index(member)] == table.labels).mean())

    def results(self, references: list[str]) -> Iterator[dict[str, Any]]:
        """The lines of the JSON."""
        for reference in references:
            base: Outcome = single(reference).run(self.report, self.report_costs)
            for loss_pt in LOSSES_PT:
                rows = list(self.rows(reference, loss_pt))
                outcomes = {r.method: r.choice.run(self.report, self.report_costs) for r in rows}
                for row in rows:
                    right, cost, deferred = outcomes[row.method]
                    line: dict[str, Any] = {
                        "data": self.data.name,
                        "reference": reference,
                        "allowed_loss_pt": loss_pt,
                        "method": row.method,
                        "config": row.choice.config,
                        "n_report": len(self.report),
                        "accuracy_report": float(right.mean()),
                        "reference_accuracy_report": float(base[0].mean()),
                        "reach": float(deferred.mean()),
                        "cost_relative": float(cost.mean() / base[1].mean()),
                        "certified": row.certified,
                        "epsilon_pt": max(loss_pt, 100 * NEARLY_NOTHING) if row.certified else None,
                        "delta": DELTA if row.certified else None,
                    }
                    if row.method == "coe":
                        alone = self._ours(reference, loss_pt / 100, with_path=False)
                        cost = alone.choice.run(self.report, self.report_costs)[1]
                        line["cost_relative_without_path"] = float(cost.mean() / base[1].mean())
                        line["certified_without_path"] = alone.certified
                    if row.method not in ("coe", "oracle"):
                        beaten, accuracy, ratio = dearer_at_no_less(outcomes["coe"], outcomes[row.method])
                        line |= {"coe_beaten_share": beaten, "coe_accuracy_gain": accuracy, "coe_cost_ratio": ratio}
                    yield line


def printed(lines: list[dict[str, Any]], references: list[str]) -> None:
    """A table per reference: cost relative to it, and accuracy against it in points."""
    for reference in references:
        own = [line for line in lines if line["reference"] == reference]
        accuracy = own[0]["reference_accuracy_report"]
        print(f"\n{own[0]['data']}: against {reference} ({accuracy:.2%} of {own[0]['n_report']:,} test items)")
        print(f"  {'method':<20}" + "".join(f"{f'loss {loss:g} pt':>22}" for loss in LOSSES_PT))
        for method in dict.fromkeys(line["method"] for line in own):
            cells = []
            for line in (entry for entry in own if entry["method"] == method):
                gain = 100 * (line["accuracy_report"] - accuracy)
                mark = " cert" if line["certified"] else ""
                cells.append(f"{line['cost_relative']:.3f} ({gain:+.2f} pt){mark}")
            print(f"  {method:<20}" + "".join(f"{cell:>22}" for cell in cells))
        alone = (line["cost_relative_without_path"] for line in own if line["method"] == "coe")
        print(f"  {'coe without its path':<20}" + "".join(f"{cost:>22.3f}" for cost in alone))


def over_splits(lines: list[dict[str, Any]]) -> list[dict[str, object]]:
    """Mean and range of the cost, and the mean accuracy change, for each data set's first reference model."""
    first: dict[str, str] = {}
    groups: dict[tuple[str, str, float], list[dict[str, Any]]] = {}
    for line in lines:
        if line["reference"] == first.setdefault(line["data"], line["reference"]):
            groups.setdefault((line["data"], line["method"], line["allowed_loss_pt"]), []).append(line)
    rows: list[dict[str, object]] = []
    for (name, method, loss_pt), group in groups.items():
        costs = [line["cost_relative"] for line in group]
        change = np.mean([line["accuracy_report"] - line["reference_accuracy_report"] for line in group])
        rows.append(
            ({"data": name} if len(first) > 1 else {})
            | {
                "method": method,
                "allowed loss": loss_pt,
                "mean": f"{np.mean(costs):.1%}",
                "range": f"{min(costs):.1%} to {max(costs):.1%}",
                "points": f"{100 * change:+.2f}",
                "certified": sum(line["certified"] for line in group),
            }
        )
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="folder of recorded predictions")
    parser.add_argument("--json", type=Path, help="write all rows to this file")
    parser.add_argument("--task", help="one data set of the folder (default: all)")
    parser.add_argument("--reference", action="append", help="reference model; repeatable (default: every model)")
    parser.add_argument("--member", action="append", default=[], help="use only this model; repeatable")
    parser.add_argument("--cost", default="", help="cost column (default: RTX 4090 seconds, or dollars)")
    parser.add_argument("--seed", type=int, nargs="+", default=[0], help="one random split for each seed")
    asked = parser.parse_args()
    if not asked.data.is_dir():
        parser.error(f"--data {asked.data}: no such folder")
    lines: list[dict[str, Any]] = []
    for task, seed in product([asked.task] if asked.task else tasks_of(asked.data), asked.seed):
        data = loaded(asked.data, task, tuple(asked.member), asked.cost, seed)
        for note in data.notes:
            told(f"{data.name}: {note}")
        bench = Bench(data)
        right = (data.table.answers == data.table.labels[:, None]).mean(axis=0)
        order = [data.table.members[i] for i in np.argsort(-right, kind="stable")]
        references = asked.reference or order
        unknown = [r for r in references if r not in order]
        if unknown:
            parser.error(f"--reference {unknown[0]} is not in the pool: {', '.join(order)}")
        told(f"{data.name}: {len(references)} references")
        own = [line | {"seed": seed} for line in bench.results(references)]
        printed(own, references[:3] if asked.reference is None else references)
        best = bench.fronts["coe"]
        chosen = search_verdict(bench, references[0])
        print(f"  verdict: {chosen}  (searched: {best.method})")
        lines += own
    if len(asked.seed) > 1:
        publish("Cost relative to the reference model, over all splits", over_splits(lines), None)
    if asked.json:
        asked.json.write_text(json.dumps(lines, indent=1))


def search_verdict(bench: Bench, reference: str) -> str:
    """Does a cascade pay against the most accurate model, at no loss on everything but the report split?"""
    row = bench._ours(reference, 0.0)
    if "->" not in row.choice.config:
        return f"one model: {row.choice.config}; no cascade is as accurate and cheaper"
    _, cost, _ = row.choice.run(bench.report, bench.report_costs)
    base = single(reference).run(bench.report, bench.report_costs)
    return f"a cascade: {row.choice.config} at {cost.mean() / base[1].mean():.3f} of the cost of {reference}"


if __name__ == "__main__":
    main()

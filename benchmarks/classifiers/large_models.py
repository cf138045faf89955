"""Measure what the defaults of `coe check` save on large models, beside the best fixed recipe.

    python -m benchmarks.classifiers.large_models --data FOLDER [--only ROW ...] [--work FOLDER] [--json OUT]

Each task is an ordinary project (`large_model_tasks`). The first run takes about an hour, and the projects in `--work`
then keep every model's outputs. Students are trained once. Their held-out rows are split eight times into calibration
and certification rows, and each split is searched, certified and planned with a fresh error budget.

*Rent* is the plan's, as a share of the large model's alone. Both are in float16 on GPUs, whose speeds are estimated.
*Cost* is that of the calls in full batches, on the certification rows. A *fixed recipe* is a written cascade before the
large model, with its threshold left open: one model that must be confident, or two that must also agree. Each is
certified as `coe check` would, and also along a path from strict to loose. The best recipe and procedure
are chosen afterward, by their mean cost over the same splits.
"""

from __future__ import annotations

import argparse
import itertools
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import yaml

import coe
from benchmarks.classifiers.large_model_tasks import FLOAT16, write_project
from benchmarks.figures import publish
from coe.cascade.candidates import evenly_spaced
from coe.cascade.certify import CERTIFICATION_SPLIT, certify_all, fallback_procedure
from coe.cascade.guarantee import Guarantee
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cli.console import quiet_solver
from coe.cost.calls import CallCosts
from coe.cost.money import monthly
from coe.placement.schedule import schedule
from coe.placement.solver.call_prices import call_prices
from coe.project.stages.reference_answers import REFERENCE_FILE
from coe.types import Cascade, Front, Tier
from coe.types.seen import FIRST_LOOK
from coe.types.tables import PredictionTable
from deployments.measuring import log, log_step
from tests.support.calibration import threshold_path

SPLITS = 8
PATH_STEPS = 60
DISTILBERT = {
    "transformers": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "revision": "714eb0fa89d2f80546fda750413ed43d93601a13",
}
THREE_MODELS = ("student-e5.float16", "distil", "large")
ROWS = ("sentiment", "sentiment-three-models", "topics", "banking", "banking-labels", "toxicity", "photos")


def open_project(row: str, data: Path, work: Path) -> coe.Project:
    """Write the project of a row. One with a suffix varies its task to lose at most one point of accuracy."""
    task, _, variation = row.partition("-")
    folder = work / row
    if variation and not folder.exists() and (work / task / ".coe" / REFERENCE_FILE).exists():
        shutil.copytree(work / task, folder)
    write_project(task, data, folder)

    if variation:
        settings = yaml.safe_load((folder / "coe.yaml").read_text())
        del settings["data"]["classes"], settings["promise"]["differs"]
        settings["promise"]["accuracy"] = "within 1% of large"
        settings["students"] = True
        if variation == "three-models":
            settings["models"]["distil"] = DISTILBERT | FLOAT16
            settings["students"] = ["e5"]
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    return coe.open(folder, log_step)


def fixed_recipes(models: Sequence[str]) -> Iterator[Tier]:
    """Yield the first tiers that a user might write. A student takes part in its variant for GPUs."""
    cheap = [model for model in models if model != "large" and f"{model}.float16" not in models]
    for model in cheap:
        yield Tier(members=(model,), rule="score", threshold=1.0)
    for pair in itertools.combinations(cheap, 2):
        yield Tier(members=pair, rule="both", quorum=2, threshold=1.0)


def strict_to_loose(first: Tier, table: PredictionTable, front: Front) -> list[Cascade]:
    """Return the loosest threshold of a recipe that a fixed-sequence test certifies with the whole level, if any."""
    path = threshold_path(Cascade(tiers=(first, Tier(members=("large",)))), table.split("calibration"))
    path = tuple(path[index] for index in evenly_spaced(len(path), PATH_STEPS))
    levels = [FIRST_LOOK * front.delta] + [0.0] * (len(path) - 1)

    outcomes = fallback_procedure(path, table.split(CERTIFICATION_SPLIT), Guarantee.from_front(front), levels)
    return [cascade for cascade, outcome in zip(path, outcomes, strict=False) if outcome.passed][-1:]


def lowest_cost(cascades: Sequence[Cascade], table: PredictionTable, costs: CallCosts) -> float:
    """Return the cost of the cheapest cascade on the certification rows, as a share of the large model's."""
    sample = table.split(CERTIFICATION_SPLIT)
    costs = costs.rows(table.splits == CERTIFICATION_SPLIT)

    def cost(cascade: Cascade) -> float:
        return float((costs.of(cascade.members, len(sample)) * coe.route(cascade, sample).asked).sum())

    return min(map(cost, cascades)) / float(costs.of(["large"], len(sample)).sum())


def measure(row: str, project: coe.Project) -> dict[str, object]:
    """Search, certify and plan every split of a project."""
    table = project.predictions()
    if row.endswith("three-models"):
        table = table.only(list(THREE_MODELS))

    request = project.stages.plans.request(()).for_price_only()
    workload = request.workload
    costs = call_prices(table, request.pool, request.profiles, request.prices, workload, batch=None)
    baseline_usd = monthly(schedule(request.as_run_today().for_single_models("large"))).usd

    rents = []
    searched = []
    chosen = Counter[str]()
    fixed = defaultdict(list)
    for seed in range(SPLITS):
        split = replace(table, splits=np.random.default_rng(seed).permutation(table.splits))
        cascades = certify_all(project.stages.cascades.search(split, workload), split)
        plan = schedule(replace(request.for_cascades(*cascades), sample=split.split(CERTIFICATION_SPLIT)))

        rents.append(monthly(plan).usd / baseline_usd)
        searched.append(lowest_cost(cascades, split, costs))
        chosen[plan.cascade.in_words] += 1
        log(f"{row}, split {seed}: rent {rents[-1]:.0%}, cost {searched[-1]:.0%}, {plan.cascade.in_words}")

        for first in fixed_recipes(table.members):
            tiers = (WrittenTier((first,), is_open=True), WrittenTier((Tier(members=("large",)),)))
            front = WrittenCascade(tiers, split, costs, workload).front(workload.max_accuracy_loss)
            name = " + ".join(first.members)
            fixed[f"{name}, written"].append(lowest_cost(certify_all(front, split), split, costs))

            path = strict_to_loose(first, split, front)
            fixed[f"{name}, path"].append(lowest_cost([front.alone.cascade, *path], split, costs))

    best_recipe = min(fixed, key=lambda recipe: np.mean(fixed[recipe]))
    return {
        "task": row,
        "certification rows": len(request.sample),
        "baseline, USD/month": round(baseline_usd),
        "median rent": f"{np.median(rents):.0%}",
        "range": f"{min(rents):.0%} to {max(rents):.0%}",
        "most frequent plan": chosen.most_common(1)[0][0],
        "mean cost": f"{np.mean(searched):.1%}",
        "best fixed recipe": best_recipe,
        "its mean cost": f"{np.mean(fixed[best_recipe]):.1%}",
        "search / recipe": round(float(np.mean(searched) / np.mean(fixed[best_recipe])), 2),
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--only", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--work", type=Path, default=Path(".cache/large-models"), help="the folder for the projects")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with quiet_solver():
        rows = [measure(row, open_project(row, args.data, args.work)) for row in args.only]
    publish("large models", rows, args.json)


if __name__ == "__main__":
    main()

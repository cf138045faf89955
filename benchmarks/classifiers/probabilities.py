"""Measure how closely a distilled cascade's probabilities follow those of its reference model.

    python -m benchmarks.classifiers.probabilities --streams FOLDER [--table NAME] [--cutoff P]

LightGBM is trained on a table's first period. Four fifths of the second period train the default students and certify
`differs: at most 2%`. The other fifth, which has not drifted, is thresholded at the cutoff for the rarer class.

Timings decide which student a plan uses, so each student gets a row of its own.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import yaml

import coe
from benchmarks.classifiers.drift import PERIOD_ENDS
from coe.io.data.dataset import read_data
from coe.members.base import make_runner
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import Answers, MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.surroundings import ModelAccess
from coe.types import BoolArray, FloatArray, Placement

LIMIT = 0.02
ROUNDS = 300
STUDENTS = ("student-first-trees", "student-trees", "student-mlp")
REQUEST_ITEMS = 64


def write_settings(folder: Path, student: str) -> None:
    """Write a `coe.yaml` whose timings make this student the only cheap one."""
    slow = {"core": {1: "10 ms", 64: "640 ms"}}
    fast = {"core": {1: "0.1 ms", 64: "0.2 ms"}}
    settings = {
        "models": {"large": "large.txt"},
        "data": {"file": "rows.csv", "classes": ["common", "rare"]},
        "machines": ["aws/c7i.large"],
        "promise": {"differs": f"at most {LIMIT:.0%}", "p99": "5 s", "load": "1000/s"},
        "timings": dict.fromkeys(("large", *STUDENTS), slow) | {student: fast},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


async def served_probabilities(plan: coe.Plan, folder: Path) -> FloatArray:
    """Return the rare class's probability for each test row, from the service's router."""
    items = read_data(folder / "test.csv", needs_labels=False, sample="traffic").x
    runners = {name: make_runner(plan.pool.member(name), plan.pool, folder) for name in plan.cascade.members}
    for runner in runners.values():
        runner.load()

    async def call(placement: Placement, batch: Any) -> MemberReply:
        return MemberReply(runners[placement.member].predict(batch), 0.0)

    router = ActivePlan(plan, ModelAccess(call), clock=asyncio.get_running_loop().time)
    probs = []
    for request in np.array_split(items, len(items) // REQUEST_ITEMS):
        answers = await router.predict({str(number): item for number, item in enumerate(request)}, 60.0)
        assert isinstance(answers, Answers)
        probs.extend(answers.probabilities())

    await router.close()
    return np.array(probs)[:, 1]


def scored_probabilities(folder: Path) -> FloatArray:
    """Return the same from `coe score --certified`."""
    coe.score(folder / "test.csv", folder / "scored.csv", folder, certified=True, overwrite=True)
    scored = pd.read_csv(folder / "scored.csv")
    return np.where(scored["answer"] == "rare", scored["confidence"], 1 - scored["confidence"])


def cascade_probabilities(reference: Any, rows: Any, test_rows: Any, folder: Path) -> Iterator[tuple[str, FloatArray]]:
    """Yield each way to run a cascade, with its probabilities of the rare class for the test rows."""
    reference.booster_.save_model(folder / "large.txt")
    rows.to_csv(folder / "rows.csv", index=False)
    test_rows.to_csv(folder / "test.csv", index=False)

    for student in STUDENTS:
        shutil.rmtree(folder / ".coe", ignore_errors=True)  # so that every student has the whole error budget
        write_settings(folder, student)
        plan = coe.open(folder).plan()

        name = f"{plan.cascade.in_words} for {plan.stats.calls.get('large', 0):.1%}"
        yield f"served, {name}", run_virtually(served_probabilities(plan, folder))
        yield f"scored, {name}", scored_probabilities(folder)

    classifier = coe.CascadeClassifier(reference, max_loss=LIMIT, random_state=0).fit(rows)
    yield f"CascadeClassifier, {classifier.cascade_.in_words}", classifier.predict_proba(test_rows)[:, 1]


def describe(probs: FloatArray, reference_probs: FloatArray, is_rare: BoolArray, cutoff: float) -> str:
    """Return the recall and the precision at the cutoff, and the deviation from the reference."""
    is_flagged = probs >= cutoff
    is_changed = is_flagged != (reference_probs >= cutoff)
    is_near_70 = np.abs(reference_probs - 0.7) < 0.02
    return (
        f"recall {is_flagged[is_rare].mean():.1%}, precision {is_rare[is_flagged].mean():.1%}, "
        f"{is_changed.mean():.1%} of decisions change, mean error {np.abs(probs - reference_probs).mean():.3f}, "
        f"0.70 becomes {probs[is_near_70].mean():.2f}"
    )


def main() -> None:
    """Print a line for the reference model, and one for each way to run a cascade."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--streams", type=Path, required=True, help="see benchmarks/README.md")
    parser.add_argument("--table", choices=list(PERIOD_ENDS), default="flights")
    parser.add_argument("--cutoff", type=float, default=0.2)
    args = parser.parse_args()

    import lightgbm

    table = pd.read_csv(args.streams / f"{args.table}.csv.gz")
    is_rare = (table["label"] == table["label"].value_counts().idxmin()).to_numpy()
    features = table.drop(columns=["time", "label"])
    features = features.astype(dict.fromkeys(features.select_dtypes(exclude="number"), "category"))

    training_end, certification_end = PERIOD_ENDS[args.table]
    reference = lightgbm.LGBMClassifier(n_estimators=ROUNDS, n_jobs=1, random_state=0, verbose=-1)
    reference.fit(features[:training_end], is_rare[:training_end].astype(int))

    period = features[training_end:certification_end]
    test_rows = period.sample(frac=0.2, random_state=0)
    test_labels = is_rare[test_rows.index]
    reference_probs = np.asarray(reference.predict_proba(test_rows))[:, 1]
    print(f"large: {describe(reference_probs, reference_probs, test_labels, args.cutoff)}")

    with tempfile.TemporaryDirectory() as folder:
        for name, probs in cascade_probabilities(reference, period.drop(test_rows.index), test_rows, Path(folder)):
            print(f"{name}: {describe(probs, reference_probs, test_labels, args.cutoff)}")


if __name__ == "__main__":
    main()

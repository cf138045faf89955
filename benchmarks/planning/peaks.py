"""The rent of a fixed fleet with and without `at_peak`, on four recorded tasks and three real traces.

    python -m benchmarks.planning.peaks --data DATA [--only TASK] [--json OUT]

DATA has the folders `text_teachers`, `vision_imagenet`, `api_frugalml` and `trace_days`. Each project is planned by
`coe` on the first half of a trace, with a limit at the peak of three times its mean limit. The simulator then replays
the second half, scaled to the same peak, on rows that the project has not seen. It starts without credit, and each ten
minutes last `BIN_S`. The timings are made up: those of a small encoder, and of an 8B language model.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd

import coe
from benchmarks.figures import publish
from coe.placement.simulator.compiled_run import run_compiled
from coe.types import FloatArray, Plan
from coe.types.tables import PredictionTable
from tests.support.planning.peak_project import PEAK_PER_S, Task, as_rows, write_project

BIN_S = 4.0
PLANNED_SHARE = 0.7
"""The share of a task's rows that the project gets."""
TRACES = ("alibaba_small", "alibaba_large", "nasa_july")


def banking77(data: Path) -> Task:
    """A TF-IDF student of GPT-4's answers, trained on 2,000 rows and judged on the others."""
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.kernel_ridge import KernelRidge

    table = pd.read_csv(data / "text_teachers/banking77_llm_answers.csv.gz").sample(frac=1, random_state=0)
    features = TfidfVectorizer(analyzer="char_wb", ngram_range=(2, 4), sublinear_tf=True).fit_transform(table.text)
    teacher = pd.Categorical(table.gpt4).codes

    student = KernelRidge(alpha=0.3).fit(features[:2000], np.eye(teacher.max() + 1)[teacher[:2000]])
    scores = student.predict(features[2000:])
    ranked = np.sort(scores, axis=1)
    return ranked[:, -1] - ranked[:, -2], scores.argmax(axis=1) != teacher[2000:]


def imagenet(data: Path) -> Task:
    """Inception v3 and ResNet-50, before NASNet-Large."""
    recorded = np.load(data / "vision_imagenet/top5.npz")
    names = list(recorded["models"])
    first, second, large = (
        names.index(name) for name in ("keras/inceptionv3", "pytorch/resnet50", "keras/nasnetlarge")
    )

    answers = recorded["cls"][:35_000:3, :, 0]
    top = recorded["prob"][:35_000:3, :, 0].astype(float)
    confidence = (answers[:, first] == answers[:, second]) + (top[:, first] + top[:, second]) / 2
    return confidence, np.where(top[:, first] > top[:, second], answers[:, first], answers[:, second]) != answers[
        :, large
    ]


def recorded_apis(name: str, cheap: str) -> Callable[[Path], Task]:
    """An open model before Microsoft's API, as FrugalML recorded them."""

    def read(data: Path) -> Task:
        recorded = np.load(data / f"api_frugalml/{name}.npz")
        return recorded[f"conf__{cheap}"], recorded[f"pred__{cheap}"] != recorded["pred__microsoft"]

    return read


TASKS: dict[str, tuple[Callable[[Path], Task], int]] = {
    "banking77": (banking77, 5),
    "imagenet": (imagenet, 3),
    "speech": (recorded_apis("fluent", "github_deepspeech"), 3),
    "emotions": (recorded_apis("ferplus", "github_cnn"), 5),
}
"""Each task's reader, and the percentage of its answers that may differ."""


def as_table(like: PredictionTable, rows: pd.DataFrame) -> PredictionTable:
    """Return the predictions for further rows."""
    second = np.where(rows.small == 1, rows.confidence, 1 - rows.confidence)
    by_model = {"small": np.stack([1 - second, second], axis=1), "large": np.eye(2)[rows.large]}
    probs = np.stack([by_model[name] for name in like.members], axis=1).astype(np.float32)

    shaped = like.resampled(np.arange(len(rows)) % len(like))
    return replace(shaped, probs=probs, answers=probs.argmax(axis=2), labels=rows.large.to_numpy())


def arrivals_of(counts: FloatArray) -> FloatArray:
    """Return Poisson arrivals with the shape of a trace and the planned peak."""
    rng = np.random.default_rng(1)
    per_bin = rng.poisson(BIN_S * PEAK_PER_S * counts / counts.max())
    return np.sort(BIN_S * (np.repeat(np.arange(len(counts)), per_bin) + rng.random(per_bin.sum())))


def measure(name: str, trace: str, rows: pd.DataFrame, counts: FloatArray) -> dict[str, object]:
    """Plan one task on the first half of a trace, and replay the second."""
    percent = TASKS[name][1]
    planned_rows = round(PLANNED_SHARE * len(rows))
    first_half, second_half = np.array_split(counts, 2)

    with tempfile.TemporaryDirectory() as folder:
        write_project(Path(folder), rows[:planned_rows], first_half, percent)
        project = coe.open(folder)
        plan: Plan = project.stages.plans.plan(is_brief=True)
        fresh = as_table(project.predictions(), rows[planned_rows:])
        replay = run_compiled(plan, project.profiles(), fresh, arrivals_of(second_half), sheds_load=True).figures

    assert plan.month is not None
    one_threshold_usd = plan.one_threshold_usd_per_month or plan.month.fixed.usd
    return {
        "task": name,
        "trace": trace,
        "one threshold, $": round(one_threshold_usd),
        "at_peak, $": round(plan.month.fixed.usd),
        "ratio": plan.month.fixed.usd / one_threshold_usd,
        "autoscaled, $": round(plan.month.autoscaled.usd),
        "escalated at the peak": plan.stats.reach[-1],
        "credit": 0.0 if plan.cascade.borderline is None else plan.cascade.borderline.credit,
        "bound at the peak": 0.0 if plan.cascade.borderline is None else plan.cascade.borderline.peak_upper_bound,
        "limit": percent / 100,
        "differs": 1 - replay.accuracy,
        "rejected": replay.refused,
        "p99, s": replay.latency_p99_s,
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--only", choices=TASKS)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    results = []
    for name in [args.only] if args.only else TASKS:
        try:
            rows = as_rows(TASKS[name][0](args.data))
        except FileNotFoundError as error:
            print(f"skipped {name}: {error.filename} is missing")
            continue

        for trace in TRACES:
            counts = pd.read_csv(args.data / f"trace_days/{trace}.csv").requests.replace(0, np.nan).interpolate()
            results.append(measure(name, trace, rows, counts.to_numpy()))
    publish("peaks", results, args.json)


if __name__ == "__main__":
    main()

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
from coe.types import BoolArray, FloatArray, Plan
from coe.types.tables import PredictionTable

PEAK_PER_S = 3000
PEAK_FACTOR = 3
BIN_S = 4.0
PLANNED_SHARE = 0.7
"""The share of a task's rows that the project gets."""
TRACES = ("alibaba_small", "alibaba_large", "nasa_july")

Task = tuple[FloatArray, BoolArray]
"""The small model's confidence in each row, and whether its answer differs from the large model's."""

MODELS = """import numpy as np

def small(rows):
    second = np.where(rows[:, 1] == 1, rows[:, 0], 1 - rows[:, 0])
    return np.stack([1 - second, second], axis=1)

def large(rows):
    return np.eye(2)[rows[:, 2].astype(int)]
"""
PROJECT = """models: {{small: "models:small", large: "models:large"}}
data: {{file: rows.csv, classes: [a, b]}}
cascade: [{{ask: small, answer_if: confidence}}, large]
machines: [aws/c7i.xlarge, aws/g4dn.xlarge, aws/g6.xlarge, aws/g6e.xlarge]
timings:
  small: {{T4: {{1: 5 ms, 64: 26 ms}}, L4: {{1: 4 ms, 64: 14 ms}}, L40S: {{1: 4 ms, 64: 7 ms}}, core: {{1: 100 ms}}}}
  large: {{L40S: {{1: 30 ms, 64: 210 ms}}, L4: {{1: 80 ms, 64: 750 ms}}, T4: {{1: 9 s}}, core: {{1: 20 s}}}}
promise:
  differs: at most {percent}% from large
  at_peak: {peak_percent}%
  p99: 2 s
  load: {{file: traffic.csv, unit: count, peak: {peak_per_s}/s}}
service: {{scaling: false}}
"""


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


def as_rows(task: Task) -> pd.DataFrame:
    """Return a task as shuffled inputs of two functions that reproduce its confidences' order and its differences."""
    confidence, differs = task
    order = np.random.default_rng(0).permutation(len(differs))[:12_000]
    rank = confidence[order].argsort(kind="stable").argsort()

    large = np.arange(len(order)) % 2
    return pd.DataFrame(
        {"confidence": 0.5 + (rank + 0.5) / len(order) / 2, "small": large ^ differs[order], "large": large}
    )


def write_project(folder: Path, rows: pd.DataFrame, counts: FloatArray, percent: int) -> None:
    """Write a project for some rows and a trace."""
    (folder / "models.py").write_text(MODELS)
    rows.to_csv(folder / "rows.csv", index=False)

    times = pd.date_range("2026-01-05", periods=len(counts), freq="10min")
    pd.DataFrame({"time": times, "requests": counts}).to_csv(folder / "traffic.csv", index=False)

    settings = PROJECT.format(percent=percent, peak_percent=PEAK_FACTOR * percent, peak_per_s=PEAK_PER_S)
    (folder / "coe.yaml").write_text(settings)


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

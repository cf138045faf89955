"""Measure students of one model: the cost certified without labels, and the share of wrong certificates.

    python -m benchmarks.classifiers.students --data DATA [--splits 3] [--draws 100] [--only NAME ...] [--json FILE]

Each split imitates a project with 3,000 rows. The students train on 1,500, and 450 fix the sequence of thresholds. The
certificate is then computed many times, each from 1,050 rows drawn from the remaining ones. These are the population,
so the true disagreement rate is known. "early" is the share of queries that students answer, which is the saving for
the hosted model; its answers are recorded.

The cost is CPU time on one thread, without serving, relative to the reference model at the same batch size. Each model
is timed on rows that reach it, since these are longer and harder than the average. The search chooses among:

basic     the recipes without a learned deferral score or exits
default   the recipes that a project tries by default
all       all recipes that apply
gates     the default recipes, with `escalate_on: learned`

The cases with texts download models from the Hugging Face Hub.
"""

from __future__ import annotations

import argparse
import io
import json
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import skops.io
from PIL import Image
from threadpoolctl import threadpool_limits

from coe.cascade.certify import certify
from coe.cascade.evaluate import route
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import constant
from coe.io.data.dataset import DataSet, read_data
from coe.members.base import Runner, make_runner
from coe.members.code import make_importable
from coe.members.shorthand import member_from
from coe.members.students.logistic import logistic_regression
from coe.members.students.recipe import Targets, TrainingSet
from coe.members.students.training import RECIPES, load_or_train_students
from coe.methods.gate_learner import LogisticGateLearner
from coe.types import Front, Member, Pool
from coe.types.pool import STUDENT
from coe.types.tables import PredictionTable

TRAINING, SEARCHED, CERTIFYING, POPULATION = 1500, 450, 1050, 4000
BATCH = 32
BATCH_SIZES = (1, BATCH)
TIMED_ROWS = 64
HOSTED_S = 10.0
"""The CPU seconds that a hosted request is worth: $0.0001 at the price of a vCPU."""
IN_ONNX_RUNTIME = {"engine": "onnxruntime"}
MINILM = {
    "embeddings": "sentence-transformers/all-MiniLM-L6-v2",
    "revision": "1110a243fdf4706b3f48f1d95db1a4f5529b4d41",
}
MINILM_L12 = {
    "embeddings": "sentence-transformers/all-MiniLM-L12-v2",
    "revision": "a50ef00143b4d5391434df20ae11632588ac25be",
}
SST2 = {
    "transformers": "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
    "revision": "714eb0fa89d2f80546fda750413ed43d93601a13",
}


@dataclass(frozen=True)
class Case:
    """A reference model, rows that it was not trained on, and the guarantees to certify."""

    form: Any
    rows: DataSet
    epsilons: tuple[float, ...]
    is_recorded: bool = False
    """True where the rows' labels are the reference's answers."""


def _rows(frame: pd.DataFrame, label: str, folder: Path) -> DataSet:
    frame.to_csv(folder / "rows.csv", index=False)
    return read_data(folder / "rows.csv", label=label)


def hosted(data: Path, folder: Path) -> Case:
    frame = pd.read_csv(data / "text_teachers/banking77_llm_answers.csv.gz")[["text", "gpt4"]]
    return Case({"openai": "gpt-4"}, _rows(frame, "gpt4", folder), (0.02, 0.05), is_recorded=True)


def _on_letters(model: Any, data: Path, folder: Path) -> Case:
    frame = pd.read_csv(data / "tabular_letter/train.csv.gz").drop_duplicates()
    skops.io.dump(model.fit(frame.iloc[:8000, :-1].to_numpy(), frame.label[:8000]), folder / "large.skops")
    return Case("large.skops", _rows(frame[8000:], "label", folder), (0.01,))


def forest(data: Path, folder: Path) -> Case:
    from sklearn.ensemble import RandomForestClassifier

    return _on_letters(RandomForestClassifier(300, random_state=0), data, folder)


def svm(data: Path, folder: Path) -> Case:
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler
    from sklearn.svm import SVC

    return _on_letters(make_pipeline(StandardScaler(), SVC(C=10)), data, folder)


def boosted(data: Path, folder: Path) -> Case:
    from lightgbm import LGBMClassifier

    frame = pd.read_csv(data / "tables/adult_income.csv.gz")
    train = frame[:20_000].drop(columns="income")
    train = train.astype({name: "category" for name in train if train[name].dtype.kind not in "if"})
    model = LGBMClassifier(n_estimators=600, learning_rate=0.02, verbose=-1, n_jobs=1).fit(train, frame.income[:20_000])
    model.booster_.save_model(folder / "large.txt")
    return Case("large.txt", _rows(frame[20_000:], "income", folder), (0.01,))


def _encoder_with_head(form: dict[str, str], data: Path, folder: Path) -> Case:
    from sentence_transformers import SentenceTransformer

    frame = pd.read_csv(data / "text_banking77/train.csv.gz").sample(frac=1, random_state=0)
    encoder = SentenceTransformer(form["embeddings"], revision=form["revision"], device="cpu")
    head = logistic_regression(30, max_iter=300).fit(encoder.encode(frame.text[:1500].tolist()), frame.category[:1500])
    skops.io.dump(head, folder / "head.skops")
    return Case(form | {"head": "head.skops"} | IN_ONNX_RUNTIME, _rows(frame[1500:4500], "category", folder), (0.02,))


def embeddings(data: Path, folder: Path) -> Case:
    return _encoder_with_head(MINILM, data, folder)


def twelve_layers(data: Path, folder: Path) -> Case:
    return _encoder_with_head(MINILM_L12, data, folder)


def fine_tuned(data: Path, folder: Path) -> Case:
    frame = pd.read_csv(data / "text_teachers/review_sentences.csv.gz")[["text", "label"]]
    return Case(SST2 | IN_ONNX_RUNTIME, _rows(frame, "label", folder), (0.02,))


def cifar_images(path: Path) -> tuple[np.ndarray, np.ndarray]:
    """Read CIFAR-10 images as a standardized array of shape (n, 3, 32, 32), and their labels."""
    stored = np.load(path)
    jpeg = stored["jpeg"]
    decoded = [np.asarray(Image.open(io.BytesIO(jpeg[start:end]))) for start, end in pairwise(stored["offset"])]

    mean = np.array([0.4914, 0.4822, 0.4465], dtype=np.float32)
    deviation = np.array([0.2470, 0.2435, 0.2616], dtype=np.float32)
    pixels = (np.stack(decoded).astype(np.float32) / 255 - mean) / deviation
    return pixels.transpose(0, 3, 1, 2), stored["label"].astype(np.int64)


def images(data: Path, folder: Path) -> Case:
    for name in ("nets.py", "large.safetensors"):
        shutil.copy(data / "models_cifar10" / name, folder)
    (folder / "cifar.py").write_text("import nets\n\nlarge = nets.NETWORKS['large']\n")
    x, y = cifar_images(data / "images_cifar10/test.npz")
    np.savez(folder / "rows.npz", x=x, y=y, classes=np.arange(10).astype(str))
    return Case({"torch": "cifar:large", "weights": "large.safetensors"}, read_data(folder / "rows.npz"), (0.01,))


CASES: dict[str, Callable[[Path, Path], Case]] = {
    each.__name__: each for each in (hosted, forest, boosted, svm, embeddings, twelve_layers, fine_tuned, images)
}


def predict(runner: Runner, x: np.ndarray, batch_size: int = BATCH) -> np.ndarray:
    """Return a model's probabilities."""
    return np.concatenate([runner.predict(x[start : start + batch_size]) for start in range(0, len(x), batch_size)])


def timing_sample(x: np.ndarray, count: int = TIMED_ROWS) -> np.ndarray:
    """Return rows in random order. Texts are drawn evenly from all lengths, which makes their mean time precise."""
    order = np.argsort(np.char.str_len(x[:, 0].astype(str))) if x.dtype.kind in "UO" else np.arange(len(x))
    positions = ((np.arange(count) + 0.5) * len(x) / count).astype(int)
    return x[np.random.default_rng(0).permutation(order[positions])]


def cpu_seconds(jobs: Mapping[Any, tuple[Runner | None, np.ndarray]], batch_size: int) -> dict[Any, float]:
    """Return the CPU seconds per row of each runner on its rows. None stands for the hosted model.

    The jobs take turns, so that a change in the machine's speed affects them alike.
    """
    seconds = {key: HOSTED_S if runner is None else 0.0 for key, (runner, _) in jobs.items()}
    for start in range(0, TIMED_ROWS, BATCH):
        for key, (runner, x) in jobs.items():
            if runner is not None and start < len(x):
                started_s = time.process_time()
                predict(runner, x[start : start + BATCH], batch_size)
                seconds[key] += (time.process_time() - started_s) / len(x)
    return seconds


class Experiment:
    """One case: its rows in random order, and the reference model's outputs for them."""

    def __init__(self, case: Case, folder: Path, resources: ExitStack) -> None:
        self.case = case
        self.folder = folder
        order = np.random.default_rng(0).permutation(len(case.rows))
        self.rows = rows = case.rows.rows(order[: TRAINING + SEARCHED + POPULATION])

        self.large = member_from("large", case.form, folder)
        kind = "record" if rows.columns else "text" if rows.is_text else "float32"
        self.pool = Pool(
            classes=rows.classes,
            input_shape=rows.x.shape[1:],
            input_dtype=kind,
            columns=rows.columns,
            members=(self.large,),
        )
        self.reference = None if case.is_recorded else self.load(self.large, resources)
        one_hot = np.eye(len(rows.classes), dtype=np.float32)
        self.probs = one_hot[rows.y] if self.reference is None else predict(self.reference, rows.x)
        self.recipes = [recipe for recipe in RECIPES if recipe.applies(self.large, self.pool)]

    def load(self, member: Member, resources: ExitStack) -> Runner:
        """Return a loaded and warmed-up runner, which `resources` closes."""
        runner = resources.enter_context(closing(make_runner(member, self.pool, self.folder)))
        runner.load()
        runner.predict(self.rows.x[:8])
        return runner

    def run_split(self, seed: int, draws: int) -> Iterator[dict[str, Any]]:
        """Yield the figures of each guarantee and each set of students."""
        training, held_out = np.split(np.random.default_rng(seed + 1).permutation(len(self.rows)), [TRAINING])
        x = self.rows.x[held_out]

        with ExitStack() as resources:
            students = {member.name: self.load(member, resources) for member in self._train(training, seed)}
            runners = students | {"large": self.reference}
            table = self._table(students, held_out)
            sample = timing_sample(x, BATCH)
            seconds = cpu_seconds({name: (runner, sample) for name, runner in runners.items()}, BATCH)

            outcomes = {}
            for epsilon in self.case.epsilons:
                for label, front in self._search(table, seconds, epsilon):
                    outcomes[epsilon, label] = certify_draws(front, table, np.random.default_rng(seed), draws)
            costs = {size: relative_costs(outcomes, runners, x[SEARCHED:], size) for size in BATCH_SIZES}

        for (epsilon, label), outcome in outcomes.items():
            yield {
                "epsilon": epsilon,
                "students": label,
                "cost_alone": costs[1][epsilon, label],
                "cost": costs[BATCH][epsilon, label],
                "early": 1 - outcome.reach["large"].mean(),
                "broken": outcome.broken,
                "cascade": outcome.cascade,
            }

    def _train(self, rows: np.ndarray, seed: int) -> list[Member]:
        def label_rows(x: np.ndarray) -> Targets:
            outputs = predict(self.reference, x)
            return Targets(outputs.argmax(axis=1), outputs)

        probs = self.probs[rows]
        extras = (None, None) if self.reference is None else (probs, label_rows)
        data = TrainingSet(self.large, self.pool, self.folder, self.rows.x[rows], probs.argmax(axis=1), *extras, seed)
        outcomes = load_or_train_students(data, str(seed), self.recipes, lambda *_: None)
        return [outcome for outcome in outcomes if isinstance(outcome, Member)]

    def _table(self, students: Mapping[str, Runner], rows: np.ndarray) -> PredictionTable:
        outputs = [predict(runner, self.rows.x[rows]) for runner in students.values()]
        probs = np.stack([*outputs, self.probs[rows]], axis=1)
        return PredictionTable(
            members=(*students, "large"),
            classes=self.pool.classes,
            items=rows.astype(str),
            labels=self.probs[rows].argmax(axis=1),
            splits=np.where(np.arange(len(rows)) < SEARCHED, "calibration", "certification"),
            answers=probs.argmax(axis=2),
            probs=probs,
        )

    def _search(self, table: PredictionTable, seconds: dict[str, float], epsilon: float) -> Iterator[tuple[str, Front]]:
        """Yield the search's result for each set of students. Sets that equal the default are left out."""
        default = [recipe for recipe in self.recipes if recipe.is_default(self.large)]
        basic = [recipe for recipe in default if recipe.generation == 1]
        project_rows = table.rows(np.arange(min(len(table), SEARCHED + CERTIFYING)))

        for label, recipes in {"basic": basic, "default": default, "all": self.recipes, "gates": default}.items():
            if label in ("basic", "all") and recipes == default:
                continue
            names = [STUDENT + recipe.name for recipe in recipes if STUDENT + recipe.name in table.members]
            gates = LogisticGateLearner(self.folder) if label == "gates" else None
            costs = constant(seconds, "s", "timed")
            yield (
                label,
                threshold_front(project_rows.only([*names, "large"]), costs, "large", epsilon, 0.05, gates=gates),
            )


@dataclass(frozen=True)
class Outcome:
    """The result of many certificates for one front.

    Attributes:
        reach: For each model, the share of certificates under which each row of the population reaches it.
        broken: The share of certificates whose guarantee is false for the population.
        cascade: The models of the front's loosest cascade.
    """

    reach: dict[str, np.ndarray]
    broken: float
    cascade: str


def certify_draws(front: Front, table: PredictionTable, rng: np.random.Generator, draws: int) -> Outcome:
    """Certify a front on rows drawn from the population, and judge each certificate on the whole population."""
    population = table.split("certification")
    items = np.char.add("drawn ", np.arange(CERTIFYING).astype(str))
    loosest = (front.path or [front.alone])[-1].cascade
    reach = {member: np.zeros(len(population)) for member in loosest.members}
    broken = 0

    for _ in range(draws):
        drawn = rng.integers(len(population), size=CERTIFYING)
        columns = {name: getattr(population, name)[drawn] for name in ("labels", "splits", "answers", "probs")}
        cascade = certify(front, replace(population, items=items, **columns))

        routing = route(cascade, population)
        broken += (routing.answer != population.labels).mean() > front.epsilon
        for number, tier in enumerate(cascade.tiers):
            for member in tier.members:
                reach[member] += (routing.tier >= number) / draws

    is_gated = loosest.tiers[0].rule.startswith("gate:")
    return Outcome(reach, broken / draws, loosest.in_words + (" (gated)" if is_gated else ""))


def relative_costs(
    outcomes: Mapping[Any, Outcome], runners: Mapping[str, Runner | None], x: np.ndarray, batch_size: int
) -> dict[Any, float]:
    """Return the CPU time of each outcome on the population `x`, as a share of the reference model's."""
    jobs = {"reference": (runners["large"], timing_sample(x))}
    for outcome in outcomes.values():
        for member, reach in outcome.reach.items():
            # A model that few rows reach adds little to the cost, so fewer rows time it.
            rows = timing_sample(x[reach >= reach.max() / 2], TIMED_ROWS if reach.mean() > 0.2 else TIMED_ROWS // 4)
            jobs.setdefault((outcome.cascade, member), (runners[member], rows))

    seconds = cpu_seconds(jobs, batch_size)
    return {
        key: sum(reach.mean() * seconds[outcome.cascade, member] for member, reach in outcome.reach.items())
        / seconds["reference"]
        for key, outcome in outcomes.items()
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--splits", type=int, default=3)
    parser.add_argument("--draws", type=int, default=100, help="certificates for each split")
    parser.add_argument("--only", nargs="+", choices=list(CASES), default=list(CASES))
    parser.add_argument("--json", type=Path)
    args = parser.parse_args()

    print(
        f"{'reference':<14}{'differs':>8} {'students':<9}{'batch 1':>8}{f'batch {BATCH}':>9}{'range':>11}{'early':>7}"
        f"{'wrong':>7}  most frequent cascade"
    )
    records = []
    for name in args.only:
        with tempfile.TemporaryDirectory() as scratch, threadpool_limits(1), ExitStack() as resources:
            experiment = Experiment(CASES[name](args.data.resolve(), Path(scratch)), Path(scratch), resources)
            make_importable(Path(scratch))  # for the files of gates
            results = pd.DataFrame(row for seed in range(args.splits) for row in experiment.run_split(seed, args.draws))

        for (epsilon, label), group in results.groupby(["epsilon", "students"], sort=False):
            spread = f"{group.cost.min():.2f}-{group.cost.max():.2f}"
            print(
                f"{name:<14}{epsilon:>8.0%} {label:<9}{group.cost_alone.mean():>8.3f}{group.cost.mean():>9.3f}"
                f"{spread:>11}{group.early.mean():>7.0%}{group.broken.mean():>7.1%}  {group.cascade.mode()[0]}",
                flush=True,
            )
        records += results.assign(reference=name).to_dict("records")

    if args.json is not None:
        args.json.write_text(json.dumps(records, indent=1))


if __name__ == "__main__":
    main()

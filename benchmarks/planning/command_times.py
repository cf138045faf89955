"""Time the commands and the Python entry points on one project, beside another checkout of coe.

    python -m benchmarks.planning.command_times [--against CHECKOUT] [--rows 1500 15000] [--only STEP ...] [--json OUT]

The project has three scikit-learn models, two CPU types and autoscaling, under a 14-day trace with a mean of 20,000/s.
The figures are CPU seconds on one thread. Those of commands include their imports. A step's floor is the time to import
its libraries, and to run the models if it has to.
"""

from __future__ import annotations

import argparse
import compileall
import os
import resource
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import skops.io
from sklearn.datasets import make_classification
from sklearn.ensemble import ExtraTreesClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.neural_network import MLPClassifier

from benchmarks.figures import publish
from coe.errors import GateExceeded

ROOT = Path(__file__).parents[2]
TRAINING_ROWS = 4_000
BINS_PER_DAY = 144

SETTINGS = """
defaults: 2
models: {linear: linear.skops, network: network.skops, trees: trees.skops}
data: rows.csv
machines: [aws/c7i.large, aws/c7i.2xlarge]
promise: {accuracy: within 2% of trees, p99: 200 ms, load: {file: traffic.csv, mean: 20000/s, unit: count}}
service: {scaling: true}
"""
LOAD_MODELS = """
import time, pandas, skops.io
rows = pandas.read_csv("rows.csv")
x, y = rows.drop(columns="label").to_numpy(), rows["label"].to_numpy()
names = ("linear", "network", "trees")
models = [(n, skops.io.load(f"{n}.skops", skops.io.get_untrusted_types(file=f"{n}.skops"))) for n in names]
"""
FIT = 'model = coe.CascadeClassifier(models, reference="trees", max_loss=0.02, prefit=True).fit(x, y)'


def timed(setup: str, statement: str) -> list[str]:
    """Return the arguments of a Python process that prints the CPU time of one statement."""
    return [
        "-c",
        f"{LOAD_MODELS}\n{setup}\nstart = time.process_time()\n{statement}\nprint(time.process_time() - start)",
    ]


class Step(NamedTuple):
    """The arguments of a Python process, the name of its floor, and whether it prints its own time."""

    arguments: list[str]
    floor: str
    times_itself: bool = False


def command(line: str, floor: str = "imports") -> Step:
    """Return the step of a command line."""
    return Step(["-m", "coe", *line.split()], floor)


FLOORS = {
    "python": Step(["-c", "pass"], ""),
    "imports": Step(["-c", "import numpy, pydantic, scipy.special, typer, yaml"], ""),
    "models": Step(["-c", f"{LOAD_MODELS}\nfor _, model in models: model.predict_proba(x)"], ""),
    "predict": Step(timed("", "for _, model in models: model.predict_proba(x)"), "", times_itself=True),
}
STEPS = {
    "coe --help": command("--help", "python"),
    "first coe check": command("check", "models"),
    "second coe check": command("check"),
    "coe plan": command("plan"),
    "what-if of one price": command("plan --what-if aws/c7i.large=0.07"),
    "coe check --svg": command("check --svg front.svg"),
    "coe check --svg, again": command("check --svg front.svg"),
    "coe plan --details": command("plan --details"),
    "coe simulate": command("simulate --seconds 5"),
    "coe score": command("score rows.csv --out scored.csv --certified --local", "models"),
    "Project.predict": Step(timed("import coe", "coe.open('.').predict(x)"), "predict", times_itself=True),
    "CascadeClassifier.fit": Step(timed("import coe; coe.CascadeClassifier", FIT), "predict", times_itself=True),
    "CascadeClassifier.predict": Step(timed(f"import coe\n{FIT}", "model.predict(x)"), "predict", times_itself=True),
}


def write_project(folder: Path, rows: int) -> None:
    """Write the models, the rows and the trace."""
    x, y = make_classification(
        TRAINING_ROWS + rows, 16, n_informative=12, n_classes=6, n_clusters_per_class=1, class_sep=1.6, random_state=0
    )
    models = {
        "linear": LogisticRegression(max_iter=500),
        "network": MLPClassifier((32,), max_iter=60, early_stopping=True, random_state=0),
        "trees": ExtraTreesClassifier(150, min_samples_leaf=2, random_state=0),
    }

    folder.mkdir()
    for name, model in models.items():
        skops.io.dump(model.fit(x[:TRAINING_ROWS], y[:TRAINING_ROWS]), folder / f"{name}.skops")
    pd.DataFrame(x[TRAINING_ROWS:]).add_prefix("x").assign(label=y[TRAINING_ROWS:]).to_csv(
        folder / "rows.csv", index=False
    )

    days = np.arange(14 * BINS_PER_DAY) / BINS_PER_DAY
    counts = (1.6 + np.sin(2 * np.pi * days)) * np.random.default_rng(0).lognormal(0, 0.1, len(days))
    times = pd.date_range("2026-01-05", periods=len(days), freq="10min", tz="UTC")
    pd.DataFrame({"time": times, "requests": (1000 * counts).round()}).to_csv(folder / "traffic.csv", index=False)
    (folder / "coe.yaml").write_text(SETTINGS)


def cpu_seconds(step: Step, folder: Path, checkout: Path) -> float:
    """Run a step with a checkout's code, and return its CPU time."""
    environment = os.environ | {"PYTHONPATH": str(checkout), "COE_AGREE": "1", "OMP_NUM_THREADS": "1"}

    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(
        [sys.executable, *step.arguments], cwd=folder, env=environment, capture_output=True, text=True
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)

    if done.returncode not in (0, GateExceeded.exit_code):  # a short simulation may miss the SLO
        raise RuntimeError(f"{step.arguments} has failed in {checkout}:\n{done.stderr}")
    if step.times_itself:
        return float(done.stdout.split()[-1])
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def warm_up(checkout: Path) -> None:
    """Compile a checkout's modules, search and simulator, which an installation does only once."""
    compileall.compile_dir(checkout / "coe", quiet=1)

    with tempfile.TemporaryDirectory() as scratch:
        project = Path(scratch, "project")
        write_project(project, rows=600)
        for name in ("first coe check", "coe simulate", "CascadeClassifier.fit"):
            cpu_seconds(STEPS[name], project, checkout)


def measure(rows: int, checkouts: list[Path], names: list[str]) -> list[dict[str, object]]:
    """Return a row for each step. The checkouts take turns, each in its own copy of the project."""
    with tempfile.TemporaryDirectory() as scratch:
        project = Path(scratch, "project")
        write_project(project, rows)
        folders = [shutil.copytree(project, Path(scratch, f"copy-{number}")) for number in range(len(checkouts))]
        floors_s = {name: cpu_seconds(step, project, ROOT) for name, step in FLOORS.items()}

        results = []
        for name in names:
            step = STEPS[name]
            own_s, *others_s = (cpu_seconds(step, *place) for place in zip(folders, checkouts, strict=True))
            other = {"other checkout, s": others_s[0], "ratio": own_s / others_s[0]} if others_s else {}
            results.append({"rows": rows, "step": name, "floor, s": floors_s[step.floor], "s": own_s, **other})
        return results


def main() -> None:
    """Print the times."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    parser.add_argument("--rows", type=int, nargs="+", default=[1_500, 15_000])
    parser.add_argument("--only", nargs="+", choices=STEPS, default=list(STEPS), metavar="STEP")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    checkouts = [ROOT, *([] if args.against is None else [args.against.resolve()])]
    for checkout in checkouts:
        warm_up(checkout)

    results = [result for rows in args.rows for result in measure(rows, checkouts, args.only)]
    publish("CPU time of commands", results, args.json)


if __name__ == "__main__":
    main()

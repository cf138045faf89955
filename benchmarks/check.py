"""The time of `coe check` from nothing, and again after an edit, with 10,000 rows and five scikit-learn models.

    python -m benchmarks.check --data FOLDER [--json OUT]

FOLDER holds train.csv.gz of the UCI letters. Five models learn from 6,000 of its rows; the other 10,000 are the project's data.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import skops.io
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.neighbors import KNeighborsClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from sklearn.svm import SVC
from sklearn.tree import DecisionTreeClassifier

from benchmarks.figures import publish
from coe.data.dataset import read_data

LEARNT = 6_000
MODELS = {
    "logistic": make_pipeline(StandardScaler(), LogisticRegression(max_iter=300)),
    "tree": DecisionTreeClassifier(random_state=0),
    "knn": KNeighborsClassifier(),
    "forest": RandomForestClassifier(100, random_state=0),
    "svm": make_pipeline(StandardScaler(), SVC(C=10)),
}
PROJECT = """\
models: {logistic: logistic.skops, tree: tree.skops, knn: knn.skops, forest: forest.skops, svm: svm.skops}
data: letters.csv
machines: [aws/c7i.large, aws/c7i.xlarge]
promise: {accuracy: within 1% of best, p99: 200 ms, load: 1500/s}
"""
EDITS = {
    "again": ("", ""),
    "twice the load": ("1500/s", "3000/s"),
    "another price": ("aws/c7i.large", "{aws/c7i.large: 0.05}"),
    "a model less": (", knn: knn.skops", ""),
    "and back": ("tree: tree.skops", "tree: tree.skops, knn: knn.skops"),
}


def write_project(letters: Path, folder: Path) -> None:
    """Models that learnt from the first rows, the others as data, and a coe.yaml."""
    rows = read_data(letters, sample="traffic")
    names = np.array(rows.classes)[rows.y]
    for name, model in MODELS.items():
        model.fit(rows.x[:LEARNT], names[:LEARNT])
        skops.io.dump(model, folder / f"{name}.skops")
    header = ",".join([*(f"f{number}" for number in range(rows.x.shape[1])), "label"])
    lines = [
        f"{','.join(map(str, x))},{y}"
        for x, y in zip(rows.x[LEARNT:].astype(int).tolist(), names[LEARNT:], strict=True)
    ]
    (folder / "letters.csv").write_text("\n".join([header, *lines, ""]))
    (folder / "coe.yaml").write_text(PROJECT)


def checked(what: str, folder: Path) -> dict[str, object]:
    """One `coe check` in a process of its own, as it is typed. On a busy machine its processor time says more than the clock."""
    started, before = time.perf_counter(), os.times()
    subprocess.run([sys.executable, "-m", "coe.cli.main", "check", str(folder)], check=True, capture_output=True)
    after = os.times()
    busy_s = after.children_user + after.children_system - before.children_user - before.children_system
    return {"check": what, "seconds": time.perf_counter() - started, "of a processor": busy_s}


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_project(args.data / "train.csv.gz", folder)
        found = [checked("from nothing", folder)]
        for edit, (old, new) in EDITS.items():
            text = (folder / "coe.yaml").read_text()
            (folder / "coe.yaml").write_text(text.replace(old, new, 1) if old else text)
            found.append(checked(edit, folder))
    publish("check", found, args.json)


if __name__ == "__main__":
    main()

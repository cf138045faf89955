"""`vision_cifar10`: the classes that 18 models predict for 5,000 of CIFAR-10's test images."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from benchmarks.datasets.dataset import DataSet, Downloads, Repository, read_subset
from benchmarks.datasets.formats import read_json, write_csv

PREDICTIONS = Repository(
    "modestyachts/CIFAR-10.1",
    "d9982abb0bfc4846b8d13a11e66b887d946205d0",
    "MIT",
    "Predictions for CIFAR-10's test set (Recht, Roelofs, Schmidt and Shankar, 2018)",
)
LABEL_ERRORS = Repository(
    "cleanlab/label-errors",
    "6d5d6b31a13216290afc40e5c6319399c4d15c06",
    "Apache-2.0",
    "The original labels and file names of test sets (Northcutt, Athalye and Mueller, 2021)",
)
LABELS_PATH = "original_test_labels/cifar10_test_set_original_labels.npy"


def convert(downloads: Downloads, folder: Path) -> None:
    rows = np.array(read_subset("cifar10"), dtype=np.int32)
    labels = np.load(downloads[LABEL_ERRORS][LABELS_PATH], allow_pickle=False)
    np.savez_compressed(folder / "labels.npz", label=labels[rows].astype(np.uint8), test_index=rows)

    files = downloads[PREDICTIONS]
    models = [Path(path).name.removesuffix("_predictions.json") for path in files]
    classes = np.array([np.ravel(read_json(local)) for local in files.values()], dtype=np.int8).T
    np.savez_compressed(folder / "label_only.npz", models=np.array(models), cls=classes[rows])
    write_csv(folder / "models.csv", [{"model": model} for model in models])


DATA_SET = DataSet("vision_cifar10", (PREDICTIONS, LABEL_ERRORS), convert)

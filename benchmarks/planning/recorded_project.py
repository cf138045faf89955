"""A project that replays the predictions of ImageNet models, with their 1,000 classes folded into ten.

Real models make the search certify many cascades of up to four tiers, which made-up ones do not.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import yaml

ROWS = 6000
CLASSES = 10
GPU_SPEEDS = {"T4": 0.3, "L4": 0.55}
"""Assumed, relative to an RTX 3090."""

MODEL = """

_{name} = np.load(Path(__file__).with_name("{name}.npy"))


def {name}(x):
    return _{name}[np.asarray(x)[:, 0].astype(int)]
"""


class Network(NamedTuple):
    """A recorded model, with its approximate speeds on an RTX 3090 and on a vCPU."""

    recording: str
    gpu_per_s: float
    vcpu_per_s: float
    launch_ms: float

    def timings(self) -> dict[str, dict[int, str]]:
        """Return the model's entry in `timings`."""
        timings = {"core": {1: f"{1000 / self.vcpu_per_s:.2f} ms", 8: f"{7000 / self.vcpu_per_s:.2f} ms"}}
        for gpu, speed in GPU_SPEEDS.items():
            item_ms = 1000 / self.gpu_per_s / speed
            timings[gpu] = {size: f"{max(self.launch_ms, 1 + size * item_ms):.3f} ms" for size in (1, 4, 16, 64)}
        return timings


NETWORKS = {
    "large": Network("keras/nasnetlarge", 307, 2.1, 22),
    "resnet50": Network("pytorch/resnet50", 3219, 17, 5),
    "mobilenet": Network("keras/mobilenetV2", 8630, 47, 4),
    "inception": Network("keras/inceptionv3", 2349, 11, 8),
    "resnet18": Network("pytorch/resnet18", 9260, 32, 2),
    "resnet101": Network("pytorch/resnet101", 2000, 10, 10),
}


def write_recorded_project(folder: Path, imagenet: Path, models: int, machines: Sequence[str]) -> None:
    """Write a project with the first of `NETWORKS`, from the data set `vision_imagenet`."""
    networks = dict(list(NETWORKS.items())[:models])
    top5 = np.load(imagenet / "top5.npz")
    labels = np.load(imagenet / "labels.npz")["label"]
    rows = np.random.default_rng(0).permutation(len(labels))[:ROWS]

    folder.mkdir(parents=True)
    for name, network in networks.items():
        column = list(top5["models"]).index(network.recording)
        np.save(folder / f"{name}.npy", _folded(top5["cls"][rows, column], top5["prob"][rows, column]))

    functions = "".join(MODEL.format(name=name) for name in networks)
    (folder / "recorded.py").write_text(f"from pathlib import Path\n\nimport numpy as np{functions}")

    # A column of consecutive integers would be taken for an ID.
    lines = (f"{row + 0.25},{np.sin(row):.4f},c{label % CLASSES}\n" for row, label in enumerate(labels[rows]))
    (folder / "rows.csv").write_text("n,k,label\n" + "".join(lines))

    settings = {
        "models": {name: f"recorded:{name}" for name in networks},
        "timings": {name: network.timings() for name, network in networks.items()},
        "data": "rows.csv",
        "machines": list(machines),
        "promise": {"accuracy": "within 1% of large", "p99": "300 ms", "load": "2000/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def _folded(classes: np.ndarray, probabilities: np.ndarray) -> np.ndarray:
    """Return the probabilities of the folded classes. What the top five leave is spread evenly."""
    folded = np.zeros((len(classes), CLASSES), np.float32)
    np.add.at(folded, (np.arange(len(classes))[:, np.newaxis], classes % CLASSES), probabilities)
    folded += np.maximum(1e-5, 1 - folded.sum(axis=1, keepdims=True)) / CLASSES
    return folded / folded.sum(axis=1, keepdims=True)

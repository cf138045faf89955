"""Synthetic rows of every input type, and the files in which users keep them."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np
import pandas as pd
from PIL import Image

from coe.types.label_sets import set_classes

LABELS = ("billing", "urgent")
CLASSES = {"names": ("billing", "shipping", "technical"), "binary": (0, 1), "multi_label": set_classes(LABELS)}
NUMBERS = ("income", "debt", "tenure", "visits", "returns", "rating")
CITIES = ("Lima", "Oslo", "Zürich")
WORDS = tuple(f"{stem}{number}" for stem in ("pay", "box", "bug") for number in range(10))
IMAGE_SIZE = 8

TRAINING = slice(0, 600)
HELD_OUT = slice(600, 1600)
"""The rows of the project's `data`."""
UNSEEN = slice(1600, 2700)
"""The rows of a table to score."""


@dataclass(frozen=True)
class Rows:
    """Labeled rows.

    Attributes:
        inputs: The type of input.
        classes: The class names.
        x: A data frame, or for images an array (n, channels, height, width) of values from 0 to 1.
        y: The class indices.
        positions: The position of each row among all rows.
    """

    inputs: str
    classes: tuple
    x: pd.DataFrame | np.ndarray
    y: np.ndarray
    positions: np.ndarray

    def __getitem__(self, part: slice) -> Rows:
        return Rows(self.inputs, self.classes, self.x[part], self.y[part], self.positions[part])

    @property
    def labels(self) -> np.ndarray:
        return np.array(self.classes)[self.y]

    @property
    def is_multi_label(self) -> bool:
        return self.classes == CLASSES["multi_label"]

    @property
    def targets(self) -> np.ndarray:
        """The labels, or for sets one column per label. The bits of a set's index are its labels."""
        return np.column_stack([self.y % 2, self.y // 2]) if self.is_multi_label else self.labels

    def answers_of(self, scores: np.ndarray) -> np.ndarray:
        """Return the class indices for a model's probabilities."""
        return (scores >= 0.5) @ np.array([1, 2]) if self.is_multi_label else scores.argmax(axis=1)

    @property
    def ids(self) -> list[str]:
        return [f"r{position:04}" for position in self.positions]

    @property
    def customers(self) -> list[str]:
        return [f"c{position // 2}" for position in self.positions]


@cache
def make_rows(inputs: str, classes: str) -> Rows:
    """Return rows that a model classifies correctly about 19 times in 20."""
    rng = np.random.default_rng(0)
    names = CLASSES[classes]
    count = UNSEEN.stop
    y = rng.integers(min(3, len(names)), size=count)

    signal = rng.normal(size=(count, len(NUMBERS))) + 1.8 * (np.arange(len(NUMBERS)) % 3 == y[:, None])
    topics = np.where(rng.random((count, 12)) < 0.55, y[:, None], rng.integers(3, size=(count, 12)))
    make_inputs = {
        "numbers": lambda: _numbers(signal),
        "records": lambda: _records(signal, topics[:, 0], rng),
        "text": lambda: _texts(topics, rng),
        "images": lambda: _images(signal),
        "positions": lambda: pd.DataFrame({"position": np.arange(count)}),
    }
    first_class = int(classes == "multi_label")  # every row has one label or both
    return Rows(inputs, names, make_inputs[inputs](), first_class + y, np.arange(count))


def _numbers(signal: np.ndarray) -> pd.DataFrame:
    # Only the training rows keep all digits, so that no other value lies exactly on a tree's split point.
    values = signal.round(3)
    values[TRAINING] = signal[TRAINING]
    return pd.DataFrame(values, columns=NUMBERS)


def _records(signal: np.ndarray, cities: np.ndarray, rng: np.random.Generator) -> pd.DataFrame:
    """Return numbers and a category, both with missing values."""
    frame = _numbers(signal).assign(city=np.array(CITIES)[cities])
    for column in ("rating", "city"):
        frame[column] = frame[column].mask(rng.random(len(frame)) < 0.05)
    return frame


def _texts(topics: np.ndarray, rng: np.random.Generator) -> pd.DataFrame:
    words = np.array(WORDS)[10 * topics + rng.integers(10, size=topics.shape)]
    return pd.DataFrame({"text": [" ".join(row) for row in words]})


def _images(signal: np.ndarray) -> np.ndarray:
    """Return images in which each number is the brightness of one color in the upper or lower half."""
    levels = (100 + 25 * signal).round().clip(0, 255).reshape(-1, 2, 3).transpose(0, 2, 1)
    pixels = levels.repeat(IMAGE_SIZE // 2, axis=2)[..., None].repeat(IMAGE_SIZE, axis=3)
    return pixels.astype(np.float32) / 255


def write_rows(rows: Rows, stem: Path, file_format: str, *, has_labels: bool, has_groups: bool) -> Path:
    """Write rows in a format, and return the file or folder."""
    if file_format == "folders":
        folders = rows.labels.astype(str) if has_labels else [""] * len(rows.y)
        _write_images(rows, [stem / folder / f"{name}.png" for folder, name in zip(folders, rows.ids, strict=True)])
        return stem

    if file_format == "npz":
        arrays = {"x": np.asarray(rows.x, dtype=np.float32)}
        if has_labels:
            arrays["y"] = rows.targets
        if has_labels and rows.is_multi_label:
            arrays["classes"] = LABELS
        if has_groups:
            arrays["customer"] = rows.customers
        np.savez(stem.with_suffix(".npz"), **arrays)
        return stem.with_suffix(".npz")

    if rows.inputs == "images":
        frame = pd.DataFrame({"photo": [f"photos/{name}.png" for name in rows.ids]})
        _write_images(rows, [stem.parent / path for path in frame["photo"]])
    else:
        frame = rows.x.copy()

    frame.insert(0, "id", rows.ids)
    if has_groups:
        frame.insert(1, "customer", rows.customers)
    if has_labels:
        frame["label"] = rows.labels
    return _write_table(frame, stem, file_format)


def _write_table(frame: pd.DataFrame, stem: Path, file_format: str) -> Path:
    if file_format == "tsv_parts":
        stem.mkdir()
        (stem / "_SUCCESS").touch()
        frame[:700].to_csv(stem / "part-00000.tsv.gz", sep="\t", index=False)
        frame[700:].to_csv(stem / "part-00001.tsv.gz", sep="\t", index=False)
        return stem

    path = stem.with_suffix(f".{file_format}")
    writers = {
        "csv": lambda: frame.to_csv(path, index=False),
        "parquet": lambda: frame.to_parquet(path, index=False),
        "jsonl": lambda: frame.to_json(path, orient="records", lines=True),
        "xlsx": lambda: frame.to_excel(path, index=False),
    }
    writers[file_format]()
    return path


def _write_images(rows: Rows, paths: list[Path]) -> None:
    pixels = (255 * rows.x).round().astype(np.uint8).transpose(0, 2, 3, 1)
    for image, path in zip(pixels, paths, strict=True):
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(image).save(path)

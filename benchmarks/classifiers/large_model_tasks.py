"""The projects of `benchmarks.classifiers.large_models`: one large model each, its rows, and a guarantee."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd
import yaml

from deployments.photos import sample_images

MACHINES = ["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g5.xlarge", "aws/g6.xlarge"]
LOAD = {"p99": "500 ms", "load": "5000/s"}
ROWS_FILE = "rows.csv"

BART = {"zero-shot": "facebook/bart-large-mnli", "revision": "d7645e127eaf1aefc7862fd59a17a5aa8558b8ce"}
TOXIC_BERT = {"transformers": "unitary/toxic-bert", "revision": "4d6c22e74ba2fdd26bc4f7238f50766b045a0d94"}
VIT = {"transformers": "google/vit-base-patch16-224", "revision": "3f49326eb077187dfe1c2a2bb15fbd74e6ab91e3"}
FLOAT16 = {"precision": "float16"}

REPLAY = """import json
from pathlib import Path

ANSWERS = json.loads(Path(__file__).with_name("answers.json").read_text())


def large(x):
    return [ANSWERS[str(row[0])] for row in x]
"""

Settings = dict[str, Any]


def sentiment(data: Path, folder: Path) -> Settings:
    """BART as a zero-shot classifier of review sentences."""
    rows = _sample(data / "text_teachers/review_sentences.csv.gz", 1250)
    rows.assign(label=rows.label.str.lower()).to_csv(folder / ROWS_FILE, columns=["text", "label"], index=False)
    return _text_settings(BART | FLOAT16, {"differs": "at most 2%"}, classes=["negative", "positive"])


def topics(data: Path, folder: Path) -> Settings:
    """BART as a zero-shot classifier of headlines."""
    rows = _sample(data / "text_headlines/headlines.csv.gz", 800)
    rows.to_csv(folder / ROWS_FILE, columns=["text"], index=False)
    return _text_settings(BART | FLOAT16, {"differs": "at most 10%"}, classes=sorted(set(rows.topic)))


def banking(data: Path, folder: Path) -> Settings:
    """GPT-4's recorded answers to Banking77, in a function that is assumed to take 10 ms of an L40S."""
    rows = _sample(data / "text_teachers/banking77_llm_answers.csv.gz", 4000)
    rows = rows[rows.gpt4 != "unknown"]
    rows.assign(label=rows.category).to_csv(folder / ROWS_FILE, columns=["text", "label"], index=False)
    (folder / "answers.json").write_text(json.dumps(dict(zip(rows.text, rows.gpt4, strict=True))))
    (folder / "recorded.py").write_text(REPLAY)

    promise = {"differs": "at most 5%", "p99": "2 s", "load": "1000/s"}
    return _text_settings("recorded:large", promise, classes=sorted({*rows.category, *rows.gpt4})) | {
        "machines": ["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6e.xlarge"],
        "timings": {"large": {"core": {1: "30 s"}, "L40S": {1: "30 ms", 32: "320 ms"}}},
    }


def toxicity(data: Path, folder: Path) -> Settings:
    """A moderation model on comments, with a limit on the toxic ones that the cascade may miss."""
    _sample(data / "text_goemotions/train.csv.gz", 3000).to_csv(folder / ROWS_FILE, columns=["text"], index=False)
    promise = {"differs": "at most 2%", "each_class": {"toxic": "within 10 points"}, "load": "20000/s"}
    return _text_settings(TOXIC_BERT | FLOAT16, promise) | {"multi_label": {"toxic": 0.5, "insult": 0.5}}


def photos(data: Path, folder: Path) -> Settings:
    """ViT-B on one photo each of 500 of ImageNet's classes."""
    sample_images.download(data / "photos")
    (folder / "images").mkdir(exist_ok=True)
    for path in sample_images.choose(data / "photos", 500, 500):
        shutil.copyfile(path, folder / "images" / path.name)

    return {
        "models": {"large": VIT | FLOAT16},
        "data": "images",
        "machines": MACHINES,
        "promise": LOAD | {"differs": "at most 10%", "load": "2000/s"},
    }


TASKS: dict[str, Callable[[Path, Path], Settings]] = {
    task.__name__: task for task in (sentiment, topics, banking, toxicity, photos)
}


def write_project(task: str, data: Path, folder: Path) -> None:
    """Write a task's rows and its `coe.yaml`. The results that `coe` has cached in the folder stay."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "coe.yaml").write_text(yaml.safe_dump(TASKS[task](data, folder), sort_keys=False))


def _sample(path: Path, count: int) -> pd.DataFrame:
    rows = pd.read_csv(path, keep_default_na=False)
    rows["text"] = rows.text.str.split().str.join(" ")
    return rows[~rows.text.str.lower().duplicated()].sample(count, random_state=1)


def _text_settings(model: object, promise: Settings, **data_keys: object) -> Settings:
    return {
        "models": {"large": model},
        "data": {"file": ROWS_FILE, "text": "text", **data_keys},
        "machines": MACHINES,
        "promise": LOAD | promise,
    }

"""Models that classify bank customers' questions, and their held-out data.

    python models.py        # after `make bench-data ONLY=text_banking77`; COE_DATA names another data folder

Banking77 has 13,072 distinct questions in 77 classes. The models train on 5,000; the rest is the `data` of `coe.yaml`. Three
models are linear in word or character n-grams. The fourth is a linear head on a sentence encoder from the Hugging Face Hub.
"""

from __future__ import annotations

import csv
import gzip
import os
import shlex
import sys
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import skops.io
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.pipeline import make_pipeline

from coe.members.students.logistic import logistic_regression

HERE = Path(__file__).parent
DEFAULT_DATA = HERE.resolve().parents[1] / ".cache/data"
TRAINED_ON = 5000
ENCODER = {
    "pretrained_model_name_or_path": "sentence-transformers/all-MiniLM-L6-v2",
    "revision": "1110a243fdf4706b3f48f1d95db1a4f5529b4d41",
}
AT_ONCE = 64

VIEWS = {
    "words": TfidfVectorizer(sublinear_tf=True),
    "pairs": TfidfVectorizer(sublinear_tf=True, ngram_range=(1, 2)),
    "pieces": TfidfVectorizer(sublinear_tf=True, analyzer="char_wb", ngram_range=(2, 4)),
}


@cache
def loaded() -> tuple[Any, Any, Any]:
    """The encoder's tokenizer and network, and the linear model's weights."""
    from transformers import AutoModel, AutoTokenizer

    head = np.load(HERE / "encoder.npz") if (HERE / "encoder.npz").exists() else None
    return AutoTokenizer.from_pretrained(**ENCODER), AutoModel.from_pretrained(**ENCODER).eval(), head


def encoded(texts: Sequence[str]) -> np.ndarray:
    """(texts, 384): the mean over the words' vectors, of length 1."""
    import torch

    tokenizer, network, _ = loaded()
    parts = []
    for start in range(0, len(texts), AT_ONCE):
        words = tokenizer(list(texts[start : start + AT_ONCE]), padding=True, truncation=True, return_tensors="pt")
        with torch.inference_mode():
            vectors, there = network(**words).last_hidden_state, words["attention_mask"][..., None]
        parts.append(torch.nn.functional.normalize((vectors * there).sum(1)).numpy())
    return np.concatenate(parts)


def encoder(batch: np.ndarray) -> np.ndarray:
    """(questions, 77): the probability of each kind."""
    head = loaded()[2]
    scores = encoded(batch[:, 0].tolist()) @ head["weights"].T + head["bias"]
    powers = np.exp(scores - scores.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)


def main() -> int:
    """Write the models and questions.csv; 77 where the data are not there."""
    folder = Path(os.environ.get("COE_DATA", DEFAULT_DATA)) / "text_banking77"
    if not folder.is_dir():
        remedy = f"make bench-data ONLY={folder.name} DATA={shlex.quote(str(folder.parent.resolve()))}"
        print(f"{folder} does not exist; in the checkout, run: {remedy}", file=sys.stderr)
        return 77
    questions: dict[str, str] = {}
    for name in ("train", "test"):
        with gzip.open(folder / f"{name}.csv.gz", "rt", encoding="utf-8", newline="") as file:
            questions |= {row["text"].strip(): row["category"] for row in csv.DictReader(file)}
    rows = list(questions.items())
    order = np.random.default_rng(77).permutation(len(rows))
    seen, held_back = ([rows[i] for i in part] for part in np.split(order, [TRAINED_ON]))
    texts, kinds = zip(*seen, strict=True)
    for name, view in VIEWS.items():
        model = make_pipeline(view, logistic_regression(inverse_penalty=20, max_iter=60))
        skops.io.dump(model.fit(texts, kinds), HERE / f"{name}.skops")
    head = logistic_regression(inverse_penalty=10, max_iter=300).fit(encoded(texts), kinds)
    np.savez(HERE / "encoder.npz", weights=head.coef_, bias=head.intercept_)
    with open(HERE / "questions.csv", "w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([("text", "label"), *held_back])
    return 0


if __name__ == "__main__":
    sys.exit(main())

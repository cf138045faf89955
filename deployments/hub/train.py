"""Train a head for each encoder in `coe.yaml` on 40% of the labeled texts, and hold out the rest for `coe check`.

python train.py texts.csv       # two columns: the text, then its label
"""

from __future__ import annotations

import sys
from pathlib import Path

import pandas as pd
import skops.io
import yaml
from sentence_transformers import SentenceTransformer
from sklearn.model_selection import train_test_split

from coe.members.students.logistic import logistic_regression

HERE = Path(__file__).parent


def main(file: str) -> None:
    """Write the heads and rest.csv."""
    rows = pd.read_csv(file, header=0, names=["text", "label"]).drop_duplicates("text")
    train, rest = train_test_split(rows, train_size=0.4, stratify=rows["label"], random_state=0)
    rest.to_csv(HERE / "rest.csv", index=False)
    for model in yaml.safe_load((HERE / "coe.yaml").read_text())["models"].values():
        encoder = SentenceTransformer(model["embeddings"], revision=model["revision"])
        head = logistic_regression(inverse_penalty=30, max_iter=300)
        head.fit(encoder.encode(list(train["text"])), list(train["label"]))
        skops.io.dump(head, HERE / model["head"])


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])

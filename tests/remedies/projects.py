"""Small valid projects, which the cases of the remedy table break one key or file at a time."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path

import numpy as np

FOLDER = Path("my project")
"""The tests run outside the project, so a proposed command must name this folder, and quote it."""

FUNCTIONS = """
import numpy as np

def amounts(items):
    return np.array([item["amount"] if isinstance(item, dict) else item[0] for item in items], dtype=float)

def large(items):
    return np.eye(2)[(amounts(items) > 0.7).astype(int)]

def small(items):
    fraud = 1 / (1 + np.exp(-40 * (amounts(items) - 0.69)))
    return np.column_stack([1 - fraud, fraud])

def poor(items):
    return np.eye(2)[(amounts(items) > 0.64).astype(int)]

def score(items):
    return 10 * amounts(items) - 6.5
"""

CLASSIFIERS = """
models: {small: "remedy_models:small", large: "remedy_models:large"}
data: rows.csv
machines: [aws/c7i.large]
cascade: [large]
timings: {small: {core: {1: 1 ms, 8: 2 ms}}, large: {core: {1: 5 ms, 8: 30 ms}}}
promise: {accuracy: within 3% of large, p99: 2 s, load: 5/s}
"""
"""With a written cascade, `coe check` places one candidate instead of dozens."""

GATEWAY = """
models:
  nano: {openai: nano, at: "http://127.0.0.1:9/v1", usd_per_hour: 0.1}
  flash: {openai: flash, at: "http://127.0.0.1:9/v1", usd_per_hour: 0.2}
  pro: {openai: pro, at: "http://127.0.0.1:9/v1", usd_per_hour: 4}
routes:
  gpt-5.5: {ask: [nano, flash], else: pro}
"""
"""`coe check` calls none of these models."""

ROWS = 800
AMOUNTS = np.random.default_rng(0).permutation(np.linspace(0, 1, ROWS)).round(5)
LABELS = np.where(AMOUNTS > 0.7, "fraud", "fine")
TEXTS = np.array([f"order {row} looks {label} to the clerk" for row, label in enumerate(LABELS)])


def table(**columns):
    """Return the columns as CSV."""
    lines = [",".join(columns), *(",".join(map(str, row)) for row in zip(*columns.values(), strict=True))]
    return "\n".join(lines) + "\n"


def traffic(header, cells, *, hours=range(48), start="2026-11-02", separator=","):
    """Return a load file with one row for each hour. `cells` may contain {load}."""
    first = datetime.fromisoformat(start)
    lines = [header]
    for row, hour in enumerate(hours):
        time = str(first + timedelta(hours=hour))
        lines.append(separator.join(filter(None, [time, cells.format(load=2 + row % 3)])))
    return "\n".join(lines) + "\n"


def estimator(*, features=None, labels=LABELS, steps=(), kind="skops"):
    """Return a function that trains a classifier and saves it at a path."""

    def save(path):
        import joblib
        import skops.io
        from sklearn.pipeline import make_pipeline
        from sklearn.tree import DecisionTreeClassifier

        inputs = AMOUNTS[:, None] if features is None else features
        model = make_pipeline(*(step() for step in steps), DecisionTreeClassifier(max_depth=2, random_state=0))
        dump = skops.io.dump if kind == "skops" else joblib.dump
        dump(model.fit(inputs, labels), path)

    return save


def vectorizer():
    """Return a step that turns texts into word counts."""
    from sklearn.feature_extraction.text import CountVectorizer

    return CountVectorizer()


def custom_step():
    """Return a step that refers to a function outside scikit-learn."""
    import copy

    from sklearn.preprocessing import FunctionTransformer

    return FunctionTransformer(copy.copy)


def booster(path):
    """Train a LightGBM model and save it in its own format."""
    import lightgbm

    rows = lightgbm.Dataset(AMOUNTS[:, None], LABELS == "fraud", feature_name=["amount"])
    lightgbm.train({"objective": "binary", "verbose": -1, "learning_rate": 1}, rows, 3).save_model(path)


def write_files(files):
    """Write texts into the project, and call functions with their path in it."""
    for name, content in {
        "remedy_models.py": FUNCTIONS,
        "rows.csv": table(amount=AMOUNTS, label=LABELS),
        **files,
    }.items():
        path = FOLDER / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if callable(content):
            content(path)
        else:
            path.write_text(content)

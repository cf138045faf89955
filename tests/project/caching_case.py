"""Helpers that show which work a project repeats, and which it takes from its cache."""

from __future__ import annotations

from pathlib import Path

import numpy as np

import coe
from coe.project.progress import Activity

MODELS = """
from pathlib import Path
import numpy as np

HERE, ASKED, DRAW = Path(__file__).parent, [], np.random.default_rng(0)

def small(x):
    ASKED.extend(["small"] * len(x))
    return (x[:, 0] > 0.4).astype(int)

def large(x):
    ASKED.extend(["large"] * len(x))
    cut, noise = map(float, (HERE / "model" / "cut.txt").read_text().split())
    return (x[:, 0] + noise * DRAW.normal(size=len(x)) > cut).astype(int)
"""
ROWS = 1000
X = np.arange(ROWS, dtype=np.float32) / ROWS


def write(folder: Path, large: str = '"retrained:large"') -> None:
    (folder / "model").mkdir(exist_ok=True)
    train(folder, 0.48)
    (folder / "retrained.py").write_text(MODELS)
    np.savez(folder / "rows.npz", x=X[:, None], y=(X > 0.5).astype(int))
    (folder / "coe.yaml").write_text(
        f'name: shop\nmodels: {{small: "retrained:small", large: {large}}}\ndata: rows.npz\nmachines: [aws/c7i.large]\n'
    )


def train(folder: Path, cut: float, noise: float = 0.0) -> None:
    (folder / "model" / "cut.txt").write_text(f"{cut} {noise}")


def asked() -> list[str]:
    """A name for each row that a model was asked about since the last call."""
    import retrained  # type: ignore[import-not-found]

    rows, retrained.ASKED[:] = list(retrained.ASKED), []
    return rows


def steps_of(folder: Path) -> list[str]:
    """The steps that take time when the project is checked, but for reading the data."""
    steps: list[str] = []
    coe.open(folder, lambda step, _done, _total: steps.append(step)).check()
    return list(
        dict.fromkeys(step for step in steps if not step.startswith("reading ") and not isinstance(step, Activity))
    )

"""The files of `coe init`: a `coe.yaml` that runs, four small models, and labelled points; or routes between language models.

In a folder that holds models and a table already, only a `coe.yaml` for these.
"""

from __future__ import annotations

import csv
import io
from importlib import resources
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.io.storage.parsing import flow_yaml
from coe.project.file import FILE
from coe.project.folder import default_name
from coe.project.proposal import hub_proposal, proposal

POINTS = 3000


def write_proposal(folder: Path, model: str | None = None) -> str | None:
    """Write a `coe.yaml` for a folder's data and models, or for a Hub model. Return its text, or None without any."""
    if (folder / FILE).exists():
        raise InvalidInput(Problem(str(folder / FILE), "already exists", remedy="choose another folder"))

    text = proposal(folder) if model is None else hub_proposal(folder, model)
    if text is not None:
        text = _name_line(folder) + text
        folder.mkdir(parents=True, exist_ok=True)
        files.write_text(folder / FILE, text)
    return text


def write_starter(folder: Path, *, llm: bool = False, ensemble: bool = False) -> tuple[str, ...]:
    """Write the starter into a folder, which is created if need be; returns the names of its files. Existing files are kept.

    llm: language models behind one address, with a program that plays them, so that no key is needed.
    ensemble: the manual's project, which plans the same models as an ensemble on two GPU types.
    """
    if llm:
        example = resources.files("deployments") / "language-models"
        texts = {name: (example / name).read_text(encoding="utf-8") for name in (FILE, "play.py")}
    else:
        settings = _stored("ensemble.yaml" if ensemble else FILE)
        texts = {FILE: settings, "models.py": _stored("models.py.txt"), "points.csv": _points()}
    texts[FILE] = _name_line(folder) + texts[FILE]

    if there := [name for name in texts if (folder / name).exists()]:
        raise InvalidInput(Problem(str(folder / there[0]), "already exists", remedy="choose another folder"))
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        files.write_text(folder / name, text)
    return tuple(texts)


def _name_line(folder: Path) -> str:
    """Return the key `name`, so that the service stays the same if the folder is renamed or cloned."""
    return f"name: {flow_yaml(default_name(folder.resolve().name))}\n"


def _stored(name: str) -> str:
    return (resources.files("coe.project") / "template" / name).read_text(encoding="utf-8")


def _points() -> str:
    """Points in eight dimensions, half of them near the surface of a ball, labelled inside or outside."""
    rng = np.random.default_rng(0)
    points = rng.normal(size=(POINTS, 8)) * rng.choice([0.3, 0.7, 1.4], size=(POINTS, 1))
    text = io.StringIO()
    rows = csv.writer(text, lineterminator="\n")
    rows.writerow([*(f"x{number}" for number in range(8)), "label"])
    for point in points.round(4):
        rows.writerow([*point.tolist(), "inside" if np.square(point).sum() < 4 else "outside"])
    return text.getvalue()

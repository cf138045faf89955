"""Writes a drawn project as a user would, with recorded predictions and written timings, and plans it."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import yaml

import coe
from coe.cost.machines import name_of
from coe.cost.money import monthly, monthly_invoice_usd
from coe.errors import Infeasible
from tests.support import factories
from tests.support.planning.small_projects import SmallProject

EXTRA_MODEL = "extra"
"""A recorded model that no drawn project has."""

_ROWS = 3000
_ACCURACY = {"small": 0.7, "other": 0.78, "middle": 0.85, EXTRA_MODEL: 0.87, "large": 0.96}
_LOADER = """from pathlib import Path

import numpy as np

PROBABILITIES = np.load(Path(__file__).with_suffix(".npy"))
"""
_MODEL = """

def {name}(rows):
    return PROBABILITIES[np.asarray(rows)[:, 0].astype(int), {column}]
"""


def plan_in_folder(project: SmallProject, folder: Path) -> tuple[float, float]:
    """Write a project's coe.yaml, and return the plan's monthly invoice and the baseline's rent; infinite without."""
    if not folder.exists():
        _write_models(folder)
    (folder / "coe.yaml").write_text(yaml.safe_dump(_settings(project), sort_keys=False))

    try:
        plan = coe.open(folder).plan()
    except Infeasible:
        return math.inf, math.inf
    return monthly_invoice_usd(plan), monthly(plan).single_usd or math.inf


def _write_models(folder: Path) -> None:
    table = factories.table(_ROWS, tuple(_ACCURACY), accuracy=_ACCURACY)
    rows = (f"{number + 0.25},{math.sin(number):.4f},c{label}\n" for number, label in enumerate(table.labels))
    functions = (_MODEL.format(name=name, column=column) for column, name in enumerate(table.members))

    folder.mkdir()
    np.save(folder / "drawn_models.npy", table.probs)
    (folder / "drawn_models.py").write_text(_LOADER + "".join(functions))
    (folder / "rows.csv").write_text("number,noise,label\n" + "".join(rows))


def _settings(project: SmallProject) -> dict[str, Any]:
    timings: dict[str, dict[str, dict[int, str]]] = {}
    for profile in project.profiles.profiles:
        device = "core" if profile.accelerator.startswith("CPU") else profile.accelerator
        times = {timing.batch_size: f"{1000 * timing.latency_p50_s:.4f} ms" for timing in profile.timings}
        timings.setdefault(profile.member, {})[device] = times

    workload = project.workload
    promise: dict[str, Any] = {"accuracy": "within 2% of large", "p99": f"{1000 * workload.latency_s:.2f} ms"}
    promise["load"] = f"{workload.rate_per_s:.3f}/s"
    if project.load is not None:
        mean_per_s = project.load.with_peak(workload.rate_per_s).mean_per_s
        promise["load"] = {"mean": f"{mean_per_s:.3f}/s", "peak": promise["load"]}

    keys = {"usd_per_hour", "quota"}
    return {
        "models": {name: f"drawn_models:{name}" for name in timings},
        "timings": timings,
        "data": "rows.csv",
        "machines": [{name_of(o): o.model_dump(include=keys, exclude_none=True)} for o in project.prices.offers],
        "promise": promise,
        "service": {"scaling": project.load is not None, "access": {"anyone": True}},  # access allows several routers
    }

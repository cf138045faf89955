"""Randomly drawn projects, which must plan no worse than with the old release: with its stored results, and without.

The examples of a release show what its authors thought of. These projects combine settings that nobody chose, and put
the load near the limits of a quota or of fixed replicas. Their models are arithmetic, and their timings are stated.

The later seeds choose between small and large nodes, with a cost limit just above what the old release rents. Every
project must also pass the guide's cost gate against the old release's plan.
"""

from __future__ import annotations

import json
import math
import random
import re
import shutil
from collections.abc import Iterator
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from comparison import Comparison
from facts import EXCEEDED, PRICE, Facts, json_facts, regressions
from released import Scenario
from worker import run_quietly

PROJECTS = 48
FIRST_WITH_LIMITS = 36
LIMITS = ("max_cost", "budget", "only the gate")
KINDS = ("one model", "written cascade", "searched cascade", "student")
CPU_TYPES = ("aws/c7i.large", "gcp/e2-standard-2")
GPU_TYPES = ("aws/g4dn.2xlarge", "azure/NC4as-T4-v3")
GPU_TIMINGS = {1: "28.4 ms", 256: "128 ms"}
GPU_PER_S = 1200
"""The load that one GPU carries with these timings, at the default target utilization."""
TRACE = (0.15, 0.2, 0.3, 0.5, 0.75, 1.0, 1.0, 0.75, 0.5, 0.3, 0.2, 0.15)
"""An hour of load, relative to its peak."""
WORDS = ("app", "box", "card", "desk", "door", "fan", "lamp", "line", "page", "plan", "roof", "seat", "sink", "tap")

MODELS = """
import numpy as np

def _probabilities(score):
    high = 1 / (1 + np.exp(-np.clip(8 * np.asarray(score, dtype=float), -30, 30)))
    return np.stack([high, 1 - high], axis=1)

def small(x):
    return _probabilities(x @ [1, 1, 0.7])

def large(x):
    return _probabilities(x.sum(axis=1))

def reader(texts):
    return _probabilities([1 if "urgent" in str(text) else -1 for text in texts])
"""

_KEYED_BY_MODEL = re.compile(r"\.(small|large|student-)")
"""Fields that are named after a model, and so come and go with the cascade."""

Settings = dict[str, Any]
"""The content of coe.yaml."""


def drawn_scenarios(comparison: Comparison, work: Path) -> Iterator[Scenario]:
    """Yield a scenario for each seed."""
    for seed in range(PROJECTS):
        yield f"drawn-{seed:02d}", partial(_compare_project, comparison, seed, work / f"drawn-{seed:02d}")


def _compare_project(comparison: Comparison, seed: int, folder: Path) -> None:
    settings = write_project(folder, seed)
    with chdir(folder):
        old = observe()
        if seed >= FIRST_WITH_LIMITS and old["exit code"] == "0":
            _add_limit(settings, LIMITS[seed % len(LIMITS)], old)
            Path("coe.yaml").write_text(yaml.safe_dump(settings))
            old = observe()
        if old["exit code"] == "0":
            shutil.copyfile(".coe/plan.yaml", _old_plan_path())
    if old["exit code"] not in ("0", "3"):
        raise RuntimeError(f"the old release rejects the project: {old['error']}")

    upgraded = comparison.new.call(observe, folder=folder)

    shutil.rmtree(folder)
    write_project(folder, seed)
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    cloned = comparison.new.call(observe, folder=folder)

    # Each line names its project, so that a recorded correction excuses no other one.
    for state, new in (("with .coe", upgraded), ("without .coe", cloned)):
        lines = [f"{folder.name}: {line}" for line in regressions(old, new)]
        comparison.add_lines(f"{state}: {json.dumps(settings)} {new['error']}".strip(), lines)


def _add_limit(settings: Settings, limit: str, old: Facts) -> None:
    """Limit the cost to just above that of the old release's plan."""
    if limit == "max_cost":
        settings["service"]["scaling"] = {"max_cost": f"${1.02 * _peak_rent_usd_per_hour():.4f}/h"}
    elif limit == "budget":
        settings["promise"]["budget"] = f"{math.ceil(1.02 * float(old[PRICE]))} USD/month"


def _old_plan_path() -> Path:
    return Path.cwd().with_suffix(".plan.yaml")


def _peak_rent_usd_per_hour() -> float:
    plan = yaml.safe_load(Path(".coe/plan.yaml").read_text(encoding="utf-8"))
    return float(sum(nodes["count"] * nodes["usd_per_hour"] for nodes in plan["nodes"]))


def _exceeded_limit(usd_per_month: float) -> str:
    """Return the cost limit that the current folder's plan exceeds, or an empty string."""
    settings = Path("coe.yaml").read_text(encoding="utf-8")
    for pattern, usd in ((r"max_cost: \$([\d.]+)", _peak_rent_usd_per_hour()), (r"budget: (\d+)", usd_per_month)):
        if (limit := re.search(pattern, settings)) and usd > float(limit[1]):
            return limit[0]
    return ""


def observe() -> Facts:
    """Check the project in the current folder, write its cluster files, and run its gate. Return the facts."""
    from tests.journeys.measurements import fixed_measurements

    with fixed_measurements():
        exit_code, check, messages = run_quietly(["check", "--json"])
        if exit_code == 0:
            exit_code, _, messages = run_quietly(["plan", "--write", "cluster"])
        if exit_code == 0 and _old_plan_path().exists():
            exit_code, _, messages = run_quietly(["plan", "--against", str(_old_plan_path()), "--at-most", "10%"])
    if exit_code != 0:
        error = " ".join(messages.partition("error: ")[2].split())
        return {"exit code": str(exit_code), "error": error[:300]}

    manifest = yaml.safe_load(Path("cluster/rayservice.yaml").read_text(encoding="utf-8"))
    return {
        "exit code": "0",
        "error": "",
        PRICE: f"{json.loads(check)['usd_per_month']:.2f}",
        EXCEEDED: _exceeded_limit(json.loads(check)["usd_per_month"]),
        **{subject: kind for subject, kind in json_facts(check).items() if not _KEYED_BY_MODEL.search(subject)},
        **json_facts(json.dumps(manifest), "rayservice"),
    }


# --- The projects ---


def write_project(folder: Path, seed: int) -> Settings:
    """Write the project of a seed into a new folder, and return its settings."""
    draw = random.Random(seed)
    kind = KINDS[seed % len(KINDS)]
    folder.mkdir()
    (folder / "drawn_models.py").write_text(MODELS)

    row_ms = draw.choice((20, 50, 100))
    settings = _models_and_data(kind, folder, draw)
    settings["timings"]["large"] = {"core": {1: f"{row_ms} ms"}}
    settings["service"] = {"access": {"anyone": True}}

    # The prices are stated, so that a new price list makes no plan more expensive.
    cpu_type = draw.choice(CPU_TYPES)
    settings["machines"] = [{cpu_type: 0.09}]
    peak_per_s = draw.choice((20, 100, 400))

    fleet = draw.choice(("quota", "replicas") if kind == "one model" else ("replicas", "gpus", "cpus", "cpus"))
    if seed >= FIRST_WITH_LIMITS:
        # Four small nodes rent for less than a large one, but their disks and addresses cost more than that saves.
        settings["machines"] = [{"aws/c7i.large": draw.choice((0.077, 0.08))}, {"aws/c7i.2xlarge": 0.357}]
        peak_per_s = round(draw.choice((2600, 5600)) / row_ms) * (1 if kind == "one model" else 4)
    elif fleet == "quota":
        peak_per_s = _add_quota(settings, draw)
    elif fleet == "gpus":
        settings["machines"] = [{draw.choice(GPU_TYPES): 0.55}]
        settings["timings"]["large"]["T4"] = dict(GPU_TIMINGS)
    elif fleet == "replicas":
        replicas = math.ceil(peak_per_s * row_ms / 1000 / draw.choice((0.5, 0.64, 0.72, 0.85)))
        settings["placement"] = {"large": {"machine": cpu_type, "replicas": replicas, "share": 1}}

    shape = draw.choice(("constant", "daily", "trace"))
    if seed >= FIRST_WITH_LIMITS and kind == "one model":
        shape = "constant"  # A varying load favors small nodes, and then no limit is at risk.
    settings["promise"] |= {"p99": draw.choice(("1 s", "2 s")), "load": _load(shape, peak_per_s, folder)}
    if shape != "constant" and draw.random() < 0.8:
        settings["service"]["scaling"] = True

    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    return settings


def _models_and_data(kind: str, folder: Path, draw: random.Random) -> Settings:
    """Write the data of a kind of project, and return its models and its guarantee."""
    if kind == "student":
        texts = (" ".join([*draw.sample(WORDS, 5), draw.choice(("urgent", "calm"))]) for _ in range(1200))
        (folder / "texts.csv").write_text("\n".join(["text", *dict.fromkeys(texts), ""]))
        return {
            "models": {"large": "drawn_models:reader"},
            "data": {"file": "texts.csv", "classes": ["high", "low"]},
            "students": ["ngrams"],
            "timings": {"student-ngrams": {"core": {1: "0.3 ms"}}},
            "promise": {"differs": "at most 2% from large"},
        }

    points = [[round(draw.gauss(0, 1), 4) for _ in range(3)] for _ in range(600)]
    lines = (f"{x},{y},{z},{'high' if x + y + z > 0 else 'low'}\n" for x, y, z in points)
    (folder / "rows.csv").write_text("x,y,z,label\n" + "".join(lines))

    settings: Settings = {
        "models": {"large": "drawn_models:large"},
        "data": "rows.csv",
        "timings": {},
        "promise": {"accuracy": "within 5% of large"},
    }
    if kind != "one model":
        settings["models"]["small"] = "drawn_models:small"
        settings["timings"]["small"] = {"core": {1: "0.03 ms"}}
    if kind == "written cascade":
        settings["cascade"] = [{"ask": "small", "answer_if": "confidence >= 0.99"}, "large"]
    return settings


def _add_quota(settings: Settings, draw: random.Random) -> int:
    """Allow one GPU and two CPU nodes, and return a load that is close to what the GPU carries."""
    settings["machines"] = [
        {GPU_TYPES[0]: {"usd_per_hour": 0.75, "quota": 1}},
        {CPU_TYPES[0]: {"usd_per_hour": 0.09, "quota": 2}},
    ]
    settings["timings"]["large"] = {"core": {1: "200 ms", 256: "51200 ms"}, "T4": GPU_TIMINGS}
    return round(GPU_PER_S * draw.choice((0.9, 1.002, 1.004)))


def _load(shape: str, peak_per_s: int, folder: Path) -> str | dict[str, str]:
    """Return the value of `load`, after writing its file if it has one."""
    if shape == "constant":
        return f"{peak_per_s}/s"
    if shape == "daily":
        return {"mean": f"{peak_per_s / 2}/s", "peak": f"{peak_per_s}/s"}

    lines = (f"2026-12-01T10:{5 * step:02d}:00Z,{share * peak_per_s}\n" for step, share in enumerate(TRACE))
    (folder / "load.csv").write_text("time,rps\n" + "".join(lines))
    return {"file": "load.csv", "unit": "per second"}

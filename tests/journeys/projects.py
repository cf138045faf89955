"""The project folder of a journey: its models, its rows and its `coe.yaml`."""

from __future__ import annotations

import math
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import Any

import yaml

import coe
from tests.journeys.matrix import Journey
from tests.journeys.measurements import fixed_measurements
from tests.journeys.models import SavedModel, save_models
from tests.journeys.rows import HELD_OUT, LABELS, UNSEEN, Rows, make_rows, write_rows
from tests.scoring.provider import Provider
from tests.support.threaded_server import listening

PEAK_PER_S = 40
BUDGET_USD = 1_000_000
"""More than any journey costs. `check_objective` then lowers it."""

# All timings are stated, so that no plan depends on this machine's speed. `large` is slow enough for a cascade to pay.
LARGE_TIMINGS = {"core": {1: "160 ms", 8: "1200 ms"}}
CHEAP_TIMINGS = {"core": {1: "1 ms", 8: "2 ms"}}
GPU_TIMINGS = {"T4": {1: "30 ms", 8: "200 ms"}}
GPU_MODELS = ("onnx", "torch", "transformers")

RECIPES = {
    "numbers": ("trees", "mlp", "first-trees"),
    "records": ("trees", "mlp", "first-trees"),
    "text": ("ngrams", "tokens", "joint", "int8"),
    "images": ("int8",),
    "positions": ("trees",),
}
"""The students that a type of input may get. A written cascade names the first."""

MACHINES = {
    "cloud": ["aws/c7i.large", "aws/c7i.xlarge"],
    "cloud_gpu": ["gcp/e2-standard-4", "aws/g4dn.xlarge"],
    "here": {"here": {"usd_per_hour": 0.8, "vcpus": 24, "memory_gib": 96}},
    "servers": [
        {"rack": {"vcpus": 4, "memory_gib": 16, "usd_per_hour": 0.1, "quota": 6}},
        {"box": {"vcpus": 8, "memory_gib": 64, "accelerators": {"T4": 1, "L4": 1}, "usd_per_hour": 0.3, "quota": 1}},
    ],
}
LOADS = {
    "constant": f"{PEAK_PER_S}/s",
    "peak": {"mean": "15/s", "peak": f"{PEAK_PER_S}/s"},
    "trace": "traffic.csv",
}

ModelStore = Callable[[Journey], tuple[Path, dict[str, SavedModel]]]


@dataclass(frozen=True)
class JourneyProject:
    """A generated project.

    Attributes:
        journey: Its factors.
        folder: The project folder.
        rows: All rows, including those for training.
        models: The models, by name.
        data: The file or folder of the `HELD_OUT` rows.
        table: The file or folder of the `UNSEEN` rows, which have no labels.
        provider: The mock of the hosted model's provider. It listens only if the journey has such a model.
    """

    journey: Journey
    folder: Path
    rows: Rows
    models: dict[str, SavedModel]
    data: Path
    table: Path
    provider: Provider

    @cached_property
    def opened(self) -> coe.Project:
        return coe.open(self.folder)

    @cached_property
    def plan(self) -> coe.Plan:
        """The plan when it is first used."""
        return self.opened.plan()

    def read_settings(self) -> dict[str, Any]:
        return yaml.safe_load((self.folder / "coe.yaml").read_text(encoding="utf-8"))

    def write_settings(self, settings: dict[str, Any]) -> None:
        text = yaml.safe_dump(settings, sort_keys=False, default_flow_style=None)
        (self.folder / "coe.yaml").write_text(text, encoding="utf-8")


def model_store(root: Path) -> ModelStore:
    """Return a function that gives a journey's models and their folder, and trains each of them only once."""
    trained = {}

    def models_for(journey: Journey) -> tuple[Path, dict[str, SavedModel]]:
        can_gain = journey.guarantee == "gain"
        folder = root / f"{journey.model}-{journey.inputs}-{journey.classes}{'-gain' * can_gain}"
        if folder not in trained:
            folder.mkdir(exist_ok=True)
            trained[folder] = save_models(
                journey.model, make_rows(journey.inputs, journey.classes), folder, can_gain=can_gain
            )
        return folder, trained[folder]

    return models_for


@contextmanager
def generated_project(journey: Journey, store: ModelStore, root: Path) -> Iterator[JourneyProject]:
    """Write a journey's project below `root`, and meanwhile run its hosted model and fix all measurements."""
    folder = root / "project"
    model_folder, models = store(journey)
    shutil.copytree(model_folder, folder)
    if journey.students == "students_alone":
        models = {"large": models["large"]}

    rows = make_rows(journey.inputs, journey.classes)
    has_groups = journey.group == "groups"
    has_labels = not journey.is_label_free
    data = write_rows(rows[HELD_OUT], folder / "rows", journey.format, has_labels=has_labels, has_groups=has_groups)
    table = write_rows(rows[UNSEEN], root / "table", journey.format, has_labels=False, has_groups=has_groups)
    if journey.load == "trace":
        _write_trace(folder / LOADS["trace"])

    project = JourneyProject(journey, folder, rows, models, data, table, Provider())
    settings = _settings(project)
    with fixed_measurements(), ExitStack() as stack:
        if journey.model == "hosted":
            project.provider.reply = _hosted_replies(rows, models["large"])
            address = stack.enter_context(listening(project.provider.app))
            settings["models"]["large"] = {**models["large"].entry, "at": f"http://{address}/v1"}

        project.write_settings(settings)
        yield project


def _settings(project: JourneyProject) -> dict[str, Any]:
    journey = project.journey
    settings = {
        "models": {name: model.entry for name, model in project.models.items()},
        "data": _data(project),
        "machines": _machines(journey),
        "timings": _timings(project),
        "promise": {**_guarantee(project), "p99": "10 s", "load": LOADS[journey.load]},
        **_cascade(journey),
    }

    if journey.students != "no_students":
        settings["students"] = _students(journey)
    if journey.placement == "placed":
        settings["placement"] = _placement(journey)
    if journey.scaling == "autoscaled":
        settings["service"] = {"scaling": True}
    if journey.long_texts != "truncate":
        settings["long_texts"] = journey.long_texts
    if project.rows.is_multi_label:
        settings["multi_label"] = True
    elif journey.texts == "windows":
        settings["models"]["large"] = {**settings["models"]["large"], "threshold": {"1": 0.5}}
    if journey.monitoring in ("audits", "shadow"):
        settings["monitoring"] = journey.monitoring
    if journey.monitoring == "tighten":
        settings.setdefault("service", {})["audits"] = {"tighten": True}
    if journey.guarantee == "mistakes":
        common, rare = project.rows.classes[:2]
        settings["prevalence"] = {rare: "20%"}
        settings["mistakes"] = {rare: {common: "0.00001 USD"}}
    return settings


def _machines(journey: Journey) -> Any:
    machines = deepcopy(MACHINES[journey.machines])
    if journey.machines == "servers" and journey.monitoring == "shadow":
        machines[1]["box"]["quota"] = 2  # `large` takes the whole load, which is too much for one GPU
    return machines


def _students(journey: Journey) -> bool | list[str]:
    """Return the default recipes for the guide's project with one model, and otherwise the quickest recipe."""
    is_like_guide = journey.students == "students_alone" and journey.cascade == "searched"
    needs_download = journey.model == "hosted" and journey.inputs == "text"
    if journey.inputs in ("images", "positions") or (is_like_guide and not needs_download):
        return True
    return [_first_recipe(journey)]


def _first_recipe(journey: Journey) -> str:
    return "mlp" if (journey.classes, journey.inputs) == ("multi_label", "numbers") else RECIPES[journey.inputs][0]


def _data(project: JourneyProject) -> dict[str, Any]:
    journey = project.journey
    data = {"file": project.data.name}
    if journey.group == "groups":
        data["group"] = "customer"
    if project.rows.is_multi_label:
        data["classes"] = list(LABELS)
    elif journey.is_label_free and journey.model not in ("sklearn", "catboost", "transformers"):
        data["classes"] = list(project.rows.classes)
    if journey.model == "function" and journey.inputs == "images" and journey.format not in ("npz", "folders"):
        data["image"] = "photo"
    return data


def _timings(project: JourneyProject) -> dict[str, Any]:
    journey = project.journey
    names = list(project.models)
    if journey.students != "no_students":
        names += [f"student-{recipe}" for recipe in RECIPES[journey.inputs]]

    timings = dict.fromkeys(names, CHEAP_TIMINGS) | {"large": LARGE_TIMINGS}
    if _runs_on_gpu(journey):
        timings["large"] = LARGE_TIMINGS | GPU_TIMINGS
    if journey.model == "hosted":
        del timings["large"]
    return timings


def _runs_on_gpu(journey: Journey) -> bool:
    return journey.model in GPU_MODELS and journey.machines in ("cloud_gpu", "servers")


def _guarantee(project: JourneyProject) -> dict[str, Any]:
    journey = project.journey

    # A written cascade must pass. A search should need more than one cheap model.
    limit = "10%" if journey.cascade in ("written", "outlined") else "4%"
    if journey.is_label_free:
        guarantee = {"differs": f"at most {limit} from large"}
    elif journey.guarantee == "gain":
        guarantee = {"accuracy": "at least 0.5 points above large"}
    elif journey.guarantee == "budget":
        guarantee = {"accuracy": {"of": "large"}}
    else:
        guarantee = {"accuracy": f"within {limit} of large"}

    if journey.guarantee.endswith("budget"):
        guarantee["budget"] = f"{BUDGET_USD} USD/month"
    if journey.guarantee == "recall" or (journey.guarantee, journey.scaling) == ("budget", "fixed"):
        names = LABELS if project.rows.is_multi_label else project.rows.classes
        guarantee["each_class"] = {names[1]: "within 25 points"}
    if journey.guarantee == "differs_recall":
        guarantee["each_class"] = "within 25 points"
    return guarantee


def _cascade(journey: Journey) -> dict[str, Any]:
    if journey.cascade == "searched":
        return {}
    if journey.cascade in ("disagreement", "learned"):
        return {"escalate_on": journey.cascade}

    student = f"student-{_first_recipe(journey)}"
    is_alone = journey.students == "students_alone"
    tier = {"ask": [student] if is_alone else ["small", "other"]}
    if journey.cascade == "written":
        tier["answer_if"] = "margin >= 0.8" if is_alone else "all agree and confidence >= 0.8"
    return {"cascade": [tier, "large"]}


def _placement(journey: Journey) -> dict[str, Any]:
    if journey.model == "hosted":
        cheap = f"student-{_first_recipe(journey)}" if journey.students == "students_alone" else "small"
        return {cheap: {"machine": "CPU", "replicas": 2}}

    # The other ONNX graphs come from scikit-learn. They run only on CPUs, and their GPU timings must be ignored.
    if _runs_on_gpu(journey) and (journey.model != "onnx" or journey.inputs == "images"):
        return {"large": "T4"}
    return {"large": {"machine": "CPU", "replicas": 12, "batch_size": 4}}


def _write_trace(path: Path) -> None:
    """Write two days of a daily cycle, as Grafana exports them."""
    lines = ["Time,requests_per_second"]
    for step in range(288):
        time = datetime(2026, 3, 2) + timedelta(minutes=10 * step)
        rate_per_s = PEAK_PER_S * (0.55 - 0.45 * math.cos(2 * math.pi * step / 144))
        lines.append(f"{time},{rate_per_s:.2f}")
    path.write_text("\n".join(lines) + "\n")


def _hosted_replies(rows: Rows, model: SavedModel) -> Callable[[str, str], str]:
    """Return a function that recognizes the row in a prompt by its words or its first numbers, and names its class."""

    def key(text: str) -> tuple:
        if rows.inputs == "text":
            return tuple(re.findall(r"[a-z]{3}\d", text))
        return tuple(map(float, re.findall(r"-?\d+(?:\.\d+)?", text[text.index("income") :])[:3]))

    texts = (str(record) for record in rows.x.to_dict("records"))
    replies = {key(text): str(rows.classes[answer]) for text, answer in zip(texts, model.answers, strict=True)}
    return lambda _model, prompt: replies[key(prompt)]

"""The matrix of journeys: the factors of a project, and the combinations that coe must accept or refuse.

A journey is one generated project and the commands that a user runs on it. A project that coe refuses would hide the
faults of its other pairs, so such combinations are kept out of the covering array, and get one journey each.

Pairs alone miss the code that only three factors together select: the kind of model, labels and students decide how
predictions are computed. Each such path therefore also meets every level of every other factor.
"""

from __future__ import annotations

import random
from dataclasses import asdict, astuple, dataclass
from functools import cache
from itertools import product

from tests.journeys.covering import Condition, complete, covering_array, extended, holds

SEED = 0

INPUTS_BY_MODEL = {
    "sklearn": ("numbers", "records", "text"),
    "lightgbm": ("numbers", "records"),
    "xgboost": ("numbers", "records"),
    "catboost": ("numbers", "records"),
    "onnx": ("numbers", "records", "images"),
    "torch": ("numbers", "images"),
    "function": ("numbers", "records", "text", "images"),
    "recorded": ("positions",),
    "hosted": ("records", "text"),
    "transformers": ("text",),
}

FACTORS = {
    "model": tuple(INPUTS_BY_MODEL),
    "inputs": ("numbers", "records", "text", "images", "positions"),
    "format": ("csv", "tsv_parts", "parquet", "jsonl", "xlsx", "npz", "folders"),
    "students": ("no_students", "students_alone", "students_beside"),
    "cascade": ("searched", "disagreement", "learned", "written", "outlined"),
    "guarantee": ("accuracy", "recall", "mistakes", "differs", "differs_recall", "gain", "budget", "differs_budget"),
    "group": ("rows", "groups"),
    "classes": ("names", "binary", "multi_label"),
    "placement": ("planned", "placed"),
    "machines": ("cloud", "cloud_gpu", "here", "servers"),
    "load": ("constant", "peak", "trace"),
    "scaling": ("fixed", "autoscaled"),
    "monitoring": ("default_monitoring", "audits", "tighten", "shadow"),
    "texts": ("no_windows", "windows"),
}


def _other_than(factor: str, *levels: str) -> set[str]:
    return set(FACTORS[factor]) - set(levels)


IMPOSSIBLE: tuple[Condition, ...] = (
    *({"model": {model}, "inputs": _other_than("inputs", *inputs)} for model, inputs in INPUTS_BY_MODEL.items()),
    {"format": {"npz"}, "inputs": {"records", "text"}},
    {"format": {"folders"}, "inputs": _other_than("inputs", "images")},
    {"classes": {"multi_label"}, "model": _other_than("model", "sklearn", "function", "torch", "transformers")},
    {"classes": {"multi_label"}, "format": {"folders"}},
    {"classes": {"multi_label"}, "inputs": {"records", "images"}, "students": _other_than("students", "no_students")},
    {"texts": {"windows"}, "model": _other_than("model", "transformers")},
    {"texts": {"windows"}, "classes": {"names"}},
    {"guarantee": {"gain"}, "students": {"students_alone"}},
)
"""Combinations for which the generator cannot write a project."""


@dataclass(frozen=True)
class Refusal:
    """A combination that `coe check` must refuse, with a pattern for the cause that it must give."""

    condition: Condition
    cause: str


_NAMES_A_STUDENT = {"students": {"students_alone"}, "cascade": {"written", "outlined"}}
REFUSALS = (
    Refusal(
        {"cascade": {"learned"}, "guarantee": {"accuracy", "recall", "mistakes", "gain", "budget"}}, "learned.*differs"
    ),
    Refusal({"classes": {"multi_label"}, "guarantee": {"mistakes"}}, "does not apply to `multi_label`"),
    Refusal({"classes": {"multi_label"}, "cascade": {"learned"}}, "cannot be `learned`"),
    Refusal({"monitoring": {"tighten"}, "guarantee": {"gain", "budget"}}, "tighten: cannot be combined"),
    Refusal({"format": {"folders"}, "group": {"groups"}}, "group"),
    Refusal({"model": {"function"}, "inputs": {"images"}, **_NAMES_A_STUDENT}, "student-int8"),
)
EXCLUDED = (*IMPOSSIBLE, *(refusal.condition for refusal in REFUSALS))

_OWN_STAGES = ("transformers", "hosted", "recorded")
"""The kinds of model with steps of their own: a run on a sample, paid requests, and no run at all."""
_LABEL_FREE = ("differs", "differs_recall", "differs_budget")
PATHS: tuple[Condition, ...] = tuple(
    {"model": models, "guarantee": guarantees, "students": students}
    for models, guarantees, students in product(
        (*({model} for model in _OWN_STAGES), _other_than("model", *_OWN_STAGES)),
        (_other_than("guarantee", *_LABEL_FREE), set(_LABEL_FREE)),
        ({"no_students"}, _other_than("students", "no_students")),
    )
)
"""The ways in which a project's predictions are computed."""

EARLY_RESULTS: Condition = {
    "model": {"transformers"},
    "guarantee": _other_than("guarantee", *_LABEL_FREE),
    "students": {"no_students"},
    "load": {"trace"},
}
"""A Hugging Face model with labels and a load file. Its early results need the promise before the load is read."""


@dataclass(frozen=True)
class Journey:
    """One level of every factor."""

    model: str
    inputs: str
    format: str
    students: str
    cascade: str
    guarantee: str
    group: str
    classes: str
    placement: str
    machines: str
    load: str
    scaling: str
    monitoring: str = "default_monitoring"
    texts: str = "no_windows"

    def __str__(self) -> str:
        return "-".join(astuple(self))

    @classmethod
    def parse(cls, name: str) -> Journey:
        return cls(*name.split("-"))

    @property
    def is_label_free(self) -> bool:
        return self.guarantee in _LABEL_FREE

    @property
    def long_texts(self) -> str:
        """The value of that key. Only one kind of model has it, so `reject` follows another factor."""
        if self.texts == "windows":
            return "windows"
        return "reject" if self.model == "transformers" and self.scaling == "autoscaled" else "truncate"


def levels_on_paths() -> list[Condition]:
    """Return a condition for each of the `PATHS` with each level of each factor that does not select it."""
    return [
        {**path, factor: {level}}
        for path in PATHS
        for factor, levels in FACTORS.items()
        if factor not in path
        for level in levels
    ]


@cache
def _pairwise_journeys() -> tuple[Journey, ...]:
    return tuple(Journey(**row) for row in covering_array(FACTORS, EXCLUDED, SEED))


@cache
def all_journeys() -> tuple[Journey, ...]:
    """Return journeys that must succeed, and that cover all pairs of levels, and all levels on each path."""
    pairwise = [asdict(journey) for journey in _pairwise_journeys()]
    return tuple(Journey(**row) for row in extended(pairwise, levels_on_paths(), FACTORS, EXCLUDED, SEED))


def refused_journey(refusal: Refusal) -> Journey:
    """Return a journey to which this refusal applies, and no other."""
    start = {"model": "function"} | {factor: min(levels) for factor, levels in refusal.condition.items()}
    others = [condition for condition in EXCLUDED if condition is not refusal.condition]
    return Journey(**complete(start, FACTORS, others, set(), random.Random(SEED)))


def sample_journeys() -> list[Journey]:
    """Return a seeded sample of `all_journeys` in which every level of every factor occurs, and `EARLY_RESULTS`."""
    journeys = list(_pairwise_journeys())
    random.Random(SEED).shuffle(journeys)
    missing = {level for levels in FACTORS.values() for level in levels}

    sample = []
    while missing:
        best = max(journeys, key=lambda journey: len(missing.intersection(astuple(journey))))
        sample.append(best)
        missing -= set(astuple(best))

    early_results = next(journey for journey in all_journeys() if holds(EARLY_RESULTS, asdict(journey)))
    return [*sample, early_results]

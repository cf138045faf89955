"""A project of classifiers with the changes of a what-if. Its results go to a scratch copy of `.coe`."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.project.cache import ProjectCache
from coe.project.file import FILE, ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.stages.not_certified import NotCertified
from coe.project.stages.pipeline import Stages
from coe.project.stages.plans import Plans
from coe.project.stages.pricing import Pricing
from coe.project.stages.requirements import Requirements
from coe.project.stages.timings import Timings
from coe.project.store_entries import entry_of
from coe.project.what_if.edits import Changes, edited, naming_what_if
from coe.project.what_if.forecast import ForecastCascades
from coe.types import Cascade
from coe.types.tables import PredictionTable

_KEYS_OF_PREDICTIONS = ("models", "data", "students", "multi_label", "moderation", "long_texts", "preprocessing")
"""The keys that change the rows or the models' outputs. So does the reference model of `differs`."""


@dataclass(frozen=True)
class Variant:
    """An edited project, and the cascades that its plan may use.

    Attributes:
        project: The project with the edited settings.
        stages: Its stages.
        cascades: Those that pass, or else the one that came closest.
        is_forecast: Whether they would need a new test, so that the figures come from the calibration rows.
        failure: The error of a project whose cascade does not pass.
        forecast: The stage that has tested them.
    """

    project: ProjectFolder
    stages: Stages
    cascades: tuple[Cascade, ...]
    is_forecast: bool
    failure: NotCertified | None
    forecast: ForecastCascades

    def rehearsed_on(self, table: PredictionTable) -> Variant:
        """Return a forecast with its test repeated on other stand-ins."""
        return _tested(self.project, self.stages, self.forecast.with_rows(table))

    def on_held_out_rows(self, cascade: Cascade) -> Variant:
        """Return a forecast of one cascade, to be planned on the certification rows. No test reads them."""
        forecast = self.forecast.with_rows(self.stages.predictions.table())
        return replace(self, stages=_with_stage(self.stages, forecast), cascades=(cascade,), forecast=forecast)


@contextmanager
def variant_of(project: ProjectFolder, stages: Stages, changes: Changes) -> Iterator[Variant]:
    """Yield a project with some changes. Its own results and its error budget stay as they are.

    Raises:
        InvalidInput: The edited `coe.yaml` would be invalid, or would train other students.
    """
    stages.timings.profiles()  # these and the predictions are worth keeping, so the project itself computes them
    stages.predictions.table()

    with naming_what_if(changes), tempfile.TemporaryDirectory(prefix="coe-what-if-") as scratch:
        variant, assumptions = edited(project, changes, lambda: stages.pricing.prices.offers)
        variant.cache = _ScratchCache(project.cache, Path(scratch))

        own = _stages_of(variant, project.file, stages)
        forecast = ForecastCascades(variant, own.pricing, own.students, own.predictions, own.timings, own.requirements)
        yield _tested(variant, replace(own, plans=replace(own.plans, assumptions=assumptions)), forecast)


def _tested(project: ProjectFolder, stages: Stages, forecast: ForecastCascades) -> Variant:
    failure = None
    try:
        cascades = forecast.certified()
    except NotCertified as error:
        cascades, failure = (error.cascade,), error

    return Variant(project, _with_stage(stages, forecast), cascades, forecast.is_forecast, failure, forecast)


def _with_stage(stages: Stages, forecast: ForecastCascades) -> Stages:
    return replace(stages, cascades=forecast, plans=replace(stages.plans, cascades=forecast))


def _stages_of(variant: ProjectFolder, before: ProjectFile, stages: Stages) -> Stages:
    """Return a variant's stages. It shares the project's rows, students and predictions if it can."""
    if _rows_and_models(variant.file) != _rows_and_models(before) and not _only_sets_precisions(variant.file, before):
        if variant.file.trains_students:
            rule = "would train other students, which a what-if does not do"
            raise InvalidInput(Problem("", rule, remedy=f"make this change in {FILE}"))
        return Stages.for_project(variant)

    pricing = Pricing(variant, stages.inputs)
    timings = Timings(variant, pricing, stages.students, stages.predictions)
    requirements = Requirements(variant, stages.inputs, stages.students, stages.predictions)
    plans = Plans(variant, pricing, stages.students, stages.predictions, timings, requirements, stages.cascades)
    return replace(stages, pricing=pricing, timings=timings, requirements=requirements, plans=plans)


def _only_sets_precisions(file: ProjectFile, before: ProjectFile) -> bool:
    """Return whether a what-if only decides what the planner would choose for GPUs, so that the students can stay."""
    models = dict(file.models)
    for name, entry in file.models.items():
        earlier = before.models.get(name)
        if isinstance(entry, dict) and {key: entry[key] for key in entry if key != "precision"} == earlier:
            models[name] = earlier

    unchanged = file.model_copy(update={"models": models})
    return file.trains_students and _rows_and_models(unchanged) == _rows_and_models(before)


def _rows_and_models(file: ProjectFile) -> tuple[object, ...]:
    teacher = file.reference if file.is_label_free else None
    return teacher, file.prevalence, *(getattr(file, key) for key in _KEYS_OF_PREDICTIONS)


class _ScratchCache(ProjectCache):
    """A view of `.coe` that copies a result when it is first used, so that the original is never replaced."""

    def __init__(self, original: ProjectCache, folder: Path) -> None:
        super().__init__(folder)
        self._original = original
        self._copied: set[str] = set()

    @property
    def lasting(self) -> ProjectCache:
        return self._original

    def path(self, name: str) -> Path:
        entry = entry_of(name)
        if not entry.is_drafted and entry.role != "cache":  # the records of the service are only read
            return self._original.path(name)

        source, copy = self._original.path(name), self.folder / name
        if name not in self._copied and source.exists() and not copy.exists():
            copy.parent.mkdir(parents=True, exist_ok=True)
            (shutil.copytree if source.is_dir() else shutil.copy2)(source, copy)
        self._copied.add(name)
        return copy

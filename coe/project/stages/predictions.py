"""The stage that runs a project's models on its rows. The results are cached in `.coe/predictions.npz`.

A function may read files that no fingerprint covers, so cached predictions are verified on a few rows, once per opened
project. Hosted models are exempt, because they cost money. So are models that consist only of fingerprinted files, as
long as the installed packages stay the same.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.search import SPLIT
from coe.errors import CoeError, InvalidInput
from coe.io.data.dataset import DataSet
from coe.io.data.labels import listed
from coe.io.data.records import as_dicts
from coe.io.storage import files
from coe.members.checks.class_agreement import are_positions
from coe.members.checks.evidence import MIN_LABELS, Evidence
from coe.members.checks.majority import no_better_than_majority
from coe.members.checks.model_check import CheckedModels, check_models
from coe.members.checks.one_class import one_class_warning
from coe.members.checks.staleness import asked_again, without_rounding_changes
from coe.members.code import fingerprint
from coe.members.packaged.mlflow_models import is_mlflow_uri
from coe.project.by_class import named
from coe.project.cache import digest
from coe.project.folder import ProjectFolder, announce, location
from coe.project.progress import UnevenStep
from coe.project.stages import assumptions, hub_models, prompted_models
from coe.project.stages.distillation import Distillation
from coe.project.stages.inputs import Inputs, data_settings
from coe.project.stages.item_sizes import item_sizes
from coe.project.stages.model_records import ModelRecords
from coe.project.stages.pricing import Pricing
from coe.project.stages.reference_answers import PREDICTIONS_FILE
from coe.project.stages.row_outputs import RowOutputs, run_models
from coe.project.stages.self_contained import is_self_contained, packages_fingerprint
from coe.types import Member, Pool
from coe.types.notes import Note, with_code
from coe.types.strata import Strata
from coe.types.tables import PredictionTable
from coe.utils.release import release_id

REVISIONS_FILE = "revisions.json"
INSPECTED_ROWS = 100
"""The number of rows that are searched for zeros."""


class Predictions:
    """The outputs of a project's models, including its students, for the rows of search and certification."""

    def __init__(self, project: ProjectFolder, inputs: Inputs, pricing: Pricing, students: Distillation) -> None:
        self._project = project
        self._inputs = inputs
        self._pricing = pricing
        self._students = students

        self._is_cache_verified = False
        self._nondeterministic: list[str] = []
        # The last results of two steps that every later stage repeats, each with the input that it belongs to.
        self._last_completed: tuple[PredictionTable, PredictionTable] | None = None
        self._last_check: tuple[Evidence, CheckedModels] | None = None

    def table(self) -> PredictionTable:
        """Return every model's predictions for every row. Only new or changed models are run.

        Raises:
            InvalidInput: A model fails `check_models`.
        """
        return self.checked().table

    def checked(self) -> CheckedModels:
        """Return the models of `coe.yaml` once they have passed their check. Cached outputs are checked too."""
        return self._check()[1]

    def _check(self) -> tuple[Evidence, CheckedModels]:
        self._verify_cache()
        table = self.unverified_table()
        if self._last_check is None or self._last_check[0].table is not table:
            evidence = self._evidence(table)
            self._last_check = (evidence, check_models(evidence))
        return self._last_check

    def _evidence(self, table: PredictionTable) -> Evidence:
        project = self._project
        students = self._students
        pool = self._inputs.pool

        return Evidence(
            pool=pool,
            folder=project.folder,
            table=table,
            rows=replace(students.data, y=students.true_labels(), classes=pool.classes),
            file=project.folder / data_settings(project).file,
            reference=project.file.reference if project.file.is_label_free else None,
            order_key=assumptions.order_key(project, self._inputs.rows),
            records=ModelRecords(project, pool, students.data_fingerprint),
        )

    def check_assumptions(self) -> None:
        """Raise `InvalidInput` if a certificate would rest on a guess about the rows or the classes."""
        assumptions.check_rows(self._project, self._inputs.rows, self._inputs.pool)
        assumptions.check_classes(self._project, self._inputs.rows.found, self.table())

    def held_out_table(self) -> PredictionTable:
        """Return the predictions that the served models repeat, which out-of-fold outputs are not."""
        return self._held_out(self.table())

    def _held_out(self, table: PredictionTable) -> PredictionTable:
        return table.rows(table.splits != SPLIT) if self._students.division.is_cross_validated else table

    def unverified_table(self) -> PredictionTable:
        """Return the predictions without rerunning any model to verify the cache."""
        fingerprints = self._model_fingerprints()
        table = self._project.cache.get(
            PREDICTIONS_FILE,
            self._cache_inputs(fingerprints),
            compute=lambda: self._predict_missing(fingerprints),
            read=files.read_predictions,
            write=files.write_predictions,
        )
        if self._last_completed is None or self._last_completed[0] is not table:
            completed = self._with_prevalence(self._inputs.complete(table))
            self._last_completed = (table, self._with_sizes(completed, fingerprints))
        return self._last_completed[1]

    @property
    def rows(self) -> DataSet:
        """All rows of the data, including those that only train students."""
        return self._inputs.rows

    @property
    def prevalence(self) -> dict[str, float]:
        """The class shares in production, from `prevalence` in `coe.yaml`."""
        project = self._project
        return named(location(project, "prevalence"), project.file.prevalence, self._students.pool.classes)

    def revision(self, model: str) -> str:
        """Return a digest that changes whenever a model's outputs change although its fingerprint does not.

        It is empty until that first happens.
        """
        self._verify_cache()
        return self._read_revisions().get(model, "")

    def notes(self) -> Iterator[Note]:
        """Yield the warnings about the models' outputs."""
        table = self.table()
        file = self._project.file
        pool = self._students.pool
        data = self._students.data
        first_rows = data.x[:INSPECTED_ROWS]

        yield from self.checked().notes
        yield from prompted_models.prompt_warnings(self._project, pool)
        yield from with_code("quantized_checkpoint", prompted_models.quantization_warnings(self._project, pool))
        yield from with_code("one_class_answers", self._one_class_warning(table))
        yield from self._class_order_notes()

        for member in pool.members:
            if is_mlflow_uri(member.description):
                yield Note("mlflow_version", f"{member.name}: {member.description}.")

        if not file.is_label_free:
            limits_recall = file.promise is not None and bool(file.promise.each_class)
            own_models = table.only(list(file.models))
            warnings = no_better_than_majority(own_models, pool, _has_zeros(data, first_rows), limits_recall)
            yield from with_code("no_better_than_majority", warnings)

        for name in self._nondeterministic:
            yield Note(
                "nondeterministic_model",
                f"{name} is nondeterministic. Its figures are based on one cached run, and a small change to the "
                "model may go unnoticed. Turn off dropout and sampling, or fix the seed.",
            )

    def _class_order_notes(self) -> Iterator[Note]:
        if reading := self._unconfirmed_reading():
            yield Note(
                "assumed_class_order",
                f"{self._project.file.reference} returned {reading}. No labels confirm that its classes are in the "
                f"order {listed(self._students.pool.classes)}. If they are not, correct `data.classes`, or return the "
                "classes by name.",
            )

    def _unconfirmed_reading(self) -> str:
        """Return how the reference model is read, if neither names nor labels confirm the order of its classes."""
        evidence, _ = self._check()
        pool = evidence.pool
        has_labels = (self._inputs.rows.y >= 0).sum() >= MIN_LABELS
        if evidence.reference is None or pool.labels or has_labels or are_positions(pool.classes):
            return ""

        reference = pool.member(evidence.reference)
        return "" if reference.traits.loads_hub_model else evidence.reading(reference).example

    def _one_class_warning(self, table: PredictionTable) -> Iterator[str]:
        file = self._project.file
        if file.reference in table.members and not self._students.pool.labels:
            answers = table.answers[:, table.members.index(file.reference)]
            labels = None if file.is_label_free else table.labels
            yield from one_class_warning(self._students.pool.member(file.reference), answers, table.classes, labels)

    def _with_prevalence(self, table: PredictionTable) -> PredictionTable:
        """Return the predictions weighted by the class shares in production."""
        if not self._project.file.prevalence:
            return table

        prevalence = self.prevalence
        try:
            weighted = replace(table, prevalence=prevalence)
            Strata.of(table.labels, table.classes, prevalence)  # validates the shares
        except InvalidInput as error:
            problems = (replace(problem, where=location(self._project, problem.where)) for problem in error.problems)
            raise InvalidInput(problems) from None
        return weighted

    def _with_sizes(self, table: PredictionTable, fingerprints: Mapping[str, str]) -> PredictionTable:
        students = self._students
        sizes = item_sizes(self._project, students.pool, students.data, table.items, self._cache_inputs(fingerprints))
        return table if sizes is None else replace(table, sizes=sizes)

    # --- Running the models -------------------------------------------------------------------------------------------

    def _predict_missing(self, fingerprints: Mapping[str, str]) -> PredictionTable:
        """Return all predictions, after running the models that have no valid ones."""
        pool = self._students.pool
        before_upgrade = self._load_from_other_release(fingerprints)
        table = self._load_reusable(fingerprints)

        from_teacher = self._students.held_out_predictions()
        if from_teacher is not None:
            others = [] if table is None else [name for name in table.members if name not in from_teacher.members]
            table = table.only(others).beside(from_teacher) if table is not None and others else from_teacher

        missing = tuple(member for member in pool.members if table is None or member.name not in table.members)
        if missing:
            missing_pool = pool.model_copy(update={"members": missing})
            self._pricing.confirm_requests(missing_pool, len(self._students.data.distinct()))
            new = self._run_models(missing_pool, self._checkpointer(table, fingerprints))
            table = new if table is None else table.beside(new)
            for member in filter(is_self_contained, missing):
                self._mark_verified(member)

        assert table is not None
        table = table.only(list(fingerprints))

        # Other last digits would count as other predictions, and their certificate would spend error budget.
        return table if before_upgrade is None else without_rounding_changes(table, before_upgrade, pool)

    def _run_models(self, pool: Pool, checkpoint: Callable[[PredictionTable], None]) -> PredictionTable:
        """Run the models on all rows. If one is from the Hub, they first run on a sample for early results."""
        project = self._project
        data = self._students.data
        step = "running the models"
        progress = partial(project.progress, step if len(pool.members) == 1 else UnevenStep(step))

        prompted_models.check_replies(project, pool, data)

        run = partial(run_models, project, pool, data, out_of_fold=self._students.out_of_fold_predictions)
        is_resumed = any(RowOutputs(project, pool, member).exists() for member in pool.members)
        if project.file.is_label_free:
            hub_models.compare_on_few_rows(project, pool, data)
            return run(progress, checkpoint)

        # Under cross-validation, the sample is of rows that the students know.
        sampled = pool
        if self._students.division.is_cross_validated:
            own_models = tuple(member for member in pool.members if member.name in project.file.models)
            sampled = pool.model_copy(update={"members": own_models})

        preflight = hub_models.run_preflight(project, sampled, data, is_resumed=is_resumed)
        if preflight is None:
            return run(progress, checkpoint)

        # Savings can be predicted only from a sample that covers all models.
        has_all_models = len(preflight.table.members) == len(self._students.pool.members)
        promise = project.file.promise if has_all_models else None
        for sentence in hub_models.early_results(preflight, len(data), promise):
            announce(project, sentence)

        by_time = preflight.by_time(pool, partial(project.progress, step))
        return run(by_time, checkpoint, known=preflight.table)

    def _checkpointer(
        self, reused: PredictionTable | None, fingerprints: Mapping[str, str]
    ) -> Callable[[PredictionTable], None]:
        """Return a callback that stores the predictions so far after each hosted model, so that none is paid twice.

        Local models that are slow store their own outputs, in `RowOutputs`.
        """
        tables = [] if reused is None else [reused]

        def checkpoint(finished: PredictionTable) -> None:
            tables.append(finished)
            if self._students.pool.member(finished.members[0]).traits.is_api:
                self._store(functools.reduce(PredictionTable.beside, tables), fingerprints)

        return checkpoint

    # --- The cache ----------------------------------------------------------------------------------------------------

    def _model_fingerprints(self) -> dict[str, str]:
        return {member.name: fingerprint(member, self._project.folder) for member in self._students.pool.members}

    def _cache_inputs(self, fingerprints: Mapping[str, str]) -> dict[str, str]:
        models = {f"model {name}": model_fingerprint for name, model_fingerprint in fingerprints.items()}
        return {"data": self._students.data_fingerprint, **models}

    def _store(self, table: PredictionTable, fingerprints: Mapping[str, str]) -> None:
        """Replace the cached predictions with those of some of the models."""
        inputs = self._cache_inputs({name: fingerprints[name] for name in table.members})
        self._project.cache.store(PREDICTIONS_FILE, inputs, lambda path: files.write_predictions(path, table))

    def _load_from_other_release(self, fingerprints: Mapping[str, str]) -> PredictionTable | None:
        """Return the cached predictions of the same models and rows, which only an upgrade can have made stale."""
        cache = self._project.cache
        if cache.is_fresh(PREDICTIONS_FILE, self._cache_inputs(fingerprints), survives_upgrade=True):
            with suppress(CoeError):
                return files.read_predictions(cache.path(PREDICTIONS_FILE))
        return None

    def _load_reusable(self, fingerprints: Mapping[str, str]) -> PredictionTable | None:
        """Return the cached predictions of unchanged models for the same rows, or None if there are none."""
        cache = self._project.cache
        pool = self._students.pool
        recorded = cache.recorded_inputs(PREDICTIONS_FILE)
        if recorded.get("data") != self._students.data_fingerprint:
            return None

        table = files.read_predictions(cache.path(PREDICTIONS_FILE))
        if table.classes != pool.classes:
            return None

        unchanged = [name for name in table.members if table.sources.get(name) == fingerprints.get(name)]
        if recorded.get("coe") != release_id():  # another release may read rows or outputs differently
            unchanged = [name for name in unchanged if self._survives_upgrade(pool.member(name), table)]
        return table.only(unchanged) if unchanged else None

    def _survives_upgrade(self, member: Member, cached: PredictionTable) -> bool:
        """Return whether predictions from another release are kept.

        Paid ones are. So are random ones, because a new draw would spend part of the certification's error budget.
        """
        if member == self._students.teacher:
            return False  # its stage supplies them again, and a logged model may be too large to run here
        return member.traits.needs_approval or self._recheck(member, cached) == "random"

    # --- Verifying the cache ------------------------------------------------------------------------------------------

    def _verify_cache(self) -> None:
        """Rerun models on a few rows, and discard the cached predictions of those whose outputs have changed."""
        if self._is_cache_verified:
            return

        fingerprints = self._model_fingerprints()
        unverified = [member for member in self._students.pool.members if self._needs_verification(member)]
        cached = self._load_reusable(fingerprints) if unverified else None

        if cached is not None:
            changed = []
            for member in unverified:
                if member.name not in cached.members:
                    continue
                verdict = self._recheck(member, cached)
                if verdict == "changed":
                    changed.append(member.name)
                    announce(self._project, _changed_model_message(member))
                elif verdict == "random":
                    self._nondeterministic.append(member.name)
                elif is_self_contained(member):
                    self._mark_verified(member)
            if changed:
                self._discard(changed, cached, fingerprints)

        self._is_cache_verified = True

    def _needs_verification(self, member: Member) -> bool:
        # `reference_predictions` verifies the teacher.
        if member.traits.needs_approval or member == self._students.teacher:
            return False
        if not is_self_contained(member):
            return True
        return not self._project.cache.is_fresh(*self._verification_record(member))

    def _recheck(self, member: Member, cached: PredictionTable) -> str:
        return asked_again(
            member, self._students.pool, self._project.folder, self._students.data, self._held_out(cached)
        )

    def _mark_verified(self, member: Member) -> None:
        self._project.cache.store_text(*self._verification_record(member), member.name)

    def _verification_record(self, member: Member) -> tuple[str, dict[str, str]]:
        """Return the name and the inputs of the file that records that a model's predictions are verified."""
        inputs = {
            "model": fingerprint(member, self._project.folder),
            "data": self._students.data_fingerprint,
            "packages": packages_fingerprint(),
        }
        return f"verified/{digest(member.name)[:16]}.txt", inputs

    def _discard(self, changed: list[str], cached: PredictionTable, fingerprints: Mapping[str, str]) -> None:
        """Remove the cached predictions of the changed models, and give those models a new revision."""
        cache = self._project.cache
        revisions = self._read_revisions()
        for name in changed:
            revisions[name] = digest(revisions.get(name), cached.fingerprint([name]))
            RowOutputs(self._project, self._students.pool, self._students.pool.member(name)).clear()
        cache.store_text(REVISIONS_FILE, {}, json.dumps(revisions))

        unchanged = [name for name in cached.members if name not in changed]
        if unchanged:
            self._store(cached.only(unchanged), fingerprints)
        else:
            cache.path(PREDICTIONS_FILE).unlink()

    def _read_revisions(self) -> dict[str, str]:
        cache = self._project.cache
        return dict(cache.read_json(REVISIONS_FILE)) if cache.recorded_inputs(REVISIONS_FILE) else {}


def _changed_model_message(member: Member) -> str:
    message = f"The outputs of {member.name} no longer match its cached predictions, so it is run again."
    if member.traits.calls_function and not member.weights:
        message += " List the files that it reads in `weights`."
    return message


def _has_zeros(data: DataSet, x: NDArray[Any]) -> bool:
    """Return whether any feature is zero in some rows of a table."""
    if data.columns:
        return any(cell == 0 for row in as_dicts(x) for cell in row.values())
    return x.ndim == 2 and x.dtype.kind == "f" and bool(np.any(x == 0))

"""The stage that uses the reference model as a teacher.

Its answers replace the labels if the guarantee is `differs`, and students are trained on them. In a project with
neither, this stage passes the rows and the models through unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.search import SPLIT
from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet, content_hashes
from coe.members.base import make_runner
from coe.members.checks.evidence import with_labels_in
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.predict import answered, batch_size
from coe.members.students.cross_validation import out_of_fold_outputs
from coe.members.students.derived import Float16
from coe.members.students.recipe import Recipe, Targets, TrainingSet
from coe.members.students.row_division import NO_FOLD, RowDivision, certification_rows_needed
from coe.members.students.training import (
    GENERATION,
    load_or_train_students,
    needs_training,
    stored_generations,
)
from coe.project.cache import digest
from coe.project.folder import ProjectFolder, location
from coe.project.keys.remedy_lines import guarantee_line
from coe.project.reading import lock_reader
from coe.project.stages.embeddings import delete_other_embeddings, embedding_once
from coe.project.stages.inputs import Inputs, data_settings
from coe.project.stages.logged_reference import LoggedReference
from coe.project.stages.pricing import Pricing
from coe.project.stages.reference_answers import reference_predictions
from coe.project.stages.round_files import StoredRound
from coe.project.stages.served_answers import ServedAnswers
from coe.project.stages.student_choice import StudentChoice
from coe.types import BEST, IntArray, Member, Pool, Probabilities
from coe.types.notes import Note, with_code
from coe.types.pool import STUDENT, STUDENTS
from coe.types.tables import PredictionTable

MIN_TRAINING_ROWS = 20
_CHOICE_GENERATION = 3
"""The generation of recipes that introduced all but the basic ones."""


class TrainingRows(NamedTuple):
    """Rows with their content hashes, the teacher's answers and probabilities, true labels or -1, and folds."""

    x: NDArray[Any]
    content: NDArray[np.str_]
    answers: IntArray
    probs: Probabilities | None
    labels: IntArray
    folds: IntArray


class Distillation:
    """The students of a project, and the rows that are left for search and certification."""

    def __init__(self, project: ProjectFolder, inputs: Inputs, pricing: Pricing) -> None:
        self._project = project
        self._inputs = inputs
        self._pricing = pricing
        self._out_of_fold: dict[Recipe, tuple[IntArray, Probabilities]] = {}

    @cached_property
    def teacher(self) -> Member | None:
        """The reference model if its answers are needed before the search, and None otherwise."""
        file = self._project.file
        has_log = file.data is not None and file.data.answers is not None
        if not (file.is_label_free or file.trains_students or has_log):
            return None

        if file.reference == BEST:
            line = guarantee_line(file, is_label_free=file.is_label_free)
            rule = "must name the reference model, because there are several models"
            raise InvalidInput(Problem(location(self._project, "promise"), rule, remedy=f"write `{line}`"))
        return self._inputs.pool.member(file.reference)

    @cached_property
    def log(self) -> LoggedReference | None:
        """The teacher's logged answers if the data has them, or the served ones of a retraining round."""
        if self.teacher is None:
            return None

        pool = self._inputs.pool.model_copy(update={"members": (self.teacher,)})
        if (served := self._served_answers(pool)) is not None or not self.teacher.logged:
            return served

        needs_gpus = self._pricing.is_server_on_gpus(self.teacher)
        can_call = self._pricing.deployments.can_compare_with_log
        return LoggedReference(
            self._project, pool, self._inputs.rows, self._pricing.confirm_requests, needs_gpus, can_call
        )

    @cached_property
    def round(self) -> StoredRound | None:
        """The retraining round that has drawn the rows. All of them are then held out, and its history trains."""
        stored = self._inputs.round
        return stored if stored is not None and stored.settings.classes == self._inputs.pool.classes else None

    def _served_answers(self, pool: Pool) -> ServedAnswers | None:
        """Return a round's answers, or None if the teacher has changed since, and has to answer the rows again."""
        stored = self._inputs.round
        if stored is None or data_settings(self._project).answers is not None:
            return None

        served = ServedAnswers(self._project, pool, self._inputs.rows, self._pricing.confirm_requests, stored=stored)
        if served.is_valid:
            return served

        (teacher,) = pool.members
        if teacher.logged:
            rule = f"has answers for another version of {teacher.name}, or for other rows or classes"
            remedy = "undo the change, or name a log of the new version, as in `data: {file: log.csv, answers: COLUMN}`"
            raise InvalidInput(Problem(location(self._project, "data"), rule, remedy=remedy))
        return None

    @cached_property
    def pool(self) -> Pool:
        """The trained students, followed by the models of `coe.yaml`."""
        trained = [outcome for _, outcome in self._training_outcomes if isinstance(outcome, Member)]
        configured = self._inputs.pool
        return configured.model_copy(update={"members": (*trained, *configured.members)})

    @cached_property
    def data(self) -> DataSet:
        """The rows for search and certification. With `differs`, the labels are the teacher's answers.

        Students are trained on none of them, except on the calibration split under cross-validation.
        """
        if self.teacher is None:
            return self._inputs.rows

        rows = self._inputs.rows
        if self._project.file.is_label_free:
            labels = answers_as_labels(self.teacher_predictions.answers[:, 0])
            rows = replace(rows, y=labels, classes=self._inputs.pool.classes)

        is_training = self.division.is_training
        predicted = replace(rows, splits=np.where(is_training, SPLIT, rows.splits)).rows(self.division.is_predicted)
        has_history = self.round is not None and self._project.file.trains_students
        if rows.found is None or not (has_history or is_training.any()):
            return predicted

        names, counts = np.unique(rows.splits[~is_training], return_counts=True)
        split_sizes = {"training students": len(self.training_rows.x) if has_history else int(is_training.sum())}
        split_sizes.update(zip(names.tolist(), counts.tolist(), strict=True))
        return replace(predicted, found=replace(rows.found, splits=split_sizes))

    @cached_property
    def held_out(self) -> DataSet:
        """The rows of `data` that no student is trained on."""
        return self.data.rows(self.data.splits != SPLIT) if self.division.is_cross_validated else self.data

    @property
    def rows_fingerprint(self) -> str:
        """The fingerprint of the project's rows, which no model affects."""
        return self._inputs.rows_fingerprint

    @cached_property
    def data_fingerprint(self) -> str:
        """The fingerprint of `data`, including the teacher's answers."""
        if self.teacher is None:
            return self._inputs.rows_fingerprint
        return digest(
            self._inputs.rows_fingerprint,
            self.division.is_training.sum(),
            *self.teacher_predictions.answers[:, 0],
            self._project.file.is_label_free,
            *(["cross-validated"] if self.division.is_cross_validated else []),
        )

    def true_labels(self) -> IntArray:
        """Return the data file's labels for the rows of `data` as class indices, with -1 for unlabeled rows."""
        if self.teacher is None:
            return self._file_labels
        return self._file_labels[self.division.is_predicted]

    def held_out_predictions(self) -> PredictionTable | None:
        """Return the teacher's predictions for the rows of `data`, or None if there is no teacher."""
        if self.teacher is None:
            return None
        predicted = self.teacher_predictions.rows(self.division.is_predicted)
        return replace(predicted, labels=self.data.in_classes(self.pool.classes).y, splits=self.data.splits)

    def out_of_fold_predictions(self, member: Member) -> PredictionTable | None:
        """Return a student's predictions for the calibration split, or None if it has not learned those rows."""
        name = member.name.removeprefix(STUDENT)
        is_student = member.name not in self._project.file.models
        if not is_student or not self.division.is_cross_validated:
            return None

        recipe = next(recipe for recipe in self._choice.recipes if recipe.name == name)
        if not recipe.learns_from_rows:
            return None

        # A variant in float16 has the same head. The certificate tests its own outputs.
        answers, probs = self._cross_validate(recipe.original if isinstance(recipe, Float16) else recipe)
        searched = self.data.split(SPLIT)
        return PredictionTable(
            members=(member.name,),
            classes=self.pool.classes,
            items=searched.items,
            labels=np.zeros(len(searched), dtype=np.int64),
            splits=searched.splits,
            answers=answers[:, None],
            probs=probs[:, None],
        )

    def _cross_validate(self, recipe: Recipe) -> tuple[IntArray, Probabilities]:
        if recipe not in self._out_of_fold:
            student = self.pool.member(STUDENT + recipe.name)
            self._out_of_fold[recipe] = out_of_fold_outputs(
                recipe,
                student,
                self.training_set,
                self.training_rows.folds,
                x=self.data.split(SPLIT).x,
                folds=self.division.folds[self.division.folds != NO_FOLD],
                progress=partial(self._project.progress, f"cross-validating {student.name}"),
            )
        return self._out_of_fold[recipe]

    def failure_of(self, recipe: str) -> str | None:
        """Return a sentence on why a recipe gave no student, if it was tried."""
        outcome = dict(self._training_outcomes).get(recipe)
        return outcome if isinstance(outcome, str) else None

    def notes(self) -> Iterator[Note]:
        """Yield the warnings about students that were not trained, and about rows that the teacher did not answer."""
        failures = (outcome for _, outcome in self._training_outcomes if isinstance(outcome, str))
        yield from with_code("student_not_trained", failures)
        if self.teacher is None:
            return

        unanswered = int((self.teacher_predictions.answers < 0).sum())
        if unanswered:
            yield Note(
                "unanswered_rows",
                f"{self.teacher.name} returned no answer for {unanswered:,} rows. Any answer to these rows counts as "
                "differing.",
            )
        if self.log is not None:
            yield from self.log.notes()

    @cached_property
    def _file_labels(self) -> IntArray:
        """The label of every row as an index into the pool's classes, or -1."""
        return with_labels_in(self._inputs.rows, self._inputs.pool.classes).y

    @cached_property
    def _choice(self) -> StudentChoice:
        assert self.teacher is not None
        return StudentChoice(self._project, self._inputs, self._pricing, self.teacher)

    @cached_property
    def division(self) -> RowDivision:
        """The role of each of the project's rows."""
        rows = self._inputs.rows
        if not self._trains_on_file:
            return RowDivision.without_training(rows)
        if self._can_cross_validate:
            return RowDivision.cross_validated(rows, self._certification_rows_needed())
        return RowDivision.with_calibration_split(rows)

    @property
    def _can_cross_validate(self) -> bool:
        """Whether the search may use the students' out-of-fold outputs.

        Random folds would mix the past and the future, and a student of images would read them again for each fold.
        """
        pool = self._inputs.pool
        return self._inputs.rows.blocks is None and not (pool.is_picture or pool.is_pixels)

    @property
    def _trains_on_file(self) -> bool:
        has_students = self._project.file.trains_students
        return self.round is None and has_students and bool(self._choice.basic or self._choice.recipes)

    def _certification_rows_needed(self) -> int:
        file = self._project.file
        if file.promise is None:
            return certification_rows_needed(max_loss=0.0)

        labels = self.teacher_predictions.answers[:, 0] if file.is_label_free else self._file_labels
        labels = labels[(self._inputs.rows.splits != CERTIFICATION_SPLIT) & (labels >= 0)]
        max_loss = file.promise.accuracy.max_loss if file.promise.differs is None else file.promise.differs.at_most
        return certification_rows_needed(max_loss, labels if file.promise.each_class or file.prevalence else None)

    @cached_property
    def teacher_predictions(self) -> PredictionTable:
        """The teacher's predictions for all rows, including those for training."""
        assert self.teacher is not None
        if self.log is not None:
            return self.log.predictions()

        pool = self._inputs.pool.model_copy(update={"members": (self.teacher,)})
        rows = replace(self._inputs.rows, y=self._file_labels, classes=pool.classes)
        return reference_predictions(self._project, pool, rows, self._pricing.confirm_requests)

    @cached_property
    def training_rows(self) -> TrainingRows:
        """The rows that train the students. Their order is that of their hashes, and so does not depend on the file."""
        if self.round is not None:
            stored = self.round.training
            unlabeled = np.full(len(stored), -1)
            folds = np.full(len(stored), NO_FOLD)
            rows = TrainingRows(stored.x, content_hashes(stored.x), stored.answers, stored.probs, unlabeled, folds)
            positions = np.arange(len(stored))
        else:
            table = self.teacher_predictions
            assert table.content is not None
            probs = None if table.probs is None else table.probs[:, 0]
            answers = table.answers[:, 0]
            folds = self.division.folds
            rows = TrainingRows(self._inputs.rows.x, table.content, answers, probs, self._file_labels, folds)
            positions = np.flatnonzero(self.division.is_training & (answers >= 0))

        positions = positions[np.argsort(rows.content[positions], kind="stable")][: self.division.max_training_rows]
        return TrainingRows._make(None if column is None else column[positions] for column in rows)

    @cached_property
    def training_set(self) -> TrainingSet:
        """The training rows as recipes take them."""
        project = self._project
        teacher = self.teacher
        rows = self.training_rows
        assert teacher is not None

        # Recipes may label synthetic rows with the teacher, unless its calls can cost money or hours.
        is_costly = teacher.traits.is_remote or teacher.logged
        label_rows = None if is_costly else partial(self._run_teacher, teacher)
        data = TrainingSet.from_outputs(
            teacher, self._inputs.pool, project.folder, rows.x, rows.answers, rows.probs, label_rows
        )
        return data if project.file.is_label_free else replace(data, labels=rows.labels)

    @cached_property
    def _training_outcomes(self) -> list[tuple[str, Member | str]]:
        """Each recipe's name, with the trained student or a sentence on why there is none."""
        if self.teacher is None or not self._project.file.trains_students:
            return []
        return self._train_students(self.teacher)

    def _train_students(self, teacher: Member) -> list[tuple[str, Member | str]]:
        project = self._project
        pool = self._inputs.pool

        recipes = self._choice.recipes
        if not recipes:
            note = f"No student recipe applies to {teacher.name} on this input type. Add a cheaper model to `models`."
            return [("", note)]

        x, content, answers, _, labels, _ = self.training_rows
        distinct_answers = len(np.unique(answers))
        if len(x) < MIN_TRAINING_ROWS or distinct_answers < 2:
            rule = f"must have at least {MIN_TRAINING_ROWS} rows and two distinct answers to train students"
            actual = f"{len(x):,} rows, with {distinct_answers} distinct answers from {teacher.name}"
            raise InvalidInput(Problem(location(project, "data"), rule, actual, "provide at least 1,000 rows"))

        training_fingerprint = digest(
            fingerprint(teacher, project.folder), pool.classes, pool.columns, *content, *answers
        )

        fingerprints = dict.fromkeys(recipes, training_fingerprint)
        if not project.file.is_label_free:
            fingerprints |= {recipe: digest(training_fingerprint, *labels) for recipe in recipes if recipe.reads_labels}

        if pool.is_text:
            delete_other_embeddings(project, [*self.training_set.texts, *self._inputs.rows.x[:, 0].tolist()])
        with using_all_cores():
            return list(self._load_or_train(self.training_set, fingerprints).items())

    def _load_or_train(self, data: TrainingSet, fingerprints: Mapping[Recipe, str]) -> dict[str, Member | str]:
        project = self._project
        newer = self._newer_than_stored(fingerprints)

        outcomes: dict[str, Member | str] = {}
        for recipe, data_fingerprint in fingerprints.items():
            lacks_original = isinstance(recipe, Float16) and not isinstance(outcomes.get(recipe.original.name), Member)
            if recipe not in newer and not lacks_original:
                if needs_training(project.folder / project.students_folder, recipe, data_fingerprint):
                    lock_reader(project.cache.folder)
                with embedding_once(project, f"embedding the texts for {STUDENT}{recipe.name}"):
                    for outcome in load_or_train_students(
                        data, data_fingerprint, [recipe], project.progress, project.students_folder
                    ):
                        outcomes[recipe.name] = outcome

        if newer:
            names = ", ".join(recipe.name for recipe in newer)
            outcomes[""] = f"The stored students are kept. To try newer recipes too ({names}), delete {STUDENTS}/."
        return outcomes

    def _newer_than_stored(self, fingerprints: Mapping[Recipe, str]) -> list[Recipe]:
        """Return the unnamed recipes that were not on offer when the stored students were trained.

        Training them after an upgrade would repeat the search, and spend more of the certificate's error budget.
        """
        stored = stored_generations(self._project.folder / STUDENTS, fingerprints)
        oldest = min(stored.values(), default=GENERATION)

        def is_newer(recipe: Recipe) -> bool:
            return max(recipe.generation, 0 if recipe in self._choice.basic else _CHOICE_GENERATION) > oldest

        optional = [recipe for recipe in fingerprints if recipe not in stored and not self._choice.is_named(recipe)]
        return list(filter(is_newer, optional))

    def _run_teacher(self, teacher: Member, x: NDArray[Any]) -> Targets:
        """Return the teacher's outputs for some rows."""
        size = batch_size(self._inputs.rows)
        with closing(make_runner(teacher, self._inputs.pool, self._project.folder)) as runner:
            runner.load()
            replies = [runner.ask(x[start : start + size]) for start in range(0, len(x), size)]

        answers = np.concatenate([answered(reply.probs, reply.answers) for reply in replies])
        return Targets(answers_as_labels(answers), np.concatenate([reply.probs for reply in replies]))


def answers_as_labels(answers: IntArray) -> IntArray:
    """Return a model's answers as labels. Unanswered rows get the most frequent answer, to distort no rare class."""
    is_answered = answers >= 0
    most_frequent = np.bincount(answers[is_answered], minlength=1).argmax()
    return np.where(is_answered, answers, most_frequent)

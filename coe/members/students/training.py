"""The choice of recipes, and the folder of a project's trained students."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

from coe.errors import CoeError, InvalidInput, Problem, Unavailable
from coe.io.storage import files
from coe.members.students.derived import FromLabels, family_of
from coe.members.students.first_trees import FirstTrees
from coe.members.students.image_encoder import ImageEncoder
from coe.members.students.int8_images import Int8Images
from coe.members.students.int8_pairs import Int8Pairs
from coe.members.students.label_logits import LabelMlp, LabelNgrams
from coe.members.students.linear_head import EncoderRecipe
from coe.members.students.machine_failures import is_machine_failure
from coe.members.students.mlp import Mlp
from coe.members.students.new_trees import NewTrees
from coe.members.students.ngrams import Ngrams
from coe.members.students.recipe import Recipe, TrainingSet, UnsuitableModel
from coe.members.students.sentence_encoder import E5Encoder, KernelHead, SentenceEncoder, T5Encoder
from coe.members.students.text_transformer import EarlyExits, Int8Text, JointLinear, TokenTable
from coe.members.students.word_overlap import WordOverlap
from coe.types import Count, FrozenModel, Member, Pool
from coe.types.pool import DRAFT_STUDENTS, STUDENT, STUDENTS, LabelOutputs

log = logging.getLogger("coe.students")

RECIPES = (
    FirstTrees(),
    NewTrees(),
    Mlp(),
    Ngrams(),
    TokenTable(),
    JointLinear(),
    SentenceEncoder(),
    KernelHead(),
    E5Encoder(),
    T5Encoder(),
    Int8Text(),
    EarlyExits(),
    Int8Images(),
    ImageEncoder(),
    WordOverlap(),
    Int8Pairs(),
    LabelNgrams(),
    LabelMlp(),
)
RECORD = "student.json"
GENERATION = max(recipe.generation for recipe in RECIPES)


class StudentRecord(FrozenModel):
    """The training record of a student, stored beside its files."""

    kind: Literal["student"] = "student"
    version: Literal[1] = 1
    recipe: str
    seed: int
    reference: str
    rows: Count
    lesson: str
    """The fingerprint of the reference, the training rows and its answers to them."""
    unsuitable: str = ""
    """The reason why the recipe gave no student."""
    generation: Count = 1
    """The newest generation of recipes at the time of training."""


def applicable_recipes(reference: Member, pool: Pool) -> list[Recipe]:
    """Return the recipes that work for a reference model and its items."""
    recipes = [recipe for recipe in RECIPES if (recipe.learns_labels if pool.labels else recipe.learns_classes)]
    long_texts = reference.options.get("long_texts") or "truncate"
    if long_texts != "truncate":
        # No student may answer for a part of a text. One with the reference's own limit never sees a rejected text.
        truncating = EncoderRecipe if long_texts == "windows" else SentenceEncoder
        recipes = [recipe for recipe in recipes if not isinstance(recipe, truncating)]

    return [recipe for recipe in recipes if recipe.applies(reference, pool)]


def recipes_for(reference: Member, pool: Pool, names: Collection[str] = ()) -> list[Recipe]:
    """Return the recipes with these names, or else those that apply and are tried whatever the reference costs.

    The name of a student of the true labels, such as ``ngrams-labels``, selects the recipe that it is derived from.

    Raises:
        InvalidInput: A name is not that of a recipe that applies.
    """
    applicable = applicable_recipes(reference, pool)
    bases = {recipe.name: recipe for recipe in applicable}
    for recipe in applicable:
        if recipe.learns_true_labels and (variant := FromLabels(recipe)).applies(reference, pool):
            bases[variant.name] = recipe

    choices = [recipe.name for recipe in applicable]
    for name in names:
        if name not in bases:
            rule = f"is not a recipe that applies to {reference.name}"
            remedy = f"choose from: {', '.join(choices)}" if choices else "write `students: false`"
            raise InvalidInput(Problem("coe.yaml: students", rule, name, remedy))

    if names:
        return [recipe for recipe in applicable if any(bases[name] is recipe for name in names)]
    return [recipe for recipe in applicable if recipe.is_default(reference)]


def text_encoder_recipe(member: Member) -> SentenceEncoder | None:
    """Return the recipe with a pretrained text encoder from which a student or its variant was made, if any."""
    weights = Path(member.weights or "")
    for recipe in RECIPES:
        names = [variant.name for variant in family_of(recipe)]
        is_trained = str(weights.parent) in (STUDENTS, DRAFT_STUDENTS) and weights.name in names
        if isinstance(recipe, SentenceEncoder) and is_trained:
            return recipe
    return None


def has_large_encoder(member: Member) -> bool:
    """Return whether a model is a student of a large text encoder, or a variant of one."""
    recipe = text_encoder_recipe(member)
    return recipe is not None and recipe.is_large


def stored_generations(students_folder: Path, fingerprints: Mapping[Recipe, str]) -> dict[Recipe, int]:
    """Return the generation in which each recipe's student was trained, if it is stored with this fingerprint."""
    records = {recipe: _read_record(students_folder / recipe.name, fingerprints[recipe]) for recipe in fingerprints}
    return {recipe: record.generation for recipe, record in records.items() if record}


def needs_training(students_folder: Path, recipe: Recipe, fingerprint: str) -> bool:
    """Return whether `load_or_train_students` would train a recipe's student."""
    return _read_record(students_folder / recipe.name, fingerprint) is None and all(map(find_spec, recipe.packages))


def load_or_train_students(
    data: TrainingSet,
    fingerprint: str,
    recipes: Collection[Recipe],
    progress: Callable[[str, int, int], None],
    students_folder: str = STUDENTS,
) -> Iterator[Member | str]:
    """Yield each recipe's student, training it unless it is stored, or a note on why it was not trained.

    Args:
        data: The training set.
        fingerprint: The fingerprint of the training set.
        recipes: The recipes to try.
        progress: Called at the start and the end of each training.
        students_folder: The folder for the students, relative to the project.

    Raises:
        Unavailable: scikit-learn is not installed, or the machine has failed to train a student for a live sample.
    """
    for recipe in recipes:
        name = STUDENT + recipe.name
        folder = f"{students_folder}/{recipe.name}"
        record = _read_record(data.folder / folder, fingerprint)

        if record is None:
            if not all(map(find_spec, ("sklearn", "skops", "pandas"))):
                raise Unavailable("students are trained with scikit-learn: pip install scikit-learn skops pandas")
            if missing := [package for package in recipe.packages if find_spec(package) is None]:
                yield f"{name} was not trained. To add it: pip install {' '.join(missing)}"
                continue

            progress(f"training {name}", 0, 1)
            try:
                record = _train_and_replace(recipe, data, fingerprint, data.folder / folder)
            except Exception as error:
                note = f"{name} was not trained ({type(error).__name__}): {' '.join(str(error).split())[:300]}"

                # No test may spend live queries on a cascade that lacks a student only for now.
                if students_folder == DRAFT_STUDENTS and _is_transient(error, recipe, data.folder / STUDENTS):
                    raise Unavailable(
                        f"{note}\nNo queries or error budget were spent. Fix this and repeat the command, or list only "
                        "other recipes under `students` in coe.yaml"
                    ) from error

                # Any library may fail, as may the reference on synthetic rows. The other students may still do.
                if not isinstance(error, CoeError):
                    log.warning("training %s failed", name, exc_info=error)
                yield note
                continue
            finally:
                progress(f"training {name}", 1, 1)

        if not record.unsuitable:
            fields = recipe.member_fields(data.reference, data.pool, folder)
            yield Member(name=name, label_outputs=_label_outputs(data), **fields)
        elif recipe.name != FirstTrees.name:  # that recipe is tried on every estimator, so it needs no note
            yield f"{name} was not trained: {record.unsuitable}."


def _is_transient(error: Exception, recipe: Recipe, current_students: Path) -> bool:
    """Return whether a student is missing only for now."""
    trained = {path.parent.name for path in current_students.glob(f"*/{RECORD}")}
    if trained and recipe.name not in trained:  # the machine may always lack internet access, or the memory for it
        return False
    return is_machine_failure(error) or isinstance(error, Unavailable)


def _label_outputs(data: TrainingSet) -> LabelOutputs | None:
    """Return the outputs of a multi-label student: the pool's labels, with the reference's thresholds."""
    if data.reference.label_outputs is None:
        return None
    return LabelOutputs(names=data.pool.labels, thresholds=data.reference.label_outputs.thresholds, is_regressor=True)


def _read_record(folder: Path, fingerprint: str) -> StudentRecord | None:
    """Return the record of the student in a folder, if it has this fingerprint and still has its files."""
    with suppress(CoeError):
        record = files.read(folder / RECORD, StudentRecord)
        if record.lesson == fingerprint and (record.unsuitable or len(list(folder.iterdir())) > 1):
            return record
    return None


def _train_and_replace(recipe: Recipe, data: TrainingSet, fingerprint: str, folder: Path) -> StudentRecord:
    """Train a student in a hidden folder, which replaces `folder` when it is complete."""
    from threadpoolctl import threadpool_limits

    staging = folder.with_name(f".{folder.name}")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(parents=True)

    unsuitable = ""
    try:
        with threadpool_limits(1):  # so that the result does not depend on the number of cores
            recipe.train(data, staging)
    except UnsuitableModel as error:
        if is_machine_failure(error):
            raise

        unsuitable = str(error)
        shutil.rmtree(staging)
        staging.mkdir()

    record = StudentRecord(
        recipe=recipe.name,
        seed=data.seed,
        reference=data.reference.name,
        rows=len(data.x),
        lesson=fingerprint,
        unsuitable=unsuitable,
        generation=GENERATION,
    )
    files.write(staging / RECORD, record)

    shutil.rmtree(folder, ignore_errors=True)
    staging.rename(folder)
    return record

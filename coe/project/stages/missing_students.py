"""The error for a student that `cascade` or `placement` names, but that the project has not trained."""

from __future__ import annotations

from collections.abc import Sequence

from coe.errors import InvalidInput, Problem, similar_names
from coe.io.storage.parsing import flow_yaml
from coe.members.students.derived import family_of
from coe.members.students.first_trees import FirstTrees
from coe.members.students.training import RECIPES, recipes_for
from coe.project.entries import TierEntry
from coe.project.folder import ProjectFolder, location
from coe.project.stages.distillation import Distillation
from coe.types.pool import STUDENT


def check_students_exist(project: ProjectFolder, students: Distillation) -> None:
    """Check that every student in the project's `cascade` and `placement` has been trained.

    Raises:
        InvalidInput: A student is missing. The error gives the cause for the first one.
    """
    file = project.file
    mentions = [(f"cascade[{index}]", name) for index, tier in enumerate(file.cascade) for name in tier.ask]
    mentions += [(f"placement.{name}", name) for name in file.placement]

    for key, name in mentions:
        if name.startswith(STUDENT) and all(member.name != name for member in students.pool.members):
            rule, remedy = _explain(name, project, students)
            raise InvalidInput(Problem(location(project, key), rule, remedy=remedy))


def _explain(name: str, project: ProjectFolder, students: Distillation) -> tuple[str, str]:
    """Return why a student is missing, and the remedy."""
    teacher = students.teacher
    assert teacher is not None, "coe.yaml can name students only if it trains them"

    recipe = name.removeprefix(STUDENT)
    trained = [member.name for member in students.pool.members if member.name.startswith(STUDENT)]
    replace = _replacement(name, trained, project.file.cascade)

    bases = {variant: base for base in RECIPES for variant in family_of(base) if variant.name == recipe}
    variants = list(bases)
    if not variants:
        return f"{name} does not exist, because no recipe is named '{recipe}'", replace
    if not any(variant.applies(teacher, students.pool) for variant in variants):
        return f"{name} does not exist, because the recipe '{recipe}' does not apply to {teacher.name}", replace

    if variants[0].reads_labels and project.file.is_label_free:
        return f"{name} does not exist, because students learn the true labels only for `accuracy`", replace

    if failure := students.failure_of(recipe) or students.failure_of(recipe.removesuffix(".float16")):
        return failure.removesuffix("."), replace

    requested = [variant.name for variant in recipes_for(teacher, students.pool, project.file.recipes)]
    if recipe == FirstTrees.name and recipe in requested:  # the only recipe that fails without a note
        return f"{name} does not exist, because {teacher.name} is not a suitable ensemble of trees", replace

    recipes = project.file.recipes or list(
        dict.fromkeys(base.name for base in RECIPES if STUDENT + base.name in trained)
    )
    rule = f"{name} was not trained, because `students` does not list its recipe"
    return rule, f"write `students: {flow_yaml([*recipes, bases[variants[0]].name])}`"


def _replacement(name: str, trained: Sequence[str], cascade: Sequence[TierEntry]) -> str:
    """Return the remedy that puts a trained student in the place of a missing one."""
    if not any(name in tier.ask for tier in cascade):
        return "remove it from `placement`"

    unused = [student for student in trained if not any(student in tier.ask for tier in cascade)]
    if not unused:
        return "remove it from `cascade`"

    (closest,) = similar_names(name, unused, cutoff=0)
    entries = []
    for tier in cascade:
        models = [closest if model == name else model for model in tier.ask]
        entry = tier.model_dump(mode="json", exclude_defaults=True) | {"ask": models}
        entries.append(models[0] if entry == {"ask": models[:1]} else entry)

    line = f"cascade: {flow_yaml(entries)}"
    return f"write `{line}`, or remove `cascade` to let coe search for one; the students are {', '.join(trained)}"

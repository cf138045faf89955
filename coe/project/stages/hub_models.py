"""The extra steps for models from the Hugging Face Hub.

These models may have classes that the data lack. They are also slow, so before the full run they are compared with
their `transformers` pipelines and run on a sample, which gives early results.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import numpy as np

from coe.cascade.search import search
from coe.cascade.space import Space
from coe.errors import CoeError, gathered
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.base import make_runner
from coe.members.checks.preflight import COMPARED_ROWS, FEW_ROWS, FirstLook, compared, first_look
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.hub.source import Source
from coe.project.cache import ProjectCache, digest
from coe.project.folder import ProjectFolder
from coe.project.promise import Promise
from coe.types import Member, Pool
from coe.types.base import significant

CLASSES_FILE = "classes.json"
LONG_RUN_S = 20.0
"""A full run that takes at least this long is worth a search on the sample, to predict the savings."""
LIKELY_SAVINGS_BELOW = 0.75
"""Savings are called likely if a cascade takes less than this share of the reference model's time on the sample."""


def all_read_image_files(members: Sequence[Member]) -> bool:
    """Return whether all models decode images with their own processors. The option `white` implies arrays instead."""
    return all(member.traits.loads_hub_model and "white" not in member.options for member in members)


def with_extra_classes(pool: Pool, folder: Path, cache: ProjectCache) -> Pool:
    """Return the pool with the classes that its Hub models have and the data lack, so that they can be answers.

    The pool is unchanged if any model's outputs are tied to the data's classes. Hub models then abstain instead.
    """
    from_hub = [member for member in pool.members if member.traits.loads_hub_model]
    if not from_hub or any(_has_fixed_classes(member) for member in pool.members):
        return pool

    # This is checked first, because importing torch takes seconds.
    gathered(*(Source(member, folder).check_pinned for member in from_hub))

    inputs = {"classes": digest(*pool.classes)}
    inputs |= {f"model {member.name}": fingerprint(member, folder) for member in from_hub}

    classes = cache.get_json(CLASSES_FILE, inputs, tuple[str, ...], lambda: _all_classes(pool, from_hub, folder))
    return pool.model_copy(update={"classes": classes})


def _all_classes(pool: Pool, from_hub: Sequence[Member], folder: Path) -> tuple[str, ...]:
    def extra_classes(pool: Pool) -> list[tuple[str, ...]]:
        return gathered(*(make_runner(member, pool, folder).inner.further_classes for member in from_hub))

    longest = max(extra_classes(pool), key=len)
    if longest:
        extended = pool.model_copy(update={"classes": (*pool.classes, *longest)})
        with suppress(CoeError):
            extra_classes(extended)  # fails if the models name their extra classes differently
            return extended.classes
    return pool.classes


def _has_fixed_classes(member: Member) -> bool:
    may_add_classes = member.traits.loads_hub_model or member.traits.loads_estimator
    return not may_add_classes or "hypothesis" in member.options or member.is_prompted


def run_preflight(project: ProjectFolder, pool: Pool, data: DataSet, *, is_resumed: bool = False) -> FirstLook | None:
    """Compare the models with their pipelines, and run them on a sample unless an earlier run is being resumed.

    Returns:
        The results on the sample, or None if no model is from the Hub or the run is resumed.
    """
    if not any(member.traits.loads_hub_model for member in pool.members):
        return None

    local = [member for member in pool.members if not member.traits.is_remote]
    if is_resumed:
        new = [member for member in local if member.traits.loads_hub_model and not _record(project, member)]
        _compare(project, pool, new, data, COMPARED_ROWS)
        return None

    _compare(project, pool, local, data, COMPARED_ROWS)
    local_pool = pool.model_copy(update={"members": tuple(local)})
    with using_all_cores():
        return first_look(local_pool, project.folder, data, partial(project.progress, "running the models on a sample"))


def compare_on_few_rows(project: ProjectFolder, pool: Pool, data: DataSet) -> None:
    """Compare a teacher, or the models of a project without labels, with their pipelines.

    Raises:
        InvalidInput: A model differs from its pipeline.
    """
    for member in pool.members:
        is_users = member.traits.loads_hub_model and member.name in project.file.models
        if is_users and not _record(project, member):
            _compare(project, pool, [member], data, FEW_ROWS)


def has_passed_comparison(project: ProjectFolder, member: Member) -> bool:
    """Return whether this version of a model was compared with its pipeline before its run, or has none."""
    return project.cache.is_fresh(*_record_key(project, member), survives_upgrade=True)


def pipeline_comparisons(project: ProjectFolder, pool: Pool) -> tuple[str, ...]:
    """Return a sentence for each model whose current version matches its pipeline."""
    # A model whose outputs are kept after an upgrade is not compared again.
    return tuple(filter(None, (_record(project, member, survives_upgrade=True) for member in pool.members)))


def _compare(project: ProjectFolder, pool: Pool, members: Sequence[Member], data: DataSet, rows: int) -> None:
    if not members:
        return

    progress = partial(project.progress, "loading and testing the models")
    results = compared(pool.model_copy(update={"members": tuple(members)}), project.folder, data, progress, rows)
    for member in (member for member in members if member.traits.loads_hub_model):
        result = results[member.name]
        project.cache.store_text(*_record_key(project, member), result and f"{member.name} {result}.")


def _record(project: ProjectFolder, member: Member, *, survives_upgrade: bool = False) -> str:
    """Return the stored result of a comparison of this version of a model, or an empty string."""
    if not member.traits.loads_hub_model:
        return ""

    name, inputs = _record_key(project, member)
    is_fresh = project.cache.is_fresh(name, inputs, survives_upgrade=survives_upgrade)
    return files.read_text(project.cache.path(name)) if is_fresh else ""


def _record_key(project: ProjectFolder, member: Member) -> tuple[str, dict[str, str]]:
    return f"compared/{digest(member.name)[:16]}.txt", {"model": fingerprint(member, project.folder)}


def early_results(preflight: FirstLook, total_rows: int, promise: Promise | None) -> Iterator[str]:
    """Yield sentences on each model's speed and accuracy on the sample, and on what to expect of the full run.

    Args:
        preflight: The results on the sample.
        total_rows: The number of rows of the full run.
        promise: The guarantee for which savings are predicted. With None, they are not.
    """
    sample = preflight.table
    accuracies = (sample.answers == sample.labels[:, None]).mean(axis=0)
    majority_share = np.bincount(sample.labels).max() / len(sample)

    for name, accuracy in zip(sample.members, accuracies, strict=True):
        row_ms = significant(1e3 * preflight.core_s[name], 2)
        sentence = f"{name} takes {row_ms} ms per row and has {accuracy:.0%} accuracy on {len(sample)} rows"
        if accuracy <= majority_share < 0.9:
            sentence += "; that is no better than guessing, so check its tokenizer and classes"
        yield f"{sentence}."

    remaining_rows = total_rows - len(sample)
    remaining_s = sum(preflight.row_s.values()) * remaining_rows
    if remaining_s < LONG_RUN_S:
        return

    # A budget or a required gain pays for accuracy, so no savings are expected.
    if promise is not None and promise.budget is None and promise.accuracy.max_loss >= 0 and len(sample.members) > 1:
        yield _predict_savings(preflight, promise.accuracy.of, promise.accuracy.max_loss)
    duration = f"{remaining_s / 60:.0f} minutes" if remaining_s >= 90 else f"{remaining_s:.0f} seconds"
    yield f"The remaining {remaining_rows:,} rows will take about {duration}."


def _predict_savings(preflight: FirstLook, reference: str, max_loss: float) -> str:
    """Search two-tier cascades on the sample, and return a sentence on whether savings are likely."""
    front = search(preflight.table, preflight.core_s, reference, max_loss, space=Space(tiers=2))

    # Certification needs the other half of the allowed loss as a margin.
    min_accuracy = (front.alone.stats.accuracy or 0.0) - max_loss / 2
    accurate = [point for point in front.points if (point.stats.accuracy or 0.0) >= min_accuracy]
    fastest = min([front.alone, *accurate], key=lambda point: point.cost_per_1k)

    time_share = fastest.cost_per_1k / front.alone.cost_per_1k
    if time_share >= LIKELY_SAVINGS_BELOW:
        return f"Savings are unlikely: on this sample, nothing as accurate as {front.reference} is much faster."
    return (
        f"Savings are likely if the load fills several nodes: on this sample, {fastest.cascade.in_words} is about as "
        f"accurate as {front.reference} in {max(time_share, 0.01):.0%} of its time. A certified cascade will need more "
        "time."
    )

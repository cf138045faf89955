"""The keys under which the searches for a plan request are cached, so that an unchanged project needs no solver.

Results that depend on the user's own code are never stored. Nor is the printed text, since it also depends on the
ledger, the date and the machine.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

from pydantic import TypeAdapter

from coe.cascade.rules import is_built_in
from coe.errors import Infeasible
from coe.io.storage import files
from coe.placement.request import PlanRequest
from coe.project.cache import ProjectCache, result_key
from coe.project.folder import ProjectFolder, showing
from coe.project.stages.stored_simulations import reusing_simulations
from coe.types import Cascade
from coe.types.notes import Note, dump_notes, load_notes


def stored_advice[T](
    project: ProjectFolder, name: str, kind: Any, request: PlanRequest, compute: Callable[[], T], *inputs: object
) -> T:
    """Return `ProjectCache.get_result` for a function of a request and of other inputs."""

    def shown() -> T:
        with showing(project, "pricing alternatives"), reusing_simulations(project.cache):
            return compute()

    if not _can_store(request):
        return shown()
    return project.cache.get_result(name, kind, (_values_of(request), inputs), shown)


def stored_notes(
    project: ProjectFolder, name: str, request: PlanRequest, compute: Callable[[], Iterable[Note]], *inputs: object
) -> list[Note]:
    """Return `stored_advice` for a function that finds notes."""
    stored = stored_advice(project, name, list[dict[str, Any]], request, lambda: dump_notes(compute()), *inputs)
    return load_notes(stored)


def unless_known_infeasible[T](cache: ProjectCache, name: str, request: PlanRequest, compute: Callable[[], T]) -> T:
    """Return the result of a search for a request. If it is infeasible, store the reason for the next attempt.

    Raises:
        Infeasible: The search finds no plan, or has found none before.
    """
    if not _can_store(request):
        return compute()

    file_name, key = result_key(name, _values_of(request))
    adapter = TypeAdapter(tuple[tuple[str, ...], tuple[str, ...]])
    if cache.is_fresh(file_name, key):
        raise Infeasible(*adapter.validate_json(files.read_text(cache.path(file_name))))

    try:
        return compute()
    except Infeasible as error:
        cache.store_text(file_name, key, adapter.dump_json((error.conflict, error.nearest)).decode())
        raise


def have_built_in_rules(cascades: Iterable[Cascade]) -> bool:
    """Return whether cascades use only the rules of `coe`. The code and the files of others have no fingerprint."""
    return all(is_built_in(tier.rule) for cascade in cascades for tier in cascade.tiers)


def _can_store(request: PlanRequest) -> bool:
    return not request.is_hypothetical and request.remaining is None and have_built_in_rules(request.cascades)


def _values_of(request: PlanRequest) -> PlanRequest:
    return dataclasses.replace(request, progress=None, has_details=True)

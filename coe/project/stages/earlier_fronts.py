"""The tested fronts that a search at other costs has replaced. Their certificates still hold.

They are stored beside the current front, and count only as long as they differ from it in nothing but the costs
or the spacing of the thresholds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from coe.io.storage import files
from coe.project.cache import Fingerprints, ProjectCache
from coe.types import Front, FrozenModel

COSTS = "costs of calls"
THRESHOLDS = "thresholds"
"""The inputs of a search that its certificates do not depend on."""


class EarlierFronts(FrozenModel):
    """The replaced fronts, the oldest first."""

    kind: Literal["earlier_fronts"] = "earlier_fronts"
    version: Literal[1] = 1
    fronts: tuple[Front, ...] = ()


def earlier_fronts(cache: ProjectCache, front_file: str) -> tuple[Front, ...]:
    """Return the predecessors of a cached front."""
    name = _file_name(front_file)
    if not cache.is_fresh(name, _without_costs(cache.recorded_inputs(front_file)), survives_upgrade=True):
        return ()
    return files.read(cache.path(name), EarlierFronts).fronts


def keep_replaced_front(
    cache: ProjectCache, front_file: str, inputs: Fingerprints, recorded_attempt: Callable[[Front], str | None]
) -> None:
    """Add a cached front to its predecessors, if it has been tested and only the costs or thresholds have changed.

    Args:
        cache: The project's `.coe` folder.
        front_file: The file that is about to be replaced.
        inputs: The fingerprints of the new search's inputs.
        recorded_attempt: Returns the attempt that has tested a front, or None if there is none.
    """
    recorded = cache.recorded_inputs(front_file)
    is_same_search = all(recorded.get(name) == inputs.get(name) for name in (COSTS, THRESHOLDS))
    if _without_costs(recorded) != _without_costs(inputs) or is_same_search:
        return

    earlier = earlier_fronts(cache, front_file)
    replaced = files.read(cache.path(front_file), Front)
    if recorded_attempt(replaced) not in (None, *map(recorded_attempt, earlier)):
        kept = EarlierFronts(fronts=(*earlier, replaced))
        cache.store(_file_name(front_file), _without_costs(inputs), lambda path: files.write(path, kept))


def _file_name(front_file: str) -> str:
    return f"earlier-fronts/{front_file}"


def _without_costs(inputs: Fingerprints) -> Fingerprints:
    return {name: fingerprint for name, fingerprint in inputs.items() if name not in (COSTS, THRESHOLDS, "coe")}

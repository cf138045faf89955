"""The gaps in a model's stored CPU times.

Only a run of the model fills them, so they are no rows of the table. The stage that times the models asks here, and
adds the missing part. It keeps the stored times, since new ones would change the plan.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coe.cost.estimate import CoreTimes

RECOUNT_INPUTS = {"counts": "version 2"}
"""Part of the cache key of a run that replaces outdated counts."""


def lacks_step_shares(times: CoreTimes) -> bool:
    """Return whether an image model's times have the preprocessing only as a whole, without its steps."""
    return bool(times.host_share) and times.step_shares is None


def has_outdated_counts(times: CoreTimes) -> bool:
    """Return whether a model's operations were counted by the rules of version 1."""
    return times.work is not None and times.version == 1


def lacks_graph_test(times: CoreTimes) -> bool:
    """Return whether a network in torch was counted for GPUs, but not tested for CUDA graphs."""
    return times.work is not None and times.engine in ("torch", "compile") and times.graphs is None

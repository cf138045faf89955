"""The cascades with two thresholds that `promise.at_peak` adds to a project's certified ones."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from coe.cascade.borderline import Ladder, certify_ladder, ladder_cascades, with_written_rung
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.project.cache import ProjectCache
from coe.project.file import ProjectFile
from coe.project.stages.stored_advice import have_built_in_rules
from coe.types import Cascade, Front, Looks, Member
from coe.types.loads import LoadCurve
from coe.types.tables import PredictionTable


def why_one_threshold(file: ProjectFile, load: LoadCurve, reference: Member) -> str:
    """Return why a second threshold cannot make a project's fleet smaller, or an empty text if it may."""
    if load.kind == "constant":
        return "the load is constant. Give `promise.load` a `mean` and a `peak`"
    if file.service.scaling is not None:
        return "autoscaling already follows the load. Write `service: {scaling: false}`"
    if reference.traits.is_remote:
        return f"{reference.name} does not run on the plan's nodes. Add a model that does"
    if file.sites:
        return "the data transfer between `sites` is paid by the query. Use one site"
    return ""


def rungs_to_test(
    cache: ProjectCache, front: Front, table: PredictionTable, peak_epsilon: float, written: Cascade | None
) -> Sequence[Cascade]:
    """Return the cascades of a front's ladder. `written` is the cascade whose threshold the user has set, if any."""
    compute = partial(ladder_cascades, front, table, peak_epsilon)

    if have_built_in_rules(point.cascade for point in (*front.candidates, *front.path)):
        rungs = cache.get_result("rungs", list[Cascade], (front, table, peak_epsilon), compute)
    else:
        rungs = compute()
    return rungs if written is None else with_written_rung(rungs, written)


def stored_ladder(
    cache: ProjectCache,
    front: Front,
    rungs: Sequence[Cascade],
    table: PredictionTable,
    peak_epsilon: float,
    looks: Looks,
    rounding: Rounding = NO_ROUNDING,
) -> Ladder:
    """Return `certify_ladder`. Its result is stored, but its attempt is not recorded."""
    compute = partial(certify_ladder, front, rungs, table, peak_epsilon, looks, rounding)
    if not have_built_in_rules(rungs):
        return compute()
    return cache.get_result("ladder", Ladder, (front, tuple(rungs), table, peak_epsilon, looks, rounding), compute)

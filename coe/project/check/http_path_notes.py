"""The warning that a slower way from the socket to the router raises the cost."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from coe.cost.money import dollars, monthly
from coe.errors import Infeasible
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.folder import ProjectFolder
from coe.project.stages.http_path import slower_path_cause
from coe.project.stages.stored_advice import stored_advice
from coe.types import Plan
from coe.types.notes import Note

_MIN_SAVED_SHARE = 0.01


def http_path_notes(project: ProjectFolder, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield a warning if the plan would cost less on the direct HTTP path."""
    if plan.workload.http_path == "direct" or plan.workload.router_s_per_query is not None:
        return

    workload = request.workload.model_copy(update={"http_path": "direct"})
    direct = replace(request, workload=workload, is_price_only=True, has_reasons=False)

    def price_usd() -> float | None:
        try:
            return monthly(schedule(direct)).usd
        except Infeasible:
            return None

    direct_usd = stored_advice(project, "direct-path", float | None, direct, price_usd)
    if direct_usd is not None and direct_usd < (1 - _MIN_SAVED_SHARE) * monthly(plan).usd:
        yield Note(
            "slower_http_path",
            f"On their fastest HTTP path, routers would need less CPU time, and the plan would cost "
            f"{dollars(direct_usd)} a month. That path is off, because {slower_path_cause()}.",
        )

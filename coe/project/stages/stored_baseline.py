"""The inputs of the latest plan's baseline in `.coe`, from which reports solve it for the measured load and speed."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from pydantic import ValidationError

from coe.errors import CoeError
from coe.io.storage import files
from coe.ledger.report.pricing.measured_baseline import BaselineSolver
from coe.ledger.report.sums.usage import Usage
from coe.placement.request import PlanRequest
from coe.placement.served_baseline import BaselineInputs, baseline_inputs, baseline_key, solve_baseline
from coe.project.cache import RESULTS, ProjectCache, digest
from coe.types import Plan

BASELINE_FILE = f"{RESULTS}/baseline.json"


def store_baseline_inputs(cache: ProjectCache, plan: Plan, request: PlanRequest) -> None:
    """Keep the inputs of a plan's baseline, unless they are stored already."""
    key = {"baseline": digest(baseline_key(plan)), "plan": digest(sorted(plan.inputs.items()))}
    if not cache.is_fresh(BASELINE_FILE, key) and (inputs := baseline_inputs(plan, request)) is not None:
        cache.store_text(BASELINE_FILE, key, inputs.model_dump_json(by_alias=True))


def baseline_solver(cache: ProjectCache, served: Plan) -> BaselineSolver:
    """Return the solver for a served plan. It finds nothing if the stored inputs do not hold for that plan."""
    return partial(_solve, cache, served)


def _solve(cache: ProjectCache, served: Plan, usage: Usage, load_per_s: float) -> Plan | None:
    with suppress(CoeError, ValidationError):  # The report then says that its baseline is an estimate.
        if cache.recorded_inputs(BASELINE_FILE).get("baseline") == digest(baseline_key(served)):
            inputs = BaselineInputs.model_validate_json(files.read_text(cache.path(BASELINE_FILE)))

            # If the deployment has moved the plan to pods, a baseline on whole machines would overstate the saving.
            pod_types = {offer.node_type for offer in served.offers if offer.machine_share < 1}
            if pod_types <= {offer.node_type for offer in inputs.prices.offers}:
                return solve_baseline(inputs, served, usage, load_per_s)
    return None

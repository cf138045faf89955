"""The command `coe calibrate`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import Out, today, wrote
from coe.cli.legacy.options import (
    AccuracyTarget,
    ClaimName,
    Delta,
    Epsilon,
    PredictionsFile,
    Reference,
    accuracy_target,
)
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Cascade, Claim, Costs, Front, Workload
from coe.types.tables import PredictionTable


def calibrate(
    shape: Annotated[Path, typer.Argument(metavar="CASCADE")],
    predictions: PredictionsFile,
    workload: Annotated[Path | None, typer.Option("--workload")] = None,
    reference: Reference = None,
    epsilon: Epsilon = None,
    delta: Delta = None,
    claim: ClaimName = "excess",
    out: Out = Path("cascade.calibrated.yaml"),
) -> None:
    """Calibrate thresholds and certify a cascade. Superseded by coe check."""
    from coe.cascade.calibrate import calibrate as calibrate_cascade
    from coe.cascade.certify import certify

    load = None if workload is None else files.read(workload, Workload)
    target = accuracy_target(load, reference, epsilon, delta)
    table = files.read_predictions(predictions)
    content = files.read_any(shape)

    if isinstance(content, Front):
        certified = certify(_front_to_certify(content, table, target, claim), table)
    elif isinstance(content, Cascade):
        certified = calibrate_cascade(content, table, *target, claim)
    else:
        raise InvalidInput(Problem(str(shape), "must be a cascade or a front"))

    files.write(out, certified, f"Certified on {today()}.")
    wrote(out, str(certified.certificate))


def _front_to_certify(front: Front, table: PredictionTable, target: AccuracyTarget, claim: Claim) -> Front:
    """Return the front, or search again if it is for another guarantee or does not record the rows that it used."""
    from coe.cascade.leakage import item_hashes
    from coe.cascade.search import SPLIT, search
    from coe.cascade.space import Space

    is_same_guarantee = (front.reference, front.epsilon, front.delta, front.claim) == (*target, claim)
    if is_same_guarantee and front.chosen_on is not None:
        return front

    # The front's cascades keep their rules, temperatures and learned gates. If they were selected on other rows, these
    # could be certification rows, so they are dropped.
    cascades = [point.cascade for point in front.points if len(point.cascade.tiers) > 1]
    is_same_sample = front.chosen_on == item_hashes(table.split(SPLIT))
    reusable = cascades if is_same_sample else []

    costs = Costs(unit=front.cost_unit, source=front.cost_source, per_call=front.unit_cost)
    has_three_tiers = any(len(cascade.tiers) == 3 for cascade in cascades)
    return search(table, costs, *target, Space(tiers=3 if has_three_tiers else 2), claim=claim, extra=reusable)

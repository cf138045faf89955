"""The options that several file-based commands share, and their checks."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, NamedTuple, NoReturn

import typer

from coe.cli.console import place, today
from coe.errors import InvalidInput, Problem, Stale
from coe.storage import files
from coe.types import ApiPrice, Claim, Offer, Prices, Workload
from coe.types.hardware import age_days

PoolFile = Annotated[Path, typer.Option("--pool")]
PredictionsFile = Annotated[Path, typer.Option("--predictions")]
ProfilesFile = Annotated[Path, typer.Option("--profiles")]
PricesFile = Annotated[Path, typer.Option("--prices")]
WorkloadFile = Annotated[Path, typer.Option("--workload")]
PlotFile = Annotated[Path | None, typer.Option("--plot", callback=place)]

Reference = Annotated[str | None, typer.Option("--reference")]
Epsilon = Annotated[float | None, typer.Option("--epsilon")]
Delta = Annotated[float | None, typer.Option("--delta")]
ClaimName = Annotated[Claim, typer.Option("--claim")]
MaxPriceAge = Annotated[int | None, typer.Option("--max-price-age", metavar="DAYS", help="Refuse older prices.")]

_DEFAULT_DELTA = 0.05


class AccuracyTarget(NamedTuple):
    """The reference model, the largest allowed loss against it, and the probability of a false certificate."""

    reference: str
    epsilon: float
    delta: float


def accuracy_target(
    workload: Workload | None, reference: str | None, epsilon: float | None, delta: float | None
) -> AccuracyTarget:
    """Return the target that the options state. The workload supplies the values that they omit."""
    if workload is not None:
        reference = reference or workload.reference
        epsilon = workload.max_accuracy_loss if epsilon is None else epsilon
        delta = workload.delta if delta is None else delta

    if reference is None or epsilon is None:
        raise InvalidInput(Problem("promise", "pass --workload, or --reference and --epsilon"))
    return AccuracyTarget(reference, epsilon, _DEFAULT_DELTA if delta is None else delta)


def read_recent_prices(path: Path, max_age_days: int | None) -> Prices:
    """Read a price list or a fleet.

    Raises:
        Stale: If a price is more than `max_age_days` old.
    """
    prices = files.read_prices(path)
    if max_age_days is None:
        return prices

    entries: list[tuple[str, Offer | ApiPrice]] = [(f"offers: {offer.node_type}", offer) for offer in prices.offers]
    entries += [(f"apis: {api.model} of {api.provider}", api) for api in prices.apis]

    rule = f"its price must be at most {max_age_days} days old"
    remedy = "update the price list, or raise --max-price-age"
    problems = [
        Problem(f"{path}: {key}", rule, f"{age} days ({entry.date})", remedy)
        for key, entry in entries
        if (age := age_days(entry, today())) > max_age_days
    ]
    if problems:
        raise Stale(problems)
    return prices


def split_names(text: str) -> tuple[str, ...]:
    """Return the names in a comma-separated list."""
    return tuple(name.strip() for name in text.split(","))


def refuse_gears() -> NoReturn:
    """Raise `InvalidInput` for a command or an option that needs gears, and name their replacement."""
    remedy = "use autoscaling (in coe.yaml: `service: {scaling: {policy: reach}}`), or plan for the peak load"
    raise InvalidInput(Problem("coe gears", "was removed in release 0.2.0", remedy=remedy))

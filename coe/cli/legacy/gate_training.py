"""The command `coe train-gate`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from coe.cli.console import today, wrote
from coe.cli.legacy.options import PredictionsFile, split_names
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Cascade, Profiles

if TYPE_CHECKING:
    from coe.methods.gate_training import TrainingSettings
    from coe.methods.stages import Loss, StagedGates, Stages

Method = Literal["idk-cost-aware", "idk-cross-entropy", "policy-exact", "policy-reinforce"]
LossName = Literal["zero-one", "log"]


def train_gate(
    shape: Annotated[Path, typer.Argument(metavar="CASCADE")],
    predictions: PredictionsFile,
    out: Annotated[Path, typer.Option("--out", "-o")],
    method: Annotated[Method, typer.Option("--method")] = "idk-cost-aware",
    trade: Annotated[float, typer.Option("--trade", min=0)] = 0.1,
    costs: Annotated[str | None, typer.Option("--costs", help="small=1,large=12.5")] = None,
    profiles: Annotated[Path | None, typer.Option("--profiles", help="With --prices, replaces --costs.")] = None,
    prices: Annotated[Path | None, typer.Option("--prices")] = None,
    split: Annotated[Literal["train", "calibration"], typer.Option("--split")] = "train",
    loss: Annotated[
        LossName | None, typer.Option("--loss", help="Defaults to zero-one for IDK gates, and to log for policies.")
    ] = None,
    features: Annotated[str | None, typer.Option("--features", help="Gate inputs, such as max_prob,entropy.")] = None,
    hidden: Annotated[int, typer.Option("--hidden", min=0, help="Width of the hidden layer; 0 for none.")] = 16,
    steps: Annotated[int, typer.Option("--steps", min=1)] = 400,
    seed: Annotated[int, typer.Option("--seed")] = 0,
) -> None:
    """Train a gate for every tier but the last. Superseded by coe.methods; see docs/papers.md."""
    from coe.methods.gate_training import TrainingSettings
    from coe.methods.stages import cascade_of, stages_of

    cascade = files.read(shape, Cascade)
    training_rows = files.read_predictions(predictions).split(split)
    stages = stages_of(cascade, training_rows, _call_costs(cascade, costs, profiles, prices, method))

    feature_names = None if features is None else split_names(features)
    settings = TrainingSettings(hidden=hidden, steps=steps, seed=seed)
    gates = _train(stages, method, trade, loss, feature_names, settings)

    out.mkdir(exist_ok=True)
    files.write(out / "cascade.yaml", cascade_of(gates, cascade, training_rows, out), f"Gates trained on {today()}.")
    wrote(out / "cascade.yaml", "calibrate it next")


def _train(
    stages: Stages,
    method: Method,
    trade: float,
    loss_name: LossName | None,
    features: tuple[str, ...] | None,
    settings: TrainingSettings,
) -> StagedGates:
    from coe.methods.idk_cascades import neural_gates
    from coe.methods.learned_selection import policy

    is_policy = method.startswith("policy-")
    uses_log_loss = is_policy if loss_name is None else loss_name == "log"
    loss: Loss = "log" if uses_log_loss else "zero_one"

    if is_policy:
        trainer: policy.Trainer = "exact" if method == "policy-exact" else "reinforce"
        return policy.train(stages, trade, trainer=trainer, loss=loss, features=features, settings=settings)

    objective: neural_gates.Objective = "cost_aware" if method == "idk-cost-aware" else "cross_entropy"
    return neural_gates.train(stages, trade, objective=objective, loss=loss, features=features, settings=settings)


def _call_costs(
    cascade: Cascade, costs: str | None, profiles: Path | None, prices: Path | None, method: Method
) -> dict[str, float]:
    """Return the cost of a call by model, from whichever options state it."""
    from coe.cost.model import unit_costs

    if costs is None and profiles is not None and prices is not None:
        return unit_costs(cascade.members, files.read(profiles, Profiles), files.read_prices(prices))
    if profiles is not None or prices is not None:
        raise InvalidInput(Problem("train-gate", "pass --profiles and --prices together, or --costs alone"))

    if costs is not None:
        return _parse_costs(costs)
    if method != "idk-cross-entropy":
        raise InvalidInput(Problem("--costs", f"is required by method {method}", remedy="--costs small=1,large=12.5"))
    return dict.fromkeys(cascade.members, 1.0)


def _parse_costs(text: str) -> dict[str, float]:
    pairs = [pair.partition("=") for pair in text.split(",")]
    try:
        return {name.strip(): float(cost) for name, _, cost in pairs}
    except ValueError:
        raise InvalidInput(Problem("--costs", "must look like small=1,large=12.5", text)) from None

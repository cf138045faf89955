"""Stop policies over recorded outputs (after Guan et al., arXiv 1710.03368, IJCAI 2018).

Classifiers are visited in order. After each the policy reads its outputs and stops with probability pi, or goes on; the last one
always stops. Costs accumulate: a stop at tau pays for every classifier visited. The objective to maximise is the mean of

    E_tau [ R(tau) ],   R(tau) = -loss(y, p_tau) - alpha * sum_{j <= tau} F_j,   F relative to the last classifier's

Classifiers are not changed here; the paper trains them, too. F is any cost: FLOPs as in the paper, joules (measured power x time)
or dollars. Two trainers have the same optimum:

exact        the expectation over the few stopping times is a finite sum: backpropagation through it, without variance
reinforce    as in the paper: stopping times are drawn, and grad log P(tau) * (R(tau) - b) is followed, with b a moving
             average of the rewards

At inference it is deterministic: stop where pi >= 0.5. The reward's form is the paper's; the moving-average baseline, the
deterministic deployment and a separate policy for each stage are our reading. `features=PAPER` reads the class probabilities, as
the paper does; the default reads summaries of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

import torch
from torch import Tensor

from coe.errors import InvalidInput, Problem
from coe.methods.gate_training import (
    DEFAULTS,
    Progress,
    TrainingSettings,
    check_trade,
    expected,
    fit,
    generator_of,
    log_odds_of,
    log_probability,
    no_progress,
    prepared,
    sample,
)
from coe.methods.stages import Loss, StagedGates, Stages

Trainer = Literal["exact", "reinforce"]
TRAINERS: tuple[Trainer, ...] = ("exact", "reinforce")


class MovingBaseline:
    """The moving average of rewards that REINFORCE uses as its baseline; it starts with the first batch's mean."""

    def __init__(self, decay: float) -> None:
        self._decay = decay
        self._value: Tensor | None = None

    def advantage(self, rewards: Tensor) -> Tensor:
        """Rewards less the average of the earlier batches; then this batch is added to the average."""
        mean = rewards.detach().mean()
        before = mean if self._value is None else self._value
        self._value = self._decay * before + (1 - self._decay) * mean
        return rewards - before


def surrogate(log_odds: Tensor, tau: Tensor, advantage: Tensor) -> Tensor:
    """A scalar whose gradient is minus the REINFORCE estimate; tau and advantage are (rollouts, items)."""
    return -(log_probability(log_odds, tau) * advantage.detach()).mean()


def at(values: Tensor, tau: Tensor) -> Tensor:
    """(rollouts, items): of values (items, stages) those at the stopping times tau (rollouts, items)."""
    return values.expand(len(tau), -1, -1).gather(2, tau[:, :, None]).squeeze(2)


def rewards_of(losses: Tensor, costs: Tensor, trade: float) -> Tensor:
    """(items, stages) R(tau) for a stop at every stage, from losses and relative costs, each of that shape."""
    return -losses - trade * costs.cumsum(dim=1)


def train(
    stages: Stages,
    trade: float,
    *,
    trainer: Trainer = "exact",
    loss: Loss = "log",
    features: Sequence[str] | None = None,
    settings: TrainingSettings = DEFAULTS,
    progress: Progress = no_progress,
) -> StagedGates:
    """Train a stopping policy for every stage but the last.

    Training uses only the items without a missing vote, and is deterministic for the same arguments.

    Args:
        stages: The training data, from `coe.methods.stages.stages_of`.
        trade: The paper's alpha: the loss that is equivalent to one visit to the last stage.
        trainer: ``"exact"`` backpropagates through the expected reward. ``"reinforce"`` uses the REINFORCE policy
            gradient, as the paper does.
        loss: ``"log"`` for log loss, or ``"zero_one"`` for 0-1 loss.
        features: The names of the policy's input features. The default is a set of summaries of the outputs;
            `coe.methods.gate_features.PAPER` selects the class probabilities.
        settings: The network size, optimizer settings and seed.
        progress: A callback that receives the number of steps done and their total.

    Returns:
        The trained policies, for `coe.methods.stages.cascade_of`.

    Raises:
        InvalidInput: If `trainer` or `loss` is unknown, `trade` is negative, or every item has a missing vote.
    """
    if trainer not in TRAINERS:
        raise InvalidInput(Problem("trainer", f"must be one of {', '.join(TRAINERS)}", trainer))
    check_trade(trade)
    data = prepared(stages, features)
    losses, costs = torch.tensor(data.stages.losses(loss)), torch.tensor(data.stages.relative_costs)
    rewards = rewards_of(losses, costs, trade)
    baseline = MovingBaseline(settings.baseline_decay)

    generator = generator_of(settings.seed)

    def price(log_odds: Tensor, rows: Tensor) -> Tensor:
        if trainer == "exact":
            return expected(log_odds, losses[rows], costs[rows], trade)
        tau = sample(log_odds, settings.rollouts, generator)
        return surrogate(log_odds, tau, baseline.advantage(at(rewards[rows], tau)))

    nets = data.nets(settings, generator)
    fit(nets, data, price, settings, generator, progress)
    with torch.no_grad():
        final = float(expected(log_odds_of(nets, data.features), losses, costs, trade))
    method = f"stop policy {trainer}"
    return StagedGates(data.gates(nets, method, trade), method, trade, final, len(data.stages))

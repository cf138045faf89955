"""Training of exits after a transformer's layers, as in Freeze Inference (Kumar et al., HotCloud 2019).

Each exit is a ridge regression from a layer's hidden states to the reference model's logits. Its threshold comes from
leave-one-out predictions and is only a heuristic: the certificate covers the student as a whole, on other rows.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from coe.members.runners.encoder_layers import EXITS, Exit, LayerStack, TokenIds, Vectors, lead, split_into_calls
from coe.members.runners.encoder_runner import Encoder
from coe.members.students.linear_head import centered_logits, write_linear_head
from coe.members.students.recipe import TrainingSet, UnsuitableModel
from coe.members.students.ridge import fit_ridge
from coe.types import BoolArray, FloatArray

MAX_ROWS = 3000
"""The hidden states of all layers are kept in memory, and each exit is fitted in cubic time."""
PENALTIES = (0.03, 0.3, 3.0)
"""The ridge penalties to try, for features with a mean squared length of 1."""
DISAGREEMENT_BUDGET = 0.005
"""The share of rows on which all exits together should differ from the reference model."""
MIN_EXIT_SHARE = 0.02
"""An exit that answers fewer of the training rows is left out."""


def train_exits(data: TrainingSet, folder: Path) -> None:
    """Fit the exits and the last head of the layers in `folder`, and write them there.

    Raises:
        UnsuitableModel: No exit answers enough rows.
    """
    data = data.sample(MAX_ROWS)
    encoder = Encoder(folder)
    assert encoder.layers is not None
    *summaries, outputs = _layer_outputs(encoder.layers, encoder.tokenize(data.texts))
    targets = np.eye(len(data.pool.classes))[data.answers] if data.probs is None else centered_logits(data.probs)

    # A threshold that admits k training errors admits about k + 1 among as many new rows.
    allowed_errors = max(0, int(DISAGREEMENT_BUDGET * len(data.x) / max(1, len(summaries))) - 1)
    is_running = np.ones(len(data.x), dtype=np.bool_)
    exits: dict[int, Exit] = {}

    for layer, summary in enumerate(summaries, start=1):
        weight, bias, held_out = _fit_exit(summary, targets)
        leads = lead(held_out)
        differs = held_out.argmax(axis=1) != data.answers
        min_lead = _min_lead(leads[is_running], differs[is_running], allowed_errors)

        leaves = is_running & (leads > min_lead)
        if leaves.mean() >= MIN_EXIT_SHARE:
            exits[layer] = Exit(weight, bias, min_lead)
            is_running &= ~leaves

    if not exits:
        raise UnsuitableModel(f"no layer before the last predicts its answer reliably for {MIN_EXIT_SHARE:.0%} of rows")

    arrays: dict[str, Any] = {
        "layers": list(exits),
        "weight": [head.weight for head in exits.values()],
        "bias": [head.bias for head in exits.values()],
        "min_lead": [head.min_lead for head in exits.values()],
    }
    np.savez(folder / EXITS, **arrays)
    write_linear_head(outputs, data, folder, is_normalized=False)


def _layer_outputs(layers: LayerStack, texts: TokenIds) -> list[Vectors]:
    """Return the input of the exit after each layer but the last, followed by the network's output."""
    by_layer: list[list[Vectors]] = [[] for _ in range(layers.depth)]
    for call in split_into_calls(texts):
        states = layers.embed(call)
        for number, parts in enumerate(by_layer, start=1):
            states = layers.run_layer(number, states)
            parts.append(states.vectors if number == layers.depth else states.summary())
    return [np.concatenate(parts) for parts in by_layer]


def _fit_exit(summary: Vectors, targets: FloatArray) -> tuple[Vectors, Vectors, FloatArray]:
    """Return the weight, the bias and the leave-one-out predictions of the best ridge regression."""
    mean = summary.mean(axis=0)
    scale = np.maximum(summary.std(axis=0), 1e-6) * np.sqrt(summary.shape[1])
    features = (summary - mean) / scale
    kernel = features @ features.T + 1

    fits = (fit_ridge(kernel, targets, penalty) for penalty in PENALTIES)
    best = min(fits, key=lambda fit: float(((fit.held_out - targets) ** 2).mean()))

    weight = best.dual.T @ features / scale
    bias = best.dual.sum(axis=0) - weight @ mean
    return weight.astype(np.float32), bias.astype(np.float32), best.held_out


def _min_lead(leads: FloatArray, differs: BoolArray, allowed_errors: int) -> float:
    """Return the lowest threshold that at most `allowed_errors` differing rows exceed."""
    differing_leads = np.sort(leads[differs])[::-1]
    if len(differing_leads) > allowed_errors:
        return float(differing_leads[allowed_errors])
    return float(leads.min(initial=np.inf))

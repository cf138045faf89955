"""`freeze` gives a network exits; `measure` reports their effect on new items."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.utils.flop_counter import FlopCounterMode

from coe.cascade.counts import loss_upper_bound
from coe.errors import InvalidInput, Problem
from coe.methods.freeze_inference.blocks import Blocks, check_same_function, device_of, split
from coe.methods.freeze_inference.choice import ExitOutputs, choose, promised
from coe.methods.freeze_inference.exits import Exit, fit, summary
from coe.methods.freeze_inference.frozen_model import Frozen
from coe.types import FloatArray, Fraction, FrozenModel, IntArray, NotNegative, PositiveCount
from coe.utils.timing import time_in_turns

DELTA = 0.05
AT_ONCE = 250
ROUNDS = 3
TIMED = 256
"""Items that `measure` sends through both networks, in turn and several times, to compare their speed."""
LEAST = 100


def freeze(
    model: nn.Module,
    items: Any,
    held_out: Any,
    blocks: Blocks = None,
    *,
    max_disagreement: float = 0.01,
    batch_size: int = 64,
    seed: int = 0,
) -> Frozen:
    """Add the early exits that save the most time to a copy of a network.

    With 95% confidence, the result disagrees with the original network on at most `max_disagreement` of new items. No
    labels are needed.

    Args:
        model: A torch classifier that returns logits of shape (items, classes).
        items: At least 100 inputs for training the exits, of shape (n, *input_shape). The network's own training
            inputs, with the same augmentation, work best.
        held_out: At least 100 inputs for calibrating the exits' thresholds. The network must not have been trained on
            them, because it is more confident on its training items.
        blocks: The blocks after which exits may be added; see `split`.
        max_disagreement: The largest allowed fraction of items whose predicted class changes.
        batch_size: The batch size for which the time saving is optimized.
        seed: The seed for training the exits.

    Returns:
        The network with exits. It has none if no exit saves time, or if there are too few items for the guarantee.

    Raises:
        InvalidInput: If the blocks do not reproduce the model, there are too few items, or `held_out` overlaps with
            `items`.
    """
    known, new = as_tensor(items), as_tensor(held_out)
    _check(known, new, max_disagreement)
    model, blocks = copy.deepcopy((model, blocks))  # together, since blocks may be parts of the model
    chain = split(model.eval(), blocks)
    check_same_function(model, chain, new[:4])
    read, answers = _observed(chain, known)
    order = torch.randperm(len(known), generator=torch.Generator().manual_seed(seed))  # items may be sorted by class
    read, answers = [x[order] for x in read], answers[order]
    exits = [fit(x, answers, seed + number) for number, x in enumerate(read)]
    block_costs, exit_costs = _seconds(chain, exits, new[:batch_size].to(device_of(model)))
    unseen = 4 * len(known) // 5  # the part that the exits were not trained on
    choice = ExitOutputs(*_outputs_of(exits, [x[unseen:] for x in read], answers[unseen:]), block_costs, exit_costs)
    kept = choose(choice, max_disagreement)
    final = ExitOutputs(*_outputs_of(exits, *_observed(chain, new)), block_costs, exit_costs)
    risk = promised(final, kept, max_disagreement, DELTA)
    for number, bar in enumerate(final.bars(risk)):
        exits[number].bar.fill_(float(np.log(max(bar, 1e-6))))
    return Frozen(chain, {number: exits[number] for number in kept if risk > 0})


def as_tensor(items: Any) -> Tensor:
    """Floating point items as float32, whole numbers as they are."""
    tensor = items if isinstance(items, torch.Tensor) else torch.tensor(np.asarray(items))
    return tensor.float() if tensor.is_floating_point() else tensor


def _check(known: Tensor, new: Tensor, max_disagreement: float) -> None:
    problems = [
        Problem(name, f"must be at least {LEAST}", str(len(given)))
        for name, given in (("items", known), ("held_out", new))
        if len(given) < LEAST
    ]
    if not 0 < max_disagreement < 1:
        problems.append(Problem("max_disagreement", "must be between 0 and 1", str(max_disagreement)))
    seen = {hash(item.tobytes()) for item in known.cpu().numpy()}
    twins = sum(hash(item.tobytes()) in seen for item in new.cpu().numpy())
    if twins > len(new) // 20:  # real data has some duplicates, a split made wrongly has many
        problems.append(
            Problem("held_out", "must not overlap with the training items", f"{twins} that are also in `items`")
        )
    if problems:
        raise InvalidInput(problems)


def _observed(chain: Sequence[nn.Module], items: Tensor) -> tuple[list[Tensor], Tensor]:
    """Summaries of the outputs of every block but the last, and the network's probabilities (n, classes)."""
    found: list[list[Tensor]] = [[] for _ in chain]
    with torch.no_grad():
        for part in items.split(AT_ONCE):
            here = part.to(device_of(chain[0]))
            for block, outputs in zip(chain, found, strict=True):
                here = block(here)
                # a copy of the summary: the next block may write into its input
                outputs.append(torch.softmax(here.float(), dim=1) if outputs is found[-1] else summary(here).clone())
    *read, answers = (torch.cat(outputs) for outputs in found)
    return read, answers


def _outputs_of(exits: Sequence[Exit], read: Sequence[Tensor], answers: Tensor) -> tuple[Any, Any]:
    """(exits, items): the certainty of each exit, and True where it is wrong."""
    probabilities = torch.stack([found.read(x) for found, x in zip(exits, read, strict=True)]).exp()
    sure, label = probabilities.max(dim=2)
    return sure.double().cpu().numpy(), (label != answers.argmax(dim=1)).cpu().numpy()


def _seconds(chain: Sequence[nn.Module], exits: Sequence[Exit], batch: Tensor) -> tuple[Any, Any]:
    """Seconds of a batch, (blocks,) and (exits,); an exit's include the copy of the smaller batch. The best of several rounds."""
    inputs = [batch]
    with torch.no_grad():
        for block in chain[:-1]:
            inputs.append(block(inputs[-1]))

    blocks = [partial(block, x) for block, x in zip(chain, inputs, strict=True)]
    looks = [partial(_remaining, found, x) for found, x in zip(exits, inputs[1:], strict=True)]
    return _best_seconds(blocks, batch), _best_seconds(looks, batch)


def _remaining(found: Exit, batch: Tensor) -> Tensor:
    """The batch without the items that an exit is sure of. Here the result only serves to time the step."""
    return batch[found(batch).amax(dim=1) <= 0]


def _best_seconds(calls: Sequence[Callable[[], object]], batch: Tensor) -> FloatArray:
    """Return each call's shortest time. Without a GPU, it is CPU time, which other programs do not affect."""
    with torch.no_grad():
        return np.asarray(time_in_turns(calls, ROUNDS, _gpu_clock if batch.is_cuda else time.process_time).min(axis=0))


def _gpu_clock() -> float:
    torch.cuda.synchronize()
    return time.perf_counter()


class Measured(FrozenModel):
    """A comparison of a frozen network with the same one without exits, on new items."""

    items: PositiveCount
    agreement: Fraction
    """Fraction of items on which both give the same answer."""
    disagreement_upper_bound: Fraction
    """One-sided 95% Clopper-Pearson bound."""
    left: tuple[Fraction, ...]
    """Fraction of items that exit after each block; the last are those that run to the end."""
    skip_half: Fraction
    """Fraction of items that skip at least half of the network's operations."""
    operations: NotNegative
    """Multiplications and additions, exits included, relative to the network's."""
    seconds: dict[int, NotNegative]
    """Time, exits included, relative to the network's: for every batch size."""
    exits_mib: NotNegative
    network_mib: NotNegative
    accuracy: Fraction | None = None
    network_accuracy: Fraction | None = None


def measure(
    frozen: Frozen, items: Any, labels: IntArray | None = None, batch_sizes: Sequence[int] = (1, 64)
) -> Measured:
    """Compare a frozen network with the same network without exits.

    Args:
        frozen: The result of `freeze`.
        items: Inputs that were used neither for the network nor for the exits.
        labels: The true class indices. If given, the accuracy of both networks is measured, too.
        batch_sizes: The batch sizes to time.

    Returns:
        A `Measured` with the agreement, the early-exit rates, and the relative operations and time.
    """
    new = as_tensor(items)
    parts = [part.to(device_of(frozen.blocks)) for part in new.split(AT_ONCE)]
    gone = [frozen.passage(part) for part in parts]
    answer = torch.cat([passage.log_probabilities.argmax(dim=1) for passage in gone]).cpu().numpy()
    left_after = torch.cat([passage.left_after for passage in gone]).cpu().numpy()
    reference = torch.cat([frozen.whole(part).argmax(dim=1) for part in parts]).cpu().numpy()
    n, wrong = len(answer), int((answer != reference).sum())
    blocks, exits = _operations(frozen, parts[0][:1])
    done = np.cumsum(blocks) / blocks.sum()
    left = np.bincount(left_after, minlength=len(blocks)) / n
    return Measured(
        items=n,
        agreement=1 - wrong / n,
        disagreement_upper_bound=loss_upper_bound(wrong, n, DELTA),
        left=tuple(left.tolist()),
        skip_half=float(left[done <= 0.5].sum()),
        operations=float(np.cumsum(blocks + exits)[left_after].mean() / blocks.sum()),
        seconds={size: _relative_seconds(frozen, new[:TIMED], size) for size in batch_sizes},
        exits_mib=_mib(frozen.exits),
        network_mib=_mib(frozen.blocks),
        accuracy=None if labels is None else float((answer == labels).mean()),
        network_accuracy=None if labels is None else float((reference == labels).mean()),
    )


def _relative_seconds(frozen: Frozen, items: Tensor, batch_size: int) -> float:
    """The time with exits, as a share of that without: the best of several rounds for every batch."""
    parts = [part.to(device_of(frozen.blocks)) for part in items.split(batch_size)]
    calls = [partial(network, part) for part in parts for network in (frozen.forward, frozen.whole)]
    exits, whole = _best_seconds(calls, parts[0]).reshape(-1, 2).sum(axis=0)
    return float(exits / whole)


def _operations(frozen: Frozen, item: Tensor) -> tuple[Any, Any]:
    """(blocks,) and (blocks,): operations of each block and of the exit behind it, for one item."""
    counts = np.zeros((2, len(frozen.blocks)))
    with torch.no_grad():
        for number, block in enumerate(frozen.blocks):
            with FlopCounterMode(display=False) as counter:
                item = block(item)
            counts[0, number] = counter.get_total_flops()
            if str(number) in frozen.exits:
                with FlopCounterMode(display=False) as counter:
                    frozen.exits[str(number)](item)
                counts[1, number] = counter.get_total_flops()
    return counts[0], counts[1]


def _mib(module: nn.Module) -> float:
    return float(sum(t.numel() * t.element_size() for t in (*module.parameters(), *module.buffers()))) / 2**20

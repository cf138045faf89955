"""A network with exits behind some of its blocks, and its file."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
from safetensors import SafetensorError
from safetensors import torch as tensors
from torch import Tensor, nn

from coe.errors import InvalidInput, Problem
from coe.io.storage.files import write_atomically
from coe.methods.freeze_inference.blocks import Blocks, device_of, run, split
from coe.methods.freeze_inference.exits import Exit
from coe.utils.plugins import import_path


class Passage(NamedTuple):
    """The result of a batch: log-probabilities (n, classes), and the block (n,) after which each item left."""

    log_probabilities: Tensor
    left_after: Tensor


class Frozen(nn.Module):  # type: ignore[misc]  # torch comes without types here
    """Blocks with exits: maps a batch to log-probabilities (n, classes). Always in evaluation mode.

    `exits` maps the number of a block, from 0, to the exit behind it. A frozen network without exits becomes any frozen
    network of the same blocks by `load_state_dict`.
    """

    def __init__(self, blocks: Sequence[nn.Module], exits: Mapping[int, Exit] | None = None) -> None:
        super().__init__()
        self.blocks = nn.ModuleList(blocks)
        self.exits = nn.ModuleDict({str(block): found for block, found in (exits or {}).items()})
        self.eval()

    def forward(self, items: Tensor) -> Tensor:
        """Log-probabilities of items (n, *input_shape): an exit's own for those that leave there."""
        return self.passage(items).log_probabilities

    def passage(self, items: Tensor) -> Passage:
        """Run block by block; items whose exit is sure enough leave, and the others go on as a smaller batch."""
        last = len(self.blocks) - 1
        waiting = torch.arange(len(items), device=items.device)
        left_after = torch.full_like(waiting, last)
        gone: list[tuple[Tensor, Tensor]] = []
        with torch.no_grad():
            for number, block in enumerate(self.blocks):
                items = block(items)
                if str(number) not in self.exits or not len(items):
                    continue
                found = self.exits[str(number)]
                outputs = found(items)
                leaves = outputs.amax(dim=1) > found.bar
                count = int(leaves.sum())
                if count == len(items):
                    gone.append((waiting, outputs))
                    left_after[waiting] = number
                    break
                if count:
                    gone.append((waiting[leaves], outputs[leaves]))
                    left_after[waiting[leaves]] = number
                    items, waiting = items[~leaves], waiting[~leaves]
            else:
                gone.append((waiting, torch.log_softmax(items.float(), dim=1)))
        if len(gone) == 1:
            return Passage(gone[0][1], left_after)
        log_probabilities = torch.empty(len(left_after), gone[0][1].shape[1], device=left_after.device)
        for rows, outputs in gone:
            log_probabilities[rows] = outputs
        return Passage(log_probabilities, left_after)

    def whole(self, items: Tensor) -> Tensor:
        """Logits (n, classes) of the network without its exits."""
        with torch.no_grad():
            return run(self.blocks, items)

    def train(self, mode: bool = True) -> Frozen:
        """Stay in evaluation mode: with further training the network would no longer give the answers that its exits predict."""
        del mode
        super().train(False)
        return self

    def _load_from_state_dict(self, state_dict: dict[str, Tensor], prefix: str, *args: Any, **kwargs: Any) -> None:
        """Create the exits that the state names, for torch to fill."""
        found = {}
        for name, weight in state_dict.items():
            of_exit = re.fullmatch(re.escape(prefix) + r"exits\.(\d+)\.inner\.weight", name)
            if of_exit and int(of_exit[1]) < len(self.blocks) - 1:
                hidden, features = weight.shape
                classes = len(state_dict[f"{prefix}exits.{of_exit[1]}.outer.bias"])
                found[of_exit[1]] = Exit(features, hidden, classes).to(device_of(self.blocks)).requires_grad_(False)
        self.exits = nn.ModuleDict(found).eval()
        super()._load_from_state_dict(state_dict, prefix, *args, **kwargs)


def load_frozen(
    base: str, base_options: Mapping[str, Any] | None = None, blocks: Sequence[str] | None = None
) -> Frozen:
    """Build a frozen network without exits. Loading the weights that `save` wrote adds them.

    Args:
        base: The import path of the function that builds the network.
        base_options: Keyword arguments for that function.
        blocks: The block names that were passed to `freeze`, or None if it split the model automatically.

    Returns:
        The network, ready for `load_state_dict`.

    Raises:
        InvalidInput: If `base` cannot be imported or does not return a torch module.
    """
    factory: Callable[..., object] = import_path(base, "base of a frozen model")
    model = factory(**(base_options or {}))
    if not isinstance(model, nn.Module):
        raise InvalidInput(Problem(f"base '{base}'", "must return a torch.nn.Module", type(model).__name__))
    return Frozen(split(model, blocks))


def save(path: str | Path, frozen: Frozen) -> None:
    """Save a frozen network as a safetensors file.

    Args:
        path: The file to write.
        frozen: The result of `freeze`.

    Raises:
        InvalidInput: If the folder does not exist.
    """
    state = {name: tensor.detach().cpu().contiguous().clone() for name, tensor in frozen.state_dict().items()}
    content = tensors.save(state)
    write_atomically(path, lambda file: file.write(content))


def load(path: str | Path, model: nn.Module, blocks: Blocks = None) -> Frozen:
    """Load a frozen network from a file that `save` wrote.

    Args:
        path: The safetensors file.
        model: A model with the same architecture. Its weights are replaced by those in the file.
        blocks: The blocks that were passed to `freeze`.

    Returns:
        The network with its exits.

    Raises:
        InvalidInput: If the file cannot be read, or was made from a different model or different blocks.
    """
    frozen = Frozen(split(model, blocks))
    try:
        frozen.load_state_dict(tensors.load(Path(path).read_bytes()))
    except OSError as error:
        raise InvalidInput(Problem(str(path), "cannot be read", error.strerror or str(error))) from None
    except SafetensorError as error:
        raise InvalidInput(Problem(str(path), "is not a safetensors file", str(error))) from None
    except RuntimeError as error:  # torch's error for missing, unexpected and misshapen tensors
        found = " ".join(str(error).split())[:300]
        raise InvalidInput(Problem(str(path), "does not match the model and its blocks", found)) from None
    return frozen

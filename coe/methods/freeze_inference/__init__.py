"""Accelerating Deep Learning Inference via Freezing (Kumar et al., HotCloud 2019, arXiv 2002.02645).

An easy item leaves the network at an early exit that is confident enough. The rest of the batch continues.

    frozen = freeze(model, train_x, held_out_x)     # any torch model that is a sequence of blocks
    print(measure(frozen, test_x))                  # agreement with the model, time, early-exit rate
    save("frozen.safetensors", frozen)              # usable like any other model

The paper looks up activations in a cache. This implementation uses a small network after each block, which the follow-up work
GATI (arXiv 2101.07344) found to perform better in a fraction of the memory.

============  =======================================================
`blocks`      splits a model into a sequence of blocks
`exits`       the small exit networks
`choice`      selects exits and their thresholds; needs no torch
`freezing`    `freeze` and `measure`
============  =======================================================

A frozen model makes different errors than the original, so calibrate a cascade after freezing, never before.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from coe.errors import Unavailable

if TYPE_CHECKING:
    from coe.methods.freeze_inference.blocks import split
    from coe.methods.freeze_inference.freezing import Measured, freeze, measure
    from coe.methods.freeze_inference.frozen_model import Frozen, load, load_frozen, save

_HOME = {
    "Frozen": "frozen_model",
    "Measured": "freezing",
    "freeze": "freezing",
    "load": "frozen_model",
    "load_frozen": "frozen_model",
    "measure": "freezing",
    "save": "frozen_model",
    "split": "blocks",
}

__all__ = ["Frozen", "Measured", "freeze", "load", "load_frozen", "measure", "save", "split"]


def __getattr__(name: str) -> Any:
    """A public name, imported from its module when it is first used: `choice` needs no torch."""
    if name not in _HOME:
        raise AttributeError(f"module {__name__} has no attribute {name}")
    try:
        found = getattr(importlib.import_module(f"{__name__}.{_HOME[name]}"), name)
    except ModuleNotFoundError as error:
        raise Unavailable(
            f"{__name__}.{name} needs torch and safetensors ({error}): pip install torch safetensors"
        ) from error
    globals()[name] = found
    return found

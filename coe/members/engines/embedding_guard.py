"""Keeps an index outside an embedding from reaching a GPU's kernel, which would end the process's use of the device."""

from __future__ import annotations

from typing import Any

import torch

_TABLES = (torch.nn.Embedding, torch.nn.EmbeddingBag)


class EmbeddingGuard:
    """Clamps the indices of a module's embeddings on the device, and notes there whether that has changed any."""

    def __init__(self, module: Any) -> None:
        self._flags: list[Any] = []
        for part in module.modules():
            if type(part) in _TABLES:  # subclasses may take other inputs
                part.register_forward_pre_hook(self._clamp)

    def begin(self) -> None:
        """Forget the earlier passes."""
        self._flags.clear()

    def flag(self) -> Any | None:
        """Return a tensor that is true if this pass had an index out of range. None if it has used no embedding."""
        if not self._flags:
            return None

        flag = self._flags[0] if len(self._flags) == 1 else torch.stack(self._flags).any()
        self._flags.clear()
        return flag

    def _clamp(self, table: Any, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
        if not inputs:
            return inputs

        indices = inputs[0].clamp(0, table.num_embeddings - 1)
        self._flags.append((indices != inputs[0]).any())
        return (indices, *inputs[1:])

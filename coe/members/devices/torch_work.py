"""The operations of a torch module, counted while it runs on a CPU."""

from __future__ import annotations

import math
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from coe.cost.gpu_time import Work

_PRODUCTS = {"mm": 0, "bmm": 0, "addmm": 1, "baddbmm": 1}
"""Matrix product -> the position of its left factor."""
_WITHOUT_KERNEL = ("empty", "new_empty", "empty_like", "empty_strided", "_unsafe_view", "_local_scalar_dense")
_LOOKUPS = ("embedding", "_embedding_bag", "_embedding_bag_forward_only", "index", "index_select", "gather")
"""Operations that read as much as they write, however large their table is."""


def counted(module: Any, run: Callable[[], object], items: int) -> Work:
    """The work of the module for one batch and for each item. run: passes so many items through it, in one call or several."""
    counter, is_fast = _Counter(module), torch.backends.mha.get_fastpath_enabled()
    is_script = isinstance(module, torch.jit.ScriptModule)  # which takes no hooks, and is called once
    hook = None if is_script else module.register_forward_hook(lambda *_: counter.end_pass())
    torch.backends.mha.set_fastpath_enabled(False)  # which hides a whole layer in one operation
    try:
        with counter:
            run()
    finally:
        torch.backends.mha.set_fastpath_enabled(is_fast)
        if hook is not None:
            hook.remove()
    if not counter.passes:
        counter.end_pass()
    return Work(
        calls=counter.calls / counter.passes,
        weights=counter.weights / counter.passes,
        flops=counter.flops / items,
        depthwise_flops=counter.depthwise_flops / items,
        activations=counter.activations / items,
        peak_activations=counter.peaks / items,
    )


class _Counter(TorchDispatchMode):  # type: ignore[misc]
    """A mode that adds up the operations that would be kernels on a GPU."""

    def __init__(self, module: Any) -> None:
        super().__init__()
        self.passes = self.calls = self.weights = self.flops = self.depthwise_flops = self.activations = self.peaks = 0
        self._own = {tensor.untyped_storage().data_ptr() for tensor in (*module.parameters(), *module.buffers())}
        self._alive: dict[int, int] = {}
        self._peak = 0

    def end_pass(self) -> None:
        """Note the end of one call of the module."""
        self.passes, self.peaks, self._peak = self.passes + 1, self.peaks + self._peak, 0

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs, name = kwargs or {}, func.overloadpacket.__name__
        if "batch_norm" not in name:  # one kernel on a GPU, which torch would split up here
            with self:
                if (result := func.decompose(*args, **kwargs)) is not NotImplemented:
                    return result
        result = func(*args, **kwargs)
        read, written = _tensors((args, kwargs)), _tensors(result)
        for tensor in (*read, *written):
            self._track(tensor)
        if written and not func.is_view and name not in _WITHOUT_KERNEL:
            self._add(name, args, written if name in _LOOKUPS else read, written)
        return result

    def _track(self, tensor: Any) -> None:
        storage = tensor.untyped_storage()
        if (key := storage.data_ptr()) not in self._own and key not in self._alive:
            self._alive[key] = storage.nbytes() // tensor.element_size()
            weakref.finalize(storage, self._alive.pop, key, None)
            self._peak = max(self._peak, sum(self._alive.values()))

    def _add(self, name: str, args: Any, read: list[Any], written: list[Any]) -> None:
        self.calls += 1
        for tensor in (*read, *written):
            size = min(tensor.numel(), tensor.untyped_storage().nbytes() // tensor.element_size())  # if broadcast
            if tensor.untyped_storage().data_ptr() in self._own:
                self.weights += size if any(tensor.stride()) else tensor.numel()  # a placeholder stores one value
            else:
                self.activations += size
        if name in _PRODUCTS:
            self.flops += 2 * written[0].numel() * args[_PRODUCTS[name]].shape[-1]
        elif name in ("convolution", "_convolution"):
            kernel, is_transposed, groups = args[1], args[6], args[8]
            flops = 2 * (args[0] if is_transposed else written[0]).numel() * math.prod(kernel.shape[1:])
            if groups > 1 and kernel.shape[1] == 1:
                self.depthwise_flops += flops
            else:
                self.flops += flops
        elif name.startswith("_scaled_dot_product"):
            self.flops += 2 * (args[0].numel() + written[0].numel()) * args[1].shape[-2]
        elif name == "mkldnn_rnn_layer":
            self.flops += 2 * math.prod(args[0].shape[:2]) * (args[1].numel() + args[2].numel())


def _tensors(values: Any) -> list[Any]:
    return [leaf for leaf in tree_leaves(values) if isinstance(leaf, torch.Tensor) and leaf.layout == torch.strided]

"""The operations of a torch module, counted as a GPU would run them while it runs on a CPU."""

from __future__ import annotations

import math
import re
import time
import weakref
from collections.abc import Callable
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from coe.cost.gpu_time import Work
from coe.members.devices.tally import Tally, tally_work

_PRODUCTS = {
    **dict.fromkeys(("mm", "bmm", "mv", "dot", "_grouped_mm", "grouped_mm_fallback"), 0),
    **dict.fromkeys(("addmm", "baddbmm", "addmv", "_addmm_activation"), 1),
}
"""Matrix product -> the position of its left factor."""
_WITHOUT_KERNEL = ("empty", "new_empty", "empty_like", "empty_strided", "_unsafe_view", "_local_scalar_dense")
_LOOKUPS = ("embedding", "_embedding_bag", "_embedding_bag_forward_only", "index", "index_select", "gather")
"""Operations that read as much as they write, however large their table is."""
_RECURRENT = ("lstm", "gru", "rnn_tanh", "rnn_relu")
"""A GPU runs these in one call of cuDNN, whereas a CPU may run them step by step."""
_CELLS = ("lstm_cell", "gru_cell")
CELL_KERNELS = 3
"""On a GPU, a cell is two products and one kernel for its gates."""
_FUSED_LAYERS = {"_native_multi_head_attention": (6, 2), "_transformer_encoder_layer_fwd": (12, 4)}
"""The fast paths that TorchScript keeps, each with its approximate number of kernels, and its linear layers."""
_MEMORY_BOUND = re.compile(
    r"norm|softmax|pool|pad|upsample|shuffle|copy|fill|index|scatter|sigmoid|swish|dropout|lu(_kernel)?_?$|_like$|^new_"
    r"|^(all|any|arange|(a|arg)?(max|min)|cat|col2im|cumsum|flip|full|hardtanh|im2col|mean|ones|repeat|roll|stack|std"
    r"|sum|tril|triu|unsafe_split|var|var_mean|where|zeros?)_?$"
)
"""Beside the pointwise ones, torch's operators whose time on a GPU is that of reading and writing their tensors."""


def counted(module: Any, run: Callable[[], object], items: int) -> Work:
    """Return the work of a module. `run` passes so many items through it in inference mode, in one call or several."""
    return tally_work(lambda: _count(module, run), items)


def _count(module: Any, run: Callable[[], object]) -> Tally:
    counter = _Counter(module)
    is_script = isinstance(module, torch.jit.ScriptModule)  # which takes no hooks, and is called once
    hook = None if is_script else module.register_forward_hook(lambda *_: counter.end_pass())

    is_fast = torch.backends.mha.get_fastpath_enabled()
    torch.backends.mha.set_fastpath_enabled(False)  # which hides a whole layer in one operation
    try:
        with counter:
            run()
    finally:
        torch.backends.mha.set_fastpath_enabled(is_fast)
        if hook is not None:
            hook.remove()

    if not counter.tally.passes:
        counter.end_pass()
    return counter.tally


class _Counter(TorchDispatchMode):  # type: ignore[misc]
    """A mode that adds up the operations that would be kernels on a GPU."""

    def __init__(self, module: Any) -> None:
        super().__init__()
        self.tally = Tally()
        self._own = {tensor.untyped_storage().data_ptr() for tensor in (*module.parameters(), *module.buffers())}
        self._alive: dict[int, int] = {}
        self._peak = 0

    def end_pass(self) -> None:
        """Note the end of one call of the module."""
        self.tally.passes += 1
        self.tally.peak_activations += self._peak
        self._peak = 0

    def __torch_dispatch__(self, func: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        name = func.overloadpacket.__name__
        is_whole_on_gpu = "batch_norm" in name or name in (*_RECURRENT, *_CELLS)
        if not is_whole_on_gpu:
            with self:
                if (result := func.decompose(*args, **kwargs)) is not NotImplemented:
                    return result

        start_s = time.thread_time()
        result = func(*args, **kwargs)
        seconds = time.thread_time() - start_s

        read = _tensors((args, kwargs))
        written = _tensors(result)
        for tensor in (*read, *written):
            self._track(tensor)
        if func.is_view or name in _WITHOUT_KERNEL:
            return result

        if written:
            self._add_traffic(written if name in _LOOKUPS else read, written)
        if (written and self._add_arithmetic(name, args, written[0])) or _is_memory_bound(func, name):
            self.tally.known_s += seconds
        else:
            self.tally.unknown_s[f"{func.namespace}::{name}"] += seconds
        return result

    def _track(self, tensor: Any) -> None:
        storage = tensor.untyped_storage()
        if (key := storage.data_ptr()) not in self._own and key not in self._alive:
            self._alive[key] = storage.nbytes() // tensor.element_size()
            weakref.finalize(storage, self._alive.pop, key, None)
            self._peak = max(self._peak, sum(self._alive.values()))

    def _add_traffic(self, read: list[Any], written: list[Any]) -> None:
        self.tally.calls += 1
        for tensor in (*read, *written):
            size = min(tensor.numel(), tensor.untyped_storage().nbytes() // tensor.element_size())  # if broadcast
            if tensor.untyped_storage().data_ptr() in self._own:
                self.tally.weights += size if any(tensor.stride()) else tensor.numel()  # a placeholder stores one value
            else:
                self.tally.activations += size

    def _add_arithmetic(self, name: str, args: Any, output: Any) -> bool:
        """Add an operator's arithmetic, and return whether there is a formula for it."""
        tally = self.tally
        if name in _PRODUCTS:
            tally.flops += 2 * output.numel() * args[_PRODUCTS[name]].shape[-1]
        elif name in ("convolution", "_convolution"):
            kernel, is_transposed, groups = args[1], args[6], args[8]
            flops = 2 * (args[0] if is_transposed else output).numel() * math.prod(kernel.shape[1:])
            if groups > 1 and kernel.shape[1] == 1:
                tally.depthwise_flops += flops
            else:
                tally.flops += flops
        elif name.startswith("_scaled_dot_product"):
            tally.flops += 2 * (args[0].numel() + output.numel()) * args[1].shape[-2]
        elif name == "tiled_attention":
            tile_starts, _, text_lengths = args[3:6]
            tally.flops += 4 * output.shape[2:].numel() * int((tile_starts.diff() * text_lengths[:-1]).sum())
        elif name in _FUSED_LAYERS:
            self._add_fused_layer(name, args)
        elif name in _CELLS:
            tally.calls += CELL_KERNELS - 1
            tally.flops += 2 * len(args[0]) * (args[2].numel() + args[3].numel())
        elif name in _RECURRENT:
            self._add_recurrent_layers(args)
        else:
            return False
        return True

    def _add_fused_layer(self, name: str, args: Any) -> None:
        """Add self-attention and its linear layers, of which the first matrices among the arguments are the weights."""
        kernels, linear_layers = _FUSED_LAYERS[name]
        matrices = [tensor for tensor in _tensors(args) if tensor.ndim == 2][:linear_layers]
        items, length, width = args[0].shape

        self.tally.calls += kernels - 1
        self.tally.flops += 2 * items * length * (sum(matrix.numel() for matrix in matrices) + 2 * length * width)
        self.tally.activations += 2 * items * length * sum(sum(matrix.shape) for matrix in matrices)

    def _add_recurrent_layers(self, args: Any) -> None:
        is_packed = isinstance(args[3], (list, tuple))
        if is_packed:
            inputs, batch_sizes, _, parameters, _, depth, _, _, is_bidirectional = args
            steps = len(batch_sizes)
        else:
            inputs, _, parameters, _, depth, _, _, is_bidirectional, is_batch_first = args
            steps = inputs.shape[1 if is_batch_first else 0]

        # Each layer's first matrix multiplies the inputs of all steps at once.
        layers = depth * (2 if is_bidirectional else 1)
        input_weights = sum(matrix.numel() for matrix in parameters[:: len(parameters) // layers])
        weights = sum(matrix.numel() for matrix in parameters if matrix.ndim == 2)
        tokens = math.prod(inputs.shape[:-1])

        self.tally.flops += 2 * tokens * weights
        self.tally.add_recurrence(steps, layers, weights - input_weights)
        self._peak = max(self._peak, sum(self._alive.values()) + tokens * len(parameters[0]))  # one layer's gates


def _is_memory_bound(func: Any, name: str) -> bool:
    if torch.Tag.pointwise in func.tags:
        return True
    return func.namespace == "aten" and (name in _LOOKUPS or _MEMORY_BOUND.search(name) is not None)


def _tensors(values: Any) -> list[Any]:
    return [leaf for leaf in tree_leaves(values) if isinstance(leaf, torch.Tensor) and leaf.layout == torch.strided]

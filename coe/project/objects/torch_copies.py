"""Copies of a user's torch module: one that behaves like it, and one with only what inference needs.

The user's object keeps its device, its mode and its structure.
"""

from __future__ import annotations

import copy
import inspect
import sys
from collections.abc import Callable
from typing import Any

import torch
from torch.nn.utils import parametrize
from torch.overrides import TorchFunctionMode


def unwrapped(module: Any) -> Any:
    """Return a module without the wrappers of `torch.compile` and `DataParallel` around it."""
    if _is_compiled(module):
        return unwrapped(module._orig_mod)
    if type(module).__name__.endswith("DataParallel"):
        return unwrapped(module.module)
    return module


def evaluation_copy(module: Any) -> Any:
    """Return a copy in evaluation mode, in which nothing is compiled."""
    module = unwrapped(module)

    # Lightning keeps the compiler of a module that it has trained. With this memo, the copy gets None instead.
    memo: dict[int, Any] = {
        id(context): None for part in module.modules() if (context := vars(part).get("_compiler_ctx"))
    }

    with torch.no_grad(), _DetachedCopies():
        duplicate = copy.deepcopy(module, memo)
        _remove_compilation(duplicate, memo)
    return duplicate.eval()


def inference_copy(module: Any) -> Any:
    """Return a copy on the CPU with its final weights, and without the state of its training."""
    duplicate = evaluation_copy(module).cpu()
    if isinstance(duplicate, torch.jit.ScriptModule):
        return duplicate

    duplicate = _with_merged_adapters(duplicate)
    for part in list(duplicate.modules()):
        _fold_parametrizations(part)
        _drop_training_state(part)
        _drop_output_recorders(part)
    return duplicate


def compact(tensor: Any) -> Any:
    """Return a tensor with a storage of its own. A view of two rows would be saved with the whole table."""
    return tensor.detach().clone() if _is_view(tensor) else tensor


class _DetachedCopies(TorchFunctionMode):  # type: ignore[misc]
    """Lets `deepcopy` copy computed tensors, such as the weights of `weight_norm` and `prune`, and compacts views."""

    def __torch_function__(self, function: Callable[..., Any], _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is torch.Tensor.__deepcopy__ and (not args[0].is_leaf or _is_view(args[0])):
            return args[0].detach().clone()
        return function(*args, **(kwargs or {}))


def _is_view(tensor: Any) -> bool:
    is_plain = type(tensor) is torch.Tensor and tensor.layout == torch.strided and not tensor.is_quantized
    return is_plain and tensor.untyped_storage().nbytes() > tensor.nbytes


def _is_compiled(module: Any) -> bool:
    return "_orig_mod" in getattr(module, "_modules", {}) and type(module).__module__.startswith("torch._dynamo")


def _remove_compilation(module: Any, memo: dict[int, Any]) -> None:
    """Unwrap compiled submodules, and methods that were assigned as in ``net.forward = torch.compile(net.forward)``."""
    if isinstance(module, torch.jit.ScriptModule):
        return

    for name, value in list(vars(module).items()):
        if inspect.isfunction(value) and hasattr(value, "_torchdynamo_orig_callable"):
            method = inspect.unwrap(value, stop=inspect.ismethod)
            if inspect.ismethod(method) and method.__func__ is getattr(type(module), name, None):
                del vars(module)[name]
            elif inspect.ismethod(method):
                vars(module)[name] = copy.deepcopy(method, memo)  # binds it to the copy

    for name, child in list(module._modules.items()):
        if _is_compiled(child):
            module._modules[name] = child = child._orig_mod
        if child is not None:
            _remove_compilation(child, memo)


def _fold_parametrizations(module: Any) -> None:
    """Replace parametrized tensors by their values.

    `remove_parametrizations` would break the user's module, because it edits a class that the copy shares with it.
    """
    if not parametrize.is_parametrized(module):
        return

    values = {name: getattr(module, name).detach().clone() for name in module.parametrizations}
    module.__class__ = parametrize.type_before_parametrizations(module)
    del module.parametrizations
    module._load_state_dict_pre_hooks.clear()

    for name, value in values.items():
        setattr(module, name, torch.nn.Parameter(value, requires_grad=False))


def _drop_training_state(module: Any) -> None:
    """Remove the rows that Lightning keeps as an example, and the predictions and labels that metrics accumulate."""
    bases = {(base.__module__.partition(".")[0], base.__name__) for base in type(module).__mro__}
    if not bases.isdisjoint({("lightning", "LightningModule"), ("pytorch_lightning", "LightningModule")}):
        module.example_input_array = None
    if ("torchmetrics", "Metric") in bases:
        module.reset()


def _drop_output_recorders(module: Any) -> None:
    """Remove the hooks with which transformers records hidden states. It adds them again if they are needed."""
    for key, hook in list(module._forward_hooks.items()):
        if getattr(hook, "__module__", "") == "transformers.utils.output_capturing":
            del module._forward_hooks[key]
    vars(module).pop("_output_capturing_hooks_installed", None)


# --- PEFT -------------------------------------------------------------------------------------------------------------


def can_merge_adapters(module: Any) -> bool:
    """Return whether a module has LoRA adapters that can be added to its weights without changing its outputs."""
    peft = sys.modules.get("peft")
    if peft is None or not isinstance(module, peft.PeftModel):
        return False

    configs = module.peft_config.values()
    is_lora = all(type(c) is peft.LoraConfig and not getattr(c, "alora_invocation_tokens", None) for c in configs)
    is_enabled = is_lora and module.get_model_status().enabled is True

    # A lower precision would round the update away, and an update of tied weights would reach both layers.
    weights = [weight for _, weight in module.named_parameters(remove_duplicate=False)]
    is_exact = all(weight.dtype in (torch.float32, torch.float64) for weight in weights)
    return is_enabled and is_exact and len(set(map(id, weights))) == len(weights)


def _with_merged_adapters(module: Any) -> Any:
    return module.merge_and_unload() if can_merge_adapters(module) else module

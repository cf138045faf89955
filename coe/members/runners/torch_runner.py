"""A member that is a torch module: a factory from the user's code, weights from a safetensors file or a checkpoint.

Without a factory, `weights` holds the whole module (`coe.members.runners.torch_files`). It maps a batch (n, *input_shape) to
logits or a softmax (n, classes); for two classes one logit or one sigmoid is enough. It runs on the device that it is placed on
(`coe.members.devices.assignment`), in the member's precision and engine. On a CPU it has one thread.

Image files are preprocessed as the member's `image` describes (`coe.members.images.options`). Alternatively, its
`preprocess` function prepares any kind of item (`coe.members.runners.torch_calls`).
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from coe.cost.gpu_time import Work
from coe.errors import InvalidInput, Problem, Unavailable, model_location
from coe.io.data.input_tensors import split_tensors
from coe.io.data.labels import MAX_SUM_ERROR, Logits, are_probabilities, both_classes, is_one_output
from coe.members.base import Batch, BatchReply, Runner, blank_batch
from coe.members.code import fingerprint, imported
from coe.members.devices.assignment import CPU, compute_threads, placed_on, spare_threads
from coe.members.devices.fitness import RUNS, GpuFitness
from coe.members.images.options import cropped_pool, image_options, read_geometry
from coe.members.images.steps import ImagePipeline, crop_steps
from coe.members.label_scores import checked_scores, sigmoid_scores, single_label_error
from coe.members.pickles import load_function
from coe.members.preprocessing import Step
from coe.members.remote import resolved
from coe.members.runners.onnx_pixels import PixelFormat
from coe.members.scores import score_cut
from coe.types import Member, Pool, Probabilities
from coe.types.variants import Variant

try:
    import torch
    from safetensors import SafetensorError
    from safetensors.torch import load_file

    from coe.members.devices import torch_device, torch_fitness, torch_repairs, torch_work
    from coe.members.devices.float16_on_cpu import evaluation_mode
    from coe.members.hub import engines
    from coe.members.images.torch_images import Normalization
    from coe.members.runners import torch_files
    from coe.members.runners.torch_calls import (
        Arguments,
        as_arguments,
        batch_logits,
        forward_signature,
        is_exported,
        logits_of,
        map_tensors,
        preprocess_batch,
        to_device,
    )
except ImportError as error:
    raise Unavailable(f"runner 'torch' needs torch and safetensors ({error}): pip install torch safetensors") from error

log = logging.getLogger("coe.member")


GIB = 2**30
SLOW_BATCH_S = 0.1
"""A module that is faster gains little from spare threads."""


class TorchRunner(Runner):
    """A runner that calls ``factory(**options)``, loads the weights into the result, and applies softmax to its logits."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._cut = score_cut(member, pool)
        self.in_order = pool.classes if self._cut is None and not pool.labels else ()
        self._where = model_location(member.name)
        self._is_sigmoid: bool | None = None
        self._is_softmax: bool | None = None
        self._returns_distributions = True
        self._member = member
        self._base_dir = base_dir
        self._pool = pool
        self.variant = Variant(member.precision or "float32", member.engine or "torch")
        self._dtype = getattr(torch, self.variant.precision)
        is_graph = self.variant.engine in engines.IN_ONNXRUNTIME  # its session has the GPU, and the module stays here
        self._device = "cpu" if is_graph else torch_device.chosen_device(member.name, self.variant.precision)
        self._module: Any = None
        self._call: Any = None
        self._is_repaired = False
        self._logits = Logits()

        self._preprocess: Callable[[Any], Any] | None = None
        self.casts_integers = False
        """Whether the module needs floats although the pool has integers."""
        self._spare_threads = spare_threads()
        self._preprocess_s = 0.0
        self._total_s = 0.0

        self._images: ImagePipeline | None = None
        if (pool.is_picture or member.image) and member.preprocess is None:
            self._prepare_for_image_files()

    def _prepare_for_image_files(self) -> None:
        """Set up the steps from a file to a uint8 crop, and its normalization."""
        geometry = read_geometry(self._member, self._pool)
        self._pool = cropped_pool(self._pool, geometry)
        self._images = ImagePipeline(
            crop_steps(geometry, "torch" if self._member.preprocessing == "fast" else "pillow")
        )
        self.decodes_in_threads = True

        pixels = PixelFormat(image_options(self._member), self._pool, self._where)
        black, white = (pixels.convert(np.full((1, 3, 1, 1), shade, np.float32), np.array) for shade in (0, 1))
        self._normalization = Normalization(black, white, pixels.is_bgr)

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the steps for image files. Other items have none."""
        return () if self._images is None else self._images.steps

    def time_shares(self) -> tuple[float, float]:
        """Return the shares of preprocessing and of the module in the CPU time so far."""
        if self._preprocess is not None and self._total_s:
            host_share = self._preprocess_s / self._total_s
            return host_share, 1 - host_share
        return super().time_shares() if self._images is None else self._images.time_shares()

    def load(self) -> None:
        """Build the module and load its weights; `InvalidInput` where the two do not fit."""
        torch.set_num_threads(compute_threads())
        self._module = self._ready_module(self._device)
        self._mode = evaluation_mode(self._device, self._dtype, self.variant.engine)

        if self._member.preprocess is not None:
            self._preprocess = load_function(self._member.preprocess, self._member, self._base_dir)
        if self._pool.is_integer and not self._pool.tensors:
            self.casts_integers = not self._accepts(self._pool.input_dtype) and self._accepts("float32")
        self._call = self._in_engine()

    def _ready_module(self, device: str, *, retarget: bool = False) -> Any:
        """Return a new module on a device, in the member's precision and in evaluation mode."""
        module = self.module(device)
        if retarget:
            torch_repairs.retarget_script(module, device)
        if self._pool.tensors:
            self._signature = forward_signature(module)
        if self._member.precision is not None:
            module = module.to(self._dtype)
        return torch_files.for_inference(module.to(device), self._where)

    def _accepts(self, dtype: str) -> bool:
        """Return whether the module runs on zeros of a type."""

        def run() -> None:
            with torch.inference_mode(), self._mode():
                logits_of(self._module, self.input_tensor(blank_batch(self._pool, 2).astype(dtype)))

        try:
            self._with_repair(run)
        except Exception:  # the user's code may raise anything
            return False
        return True

    def module(self, device: str = "cpu") -> Any:
        """A new module with its weights, on the CPU; one that is saved whole is loaded onto `device`."""
        if self._member.weights is not None and not self._member.model:
            return torch_files.whole_module(self._member, self._base_dir, device)
        module = self._built()
        if self._member.weights is not None:
            self._load_weights(module, resolved(self._member.weights, self._base_dir))
        return module

    def _in_engine(self) -> Any:
        """The module as a function of a tensor, in the member's engine."""
        module, engine = self._module, self.variant.engine
        if engine == "compile":
            return torch.compile(module, dynamic=True)
        if engine == "torch":
            if self._device == "cuda":
                torch_device.guard_embeddings(module)
            return module
        network = engines.Network(module, lambda module, inputs: logits_of(module, inputs["items"]))
        trials = [{"items": self._trial_input(size)} for size in (2, 1, 3)]
        try:
            run = engines.chosen(
                network, engine, fingerprint(self._member, self._base_dir), trials, self._member.name
            ).run
        except ValueError as error:
            raise self._invalid(f"cannot run with `engine: {engine}`", str(error), "write `engine: torch`") from error
        return lambda inputs: torch.from_numpy(run({"items": inputs.numpy()}))

    def _trial_input(self, size: int) -> Any:
        """Return an input of the module for exporting it."""
        batch = blank_batch(self._pool, size)
        if self._images is not None:
            return batch

        inputs = to_device(self.input_tensor(batch), "cpu", torch.float32)
        if isinstance(inputs, Mapping | Arguments) or self._pool.is_text:
            rule = f"needs one input of a fixed shape for `engine: {self.variant.engine}`"
            raise self._invalid(rule, remedy="write `engine: torch`")
        return inputs.numpy()

    def _normalize(self, crops: Sequence[Any]) -> Any:
        return self._normalization.apply(crops, self._device).to(self._dtype)

    def input_tensor(self, batch: Batch) -> Any:
        """Return the module's input for a batch, on its device."""
        if self._images is not None:
            return self._normalize(self._images.preprocess(batch))

        batch = np.asarray(batch, dtype=np.float32 if self.casts_integers else None)
        if self._preprocess is not None:
            return to_device(preprocess_batch(self._preprocess, batch, self._pool), self._device, self._dtype)
        if self._pool.tensors:
            arguments = as_arguments(split_tensors(batch, self._pool.tensors), self._signature)
            return to_device(arguments, self._device, self._dtype)
        return to_device(torch.tensor(batch), self._device, self._dtype)  # a copy, since the array may be read-only

    def logits(self, batch: Batch) -> Any:
        """Return the module's raw outputs for a batch, as an array."""
        return self._forward(self.input_tensor(batch), len(batch))

    def work(self, batch: Batch) -> Work:
        """The operations of the module in eager mode."""
        inputs = self.input_tensor(batch)
        with torch.inference_mode():
            return torch_work.counted(self._module, lambda: batch_logits(self._module, inputs, len(batch)), len(batch))

    def gpu_fitness(self, batch: Batch) -> GpuFitness:
        """Judge the module's operators, and then the devices of its tensors."""
        if self.variant.engine in engines.IN_ONNXRUNTIME:  # the export records no devices
            return RUNS

        self.load()
        module = self._module
        inputs = self.input_tensor(batch)
        run = partial(batch_logits, module, inputs, len(batch))

        with torch.no_grad(), self._mode():
            if (fitness := torch_fitness.operator_fitness(run)) != RUNS:
                return fitness
            if any(map(is_exported, module.modules())) and not self._member.model:  # loading maps its devices
                return RUNS
            if not isinstance(module, torch.jit.ScriptModule):
                return torch_fitness.module_fitness(module, inputs, run)
        return self._script_fitness(to_device(inputs, "meta", self._dtype), len(batch))

    def _script_fitness(self, inputs: Any, items: int) -> GpuFitness:
        """Judge TorchScript as a replica would run it: as it is, and else with its devices replaced."""

        def judge(*, retarget: bool) -> GpuFitness:
            module = self._ready_module("meta", retarget=retarget)
            with torch.no_grad():
                return torch_fitness.script_fitness(partial(batch_logits, module, inputs, items))

        fitness = judge(retarget=False)
        if fitness.verdict != "fails":
            return fitness
        if self._member.model:  # its factory may choose another device on a GPU node
            return GpuFitness(verdict="not checked", reason=f"on this machine, {fitness.reason}")
        return judge(retarget=True)

    def _with_repair[T](self, run: Callable[[], T]) -> T:
        """Call a function that builds an input and runs the module. If that mixes devices, repair it and try again."""
        try:
            return run()
        except (RuntimeError, TypeError) as error:
            if self._device != "cuda" or self._is_repaired or not torch_repairs.is_device_error(error):
                raise

        log.warning("%s has tensors on the wrong device, which are moved from now on", self._member.name)
        self._is_repaired = True
        if isinstance(self._module, torch.jit.ScriptModule) and not self._member.model:
            self._module = self._call = None  # so that the GPU never holds two copies
            self._module = self._ready_module(self._device, retarget=True)
        else:
            self._mode = torch_repairs.AlignDevices
        self._call = self._module
        return run()

    def _built(self) -> Any:
        factory = imported(self._member, self._base_dir)
        try:
            module = factory(**self._member.options)
        except TypeError as error:
            raise self._invalid(f"{self._member.model} does not accept the given options", str(error)) from error
        if not isinstance(module, torch.nn.Module):
            raise self._invalid(f"{self._member.model} must return a torch.nn.Module", type(module).__name__)
        return module

    def _load_weights(self, module: Any, path: Path) -> None:
        try:
            is_checkpoint = path.suffix.lower() in (".ckpt", ".pt", ".pth", ".bin")
            weights = torch_files.checkpoint_weights(path, self._where) if is_checkpoint else load_file(path)
            module.load_state_dict(_fitting(weights, module))
        except FileNotFoundError:
            raise self._invalid(
                f"the weights file {path} does not exist", remedy="train the model, or fix the path"
            ) from None
        except (SafetensorError, OSError) as error:
            raise self._invalid(f"{path} is not a safetensors file", str(error)) from error
        except RuntimeError as error:  # torch's error for missing, unexpected and misshapen tensors
            found = " ".join(str(error).split())[:300]
            remedy = f'save the weights of the module that it returns: save_file(module.state_dict(), "{path.name}")'
            raise self._invalid(f"the weights in {path} do not match {self._member.model}", found, remedy) from error

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(model_location(self._member.name), rule, found, remedy))

    def predict(self, batch: Batch) -> Probabilities:
        """Softmax over the logits."""
        if self._images is not None:
            return self._images.classify(batch, self.classify_preprocessed).probs
        return self._with_repair(partial(self._predict_timed, batch))

    def _predict_timed(self, batch: Batch) -> Probabilities:
        started_s = time.process_time()
        inputs = self.input_tensor(batch)
        preprocessed_s = time.process_time()
        probs = self._run(inputs, len(batch))

        self._preprocess_s += preprocessed_s - started_s
        self._total_s += time.process_time() - started_s
        return probs

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict images that have passed through `preprocessing`."""
        return BatchReply(self._with_repair(lambda: self._run(self._normalize(inputs), len(inputs))))

    def _forward(self, inputs: Any, items: int) -> Any:
        assert self._module is not None, "call load() first"
        with torch.inference_mode(), self._mode():
            return batch_logits(self._call, inputs, items).float().cpu().numpy()

    def _run(self, inputs: Any, items: int) -> Probabilities:
        started_s = time.monotonic()
        logits = self._forward(inputs, items)
        if self._spare_threads > 1 and time.monotonic() - started_s > SLOW_BATCH_S:
            torch.set_num_threads(self._spare_threads)

        if self._pool.labels:
            return self._label_scores(logits, inputs)
        if self._cut is not None:
            return self._cut.probabilities(logits)
        if is_one_output(logits.shape, self._pool) and len(logits) == items:
            return self._of_one_output(logits, inputs)
        if logits.shape in ((items,), (items, 1)):
            rule = f"returns one number per item, but there are {len(self._pool.classes):,} classes"
            raise self._invalid(rule, remedy="for a regression, give it a `threshold`, which makes two classes")
        if logits.ndim != 2:
            raise self._invalid("must return logits of shape (items, classes)", str(logits.shape))
        return self._of_class_outputs(logits, inputs)

    def _of_class_outputs(self, values: Any, inputs: Any) -> Probabilities:
        """Return the module's own probabilities, or else the softmax of its logits."""
        if self._returns_distributions:
            if np.isnan(values).any():  # says nothing about the module, and is refused later
                return np.full(values.shape, np.nan, np.float32)

            sums = values.sum(axis=1, keepdims=True)
            if self._is_softmax is None:
                is_near = are_probabilities(values, MAX_SUM_ERROR)
                self._is_softmax = is_near and self._ends_with(torch_files.ends_with_softmax, inputs)

            # The mean of several softmaxes shows only in its values.
            self._returns_distributions = self._is_softmax or are_probabilities(values)
            if self._returns_distributions:
                return np.asarray(values / sums, np.float32)
        return self._logits.probabilities(values, self._where, "")

    def _ends_with(self, test: Callable[[Any, Any], bool], inputs: Any) -> bool:
        """Apply a test of the module's last operation to the first item."""
        with torch.inference_mode(), self._mode():
            return test(partial(batch_logits, self._module, items=1), map_tensors(lambda tensor: tensor[:1], inputs))

    def _label_scores(self, values: Any, inputs: Any) -> Probabilities:
        if self._is_sigmoid is None:
            if self._ends_with(torch_files.ends_with_softmax, inputs):
                raise single_label_error(self._member, "a final softmax")
            self._is_sigmoid = self._ends_with(torch_files.ends_with_sigmoid, inputs)
        return checked_scores(values, self._member) if self._is_sigmoid else sigmoid_scores(values, self._member)

    def _of_one_output(self, values: Any, inputs: Any) -> Probabilities:
        if self._is_sigmoid is None:
            self._is_sigmoid = self._ends_with(torch_files.ends_with_sigmoid, inputs)
        if self._is_sigmoid:
            return both_classes(values, self._where, "")
        return self._logits.of_one_output(values, self._where, "return the logit, or apply torch.sigmoid to it")

    def close(self) -> None:
        """Release the module and its memory."""
        self._module = self._call = None
        if self._spare_threads > 1:
            torch.set_num_threads(1)
        if self._device == "cuda":
            torch.cuda.empty_cache()

    def memory_gib(self) -> float:
        """On a GPU the most that torch has reserved; on a CPU the weights and buffers, without activations."""
        if self._device == "cuda":
            return torch_device.peak_gib()
        if self._module is None:
            return 0.0
        tensors = [*self._module.parameters(), *self._module.buffers()]
        return float(sum(t.numel() * t.element_size() for t in tensors)) / GIB


def needs_integers(member: Member, base_dir: Path, x: Batch) -> bool:
    """Return whether a module runs on these int64 inputs, and fails or has other outputs if they are float32."""
    plain = Member(**member.model_dump(include={"name", "model", "weights", "options", "preprocess"}))
    pool = Pool(classes=("0", "1"), input_shape=x.shape[1:], members=(plain,))

    with placed_on(CPU), closing(TorchRunner(plain, pool, base_dir)) as runner:
        runner.load()
        try:
            exact = runner.logits(x)
        except Exception:  # the user's code may raise anything
            return False

        floats = x.astype(np.float32)
        try:
            rounded = runner.logits(floats)
        except Exception:
            return True
    return bool((floats != x).any()) and not np.allclose(exact, rounded, rtol=1e-4, atol=1e-5)


MADE_ANEW = ("position_ids", "relative_position_index", "num_batches_tracked")
"""Buffers that a module makes itself, always the same ones; files may lack them."""


def _fitting(weights: dict[str, Any], module: Any) -> dict[str, Any]:
    """The weights of a file under all names that the module has, where only the way of saving makes a difference.

    A module saved by `torch.compile`, `DataParallel` or Lightning has a prefix before every name. Of tied weights, safetensors
    keeps one. Buffers that are always the same may be in the file or in the module alone.
    """
    own = module.state_dict()
    weights = torch_files.without_training_state(weights, own)
    if not own.keys() & weights.keys():
        first = next(iter(weights), "")
        prefixes = [first.removesuffix(name) for name in own if first.endswith(f".{name}")]
        prefix = next((p for p in prefixes if all(name.startswith(p) for name in weights)), "")
        weights = {name.removeprefix(prefix): tensor for name, tensor in weights.items()}
    shared = {_place(tensor): weights[name] for name, tensor in own.items() if name in weights}
    for name in own.keys() - weights.keys():
        if name.rpartition(".")[2] in MADE_ANEW:
            weights[name] = own[name]
        elif _place(own[name]) in shared:
            weights[name] = shared[_place(own[name])]
    made = {name: buffer for name, buffer in module.named_buffers() if name not in own}
    return {name: w for name, w in weights.items() if name not in made or not torch.equal(made[name], w)}


def _place(tensor: Any) -> tuple[Any, ...]:
    """The memory of a tensor, which is that of another one where the two are tied."""
    return (tensor.data_ptr(), tensor.shape) if isinstance(tensor, torch.Tensor) and tensor.numel() else (id(tensor),)

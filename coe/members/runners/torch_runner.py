"""A member that is a torch module: a factory from the user's code, weights from a safetensors file or a checkpoint.

Without a factory, `weights` holds the whole module (`coe.members.runners.torch_files`). It maps a batch (n, *input_shape) to
logits or a softmax (n, classes); for two classes one logit or one sigmoid is enough. It runs on the device that it is placed on
(`coe.members.engines.target`), in the member's precision and engine. On a CPU it has one thread.

Image files are preprocessed as the member's `image` describes (`coe.members.images.options`). Alternatively, its
`preprocess` function prepares any kind of item (`coe.members.runners.torch_calls`).
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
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
from coe.types.shapes import Buckets, GraphUse, Shape
from coe.types.variants import Variant

try:
    import torch
    from safetensors import SafetensorError
    from safetensors.torch import load_file

    from coe.members.devices import torch_device, torch_fitness, torch_repairs, torch_work
    from coe.members.engines.base import IN_ONNXRUNTIME, Engine, Network, Outputs, size_bytes
    from coe.members.engines.choice import chosen_engine
    from coe.members.engines.host_inputs import HostInputs
    from coe.members.engines.in_torch import TorchEngine
    from coe.members.engines.overflow import widened
    from coe.members.engines.rehearsal import capture_obstacle
    from coe.members.engines.target import target_of
    from coe.members.images.torch_images import Crops, Normalization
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

_EndsWith = Callable[[Callable[[Any, Any], bool]], bool]
"""Applies a test of the module's last operation to the current batch."""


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

        engine = "torch" if member.engine is None or member.engine == "cuda_graphs" else member.engine
        target = target_of(member, Variant(member.precision or "float32", engine))
        self.variant = target.variant
        self._dtype = target.dtype
        self._device = target.module_device
        self._in_torch: TorchEngine | None = None
        self._exported: Engine | None = None
        self._is_repaired = False
        self._logits = Logits()

        self._preprocess: Callable[[Any], Any] | None = None
        self.casts_integers = False
        """Whether the module needs floats although the pool has integers."""
        self._spare_threads = spare_threads()
        self._busy_s = 0.0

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
        self._blank_crop = np.zeros((*geometry.crop, 3), dtype=np.uint8)
        self.decodes_in_threads = True

        pixels = PixelFormat(image_options(self._member), self._pool, self._where)
        black, white = (pixels.convert(np.full((1, 3, 1, 1), shade, np.float32), np.array) for shade in (0, 1))
        self._normalization = Normalization(black, white, pixels.is_bgr)

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the steps for image files. Other items have none."""
        return () if self._images is None else self._images.steps

    def time_shares(self) -> tuple[float, float]:
        """Return the shares of preprocessing and of the module in the CPU time so far."""
        if self._preprocess is not None and self._busy_s:
            network_share = min(1.0, (self._exported or self._engine).cpu_s / self._busy_s)
            return 1 - network_share, network_share
        return super().time_shares() if self._images is None else self._images.time_shares()

    def load(self) -> None:
        """Build the module and load its weights; `InvalidInput` where the two do not fit."""
        torch.set_num_threads(compute_threads())
        self._in_torch = self._new_engine()

        if self._member.preprocess is not None:
            self._preprocess = load_function(self._member.preprocess, self._member, self._base_dir)
        if self._pool.is_integer and not self._pool.tensors:
            self.casts_integers = not self._accepts(self._pool.input_dtype) and self._accepts("float32")
        if self.variant.engine in IN_ONNXRUNTIME:
            self._exported = self._export()

    @property
    def _engine(self) -> TorchEngine:
        assert self._in_torch is not None, "call load() first"
        return self._in_torch

    def _new_engine(self, *, retarget: bool = False) -> TorchEngine:
        return TorchEngine(
            self._ready_module(self._device, retarget=retarget),
            self._device,
            self._dtype,
            "compile" if self.variant.engine == "compile" else "torch",
            call=batch_logits,
            checks_indices=True,
            has_rows_first=self._member.preprocess is None,
        )

    def _ready_module(self, device: str, *, retarget: bool = False) -> Any:
        """Return a new module on a device, in the member's precision and in evaluation mode."""
        module = self.module(device)
        if retarget:
            torch_repairs.retarget_script(module, device)
        if self._pool.tensors:
            self._signature = forward_signature(module)
        if self._member.precision is not None or self.variant.precision != "float32":
            module = module.to(self._dtype)
        return torch_files.for_inference(module.to(device), self._where)

    def _accepts(self, dtype: str) -> bool:
        """Return whether the module runs on zeros of a type."""

        def run() -> None:
            with torch.inference_mode():
                self._engine.call_module(self.input_tensor(blank_batch(self._pool, 2).astype(dtype)), 2)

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

    def _export(self) -> Engine:
        """Return the module in ONNX Runtime."""
        engine = self.variant.engine
        network = Network(self._engine.module, lambda module, inputs: logits_of(module, inputs["items"]))
        trials = [{"items": self._blank_inputs(size)} for size in (2, 1, 3)]
        if isinstance(trials[0]["items"], Mapping | Arguments) or self._pool.is_text:
            rule = f"needs one input of a fixed shape for `engine: {engine}`"
            raise self._invalid(rule, remedy="write `engine: torch`")

        try:
            return chosen_engine(network, engine, fingerprint(self._member, self._base_dir), trials, self._member.name)
        except ValueError as error:
            raise self._invalid(f"cannot run with `engine: {engine}`", str(error), "write `engine: torch`") from error

    def _inputs(self, batch: Batch) -> Any:
        """Return the module's input for a batch, on the host and not yet rounded."""
        if self._images is not None:
            return Crops(self._images.preprocess(batch), self._normalization)

        batch = np.asarray(batch, dtype=np.float32 if self.casts_integers else None)
        if self._preprocess is not None:
            return map_tensors(torch.as_tensor, preprocess_batch(self._preprocess, batch, self._pool))
        if self._pool.tensors:
            return as_arguments(split_tensors(batch, self._pool.tensors), self._signature)
        return batch

    def _blank_inputs(self, rows: int) -> Any:
        if self._images is not None:
            return Crops([self._blank_crop] * rows, self._normalization)
        return self._inputs(blank_batch(self._pool, rows))

    def input_tensor(self, batch: Batch) -> Any:
        """Return the module's input for a batch, on its device. For images, this works before `load`."""
        inputs = HostInputs.of(self._inputs(batch), len(batch))
        return inputs.arguments(inputs.copied_to(self._device), self._dtype)

    def logits(self, batch: Batch) -> Any:
        """Return the module's raw outputs for a batch, as an array."""
        return self._forward(self._inputs(batch), len(batch)).values

    def work(self, batch: Batch) -> Work:
        """The operations of the module in eager mode."""
        module = self._engine.module
        inputs = self.input_tensor(batch)
        with torch.inference_mode():
            return torch_work.counted(module, lambda: batch_logits(module, inputs, len(batch)), len(batch))

    def graph_use(self, batch: Batch, batch_sizes: Sequence[int]) -> GraphUse | None:
        """Rehearse a capture. A batch takes one pass."""
        del batch_sizes
        if self._exported is not None or not self._member.may_use_cuda_graphs:
            return None
        if self._has_any_shape:
            return GraphUse(obstacle="its `preprocess` may give texts or rows any shape")

        buckets = Buckets()
        if obstacle := capture_obstacle(self._engine, buckets, self._example):
            return GraphUse(obstacle=obstacle)
        if HostInputs.of(self._inputs(batch[:2])).row_format != self._example(Shape(2), 1).row_format:
            return GraphUse(obstacle="its `preprocess` gives items different shapes")
        return GraphUse(buckets=buckets)

    def optimize(self, batch_size: int) -> str:
        """Capture the graphs for batches up to a size."""
        if self._device != "cuda":
            return ""

        with suppress(Exception):  # the warm-up reports a module that fails; this call only lets it be repaired
            self._with_repair(lambda: self._forward(self._blank_inputs(2), 2))
        if self._member.engine == "compile" and self.variant.engine != "compile":
            return "it mixes tensors of the CPU and the GPU, which rules out `engine: compile`"
        if self._has_any_shape or not self._member.may_use_cuda_graphs:
            return ""
        return self._engine.optimize(Buckets().up_to(rows=batch_size), self._example)

    def drop_graphs(self) -> bool:
        """Free the graphs' memory."""
        return self._engine.drop_graphs()

    @property
    def _has_any_shape(self) -> bool:
        return self._preprocess is not None and (self._pool.is_text or self._pool.is_record)

    def _example(self, shape: Shape, seed: int) -> HostInputs:
        return HostInputs.of(self._blank_inputs(shape.rows), shape.rows).varied(seed)

    def gpu_fitness(self, batch: Batch) -> GpuFitness:
        """Judge the module's operators, and then the devices of its tensors."""
        if self.variant.engine in IN_ONNXRUNTIME:  # the export records no devices
            return RUNS

        self.load()
        module = self._engine.module
        inputs = self.input_tensor(batch)
        run = partial(batch_logits, module, inputs, len(batch))

        with torch.no_grad(), self._engine.mode():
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
        if isinstance(self._engine.module, torch.jit.ScriptModule) and not self._member.model:
            self._in_torch = None  # so that the GPU never holds two copies
            self._in_torch = self._new_engine(retarget=True)
        else:
            if self.variant.engine == "compile":
                log.warning("%s can no longer be compiled, and runs in eager mode", self._member.name)
            self._engine.run_eagerly_in(torch_repairs.AlignDevices)
            self.variant = Variant(self.variant.precision, "torch")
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
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """Predict a batch, and report the rows that overflowed."""
        if self._images is not None:
            return self._images.classify(batch, self.classify_preprocessed)

        started_s = time.process_time()
        reply = self._reply(self._inputs(batch), len(batch))
        self._busy_s += time.process_time() - started_s
        return reply

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict images that have passed through `preprocessing`."""
        return self._reply(Crops(inputs, self._normalization), len(inputs))

    def _forward(self, inputs: Any, items: int) -> Outputs:
        if self._exported is None:
            return self._engine.launch(inputs, items).result()
        return self._exported.launch({"items": inputs}, items).result()

    def _reply(self, inputs: Any, items: int) -> BatchReply:
        started_s = time.monotonic()
        outputs = self._with_repair(partial(self._forward, inputs, items))
        if self._spare_threads > 1 and time.monotonic() - started_s > SLOW_BATCH_S:
            torch.set_num_threads(self._spare_threads)

        ends_with = partial(self._ends_with, inputs, outputs)
        return BatchReply(self._probabilities(outputs.values, items, ends_with), overflowed=outputs.overflowed)

    def _probabilities(self, logits: Any, items: int, ends_with: _EndsWith) -> Probabilities:
        if self._pool.labels:
            return self._label_scores(logits, ends_with)
        if self._cut is not None:
            return self._cut.probabilities(logits)
        if is_one_output(logits.shape, self._pool) and len(logits) == items:
            return self._of_one_output(logits, ends_with)
        if logits.shape in ((items,), (items, 1)):
            rule = f"returns one number per item, but there are {len(self._pool.classes):,} classes"
            raise self._invalid(rule, remedy="for a regression, give it a `threshold`, which makes two classes")
        if logits.ndim != 2:
            raise self._invalid("must return logits of shape (items, classes)", str(logits.shape))
        return self._of_class_outputs(logits, ends_with)

    def _of_class_outputs(self, values: Any, ends_with: _EndsWith) -> Probabilities:
        """Return the module's own probabilities, or else the softmax of its logits."""
        if self._returns_distributions:
            if np.isnan(values).any():  # says nothing about the module, and is refused later
                return np.full(values.shape, np.nan, np.float32)

            sums = values.sum(axis=1, keepdims=True)
            if self._is_softmax is None:
                is_near = are_probabilities(values, MAX_SUM_ERROR)
                self._is_softmax = is_near and ends_with(torch_files.ends_with_softmax)

            # The mean of several softmaxes shows only in its values.
            self._returns_distributions = self._is_softmax or are_probabilities(values)
            if self._returns_distributions:
                return np.asarray(values / sums, np.float32)
        return self._logits.probabilities(values, self._where, "")

    def _ends_with(self, inputs: Any, outputs: Outputs, test: Callable[[Any, Any], bool]) -> bool:
        """Apply a test of the module's last operation to the first item, in the precision that gave its outputs."""
        engine = self._engine
        has_overflowed = 0 in outputs.overflowed
        first = HostInputs.of(inputs).take([0])
        arguments = engine.arguments(first, torch.float32 if has_overflowed else None)

        with torch.inference_mode(), engine.mode(), widened(engine.module) if has_overflowed else nullcontext():
            return test(partial(batch_logits, engine.module, items=1), arguments)

    def _label_scores(self, values: Any, ends_with: _EndsWith) -> Probabilities:
        if self._is_sigmoid is None and not np.isnan(values).any():  # which says nothing about the module
            if ends_with(torch_files.ends_with_softmax):
                raise single_label_error(self._member, "a final softmax")
            self._is_sigmoid = ends_with(torch_files.ends_with_sigmoid)
        return checked_scores(values, self._member) if self._is_sigmoid else sigmoid_scores(values, self._member)

    def _of_one_output(self, values: Any, ends_with: _EndsWith) -> Probabilities:
        if self._is_sigmoid is None and not np.isnan(values).any():
            self._is_sigmoid = ends_with(torch_files.ends_with_sigmoid)
        if self._is_sigmoid:
            return both_classes(values, self._where, "")
        return self._logits.of_one_output(values, self._where, "return the logit, or apply torch.sigmoid to it")

    def close(self) -> None:
        """Release the module and its memory."""
        self._in_torch = self._exported = None
        if self._spare_threads > 1:
            torch.set_num_threads(1)
        if self._device == "cuda":
            torch.cuda.empty_cache()

    def memory_gib(self) -> float:
        """On a GPU the most that torch has reserved; on a CPU the weights and buffers, without activations."""
        if self._device == "cuda":
            return torch_device.peak_gib()
        return 0.0 if self._in_torch is None else size_bytes(self._in_torch.module) / GIB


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

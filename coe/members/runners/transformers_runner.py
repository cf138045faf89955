"""A member that is a classifier of texts or pictures from the Hugging Face hub, or in a folder of its formats.

    runner: transformers
    weights: my-finetuned-bert       # a folder made by save_pretrained, with tokenizer or image processor
    model: org/name                  # instead: a name on the hub
    options:                         # all of them: `coe.members.hub.source.HubOptions`
      revision: 714eb0fa89d2f80546fda750413ed43d93601a13

Weights come from safetensors or ONNX, and code never from the hub. It runs on the device that it is placed on; on a
CPU it has one thread. Its parts are in `coe.members.hub`.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost.gpu_time import Work
from coe.errors import Remedy, Unavailable
from coe.io.data.labels import listed
from coe.io.data.records import as_dicts
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.base import Batch, BatchReply, Runner
from coe.members.checks.self_check import BFLOAT16_TOLERANCE, LOW_PRECISION_TOLERANCE
from coe.members.devices.assignment import compute_threads
from coe.members.devices.fitness import RUNS, GpuFitness, graph_fitness
from coe.members.hub.replies import PROBES
from coe.members.hub.source import Source
from coe.members.hub.tokenizing import Sequences, TextCapacity
from coe.members.preprocessing import Step
from coe.members.runners.onnx_activation import read_nodes
from coe.members.scores import not_a_score
from coe.types import IntArray, Member, Pool, Probabilities
from coe.types.shapes import GraphUse

try:
    import torch

    from coe.members.devices import torch_device
    from coe.members.engines.base import NAMES
    from coe.members.engines.in_torch import TorchEngine
    from coe.members.engines.target import target_of
    from coe.members.hub.checkpoint import reading
    from coe.members.hub.language_model import LanguageModel
    from coe.members.hub.reply_check import check_replies
    from coe.members.hub.student_encoder import StudentEncoder
    from coe.members.hub.tasks import Pictures, Task
    from coe.members.hub.texts import Texts, ZeroShot
except ImportError as error:
    remedy = "pip install transformers torch safetensors pillow"
    raise Unavailable(f"runner 'transformers' needs torch and transformers ({error}): {remedy}") from error

log = logging.getLogger("coe.member")

GIB = 2**30
MAX_LOCAL_PARAMETERS = 10**9
"""A larger model is not loaded for planning if its answers are logged."""
TOLERANCE = {"float32": 0.001, "float16": LOW_PRECISION_TOLERANCE, "bfloat16": BFLOAT16_TOLERANCE}
"""The most by which a probability may differ from that of the pipeline, which computes in float32."""


class TransformersRunner(Runner):
    """A runner that loads a model with its tokenizer or image processor, and maps its labels to the classes of the pool."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._source = Source(member, base_dir)
        self._source.check_pinned()
        self._pool = pool
        self._white = self._source.options.white or (1 if pool.is_pixels else 255)
        self._is_torch_on_gpu = False
        self.decodes_in_threads = not (pool.is_text or pool.is_record)
        self._task: Task | None = None
        self._busy_s = 0.0
        self.in_order: tuple[str, ...] = ()
        self.is_by_name = False

    def _inspected(self) -> Task:
        """The task, without its weights."""
        if self._task is None:
            options = self._source.options
            has_texts = self._pool.is_text or self._pool.is_record  # records are pairs of texts
            kind: type[Task] = ZeroShot if options.hypothesis else Texts if has_texts else Pictures
            if self._source.member.is_prompted:
                kind = LanguageModel
            if (options.head or options.hypothesis or kind is LanguageModel) and not self._pool.is_text:
                raise self._source.invalid("takes text, but the data contains none", self._pool.input_dtype)
            if options.head and self._source.member.score is not None:
                raise not_a_score(self._source.where, "embeddings with a classifier")
            if options.head:
                from coe.members.hub.embeddings import Embeddings  # needs packages of its own

                kind = Embeddings
            if options.student_head:
                kind = StudentEncoder
            with reading(self._source):
                target = target_of(self._source.member, self._source.variant)
                self.variant = target.variant
                self._is_torch_on_gpu = target.module_device == "cuda"
                self._task = kind(self._source, self._pool, target)
        return self._task

    def further_classes(self) -> tuple[str, ...]:
        """The model's classes that the pool lacks. Raises `InvalidInput` for all mistakes that show without the weights."""
        return self._inspected().classes.others

    def is_too_large(self) -> bool:
        """Return whether the configuration has more than `MAX_LOCAL_PARAMETERS`."""
        with reading(self._source):
            return self._inspected().count_parameters() > MAX_LOCAL_PARAMETERS

    def load_without_weights(self) -> None:
        """Build the network from its configuration."""
        with reading(self._source):
            self._inspected().load_without_weights()

    def load(self) -> None:
        """Read the model; `InvalidInput` where it is no classifier of the pool's items and classes."""
        torch.set_num_threads(compute_threads())
        task = self._inspected()
        with reading(self._source):
            task.load()
        task.engine.cpu_s = self._busy_s = 0.0
        self.in_order = () if task.classes.is_confirmed else task.classes.in_order
        self.is_by_name = task.classes.is_by_name
        self.compares_in_place = isinstance(task, LanguageModel) or self._source.graph is not None

    def predict(self, batch: Batch) -> Probabilities:
        """The probabilities that the model's pipeline gives, by the pool's classes."""
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """Predict a batch, and report the texts that exceed the token limit."""
        task = self._task
        assert task is not None, "call load() first"
        started = time.process_time()
        items = self._items(batch)
        inputs = task.encode(items)
        if isinstance(task, StudentEncoder):
            reply = self._reply(task, inputs, task.classify_texts(items, inputs))
        else:
            reply = self._reply(task, inputs, task.classify_preprocessed(inputs))
        self._busy_s += time.process_time() - started
        return reply

    def _reply(self, task: Task, inputs: Sequence[Any], scored: BatchReply) -> BatchReply:
        probs = task.by_class(scored.probs)
        truncated = [row for row, item in enumerate(inputs) if isinstance(item, Sequences) and item.is_truncated]

        # A `LengthGuard` has rejected such texts, unless the pool was made without a project.
        if self._source.options.long_texts != "truncate":
            probs[truncated] = 0
        return replace(scored, probs=probs, truncated=truncated)

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the steps for image files, and for texts if their tokenization is pipelined. Arrays have none."""
        if self._pool.is_picture:
            return self._inspected().steps
        if self._source.member.tokenization == "inline" or not isinstance(task := self._inspected(), Texts):
            return ()

        first, *others = task.steps
        tokenize = first.apply_batch
        assert tokenize is not None
        return (Step.of_batches(first.key, lambda batch: tokenize(self._items(batch))), *others)

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict items that have passed through `preprocessing`."""
        assert self._task is not None, "call load() first"
        started = time.process_time()
        reply = self._reply(self._task, inputs, self._task.classify_preprocessed(inputs))
        self._busy_s += time.process_time() - started
        return reply

    def compare_with_pipeline(self, batch: Batch | None, names: Sequence[str]) -> str:
        """Ask the model's own pipeline about the same items, or made-up ones; `InvalidInput` where a probability differs."""
        task = self._inspected()
        items = task.made_up() if batch is None else self._items(batch)
        with reading(self._source):
            # A model that was planned from its log may never have run before. Synthetic texts are safe to log.
            if batch is None and self._source.member.logged and isinstance(task, LanguageModel):
                for warning in check_replies(task, PROBES):
                    log.warning("%s", warning)
            found, expected = task.compare(items)
        apart, engine = np.abs(found - expected), NAMES[task.engine.name]
        if not apart.max() <= TOLERANCE[self.variant.precision]:
            row, output = map(int, np.unravel_index(apart.argmax(), apart.shape))
            item = f"the item '{names[row]}'" if names else "a synthetic item"
            told = (
                f"{found[row, output]:.4f} for '{task.classes.in_order[output]}' instead of {expected[row, output]:.4f}"
            )
            remedy = "call it from a custom function"
            if self.variant.precision != self._source.variant.precision:
                remedy = "add `precision: float32` to its entry"
            elif self.variant.precision != "float32":
                remedy = f"remove {self.variant.precision} from its `precision`"
            elif task.engine.name != "torch" and self._source.graph is None:
                remedy = Remedy("add ", ModelKeys(engine="torch"), " to its entry")
            raise self._source.invalid(
                f"must match {task.reference}, but in {engine} it differs on {item}", told, remedy
            )
        speed = f", {task.engine.speedup:.1f} times as fast as torch" if task.engine.speedup != 1 else ""
        others = f"; it abstains when the top label is {listed(task.classes.others)}" if task.classes.others else ""
        processor = " with standard preprocessing" if isinstance(task, Pictures) and task.is_fast else ""
        return f"matches {task.reference} on {len(items)} rows{processor} (in {engine}{speed}){others}"

    def check_replies(self, batch: Batch) -> list[str]:
        """Compare a language model's answers with the replies that it generates."""
        task = self._inspected()
        assert isinstance(task, LanguageModel)
        with reading(self._source):
            return check_replies(task, self._items(batch))

    def notes(self) -> list[str]:
        """Return warnings about the avoidable costs of a loaded language model's prompt."""
        task = self._inspected()
        return list(task.notes()) if isinstance(task, LanguageModel) else []

    def time_shares(self) -> tuple[float, float]:
        """See `coe.members.base.Checked.time_shares`."""
        task = self._inspected()
        network = min(1.0, task.engine.cpu_s / self._busy_s) if self._busy_s else 1.0
        return 1 - network, network * task.engine.speedup

    def work(self, batch: Batch) -> Work:
        """The operations of the network, without the steps before and after it."""
        with reading(self._source):
            return self._inspected().work(self._items(batch))

    def gpu_fitness(self, batch: Batch) -> GpuFitness:
        """Judge an exported graph's operators. Other models run only the library's own code, which supports GPUs."""
        del batch
        source = self._source
        if source.graph is None:
            return RUNS

        source.fetch_weights()
        return graph_fitness(node.op_type for node in read_nodes(source.folder / source.graph).values())

    def without_network(self) -> AbstractContextManager[None] | None:
        """Return the context for texts, whose part on the host is too small to be timed beside the network."""
        task = self._inspected()
        return task.without_network() if isinstance(task, Texts) else None

    def gpu_passes(self, batch: Batch, batch_sizes: Sequence[int]) -> Mapping[int, tuple[float, ...]] | None:
        """Describe the passes in which batches would run on a GPU."""
        return self._inspected().gpu_passes(self._items(batch), batch_sizes)

    def graph_use(self, batch: Batch, batch_sizes: Sequence[int]) -> GraphUse | None:
        """Rehearse a capture, and describe the padded passes."""
        if not self._source.member.may_use_cuda_graphs:
            return None
        return self._inspected().graph_use(self._items(batch), batch_sizes)

    def optimize(self, batch_size: int) -> str:
        """Capture the graphs for batches up to a size."""
        if not self._is_torch_on_gpu or not self._source.member.may_use_cuda_graphs:
            return ""
        return self._inspected().optimize(batch_size)

    def drop_graphs(self) -> bool:
        """Free the graphs' memory."""
        engine = self._inspected().engine
        return isinstance(engine, TorchEngine) and engine.drop_graphs()

    def warm_up_lengths(self, batch_size: int) -> None:
        """Run the largest and the smallest passes of texts."""
        task = self._inspected()
        if isinstance(task, Texts):
            task.warm_up(batch_size)

    def token_counts(self, batch: Batch) -> IntArray | None:
        """Count the tokens of texts. Images have none."""
        task = self._inspected()
        return task.token_counts(self._items(batch)) if isinstance(task, Texts) else None

    def count_long_texts(self, batch: Batch) -> tuple[int, int]:
        """Count the texts that exceed the stated token limit."""
        task = self._inspected()
        return (task.count_long(self._items(batch)), task.token_limit) if isinstance(task, Texts) else (0, 0)

    def text_capacity(self) -> TextCapacity:
        """Return the longest text that a text model reads in full."""
        task = self._inspected()
        assert isinstance(task, Texts)

        # A graph's fixed width and an encoder's prompt show only after loading.
        if self._source.graph is not None or self._source.options.head:
            self.load()
        return task.capacity()

    def _items(self, batch: Batch) -> list[Any]:
        items = np.asarray(batch)
        if self._pool.is_record:
            return [tuple(text or "" for text in row.values()) for row in as_dicts(items)]
        return list(self._pixels(items) if self._pool.input_dtype == "float32" else items[:, 0].tolist())

    def _pixels(self, items: NDArray[Any]) -> NDArray[np.uint8]:
        """(items, height, width, 3) from images with channels first, last, or none."""
        images = items[..., None] if items.ndim == 3 else items
        if images.ndim != 4 or not {1, 3} & {images.shape[1], images.shape[3]}:
            rule = (
                "images must have the shape [3, height, width] or [height, width, 3], or be grayscale with or "
                "without a channel axis"
            )
            raise self._source.invalid(rule, str(list(self._pool.input_shape)))
        if images.shape[3] not in (1, 3):
            images = images.transpose(0, 2, 3, 1)
        top = float(images.max())
        if images.min() < 0 or top > self._white:
            found = f"{images.min():g} to {top:g}"
            raise self._source.invalid(f"pixels must be in 0..{self._white}", found, "see the option white")
        if self._white == 255 and top <= 1 and (images % 1).any():
            raise self._source.invalid(
                "pixels must be in 0..255", f"fractions up to {top:g}", "set the option white: 1"
            )
        shades = np.rint(images * (255 / self._white)).astype(np.uint8)
        return np.repeat(shades, 3, axis=3) if shades.shape[3] == 1 else shades

    def close(self) -> None:
        """Release the model and its memory."""
        self._task = None
        if self._is_torch_on_gpu:
            torch.cuda.empty_cache()

    def memory_gib(self) -> float:
        """On a GPU the most that torch has reserved; on a CPU the weights, without activations."""
        if self._is_torch_on_gpu:
            return torch_device.peak_gib()
        return 0.0 if self._task is None else self._task.size_bytes / GIB
